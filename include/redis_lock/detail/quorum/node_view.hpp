#pragma once

// One acquisition of a QuorumLock on one node: the requests, their replies, and what is known.

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>

namespace redis_lock::detail {

/// Stands for the index of a node if there is no such node.
inline constexpr auto no_node = static_cast<std::size_t>(-1);

/// Returns `id` without its last four digits, which count the SETs of an acquisition. The result is
/// the same for all ids of one acquisition. An id of fewer than 32 characters is returned whole.
[[nodiscard]] inline std::string_view acquisition_of(std::string_view id) {
  return id.substr(0, id.size() - (id.size() < 32 ? 0 : 4));
}

/// One request about a lock to one node.
struct NodeRequest {
  enum class Kind : unsigned char {
    none,
    read,    // GET and PTTL
    take,    // SET NX PX
    queue,   // BLPOP, then SET NX PX for a claim
    extend,  // also finds out whether the key is still there
    release
  };
  Kind kind = Kind::none;
  std::string id{};
  Time sent{};
  /// The lease to request. For a release, it is the lease that was last requested for the id.
  milliseconds lease{};
  /// The timeout of the BLPOP of Kind::queue.
  milliseconds wait{};
  /// Whether a GET and a PTTL follow the SET, to identify the holder if the SET fails.
  bool asks_holder = true;
  bool wakes = true;  // false for a release that must not wake the next waiter
};

/// The parsed reply to a NodeRequest.
struct NodeAnswer {
  /// The result. For `take` and `queue`, it is `ok` if the node has granted the key, and
  /// other_holder if not.
  ScriptResult result = ScriptResult::gone;
  std::string holder{};  // the other id on the node; empty if there is none, or if it was not read
  milliseconds left{};   // the remaining lease of `holder`
};

/// What one acquisition knows about its key on one node. QuorumState has one for each node.
struct NodeView {
  using Kind = NodeRequest::Kind;
  /// Whether requests can be sent to the node, as far as is known:
  ///
  /// - open: there is a connection, or one has not been tried yet.
  /// - connecting: a connection is expected soon.
  /// - slow: connecting may take long. The node is awaited only if no majority exists without it.
  /// - down: the node has failed.
  enum class Reachability : unsigned char { open, connecting, slow, down };
  /// The state of a waiter's latest read of the node.
  enum class Read : unsigned char { none, due, sent, received };
  /// An id that must be released.
  struct Abandoned {
    std::string id;
    bool wakes;  // whether its release wakes the next waiter
  };

  Time::duration min_round_trip{};          // the node's shortest round-trip time
  Time write_sent_at = Time::min();         // when the latest write request was sent
  milliseconds requested_lease{};           // the lease that the latest write requested
  std::vector<Abandoned> ids_to_release{};  // abandoned ids whose release has not been sent yet

  /// The id of the latest SET on this node. Each SET has its own id, so a key that is found with
  /// this id has existed continuously since its grant.
  std::string id{};
  /// The time at which the grant was received.
  Time granted_at{};
  /// The send time of the latest request that created or found the key.
  Time confirmed_at{};
  /// The time until which the key is guaranteed not to expire.
  Time certain_until{};
  /// The shortest lease among the extensions that got no reply and may still run. It caps what
  /// later extensions guarantee. It is milliseconds::max() if there are none.
  milliseconds shortest_in_doubt = milliseconds::max();

  std::string other_id{};      // the other id that was found on the node; empty if none was
  Time other_id_expires_at{};  // when the lease of `other_id` expires, unless it is renewed
  Time retry_at{};             // the earliest time for the next request
  milliseconds backoff{};      // the current back-off, from which `retry_at` was computed

  /// The time at which the latest BLPOP request failed.
  Time blpop_failed_at{};

  /// The number of consecutive grants or extensions with at most a third of the lease left when
  /// their reply arrived.
  unsigned late_grants = 0;
  /// The result of the latest request. Empty if there is none yet, or the request failed.
  std::optional<ScriptResult> last_result{};
  Reachability reachability = Reachability::open;
  Read read_state = Read::none;
  /// The write request that awaits its reply, or Kind::none.
  Kind pending_write = Kind::none;
  /// Whether the connection has just been opened, so that the round-trip time is not yet based on
  /// replies.
  bool is_newly_connected = false;
  /// Whether the reply is overdue. It still counts when it arrives, but does not delay a decision
  /// that the other nodes can make.
  bool is_overdue = false;
  /// Whether the node has granted the key to `id`, and no later reply has shown it to be gone.
  bool has_key = false;
  /// Whether the key was granted as a claim, and has not been extended to the full lease yet.
  bool is_claim = false;
  /// Whether another id was found after this acquisition had the key.
  bool was_replaced = false;
  /// is_released is true if the node has replied to the release. may_be_released is true if an
  /// earlier release got no reply, so that a missing key is not a loss.
  bool is_released = false, may_be_released = false;
  /// Whether to retry the SET although the node has another holder.
  bool must_retry_set = false;
  /// Whether the node replied to the BLPOP request with an error, so that a waiter cannot queue
  /// there.
  bool refuses_blpop = false;
  /// Whether an abandoned id of this acquisition may still be on the node.
  bool may_have_abandoned_id = false;

  /// Returns whether the node is reachable, and has no overdue reply.
  [[nodiscard]] bool is_responsive() const noexcept {
    return reachability == Reachability::open && !is_overdue;
  }
  /// Returns whether a connection is being opened, and is not overdue.
  [[nodiscard]] bool connects_soon() const noexcept {
    return reachability == Reachability::connecting && !is_overdue;
  }
  [[nodiscard]] bool is_expected_soon() const noexcept {
    return is_responsive() || connects_soon();
  }
  /// Returns whether a waiter knows who has the key: the waiter itself, another id, or nobody.
  [[nodiscard]] bool is_holder_known() const noexcept {
    return has_key || !other_id.empty() || read_state == Read::received;
  }
  [[nodiscard]] bool is_blpop_pending() const noexcept { return pending_write == Kind::queue; }
  /// Returns whether a SET is in flight, so that the node may grant the key or may have granted it.
  [[nodiscard]] bool is_set_pending() const noexcept {
    return pending_write == Kind::take || pending_write == Kind::queue;
  }
};

}  // namespace redis_lock::detail
