#pragma once

// The loop jobs that follow failovers and slot migrations, so that a Client learns of them before
// an operation fails.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <exception>
#include <functional>
#include <memory>
#include <utility>

#include <redis_lock/detail/base/backoff.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/job_set.hpp>
#include <redis_lock/detail/base/loop.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/net/connector.hpp>
#include <redis_lock/detail/net/pending_connection.hpp>
#include <redis_lock/detail/net/topology.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/discovery.hpp>
#include <redis_lock/endpoint.hpp>
#include <redis_lock/error.hpp>

namespace redis_lock::detail {

/// A loop job that keeps a connection to one discovery server, and passes its reports to the
/// Topology.
///
/// A sentinel announces a new master as soon as it knows of it, so the listener subscribes. The
/// query for the current master goes out in the same write as the subscription, so that no change
/// is missed in between. A sentinel that refuses the subscription is polled every second.
///
/// A cluster node announces nothing, so it is polled every 10 s, and soon after a MOVED reply. That
/// keeps the list of nodes current: when one leaves the cluster, the Client must know another that
/// remains. If the node fails, the listener moves on to the next one.
class DiscoveryListener final : public Loop::Job {
 public:
  /// Creates a listener that is not connected yet. `index` selects the sentinel or cluster node:
  /// see Topology::discovery_server_at().
  DiscoveryListener(std::shared_ptr<Connector> connector, Loop& loop, std::size_t index)
      : connector_(std::move(connector)), loop_(loop), index_(index) {}

  /// Reads what has arrived, and connects and queries the server if a query is due. After a
  /// failure, closes the connection and backs off.
  void advance() noexcept override {
    loop_.forget_sockets_of(*this);  // the next step may close them
    const auto now = Time::clock::now();
    try {
      if (connection_) receive(now);
      if (!is_asked_ && topology_.take_move()) due_ = std::min(due_, asked_at_ + shortest_pause);
      if (!is_asked_ && now >= due_) {
        if (!connection_ && !connect())
          return loop_.wait_for(*this, pending_connection_->polled(), pending_connection_->due());
        ask(now);
      }
      if (connection_) return loop_.wait_for(*this, {connection_->polled()}, due_);
    } catch (const std::exception&) {  // the server is unreachable, or out of memory
      give_up();
      if (is_cluster_) ++index_;
      asked_at_ = now;
      due_ = after(now, pauses_.next());
    }
    loop_.schedule_at(*this, due_);
  }

  /// Closes the connection, or stops opening it.
  void give_up() noexcept {
    connection_.reset();
    pending_connection_.reset();
    is_asked_ = false;
  }

 private:
  static constexpr milliseconds shortest_pause{1000}, longest_pause{10'000};

  /// Starts or continues to open the connection, without blocking. Returns whether it is open.
  [[nodiscard]] bool connect() {
    if (!pending_connection_) {
      server_ = topology_.discovery_server_at(index_);
      pending_connection_ =
          connector_->begin_to(Connector::Purpose::discovery, server_, loop_.waker_for(*this));
    }
    if (!(connection_ = connector_->advance(pending_connection_))) return false;
    pending_connection_.reset();
    return true;
  }

  /// Sends the discovery commands, followed by SUBSCRIBE if the server is a sentinel. Does not
  /// block. The replies must arrive within the command timeout, counted from `now`.
  void ask(Time now) {
    auto questions = topology_.discovery_commands();
    const auto& [switched, promoted, monitored] = sentinel_channels;
    // The server confirms each channel separately. The first confirmation counts as the reply, and
    // the others are read as messages that announce nothing.
    if (!is_cluster_) questions.add({"SUBSCRIBE", switched.name, promoted.name, monitored.name});
    replies_.clear();
    first_ = connection_->begin_exchange(questions, now);
    asked_at_ = now;
    due_ = after(now, connection_->command_timeout());
    is_asked_ = true;
  }

  /// Reads without blocking. Passes the server's report of the masters to the Topology once it is
  /// complete, and sets the time of the next query. Also passes on a sentinel's announcements.
  /// Throws Failure if the connection breaks or the replies are overdue.
  void receive(Time now) {
    if (!is_asked_) {
      connection_->receive();
    } else if (connection_->advance_exchange(first_, replies_)) {
      topology_.on_report(server_, topology_.report_in(replies_, server_));
      is_asked_ = false;
      pauses_ = {milliseconds{100}, longest_pause};
      const bool is_subscribed = !is_cluster_ && !replies_.back().is_error();
      due_ = is_subscribed ? never : after(now, is_cluster_ ? longest_pause : shortest_pause);
    } else {
      if (now < due_) return;
      throw no_reply();
    }
    const auto& sentinel = topology_.endpoint().sentinel;
    while (const auto* const message = connection_->next_message()) {
      if (!sentinel) throw Failure{errc::protocol_error, "the server said more than it was asked"};
      const auto master = announced_master(*message, sentinel->master_name);
      if (!master) continue;
      is_failover(*message) ? topology_.announced(server_, *master) : topology_.ask_again();
    }
  }

  const std::shared_ptr<Connector> connector_;
  Topology& topology_ = connector_->topology();
  const bool is_cluster_ = topology_.is_cluster();
  Loop& loop_;
  std::size_t index_;
  Address server_;
  std::shared_ptr<PendingConnection> pending_connection_;  // null if no connection is being opened
  std::unique_ptr<Connection> connection_;                 // null if there is none
  bool is_asked_ = false;                                  // true while replies are pending
  Connection::Number first_ = 0;  // the sequence number of the first pending reply
  Replies replies_;
  /// When the server was last queried, or when the last attempt failed.
  Time asked_at_ = Time::clock::now();
  /// When the pending replies time out or, if there are none, when the next query is due.
  Time due_ = is_cluster_ ? asked_at_ + longest_pause : asked_at_;
  Backoff pauses_{milliseconds{100}, longest_pause};  // the back-off after failures
};

/// A loop job that owns the DiscoveryListeners: one for each sentinel, or one for the cluster.
///
/// It runs again whenever the Topology reports a change. With Sentinel it then calls `renew`, and
/// on a cluster it schedules the listener, which refreshes the slot map.
class TopologyWatcher final : public Loop::Job {
 public:
  /// Creates a watcher that has no listeners until its first advance(). `renew` is called when the
  /// sentinels report a new master, which may lack some of the locks that the Client holds.
  TopologyWatcher(std::shared_ptr<Connector> connector, Loop& loop, std::function<void()> renew)
      : connector_(std::move(connector)), loop_(loop), renew_(std::move(renew)) {}

  /// Starts the listeners that do not exist yet. Then calls `renew` if the endpoint uses Sentinel,
  /// or schedules the listener of a cluster.
  void advance() noexcept override try {
    const auto& sentinel = topology_.endpoint().sentinel;
    const auto& all = listeners_.all();
    // Start at a random node, so that the clients of a cluster spread over its nodes.
    const auto any = mix(static_cast<std::uint64_t>(Time::clock::now().time_since_epoch().count()));
    while (all.size() < (sentinel ? sentinel->addresses.size() : 1)) {
      const auto index = sentinel ? all.size() : static_cast<std::uint16_t>(any);
      listeners_.begin(new_shared<DiscoveryListener>(connector_, loop_, index));
    }
    sentinel ? renew_() : loop_.schedule(*all.front());
  } catch (const std::exception&) {  // out of memory: try again shortly
    loop_.schedule_at(*this, after(Time::clock::now(), milliseconds{100}));
  }

  /// Closes the connections. Call it when the loop has stopped.
  void stop() noexcept { listeners_.stop(); }

 private:
  const std::shared_ptr<Connector> connector_;
  Topology& topology_ = connector_->topology();
  Loop& loop_;
  const std::function<void()> renew_;
  JobSet<DiscoveryListener> listeners_{loop_};
};

}  // namespace redis_lock::detail
