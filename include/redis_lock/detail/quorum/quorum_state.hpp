#pragma once

// The state machine of a QuorumLock. It performs no I/O, reads no clock and has no thread, so tests
// can run it in a simulation.

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/lock/lease.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/timing.hpp>
#include <redis_lock/detail/quorum/node_view.hpp>
#include <redis_lock/detail/quorum/rivals.hpp>

namespace redis_lock::detail {

/// The Redlock state machine for one acquisition of a QuorumLock, from the first request to the
/// release.
///
/// The lock is a key with its own lease on each of N independent nodes. Any node may reply late,
/// fail, or lose the key. This class records what each node was sent and what it replied
/// (NodeView), and derives from that whether the lock is held. The driver reports replies and
/// failures, calls advance(), and sends the requests that take_request() returns, at the times that next_request_at()
/// returns.
///
/// The *phase* is the overall state of the lock: idle, acquiring, held, released, or one of two
/// ways in which acquiring fails. While the phase is `acquiring`, the *stage* says what the waiter
/// is doing.
///
/// Safety. Let M be N / 2 + 1. Mutual exclusion depends only on these four rules:
///
/// - unbroken_until_ is the time up to which the lock is proven to have been held without a gap. It
///   starts as the time of the acquisition.
/// - A key *counts* if its grant was received no later than unbroken_until_. At first, these are
///   the keys with which the lock was acquired.
/// - Each key that counts has a confirmation time: the send time of the latest request that found
///   the key. M keys were confirmed at or after the M-th latest of these times, so a majority of
///   the keys still existed at that time. unbroken_until_ therefore advances to that time. Keys
///   that were granted up to then count from now on.
/// - held_until() is the M-th latest guaranteed expiry time among the keys that count.
///
/// The second rule covers a node that grants the key after the acquisition. The lock might have
/// been lost, and held by another process, before that grant. So the new key counts only after a
/// majority of the older keys has been confirmed again.
///
/// Fairness. The rest of this class decides whose turn it is, and cannot lead to two holders. A
/// waiter queues at one node, usually the arbiter (see Rivals), as the waiter of a Lock does. When
/// the waiter's turn comes, that node sets the key for the waiter, but only with a short lease.
/// Such a key is called a *claim*. A waiter is in one of three stages:
///
///   reading  It has no key, and reads all nodes to decide whether to vote or where to queue.
///   queued   It is blocked at one node for a claim. Once per probe interval it reads all nodes,
///            because the queue may have moved to another node.
///   voting   It requests the key from all nodes, because the lock seems free or a claim was
///            granted. It gives way if the arbiter's key holds a rival's id.
///
/// Not thread-safe: QuorumLease describes who may access it. See docs/quorum.md.
class QuorumState {
 public:
  using Kind = NodeRequest::Kind;
  using Reachability = NodeView::Reachability;
  enum class Phase : unsigned char {
    idle,  // not started, or given up
    acquiring,
    no_majority,      // acquiring has stopped because no majority can be reached
    lease_too_short,  // a majority replies too slowly for the lease to be of use
    held,
    released
  };

  /// Creates an idle state for `size` nodes. `lease` is the full lease to request from each.
  QuorumState(std::size_t size, milliseconds lease) : nodes_(size), lease_(lease) {}

  // Inputs. Call advance() after any of them.

  /// Starts an acquisition with ids from `ids`, which must outlive it. `released` is the previous
  /// id of this lock object if its release may still be in flight, and empty otherwise.
  void acquire(const IdSource& ids, Time now, std::string_view released = {}) {
    ids_ = &ids;
    is_contended_ = had_majority_reply_ = releases_everywhere_ = false;
    duplicate_node_ = no_node;
    previous_acquisition_ = acquisition_of(released);
    disagreement_ = {};
    phase_ = Phase::acquiring;
    restart(memory.was_contended ? Stage::reading : Stage::voting, now);
  }
  /// Sets the deadline of the acquisition, whose default is `never`. Does not block. A `deadline`
  /// before `now` counts as `now`. Does nothing if the old and the new deadline have both passed.
  /// After the deadline, the acquisition continues as a single try: it still accepts replies, but
  /// does not queue.
  void set_deadline(Time deadline, Time now) {
    if (now < std::max(deadline, deadline_)) deadline_ = std::max(deadline, now);
  }
  /// Abandons the acquisition, and schedules the release of every key that it may have.
  void abandon_acquisition() { fail(Phase::idle); }
  /// Starts one extension, which sets the lease on each node to `lease`. See majority_result() for the
  /// result.
  void extend(milliseconds lease, Time now) {
    extension_lease_ = lease;
    operation_began_at_ = now;
    requested_end_ = after(now, lease);
    for (auto& node : nodes_) node.retry_at = std::min(node.retry_at, now);
  }
  /// Stops sending the latest extension to further nodes, because it was reported as failed.
  void abandon_extension() {
    operation_began_at_ = Time::min();
    requested_end_ = held_until();
  }
  /// Sets the time until which the lock is renewed automatically. Only until then does a node that
  /// joins late cause an extra extension of the other nodes.
  void renew_until(Time time) { renews_until_ = time; }
  /// Starts releasing the lock on all nodes. See majority_result() for the result.
  void release(Time now) {
    phase_ = Phase::released;
    operation_began_at_ = now;
    for (auto& node : nodes_) {
      if (node.is_set_pending()) abandon_key(node);
      node.pending_write = Kind::none;
      node.retry_at = now;
    }
  }

  /// Records whether node `i` is reachable, and its shortest round-trip time. Also marks the node
  /// as newly connected if `link` has changed from `connecting` to `open`.
  void set_reachability(std::size_t i, Reachability link, Time::duration min_round_trip) {
    auto& node = nodes_[i];
    node.is_newly_connected =
        link == Reachability::open && node.reachability == Reachability::connecting;
    node.reachability = link;
    node.min_round_trip = min_round_trip;
  }
  /// Records that the reply of node `i` is overdue. The reply still counts if it arrives, but no
  /// longer delays a decision that the other nodes can make.
  void on_overdue(std::size_t i) { nodes_[i].is_overdue = true; }
  /// Makes the next advance() leave the queue as if the BLPOP had ended. Call it when the
  /// WaitMonitor wants the BLPOP aborted, for example because a probe got no reply.
  void abort_blpop() { has_blpop_ended_ = true; }

  /// Applies the reply of node `i` to `request`, received at `now`. Ignores a reply to a request
  /// that has been abandoned.
  void on_reply(std::size_t i, const NodeRequest& request, const NodeAnswer& answer, Time now) {
    auto& node = nodes_[i];
    node.is_overdue = false;
    if (request.kind == Kind::read) return apply_read(node, request, answer, now);
    if (request.id != node.id || request.kind != node.pending_write)
      return;  // the id was abandoned
    node.pending_write = Kind::none;
    node.last_result = answer.result;
    node.is_claim = request.kind == Kind::queue && !is_lost(answer.result);
    if (request.kind == Kind::queue) on_blpop_ended(request, now);
    node.is_released = request.kind == Kind::release;
    if (!is_lost(answer.result) || (node.is_released && node.may_be_released)) {
      if (!std::exchange(node.has_key, true)) node.granted_at = now;
      node.was_replaced = false;
      node.confirmed_at = request.sent;
      if (node.is_claim) {
        node.certain_until = request.sent;  // nothing relies on a claim
      } else if (!node.is_released) {
        const auto lease = std::min(request.lease, node.shortest_in_doubt);
        node.certain_until = after(request.sent, validity(lease));
        node.late_grants = node.certain_until - now > lease_ / 3 ? 0 : node.late_grants + 1;
      }
      node.other_id.clear();
      node.backoff = {};
    } else {
      is_contended_ = is_contended_ || phase_ == Phase::acquiring;
      if (acquisition_of(answer.holder) == acquisition_of(id_) && !node.may_have_abandoned_id)
        duplicate_node_ = i;
      const bool had_key = std::exchange(node.has_key, false);
      if (had_key) node.was_replaced = answer.result == ScriptResult::other_holder;
      const bool is_new_state = had_key || answer.holder.empty() ||
                                (phase_ == Phase::held && answer.holder != node.other_id);
      node.other_id = answer.holder;
      node.other_id_expires_at = after(now, answer.left);
      node.backoff = is_new_state ? milliseconds{} : next_backoff(node);
      node.retry_at = now + node.backoff;
    }
    extend_unbroken_period();
  }
  /// Records that `request` to node `i` has failed, and schedules a retry. If `refuses` is true,
  /// the node replied with an error. Otherwise no reply will come, and the request may have run or
  /// may still run.
  void on_failure(std::size_t i, const NodeRequest& request, bool refuses, Time now) {
    auto& node = nodes_[i];
    if (request.kind == Kind::read) {
      if (!awaits(node, request)) return;
      node.read_state = Read::due;
    } else {
      if (request.id != node.id || request.kind != node.pending_write) return;
      if (request.kind == Kind::queue) {
        node.refuses_blpop = refuses;
        node.blpop_failed_at = now;
        on_blpop_ended(request, now);
      }
      if (refuses) node.pending_write = Kind::none;
      abandon_pending_write(node);
      node.other_id.clear();
    }
    node.last_result.reset();
    // During an acquisition, retry once on a new connection. After an error reply or a second
    // failure, treat the node as down.
    if (phase_ == Phase::acquiring && (refuses || node.backoff > milliseconds{}))
      node.reachability = Reachability::down;
    node.backoff = next_backoff(node);
    // Retry a node that keeps refusing only with each renewal, because the process may hold
    // thousands of locks.
    const bool rests = phase_ == Phase::held && refuses && node.backoff == max_backoff;
    node.retry_at = rests ? requested_end_ : now + node.backoff;
  }

  /// Evaluates the inputs so far: advances an acquisition, or detects that a held lock has expired.
  void advance(Time now) {
    if (phase_ == Phase::acquiring) decide(now);
    if (phase_ == Phase::released) widen_stalled_release(now);
    if (phase_ != Phase::held || now < held_until()) return;
    // The lock is lost. Keys obtained from now on would only block the next holder.
    requested_end_ = Time::min();
    for (auto& node : nodes_) {
      if (!counts(node)) abandon_key(node);
    }
  }

  // Outputs: the requests to send.

  /// Returns the time at which take_request() has a request for node `i`, or `never` if none is planned.
  [[nodiscard]] Time next_request_at(std::size_t i) const {
    const auto& node = nodes_[i];
    if (!node.ids_to_release.empty()) return Time::min();
    if (phase_ == Phase::acquiring) return next_request_while_acquiring(i);
    if (node.pending_write != Kind::none) return never;
    switch (phase_) {
      case Phase::held: return next_request_while_held(node);
      case Phase::released:
        return (node.has_key || releases_everywhere_) && !node.is_released ? node.retry_at : never;
      default: return never;
    }
  }
  /// Returns the request to send to node `i`, and records it as sent at `now`. Call it only when
  /// next_request_at(i) has been reached. Releases of abandoned ids come first.
  [[nodiscard]] NodeRequest take_request(std::size_t i, Time now) {
    auto& node = nodes_[i];
    if (!node.ids_to_release.empty()) {
      auto [id, wakes] = std::move(node.ids_to_release.back());
      node.ids_to_release.pop_back();
      return {Kind::release, std::move(id), now, node.requested_lease, {}, false, wakes};
    }
    const bool queues = is_blpop_due(i);
    if (phase_ == Phase::acquiring && stage_ != Stage::voting && !queues) {
      node.read_state = Read::sent;
      return {Kind::read, id_, now};
    }
    node.must_retry_set = false;
    node.write_sent_at = now;
    if (phase_ == Phase::released) {
      node.pending_write = Kind::release;
      if (!node.has_key) node.id = id_;
      return {Kind::release, node.id, now, node.requested_lease};
    }
    const bool is_held = phase_ == Phase::held;
    node.requested_lease = is_held ? lease_while_held(node, now) : lease_;
    milliseconds wait{};
    if (node.has_key) {
      node.pending_write = Kind::extend;
      node.certain_until = std::min(node.certain_until, after(now, validity(node.requested_lease)));
    } else {
      node.pending_write = queues ? Kind::queue : Kind::take;
      if (queues) {
        wait = std::clamp<milliseconds>(time_until(deadline_, now), milliseconds{1},
                                        timing::monitored_block_limit);
        node.requested_lease = timing::claim;
      }
      node.shortest_in_doubt = milliseconds::max();
      // The first SET on a node has the id of the acquisition.
      node.id =
          acquisition_of(node.id) == acquisition_of(id_) ? numbered(id_, ++repeated_sets_) : id_;
    }
    const bool asks_holder = is_contended_ || is_held;
    return {node.pending_write, node.id, now, node.requested_lease, wait, asks_holder};
  }
  /// Returns the time at which to call advance() again even if there is no new input.
  [[nodiscard]] Time next_advance_at() const noexcept { return next_advance_at_; }
  /// Returns the node at which the waiter is queued, or no_node. A WaitMonitor must wake the waiter
  /// there when a lease expires.
  [[nodiscard]] std::size_t queued_at() const noexcept {
    return phase_ == Phase::acquiring && stage_ == Stage::queued ? queue_node_ : no_node;
  }

  // Queries.

  /// Returns the overall state of the lock, such as `acquiring`, `held` or `released`.
  [[nodiscard]] Phase phase() const noexcept { return phase_; }
  /// Returns, for each node in order, the record of what it was sent and what it has replied.
  [[nodiscard]] const std::vector<NodeView>& nodes() const noexcept { return nodes_; }
  /// Returns the smallest number of nodes that is a majority: N / 2 + 1.
  [[nodiscard]] std::size_t majority() const noexcept { return nodes_.size() / 2 + 1; }
  /// Returns the id of this acquisition. On a node that was sent more than one SET, the id differs
  /// in its last digits: see numbered().
  [[nodiscard]] const std::string& id() const noexcept { return id_; }
  /// Returns whether any node has refused the key, or shown another id, while acquiring. acquire()
  /// resets the result.
  [[nodiscard]] bool was_contended() const noexcept { return is_contended_; }
  /// Returns a node that refused the SET because it already had this acquisition's id, or no_node.
  /// Such a node is the same server as another node.
  [[nodiscard]] std::size_t duplicate_node() const noexcept { return duplicate_node_; }
  /// Returns whether a majority of the nodes has replied since acquire().
  [[nodiscard]] bool had_majority_reply() const noexcept { return had_majority_reply_; }
  /// Returns how long the lock is guaranteed to be held, counted from the latest extend().
  [[nodiscard]] milliseconds certain_duration() const {
    return std::chrono::duration_cast<milliseconds>(held_until() - operation_began_at_);
  }
  /// Describes the latest reply of node `i` for an error message. Returns an empty text if the node
  /// has not replied, or has failed.
  [[nodiscard]] std::string_view describe_result(std::size_t i) const {
    constexpr std::array<std::string_view, 4> words{"has it", "has another holder",
                                                    "has it without expiry", "has no such key"};
    const auto result = nodes_[i].last_result;
    if (result == ScriptResult::ok && phase_ == Phase::no_majority) return "granted it";
    return result ? words[static_cast<std::size_t>(*result)] : std::string_view{};
  }
  /// Returns the time until which a majority of the keys that count is guaranteed not to expire.
  /// Returns Time::min() if fewer than a majority count.
  [[nodiscard]] Time held_until() const {
    return latest_reached_by_majority(&NodeView::certain_until);
  }
  /// Returns whether the key on `node` counts towards the majority. It does if the node has the
  /// key, and the grant was received within the time for which the lock is proven to have been held
  /// without a gap (unbroken_until_).
  [[nodiscard]] bool counts(const NodeView& node) const noexcept {
    return node.has_key && node.granted_at <= unbroken_until_;
  }
  /// Returns the majority's result for the latest extend() or release(), or nothing if it is not
  /// known yet. If fewer than a majority of the keys count, the result is other_holder if another
  /// id has replaced one of the keys, and gone otherwise. A key that has the id but no expiry still
  /// holds the lock. If extend() reaches a majority of the nodes only by including such keys, the
  /// result is not_expirable. Otherwise the result is ok.
  [[nodiscard]] std::optional<ScriptResult> majority_result() const {
    std::size_t counting = 0, extended = 0;
    bool is_taken = false;
    for (const auto& node : nodes_) {
      if (counts(node)) ++counting;
      if (counts(node) && node.confirmed_at >= operation_began_at_ &&
          node.last_result == ScriptResult::ok)
        ++extended;
      is_taken = is_taken || node.was_replaced;
    }
    if (counting < majority()) return is_taken ? ScriptResult::other_holder : ScriptResult::gone;
    const auto is_released = [](const NodeView& node) { return node.is_released; };
    if (releases_everywhere_ && count(is_released) >= majority()) return ScriptResult::ok;
    if (unbroken_until_ < operation_began_at_) return std::nullopt;
    return extended >= majority() || phase_ == Phase::released ? ScriptResult::ok
                                                               : ScriptResult::not_expirable;
  }

  /// Returns the time until which a release waits for the reply of the first node that has the key,
  /// provided that the node is near. If this thread then locks again, the first waiter on that node
  /// is served before it.
  [[nodiscard]] Time awaits_first_key_until() const {
    const auto has_key = [](const NodeView& node) { return node.has_key; };
    const auto first = std::find_if(nodes_.begin(), nodes_.end(), has_key);
    return first == nodes_.end() ? Time::min() : awaits_reply_until(*first, first->write_sent_at);
  }
  /// Returns the earliest next_request_at(i) of all nodes. If that is `never`, no request is planned.
  [[nodiscard]] Time next_request_at() const {
    auto first = never;
    for (std::size_t i = 0; i < nodes_.size(); ++i) first = std::min(first, next_request_at(i));
    return first;
  }
  /// Returns whether no request is planned or in flight. That lasts until the next extend() or
  /// release().
  [[nodiscard]] bool is_idle() const {
    const auto is_asked = [](const NodeView& node) { return node.pending_write != Kind::none; };
    return next_request_at() == never && std::none_of(nodes_.begin(), nodes_.end(), is_asked);
  }

  /// Returns whether the latest extend() or release() can reach a majority only by retrying nodes
  /// that have failed.
  [[nodiscard]] bool needs_failed_nodes() const {
    const auto may_answer = [this](const NodeView& node) {
      const bool is_asked =
          node.pending_write != Kind::none ||
          (node.reachability != Reachability::down && node.backoff <= min_backoff);
      return counts(node) && (node.confirmed_at >= operation_began_at_ || is_asked);
    };
    return count(may_answer) < majority();
  }

  /// Returns `id` with its last four digits replaced by `number`, which distinguishes the SETs of
  /// one acquisition. The first SET on each node has the number 0.
  [[nodiscard]] static std::string numbered(std::string id, std::uint32_t number) {
    const auto first = acquisition_of(id).size();
    for (auto at = id.size(); at > first; number /= 10)
      id[--at] = static_cast<char>('0' + number % 10);
    return id;
  }

  /// What the process remembers between acquisitions. Set it before acquire(), and save it
  /// afterwards.
  WaiterMemory memory;

 private:
  using Read = NodeView::Read;
  enum class Stage : unsigned char { reading, queued, voting };

  /// How many nodes are in each state, in the present round of requests.
  struct Tally {
    std::size_t won = 0;       // nodes that granted the lease (voting) or are free (otherwise)
    std::size_t taken = 0;     // nodes that have another id
    std::size_t expected = 0;  // nodes that will reply soon
    std::size_t late = 0;      // nodes whose reply is overdue
    std::size_t slow_to_connect = 0;  // nodes that may take long to connect
    bool has_majority = false;        // whether `won` and `taken` together are a majority
  };
  /// A state of the nodes that is normal for a moment during a hand-off, and that the waiter acts
  /// on only if it lasts until hand_off_end().
  struct Disagreement {
    Time since = never;  // `never` if there is no such state
    std::string rival;   // the acquisition that seemed to hold the lock; empty if none did
  };

  /// The bounds of the back-off between requests to one node.
  static constexpr milliseconds min_backoff{5}, max_backoff{500};
  /// `linger` is how long to wait for a reply that cannot change the result. `linger_to_connect` is
  /// the minimum such wait for a node that is still connecting.
  static constexpr milliseconds linger{5}, linger_to_connect{20};

  /// Returns the next back-off for `node`: twice the last one, but at most a third of the lease.
  [[nodiscard]] milliseconds next_backoff(const NodeView& node) const {
    return std::min({std::max(2 * node.backoff, min_backoff), max_backoff,
                     std::max(lease_ / 3, milliseconds{1})});
  }

  /// Returns the time of the next request to `node` while the lock is held, or `never`.
  [[nodiscard]] Time next_request_while_held(const NodeView& node) const {
    if (node.retry_at >= requested_end_) return never;
    if (!node.has_key || node.is_claim || node.confirmed_at < operation_began_at_)
      return node.retry_at;
    // A key that was granted late counts only after a majority of the other keys has been confirmed
    // again. So extend this node shortly after such a grant.
    auto at = never;
    for (const auto& other : nodes_) {
      if (other.has_key && !counts(other) && node.confirmed_at <= other.granted_at)
        at = std::min(at, other.granted_at + join_delay());
    }
    return at < renews_until_ ? std::max(at, node.retry_at) : never;
  }
  /// Returns the lease to request from `node` while the lock is held. The requests for a node that
  /// joins late neither shorten a longer lease, nor prolong a lock that is not being renewed.
  [[nodiscard]] milliseconds lease_while_held(const NodeView& node, Time now) const {
    if (node.has_key && node.confirmed_at < operation_began_at_) return extension_lease_;
    return std::max(time_until(requested_end_, now),
                    now < renews_until_ ? lease_ : milliseconds{1});
  }
  /// Returns how long to delay the requests that add a missing node to a held lock.
  [[nodiscard]] milliseconds join_delay() const { return std::min(lease_ / 30, milliseconds{20}); }

  /// Returns the latest time that the member `time` reaches on a majority of the nodes, considering
  /// only nodes whose key counts. With five nodes, that is the third latest value. Returns
  /// Time::min() if fewer than a majority of the keys count.
  [[nodiscard]] Time latest_reached_by_majority(Time NodeView::*time) const {
    auto latest = Time::min();
    for (const auto& node : nodes_) {
      if (!counts(node) || node.*time <= latest) continue;
      const auto is_as_late = [&](const auto& one) {
        return counts(one) && one.*time >= node.*time;
      };
      if (count(is_as_late) >= majority()) latest = node.*time;
    }
    return latest;
  }
  /// Returns the number of nodes for which `is(const NodeView&)` is true.
  template <class Is>
  [[nodiscard]] std::size_t count(const Is& is) const {
    return static_cast<std::size_t>(std::count_if(nodes_.begin(), nodes_.end(), is));
  }
  /// Advances unbroken_until_, the time up to which the lock is proven to have been held without a
  /// gap, as far as the replies prove. Repeats, because each advance can make another key count
  /// towards the majority, which may allow a further advance.
  void extend_unbroken_period() {
    if (phase_ != Phase::held && phase_ != Phase::released) return;
    for (auto to = Time::min(); to != unbroken_until_;) {
      to = unbroken_until_;
      unbroken_until_ = std::max(to, latest_reached_by_majority(&NodeView::confirmed_at));
    }
  }

  /// Sends the release to the nodes without the key too, if the keys that count cannot confirm it
  /// soon. That happens if the lock was held on a bare majority, of which one node has failed. The
  /// replies of any majority then show that the lock is free.
  void widen_stalled_release(Time now) {
    next_advance_at_ = never;
    if (releases_everywhere_ || majority_result()) return;
    const auto widen_at = operation_began_at_ + timing::longest_hand_off;
    releases_everywhere_ = now >= widen_at || needs_failed_nodes();
    if (!releases_everywhere_) next_advance_at_ = widen_at;
  }

  /// Forgets the key on `node`, and schedules its release if the node has or may still grant it. If
  /// `wakes` is false, the release wakes no waiter.
  static void abandon_key(NodeView& node, bool wakes = true) {
    if (node.has_key || node.is_set_pending()) node.ids_to_release.push_back({node.id, wakes});
    node.pending_write = Kind::none;
    node.has_key = node.is_claim = node.must_retry_set = false;
  }
  /// Stops waiting for the reply to the node's pending request, which may have run or may still
  /// run. A SET is undone by releasing its id. An extension caps the lease that later ones can
  /// guarantee.
  static void abandon_pending_write(NodeView& node) {
    if (node.pending_write == Kind::extend)
      node.shortest_in_doubt = std::min(node.shortest_in_doubt, node.requested_lease);
    node.may_be_released = node.may_be_released || node.pending_write == Kind::release;
    node.may_have_abandoned_id = node.may_have_abandoned_id || node.is_set_pending();
    if (node.is_set_pending()) abandon_key(node);
    node.pending_write = Kind::none;
  }

  // Acquiring:

  /// Releases all keys, leaves the queue, and continues under a new id. A node whose key is
  /// released counts as free, and the waiter has to read a node that it knows nothing about. If
  /// `wakes` is false, the releases wake no waiter.
  void abandon_all_keys(bool wakes = true) {
    for (auto& node : nodes_) {
      node.read_state = node.is_holder_known() ? Read::received : Read::due;
      abandon_key(node, wakes);
      node.was_replaced = node.may_have_abandoned_id = false;
      node.late_grants = 0;
    }
    id_ = numbered(ids_->next(), 0);
    repeated_sets_ = 0;
    has_turn_ = false;
    majority_granted_at_ = never;
  }
  /// Starts a round of requests to all nodes at the time `at`, including nodes that were down.
  /// Forgets what the nodes have reported about other ids. Also forgets a refusal of BLPOP that is
  /// a probe interval old: if the node has recovered, later callers queue there, and would overtake
  /// this waiter again and again.
  void begin_round(Stage stage, Time at) {
    stage_ = stage;
    round_began_at_ = at;
    connect_by_ = never;
    for (auto& node : nodes_) {
      if (!node.has_key) node.last_result.reset();
      node.other_id.clear();
      if (at >= node.blpop_failed_at + timing::probe_interval) node.refuses_blpop = false;
      node.read_state = stage == Stage::voting ? Read::none : Read::due;
      node.retry_at = at;
      node.backoff = {};
      node.reachability = Reachability::open;
    }
  }
  /// Releases all keys, leaves the queue, and starts a round of `stage` under a new id at the time
  /// `at`.
  void restart(Stage stage, Time at) {
    abandon_all_keys();
    begin_round(stage, at);
  }
  /// Releases all keys, and enters Stage::queued at node `i`, so that the BLPOP is due at `now`.
  /// What is known about the nodes stays valid until the next round.
  void queue_at(std::size_t i, Time now) {
    // A rival that has outlasted a hand-off holds the lock, and only lacks the waiter's nodes. If
    // the releases woke other waiters, these would pass the keys around and keep the holder out.
    abandon_all_keys(stage_ != Stage::voting || !has_outlasted_hand_off(now));
    stage_ = Stage::queued;
    queue_node_ = i;
    has_blpop_ended_ = false;
    disagreement_ = {};
    round_began_at_ = now;
    next_round_at_ = now + timing::probe_interval;
    nodes_[i].retry_at = now;
  }

  /// Returns whether the waiter still has to send its BLPOP to node `i`.
  [[nodiscard]] bool is_blpop_due(std::size_t i) const noexcept {
    return i == queued_at() && !has_blpop_ended_ && nodes_[i].pending_write == Kind::none;
  }
  /// Returns the time of the next request to node `i` during an acquisition. Returns `never` if the
  /// node is down, or if there is nothing to send.
  ///
  /// In the stages `reading` and `queued`, the time is the node's `retry_at` if a read or the BLPOP
  /// has to be sent.
  ///
  /// In the stage `voting`, nothing is sent while a request is pending. If the waiter's key on the
  /// node already has the full lease, the key is extended after a third of that lease. A SET, or
  /// the extension of a claim, is sent at `retry_at`. If another id holds the key, the SET is
  /// repeated only after a retry has been scheduled by setting the node's `is_due`.
  [[nodiscard]] Time next_request_while_acquiring(std::size_t i) const {
    const auto& node = nodes_[i];
    if (node.reachability == Reachability::down) return never;
    if (stage_ != Stage::voting)
      return node.read_state == Read::due || is_blpop_due(i) ? node.retry_at : never;
    if (node.pending_write != Kind::none) return never;
    if (node.has_key) return node.is_claim ? node.retry_at : node.confirmed_at + lease_ / 3;
    return node.other_id.empty() || node.must_retry_set ? node.retry_at : never;
  }
  /// Returns whether the reply to the request `read` should be applied to `node`. That is so if the
  /// lock is still being acquired under the id of that request, and the node's read of the present
  /// round has been sent but not answered.
  [[nodiscard]] bool awaits(const NodeView& node, const NodeRequest& read) const noexcept {
    return phase_ == Phase::acquiring && node.read_state == Read::sent && read.id == id_;
  }
  /// Records the other id that `read` has found on `node`, if any, and when its lease ends. Ignores
  /// a read that belongs to an earlier id, or that the present round does not await.
  void apply_read(NodeView& node, const NodeRequest& read, const NodeAnswer& answer, Time now) {
    if (!awaits(node, read)) return;
    node.read_state = Read::received;
    // The read may find the waiter's own claim before the reply to the BLPOP has arrived.
    node.other_id = answer.holder == id_ ? std::string{} : answer.holder;
    node.last_result = node.other_id.empty() ? ScriptResult::gone : ScriptResult::other_holder;
    node.other_id_expires_at = after(now, answer.left);
    is_contended_ = is_contended_ || !node.other_id.empty();
  }
  /// Sets has_blpop_ended_, because the BLPOP `wait` has ended at `now`. If it took no longer than
  /// min_backoff, increments instant_wakeups_, and otherwise resets that count to zero.
  /// leave_queue() uses the count to pause, so that such BLPOPs do not become a busy loop.
  void on_blpop_ended(const NodeRequest& wait, Time now) {
    has_blpop_ended_ = true;
    instant_wakeups_ = now - wait.sent > min_backoff ? 0 : instant_wakeups_ + 1;
  }

  /// Returns whether `node` has granted the full lease, and more than a third of it remains. After
  /// two late grants in a row, any remainder is accepted.
  [[nodiscard]] bool has_usable_grant(const NodeView& node, Time now) const {
    const auto least = node.late_grants > 1 ? milliseconds{} : lease_ / 3;
    return node.has_key && !node.is_claim && node.certain_until - now > least;
  }
  /// Returns the time until which to wait for a reply of `node` that cannot change the result, so
  /// that the lock ends up on all nearby nodes. Returns Time::min() if the reply is not worth
  /// waiting for.
  [[nodiscard]] static Time awaits_reply_until(const NodeView& node, Time now) {
    const auto answer_at = node.write_sent_at + node.min_round_trip;
    // Wait for an extension even from a distant node: one left in doubt caps all later ones.
    const bool is_due_soon =
        (node.pending_write == Kind::extend ? node.write_sent_at : answer_at) <= now + linger;
    const bool is_awaited = node.pending_write != Kind::none && node.is_responsive();
    return is_awaited && is_due_soon ? answer_at + node.min_round_trip + linger : Time::min();
  }

  /// Returns whether the node still has to reply in this round, or to extend the waiter's key.
  [[nodiscard]] bool is_pending(const NodeView& node, Time now) const {
    return node.has_key ? !has_usable_grant(node, now) : !node.is_holder_known();
  }
  /// Counts the nodes by their state in the present round. A node that has refused and is being
  /// retried counts both as taken and as awaited (expected, late or slow_to_connect).
  [[nodiscard]] Tally tally(Time now) const {
    Tally tally;
    for (const auto& node : nodes_) {
      if (!node.other_id.empty()) {
        ++tally.taken;
      } else if (!is_pending(node, now)) {
        ++tally.won;
      }
      if (!is_pending(node, now) && !node.must_retry_set && node.pending_write != Kind::take)
        continue;
      if (node.is_expected_soon()) {
        ++tally.expected;
      } else if (node.reachability != Reachability::down) {
        ++(node.reachability == Reachability::slow ? tally.slow_to_connect : tally.late);
      }
    }
    tally.has_majority = tally.won + tally.taken >= majority();
    return tally;
  }
  /// Returns true if no reply is outstanding, and the nodes that have replied or are slow to
  /// connect are too few for a majority. Returns false while any reply is outstanding, even if a
  /// majority is already impossible, because the acquisition's error message lists the reply of
  /// each node.
  [[nodiscard]] bool is_majority_unreachable(const Tally& tally) const noexcept {
    return tally.expected + tally.late == 0 &&
           tally.won + tally.taken + tally.slow_to_connect < majority();
  }
  /// Returns whether the choice of `arbiter` is settled. Returns false while that node or an
  /// earlier one works but is still pending, because its reply may change the choice.
  [[nodiscard]] bool is_arbiter_known(std::size_t arbiter, Time now) const {
    for (std::size_t i = 0; i < nodes_.size() && i <= arbiter; ++i) {
      if (nodes_[i].is_responsive() && is_pending(nodes_[i], now)) return false;
    }
    return true;
  }

  /// Makes the next decision of a waiter, from the replies so far. A queued waiter leaves the queue
  /// if its BLPOP has ended, or if reads show that waiting is useless. A reading waiter decides
  /// whether to vote (request the key from all nodes) or to queue. A voting waiter takes the lock
  /// if a majority has granted it, and reads or queues again if the vote is lost. The acquisition
  /// may also end without the lock, for example at the deadline.
  ///
  /// Sends nothing itself. Sets next_advance_at_, the time at which to decide again if no reply arrives.
  void decide(Time now) {
    next_advance_at_ = now < deadline_ ? deadline_ : never;
    if (stage_ == Stage::queued && !stays_queued(now)) leave_queue(now);
    if (phase_ != Phase::acquiring) return;
    mark_overdue_connections(now);
    if (stage_ == Stage::reading) {
      decide_on_reads(now);
    } else if (stage_ == Stage::voting) {
      decide_on_votes(now);
    }
    if (queued_at() != no_node) review_queue(now);
  }

  /// Marks the nodes that are still connecting as overdue, once they have had as long again as the
  /// majority needed to reply. A frozen node accepts a connection, and fails only after a timeout.
  /// A waiter that awaited that timeout would not notice a release in the meantime.
  void mark_overdue_connections(Time now) {
    for (auto& node : nodes_) {
      if (!node.connects_soon() || !tally(now).has_majority) continue;
      const auto took = std::max<Time::duration>(linger_to_connect, now - round_began_at_);
      connect_by_ = std::min(connect_by_, now + took);
      node.is_overdue = now >= connect_by_;
      if (!node.is_overdue) next_advance_at_ = std::min(next_advance_at_, connect_by_);
    }
  }

  /// Decides the next move in Stage::reading. Starts a vote if a majority of the nodes is free and
  /// no other waiter has the turn. Otherwise calls choose_queue(), or gives up if the deadline has
  /// passed. As an exception, a waiter that has waited until the deadline on a node with a suspect
  /// (see Rivals) votes once more, because the lock may be free. Enters Phase::no_majority if no majority
  /// can reply. Does nothing while needed replies are missing.
  void decide_on_reads(Time now) {
    const bool may_wait = now < deadline_;
    const auto votes = tally(now);
    Rivals rivals{nodes_, memory.suspects};
    had_majority_reply_ = had_majority_reply_ || votes.has_majority;
    if (is_majority_unreachable(votes)) return fail(Phase::no_majority);
    const auto arbiter = rivals.arbiter();
    if (!is_arbiter_known(arbiter, now)) return;
    if (may_wait) {
      // A waiter that cannot use the arbiter gets its claim on a later node. It would starve if a
      // nearer caller took the other nodes each time.
      if (votes.won >= majority() && !rivals.has_key(arbiter) && !rivals.have_fresh_claim(now))
        return begin_round(Stage::voting, now);
      if (votes.has_majority && rivals.can_choose_queue()) choose_queue(rivals, now);
      return;
    }
    // A single try does not queue. It only leaves the lock to a waiter whose turn has just come.
    if (rivals.have_fresh_claim(now)) return abandon_acquisition();
    const auto free = votes.won + rivals.count_keys_of(previous_acquisition_);
    if (free >= majority()) return begin_round(Stage::voting, now);
    if (votes.has_majority && free + votes.expected + votes.late < majority())
      abandon_acquisition();
  }

  /// Decides the next move in Stage::voting. Calls finish_vote() if a majority has granted the lease,
  /// unless a caller that can still wait must yield to a rival on the arbiter. If the vote is lost,
  /// reads the nodes again or queues, or gives up if the deadline has passed. As an exception, a
  /// waiter that has waited until the deadline on a node with a suspect (see Rivals) votes once
  /// more, because the lock may be free. May also end in Phase::no_majority or Phase::lease_too_short. Keeps
  /// voting while missing replies can change the result.
  void decide_on_votes(Time now) {
    const bool may_wait = now < deadline_;
    Rivals rivals{nodes_, memory.suspects};
    const auto arbiter = rivals.arbiter();
    const bool has_arbiter = arbiter != no_node && nodes_[arbiter].has_key;
    const bool has_won =
        count([&](const auto& node) { return has_usable_grant(node, now); }) >= majority();
    const bool yields = may_wait && rivals.has_key(arbiter);
    if (!may_wait) retry_after_own_release();
    if (may_wait && has_turn_ && has_arbiter && !has_won) retry_during_hand_off(now);

    const auto votes = tally(now);
    had_majority_reply_ = had_majority_reply_ || votes.has_majority;
    if (count([](const NodeView& node) { return node.late_grants > 2; }) >= majority())
      return fail(Phase::lease_too_short);
    if (is_majority_unreachable(votes)) return fail(Phase::no_majority);
    // The first vote does not read the holder's id. If a majority has refused, release the granted
    // keys now, and then read the ids: the holder may need those keys.
    const auto has_refused = [](const NodeView& node) {
      return node.last_result && is_lost(*node.last_result);
    };
    if (may_wait && !has_turn_ && !votes.has_majority && count(has_refused) >= majority())
      return restart(Stage::reading, now);
    if (may_wait && !is_arbiter_known(arbiter, now)) return;
    if (has_won && !yields) return finish_vote(now);
    if (!votes.has_majority) return;
    // Waiters that have a part of the nodes each must not wait for a node that hangs.
    const bool may_win = votes.won + votes.expected + (may_wait ? 0 : votes.late) >= majority();
    if (may_win && !yields) return;
    if (!may_wait) return abandon_acquisition();
    if (rivals.can_choose_queue()) choose_queue(rivals, now);
  }
  /// Retries the nodes that still have the previous id of this lock object: a single try can
  /// overtake an asynchronous release.
  void retry_after_own_release() {
    for (auto& node : nodes_) {
      const bool is_own =
          !node.other_id.empty() && acquisition_of(node.other_id) == previous_acquisition_;
      if (is_own && node.backoff < milliseconds{100}) node.must_retry_set = true;
    }
  }
  /// Schedules another SET on each node that has refused this waiter because another id holds the
  /// key. Schedules none once the nodes have disagreed for longer than a hand-off takes. Call it
  /// only when it is this waiter's turn.
  ///
  /// A retry can succeed because the previous holder's release may not have reached that node yet,
  /// or because a newcomer has taken the key and is about to give way.
  void retry_during_hand_off(Time now) {
    for (auto& node : nodes_) {
      if (node.other_id.empty() || node.must_retry_set || node.pending_write != Kind::none)
        continue;
      disagreement_.since = std::min(disagreement_.since, now);
      if (has_outlasted_hand_off(now)) return;
      node.must_retry_set = true;
      node.retry_at = next_try_at(now);
    }
  }
  /// Returns the time at which the grace period for a hand-off ends. While the lock changes hands,
  /// the nodes may briefly show different holders. The period begins at disagreement_.since, and the
  /// result is `never` if no period has begun. The period lasts timing::longest_hand_off, but at
  /// most a tenth of the lease. That limit lets a holder set its key on a missing node well before
  /// its lease ends.
  [[nodiscard]] Time hand_off_end() const {
    return after(disagreement_.since, std::min(timing::longest_hand_off, lease_ / 10));
  }
  /// Returns whether the nodes have disagreed for too long to be explained by a hand-off: `now` has
  /// reached hand_off_end(). Returns false if they do not disagree.
  [[nodiscard]] bool has_outlasted_hand_off(Time now) const { return hand_off_end() <= now; }
  /// Returns the time at which the waiter asks the nodes again while the lock is changing hands.
  /// The longer the nodes have disagreed, the longer the pause after `now`.
  [[nodiscard]] Time next_try_at(Time now) const {
    return std::min({deadline_, hand_off_end(), now + (now - disagreement_.since) / 2});
  }

  /// Releases all keys of the waiter, and queues it at the node where the holder's release will
  /// wake it. If that node is not the arbiter, the lock is usually changing hands: the waiter then
  /// reads the nodes again, until it knows where the queue is.
  ///
  /// Postpones the choice while a node before the arbiter is still connecting. Enters Phase::no_majority
  /// if no node permits BLPOP.
  void choose_queue(Rivals& rivals, Time now) {
    rivals.update_suspects(round_began_at_, now);
    const auto arbiter = rivals.arbiter();
    // Other waiters queue at the first node that works, so its connection is worth waiting for.
    for (std::size_t i = 0; i < nodes_.size() && i < arbiter; ++i) {
      if (nodes_[i].connects_soon()) return;
    }
    auto node = rivals.queue_node();
    if (node == no_node && arbiter == no_node) return fail(Phase::no_majority);  // all refuse BLPOP
    if (node == no_node) node = arbiter;
    if (node != arbiter) {
      const auto rival = acquisition_of(nodes_[node].other_id);
      disagreement_.since = std::min(disagreement_.since, now);
      if (disagreement_.rival.empty()) disagreement_.rival = rival;
      if (disagreement_.rival != rival) {  // the lock changes hands, so the first queue moves
        node = rivals.first_node_with_key();
      } else if (!has_outlasted_hand_off(now)) {
        return restart(Stage::reading, next_try_at(now));
      }
    }
    queue_at(node, now);
  }

  /// Returns whether the BLPOP is still under way, or still has to be sent.
  [[nodiscard]] bool stays_queued(Time now) {
    const auto& node = nodes_[queue_node_];
    if (has_blpop_ended_) return false;
    if (node.pending_write != Kind::queue)
      return now < deadline_ && node.reachability != Reachability::down;
    if (now < deadline_) return true;
    // The node ends the BLPOP about now, unless it counts in whole seconds or hangs.
    next_advance_at_ = deadline_ + 2 * node.min_round_trip + linger_to_connect;
    return now < next_advance_at_;
  }
  /// Handles the end of the BLPOP. Votes if a claim was granted. Otherwise reads the nodes again,
  /// or gives up if the deadline has passed. As an exception, a waiter that has waited until the
  /// deadline on a node with a suspect (see Rivals) votes once more, because the lock may be free.
  void leave_queue(Time now) {
    disagreement_ = {};
    if (now >= deadline_) next_advance_at_ = never;
    has_turn_ = nodes_[queue_node_].has_key;
    if (has_turn_) return begin_round(Stage::voting, now);
    // If the wait has timed out on a node with a suspect, that key may be a leftover while the lock
    // is free. So the waiter votes once before it gives up.
    const bool is_over = now >= deadline_;
    if (is_over && !(has_blpop_ended_ && Rivals{nodes_, memory.suspects}.is_suspect(queue_node_)))
      return abandon_acquisition();
    // BLPOPs that end immediately must not become a busy loop, whatever the node replies.
    const milliseconds pause{instant_wakeups_ < 3 ? 0U : 1U << std::min(instant_wakeups_ - 3, 8U)};
    restart(is_over ? Stage::voting : Stage::reading, is_over ? now : now + pause);
  }
  /// Reads all nodes once per probe interval. Leaves the queue if the reads show that the lock is
  /// free, or that its release will wake the waiters of another node.
  void review_queue(Time now) {
    if (now >= deadline_) return;
    if (now >= next_round_at_) {
      begin_round(Stage::queued, now);
      next_round_at_ = now + timing::probe_interval;
    }
    const auto votes = tally(now);
    Rivals rivals{nodes_, memory.suspects};
    if (is_majority_unreachable(votes)) return fail(Phase::no_majority);
    if (votes.has_majority && nodes_[queue_node_].is_holder_known() && rivals.can_choose_queue()) {
      next_round_at_ = std::min(next_round_at_, rivals.update_suspects(round_began_at_, now));
      const bool is_free = votes.won >= majority() && !rivals.has_key(rivals.arbiter());
      const auto node = is_free ? no_node : rivals.queue_node();
      const auto rival =
          node == no_node ? std::string_view{} : acquisition_of(nodes_[node].other_id);
      if (node == queue_node_ || (node == no_node && !is_free)) {
        disagreement_ = {};
      } else if (disagreement_.since == never || disagreement_.rival != rival) {
        disagreement_ = {now, std::string{rival}};
        next_round_at_ = std::min(next_round_at_, hand_off_end());
      }
      if (node < queue_node_ || rivals.is_leftover(queue_node_) ||
          has_outlasted_hand_off(round_began_at_)) {
        if (node != no_node && node != queue_node_) queue_at(node, now);
        if (is_free) {
          disagreement_ = {};
          return restart(Stage::voting, now);
        }
      }
    }
    next_advance_at_ = std::min(next_advance_at_, next_round_at_);
  }

  /// Ends the acquisition without the lock, in the phase `how`. Schedules the release of every key
  /// that was or may still be granted.
  void fail(Phase how) {
    for (auto& node : nodes_) abandon_key(node);
    phase_ = how;
    memory.was_contended = is_contended_;
    next_advance_at_ = never;
  }
  /// Enters Phase::held, unless nearby nodes that have not replied yet are worth a brief wait. In
  /// that case, sets next_advance_at_ to the end of that wait, and must be called again. Does not block.
  /// Requires that a majority has granted the lease.
  void finish_vote(Time now) {
    majority_granted_at_ = std::min(majority_granted_at_, now);
    const auto took =
        std::max<Time::duration>(linger_to_connect, majority_granted_at_ - round_began_at_);
    next_advance_at_ = Time::min();
    for (const auto& node : nodes_) {
      const bool is_connecting =
          node.reachability == Reachability::connecting ||
          (node.is_newly_connected && node.pending_write != Kind::none && node.is_responsive());
      next_advance_at_ = std::max(next_advance_at_,
                                  is_connecting ? majority_granted_at_ + took
                                                : awaits_reply_until(node, majority_granted_at_));
    }
    if (now < next_advance_at_) return;
    phase_ = Phase::held;
    operation_began_at_ = Time::min();
    unbroken_until_ = now;
    requested_end_ = held_until();
    next_advance_at_ = never;
    memory.was_contended = is_contended_;
    for (auto& node : nodes_) {
      abandon_pending_write(node);  // the caller is about to return its connections to the pool
      node.retry_at = now + join_delay();  // many locks are released before that
      node.backoff = {};
      node.reachability = Reachability::open;
    }
  }

  std::vector<NodeView> nodes_;
  const milliseconds lease_;
  Phase phase_ = Phase::idle;
  std::string id_;
  /// The number of repeated SETs under id_. The first SET on each node is not counted.
  std::uint32_t repeated_sets_ = 0;
  /// The time up to which the lock is proven to have been held without a gap.
  Time unbroken_until_ = Time::min();
  /// The time of the latest extend() or release(), or Time::min() if there is none to complete.
  Time operation_began_at_ = Time::min();
  /// The end of the lease that was requested last, or Time::min() if the lock is lost.
  Time requested_end_ = Time::min();
  Time renews_until_ = Time::min();   // see renew_until()
  milliseconds extension_lease_{};    // the lease of the latest extend()
  bool releases_everywhere_ = false;  // see widen_stalled_release()
  // State that is used only while acquiring:
  const IdSource* ids_ = nullptr;
  Stage stage_ = Stage::voting;
  bool is_contended_ = false, had_majority_reply_ = false;
  bool has_turn_ = false;             // whether the current vote follows a claim
  bool has_blpop_ended_ = false;      // whether the latest BLPOP has ended
  unsigned instant_wakeups_ = 0;      // consecutive BLPOPs that ended immediately
  std::string previous_acquisition_;  // the previous acquisition of this lock object
  Disagreement disagreement_;
  std::size_t queue_node_ = no_node;  // the node at which the waiter last queued
  std::size_t duplicate_node_ = no_node;
  Time round_began_at_{};       // when the present round of requests began
  Time connect_by_ = never;     // when a node that is still connecting becomes overdue
  Time next_round_at_ = never;  // when a queued waiter reads all nodes again
  /// The caller's deadline; the time at which a majority had granted the lease, or `never`; and the
  /// time at which advance() must run again.
  Time deadline_ = never, majority_granted_at_ = never, next_advance_at_ = never;
};

}  // namespace redis_lock::detail
