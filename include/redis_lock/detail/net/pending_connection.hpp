#pragma once

// Opens a connection, from the discovery of its server to the end of the connection setup.

#include <algorithm>
#include <cstddef>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/base/system_socket.hpp>
#include <redis_lock/detail/net/connect_state.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/net/handshake.hpp>
#include <redis_lock/detail/net/hiredis.hpp>
#include <redis_lock/detail/net/socket_connector.hpp>
#include <redis_lock/detail/net/topology.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/discovery.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/slot_map.hpp>
#include <redis_lock/endpoint.hpp>
#include <redis_lock/error.hpp>
#include <redis_lock/reply.hpp>

namespace redis_lock::detail {

class Connector;

/// A connection that is being opened, as a state machine that blocks only in wait().
///
/// Both blocking callers and the I/O loop open connections, and the loop must not block. So the
/// steps that can block run on background threads, and the others use non-blocking sockets. Each
/// step has its own timeout, so that a distant server is not mistaken for an unresponsive one.
///
///   step           what happens                        timeout
///   -------------  ----------------------------------  --------------------------------------
///   finding        discovery servers name the master   max_connect_time()
///   resolving      a thread resolves the host name     connect_timeout, shared with the next
///   connecting     sockets connect to all addresses    the rest of connect_timeout
///   loading_auth   a thread loads certificates and     auth_load_timeout()
///                  credentials
///   TLS handshake  the handshake, then a PING to see   connect_timeout, then command_timeout
///                  that our certificate is accepted
///   setup          AUTH, SELECT, CLIENT SETNAME, and   command_timeout for each round trip
///                  the commands of an IdentityCheck
///
/// A caller's deadline can be shorter than these steps. The Connector then keeps the unfinished
/// connection for the next caller, so that callers with short deadlines still connect eventually.
///
/// Only one thread may use it at a time. Drive it with Connector::advance() or Connector::finish().
class PendingConnection : Pinned {
 public:
  /// What the connection is for.
  enum class Purpose : unsigned char {
    /// The master of a slot, for ordinary operations.
    master,
    /// The endpoint's only server, for a caller that must know that the server replies. It must
    /// answer a PING, because even a frozen server accepts connections.
    pinged_server,
    /// An ASK target: the cluster node to which a slot is migrating.
    ask_target,
    /// A sentinel or a cluster node that is asked where the masters are.
    discovery
  };

  /// Prepares to open a connection, and does nothing until Connector::advance(). `topology` and
  /// `shared` must outlive this object. `server` is the address to connect to, except for Purpose::master, which
  /// discovers it. Another thread calls `wake` when a background step has finished. `wake` may be
  /// null if the caller uses wait().
  PendingConnection(Topology& topology, ConnectState& shared, Purpose purpose, Address server,
                    std::function<void()> wake)
      : topology_(topology),
        shared_(shared),
        purpose_(purpose),
        server_(std::move(server)),
        wake_(std::move(wake)) {}

  /// Returns the sockets to wait for before Connector::advance(). They change with each step.
  [[nodiscard]] const std::vector<pollfd>& polled() const noexcept { return pause_.sockets; }
  /// Returns the time at which Connector::advance() must be called even if no socket is ready: the
  /// current step's next timer or timeout, or the caller's deadline if that is earlier.
  [[nodiscard]] Time due() const noexcept { return std::min(deadline_, pause_.due); }
  /// Blocks until Connector::advance() may have something to do. `cancellation` may be null. If it
  /// is requested, the caller's deadline expires immediately.
  void wait(Cancellation* cancellation) {
    auto polled = pause_.sockets;
    auto until = due();
    const auto wake_up = cancellation ? cancellation->descriptor() : system::no_socket;
    if (cancellation && (pause_.task || wake_up == system::no_socket))
      until = std::min(until, Time::clock::now() + poll_interval);
    if (pause_.task) {
      (void)pause_.task->wait_until(until);
    } else if (polled.empty()) {
      sleep_until(until, cancellation);
    } else {
      if (wake_up != system::no_socket) polled.push_back({wake_up, POLLIN, 0});
      (void)poll(polled.data(), polled.size(), time_until(until, Time::clock::now()));
    }
    if (cancellation && cancellation->requested()) deadline_ = Time::min();
  }

 private:
  friend Connector;
  enum class State : unsigned char {
    finding,
    resolving,
    connecting,
    loading_auth,
    tls_handshake,
    setup
  };
  /// What the current step waits for: a background task or sockets, until `due` at most.
  struct Pause {
    Time due = never;
    BackgroundTask* task = nullptr;
    std::vector<pollfd> sockets{};
  };
  /// How often wait() checks the cancellation when it cannot poll a descriptor for it.
  static constexpr milliseconds poll_interval{20};

  /// Stores what the caller that now wants this connection needs, in place of any earlier caller's
  /// values. `slot` selects the master, and `deadline` is when the caller stops waiting. Another
  /// thread calls `wake`, which may be null, when a background step has finished. Does no I/O.
  void assign_to_caller(Slot slot, Time deadline, std::function<void()> wake) {
    slot_ = slot;  // an earlier caller may have wanted another slot of the same server
    deadline_ = deadline;
    wake_ = std::move(wake);
    notified_by_ = nullptr;
  }

  /// Runs as many steps as is possible without blocking. Returns the connection once it is usable,
  /// and null until then. Throws Failure.
  [[nodiscard]] std::unique_ptr<Connection> advance() {
    try {
      if (state_ == State::finding && (purpose_ != Purpose::master || find_server())) begin();
      if (state_ == State::resolving) resolve();
      if (state_ == State::connecting) connect();
      if (state_ == State::loading_auth) prepare();
      if (state_ == State::tls_handshake && handshake_->advance()) begin_setup();
      if (state_ == State::setup && connection_->has_pending_replies()) read_setup_replies();
    } catch (const Failure& failure) {
      if (is_left_over_ || state_ == State::finding) throw;
      throw with_context(failure);
    }
    if (connection_ && !connection_->has_pending_replies())
      return std::move(connection_);  // the connection setup is complete
    pause_ = make_pause();
    auto* const task = pause_.task;
    if (task && wake_ && std::exchange(notified_by_, task) != task) task->notify(wake_);
    return nullptr;
  }

  /// Returns what the current step has to wait for, and until when.
  [[nodiscard]] Pause make_pause() const {
    switch (state_) {
      case State::finding: return {due_, search_.get()};
      case State::resolving: return {look_up_.due, look_up_.running.get()};
      case State::connecting: return {connecting_->due(), nullptr, connecting_->polled()};
      case State::loading_auth: return {due_, auth_load_.get()};
      case State::tls_handshake: return {handshake_->due(), nullptr, {handshake_->polled()}};
      default: return {due_, nullptr, {connection_->polled()}};
    }
  }

  /// Returns whether `failure` should be retried even if it is final, because a retry reloads the
  /// certificates and fetches new credentials. That is so in two cases. The first is a failure to
  /// load them or to complete the TLS handshake, if an earlier connection has worked: the
  /// certificate files may be in the middle of being replaced. The second is a failed
  /// authentication, if the endpoint has a credentials callback.
  [[nodiscard]] bool may_pass(const Failure& failure) const {
    const bool is_about_tls = state_ == State::loading_auth || state_ == State::tls_handshake;
    return (is_about_tls && shared_.has_connected) ||
           (endpoint_.credentials && failure.code() == errc::authentication_failed);
  }

  /// Returns the form of `failure` to throw: without passwords, and transient if a retry may help.
  /// For a master or an ASK target, also records the failure in the Topology and adds the server's
  /// name.
  [[nodiscard]] Failure with_context(Failure failure) const {
    if (state_ == State::setup) failure = failure.with(without_secrets(failure.what(), endpoint_));
    if (may_pass(failure)) failure = {failure.code(), failure.what(), Failure::Kind::transient};
    if (purpose_ == Purpose::master) return topology_.could_not_open(server_, failure);
    if (purpose_ == Purpose::ask_target) return topology_.ask_target_failed(server_, failure);
    return failure;
  }

  /// Starts or checks the discovery of the slot's master. Returns true once `server_` is set.
  /// Throws Failure if discovery fails or times out.
  [[nodiscard]] bool find_server() {
    if (!search_) {
      auth_load_ = shared_.server_auth.begin(topology_.endpoint());  // in parallel with discovery
      search_ = topology_.find(slot_);
    }
    if (search_ && !search_->has_ended()) {
      if (Time::clock::now() < due_) return false;
      throw topology_.no_answer();
    }
    if (search_) search_->expect_success();
    server_ = topology_.presumed_server_of(slot_);
    if (topology_.can_fail_over() && server_ == Address{}) {
      throw Failure{errc::server_error,
                    "no server of the cluster has the slot " + std::to_string(slot_),
                    Failure::Kind::transient};
    }
    return true;
  }

  /// Returns the endpoint that points directly at server_. Sentinels have their own credentials.
  [[nodiscard]] Endpoint server_endpoint() const {
    auto endpoint = topology_.endpoint();
    if (server_ == Address{}) return endpoint;
    endpoint.host = server_.host;
    endpoint.port = server_.port;
    endpoint.cluster.clear();
    const auto sentinel = std::exchange(endpoint.sentinel, std::nullopt);
    if (purpose_ != Purpose::discovery) return endpoint;
    endpoint.command_timeout *= 2;  // for two replies
    if (sentinel) {
      endpoint.username = sentinel->username;
      endpoint.password = sentinel->password;
      endpoint.credentials = nullptr;
      endpoint.database = 0;
      endpoint.client_name.clear();
    }
    return endpoint;
  }

  /// Derives the server's endpoint, and starts to resolve its host name and to load credentials.
  void begin() {
    state_ = State::resolving;
    const bool is_discovery = purpose_ == Purpose::discovery;
    const bool is_sentinel = is_discovery && !topology_.is_cluster();
    endpoint_ = server_endpoint();
    if (!is_discovery) identity_check_ = topology_.identity_check_for(server_);
    if (!auth_load_)
      auth_load_ = (is_sentinel ? shared_.sentinel_auth : shared_.server_auth).begin(endpoint_);
    if (endpoint_.tls) require_tls();
    due_ = after(Time::clock::now(), endpoint_.connect_timeout);
    if (endpoint_.unix_socket.empty()) {
      look_up_ = shared_.resolver.begin(endpoint_.host, due_);
    } else {
      look_up_.known = address_of_path(endpoint_.unix_socket);
    }
  }

  /// Starts to connect once the addresses of the host are known. Does not block.
  void resolve() {
    auto addresses = look_up_.result();
    if (!addresses) return;
    asked_at_ = Time::clock::now();
    connecting_.emplace(std::move(addresses), endpoint_.port, due_);
    state_ = State::connecting;
  }

  /// Continues to connect, without blocking. Once a socket is connected, wraps it in a hiredis
  /// context and enters State::loading_auth.
  void connect() {
    const auto socket = connecting_->advance();
    if (socket == system::no_socket) return;
    record_round_trip();
    context_ = context_of(socket, connecting_->sockets, endpoint_);
    connecting_.reset();
    due_ = after(Time::clock::now(), auth_load_timeout(topology_.endpoint()));
    state_ = State::loading_auth;
  }

  /// Starts the TLS handshake, or without TLS the connection setup, once the certificates and
  /// credentials are loaded. Does not block. Throws Failure if loading fails or times out.
  void prepare() {
    if (!auth_load_) return begin_setup();
    if (!auth_load_->has_ended()) {
      if (Time::clock::now() < due_) return;
      throw Failure{errc::timed_out, "certificates and credentials were not there in time",
                    Failure::Kind::transient};
    }
    auth_load_->expect_success();
    const auto& prepared = auth_load_->prepared;
    endpoint_.username = prepared.username;
    endpoint_.password = prepared.password;
    if (!endpoint_.tls) return begin_setup();
    handshake_.emplace(*context_, endpoint_, prepared.tls);
    state_ = State::tls_handshake;
  }

  /// Creates the Connection, and sends setup_commands() without blocking. Adds a PING and the
  /// command of the IdentityCheck if they are needed.
  void begin_setup() {
    handshake_.reset();
    connection_ = std::make_unique<Connection>(std::move(context_), endpoint_);
    state_ = State::setup;
    auto commands = setup_commands(endpoint_);
    setup_count_ = commands.size();
    pings_ = purpose_ == Purpose::pinged_server || shared_.must_answer_ping ||
             endpoint_.credentials;  // the callback may have returned no credentials
    if (pings_) commands.add({"PING"});
    if (!identity_check_.question().empty()) commands.add_again(identity_check_.question(), 0);
    ask(commands);
  }

  /// Sends `commands` without blocking, and gives their replies command_timeout to arrive. Does
  /// nothing if there are no commands: the connection setup is then complete.
  void ask(const Commands& commands) {
    if (commands.empty()) return;
    asked_at_ = Time::clock::now();
    due_ = after(asked_at_, endpoint_.command_timeout);
    replies_.clear();
    first_ = connection_->begin_exchange(commands, asked_at_);
  }

  /// Reads the replies to the connection setup without blocking. Once all have arrived, checks
  /// them, and sends the next command of the IdentityCheck if there is one. Throws Failure.
  void read_setup_replies() {
    if (!connection_->advance_exchange(first_, replies_)) {
      if (Time::clock::now() < due_) return;
      throw no_reply();
    }
    record_round_trip();
    accept_setup();
    accept_ping();
    if (!identity_check_.question().empty()) identity_check_.on_replies(replies_);
    ask(identity_check_.question());
  }

  /// Raises round_trip_ to the time since the latest TCP connect or request began, if that is
  /// longer.
  void record_round_trip() { round_trip_ = std::max(round_trip_, Time::clock::now() - asked_at_); }

  /// Checks the replies to setup_commands(), and removes them from replies_. Does nothing if they
  /// were already checked. Throws Failure if the server has refused the credentials or a command.
  void accept_setup() {
    if (setup_count_ == 0) return;
    const bool authenticates = !endpoint_.username.empty() || !endpoint_.password.empty();
    const auto& first = replies_.front();
    const bool is_refused =
        first.is_error() && !is_transient_error(first) && !precedes_disconnect(first);
    if (authenticates && is_refused) throw refused_credentials(first, endpoint_);
    const auto end = replies_.begin() + static_cast<std::ptrdiff_t>(std::exchange(setup_count_, 0));
    for (auto reply = replies_.begin(); reply != end; ++reply)
      expect(*reply, reply->is_ok(), "the greeting");
    replies_.erase(replies_.begin(), end);
  }
  /// Checks the reply to PING if one was sent, and removes it from replies_. Throws Failure unless
  /// the reply is a status, or an error that refuses only PING. After a valid reply, records
  /// that new connections no longer need a PING.
  void accept_ping() {
    if (!std::exchange(pings_, false)) return;
    const auto& reply = replies_.front();
    if (!refuses_only_ping(reply)) expect(reply, reply.kind == Reply::Kind::status, "PING");
    shared_.must_answer_ping = false;
    replies_.erase(replies_.begin());
  }

  Topology& topology_;
  ConnectState& shared_;
  const Purpose purpose_;
  const Time since_ = Time::clock::now();
  State state_ = State::finding;
  /// When the current step times out.
  Time due_ = after(since_, max_connect_time(topology_.endpoint()));
  /// When the latest connect or request began.
  Time asked_at_{};
  /// The longest round trip so far, including the TCP connect.
  Time::duration round_trip_{};
  /// What the latest advance() had to wait for.
  Pause pause_;
  Slot slot_ = 0;
  /// The discovery query for the master, or null if none was needed.
  std::shared_ptr<BackgroundTask> search_;
  Address server_;
  /// The endpoint that points directly at `server_`.
  Endpoint endpoint_;
  IdentityCheck identity_check_;
  /// The task that loads certificates and credentials, or null if none are needed.
  std::shared_ptr<AuthLoadTask> auth_load_;
  Resolver::Search look_up_;
  std::optional<SocketConnector> connecting_;
  Context context_;
  std::optional<TlsHandshake> handshake_;
  std::unique_ptr<Connection> connection_;
  /// The number of replies to setup commands that have not been checked yet. They come first.
  std::size_t setup_count_ = 0;
  /// True if a reply to PING follows the setup replies, before the reply to the IdentityCheck.
  bool pings_ = false;
  Connection::Number first_ = 0;
  Replies replies_;

  // The state of the current caller.
  bool is_left_over_ = false;  // true if taken over from a caller that reached its deadline
  Time deadline_ = never;
  std::function<void()> wake_;
  /// The latest task with which wake_ was registered, so that it is not registered twice.
  const BackgroundTask* notified_by_ = nullptr;
};

}  // namespace redis_lock::detail
