#pragma once

// What a waiter of a QuorumLock concludes from the other ids that it has found on the nodes. Only
// the order and the speed of waiters depend on these conclusions.

#include <algorithm>
#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/detail/protocol/timing.hpp>
#include <redis_lock/detail/quorum/node_view.hpp>

namespace redis_lock::detail {

/// An id that was found on one node, although it could not have a majority. Either its waiter is
/// collecting the other nodes right now, or the key is a leftover of a release that missed the
/// node.
struct MinorityKey {
  std::string id;        // empty if the node has no minority key
  Time first_seen_at{};  // when the id was first found without a majority
  bool is_leftover = false;
};

/// What a process remembers about a lock from one acquisition to the next.
struct WaiterMemory {
  /// Whether the latest acquisition found another id. The next one then begins by reading, so that
  /// it takes no keys that a woken waiter or a holder needs.
  bool was_contended = false;
  /// One for each node; empty until there has been a minority key.
  std::vector<MinorityKey> minority_keys;
};

/// A view of the other ids that a waiter has found on the nodes. A *rival* is the acquisition to
/// which such an id belongs. If a rival cannot have a majority, each of its keys is a *minority
/// key*. A *leftover* is a minority key that has stayed for a while, for example because a release
/// missed that node. The *arbiter* is the node with the lowest index that has replied, that permits
/// BLPOP, and that has no leftover. The arbiter's queue is the order in which waiters get the lock.
class Rivals {
 public:
  /// Creates a view of `nodes`, whose update_minority_keys() updates `minority_keys`. The arguments
  /// must outlive the view.
  Rivals(const std::vector<NodeView>& nodes, std::vector<MinorityKey>& minority_keys) noexcept
      : nodes_(nodes), minority_keys_(minority_keys) {}

  /// Returns the index of the arbiter, or no_node if there is none.
  [[nodiscard]] std::size_t arbiter() const noexcept {
    return first_node_where(
        [this](std::size_t i) { return nodes_[i].is_holder_known() && can_queue_at(i); });
  }
  /// Returns whether a rival has the key on node `i`. Returns false if `i` is no_node.
  [[nodiscard]] bool rival_has_key(std::size_t i) const noexcept {
    return i != no_node && !nodes_[i].other_id.empty();
  }
  [[nodiscard]] std::size_t count_keys_of(std::string_view acquisition) const {
    return count_nodes_where(
        [&](std::size_t i) { return rival_has_key(i) && rival_on_node(i) == acquisition; });
  }
  /// Returns whether the waiter knows its rivals well enough to choose a queue. Returns true if no
  /// rival has been found, if no further reply is expected soon, if a rival has a majority, or if
  /// all keys found belong to the rival on the arbiter.
  [[nodiscard]] bool can_choose_queue() const {
    const auto is_expected = [this](std::size_t i) {
      return !nodes_[i].is_holder_known() && nodes_[i].is_expected_soon();
    };
    const auto taken = count_nodes_where([this](std::size_t i) { return rival_has_key(i); });
    if (taken == 0 || count_nodes_where(is_expected) == 0) return true;
    const auto has_majority = [this](std::size_t i) {
      return count_keys_of_rival_on_node(i) >= majority_of(nodes_.size());
    };
    return first_node_where(has_majority) != no_node ||
           count_keys_of_rival_on_node(arbiter()) == taken;
  }

  /// Returns the index of the first node that permits BLPOP and on which a rival has the key, or
  /// no_node if there is none. Chooses a node with a leftover only if no other node qualifies.
  [[nodiscard]] std::size_t first_node_with_rival() const noexcept {
    const auto node =
        first_node_where([this](std::size_t i) { return rival_has_key(i) && can_queue_at(i); });
    if (node != no_node) return node;
    return first_node_where(
        [this](std::size_t i) { return rival_has_key(i) && !nodes_[i].refuses_blpop; });
  }
  /// Returns the node at which a release will wake a waiter, or no_node if there is none. A waiter
  /// does not queue at a node that the holder lacks, so that the holder can join that node.
  [[nodiscard]] std::size_t node_to_queue_at() const {
    const auto node = likely_holder_node();
    return node != no_node ? node : first_node_with_rival();
  }

  /// Returns whether a node seems to have granted a claim (the key with a short lease) to a waiter
  /// a moment ago. That is so if the remaining lease of a rival's key is timing::claim or slightly
  /// less.
  [[nodiscard]] bool any_rival_was_just_granted_claim(Time now) const {
    const auto is_fresh_claim = [&](std::size_t i) {
      const auto left = time_until(nodes_[i].other_id_expires_at, now);
      return rival_has_key(i) && left <= timing::claim &&
             left > timing::claim - timing::longest_hand_off;
    };
    return first_node_where(is_fresh_claim) != no_node;
  }

  /// Returns whether update_minority_keys() has recorded the id that is now on node `i` as a
  /// minority key.
  [[nodiscard]] bool is_minority_key(std::size_t i) const noexcept {
    return rival_has_key(i) && !minority_keys_.empty() &&
           minority_keys_[i].id == nodes_[i].other_id;
  }
  /// Returns whether the id on node `i` has stayed without a majority long enough to count as a
  /// leftover: see update_minority_keys().
  [[nodiscard]] bool is_leftover(std::size_t i) const noexcept {
    return is_minority_key(i) && minority_keys_[i].is_leftover;
  }
  /// Updates the minority keys from the latest replies, whose requests were sent at `asked_at` or
  /// later. Records each key whose rival cannot have a majority as a minority key since `now`,
  /// unless it is recorded already. Clears a minority key whose rival has a majority now.
  ///
  /// Marks a minority key as a leftover if it was first found at least timing::leftover_age before
  /// `asked_at`. The exception is a key whose remaining lease is at most timing::claim. That key
  /// may be the claim of a paused waiter, and waiting for its expiry keeps the order of the
  /// waiters.
  ///
  /// Returns the earliest time at which a new read could turn a minority key into a leftover, or
  /// `never` if no minority key is waiting for that time.
  Time update_minority_keys(Time asked_at, Time now) {
    auto read_at = never;
    for (std::size_t i = 0; i < nodes_.size(); ++i) {
      if (is_minority_key(i) && count_keys_of_rival_on_node(i) >= majority_of(nodes_.size()))
        minority_keys_[i] = {};
      if (!rival_has_key(i) || may_have_majority(i) || is_leftover(i)) continue;
      minority_keys_.resize(nodes_.size());
      if (!is_minority_key(i)) minority_keys_[i] = {nodes_[i].other_id, now};
      const auto old_at = minority_keys_[i].first_seen_at + timing::leftover_age;
      if (asked_at < old_at) {
        read_at = std::min(read_at, old_at);
      } else {
        minority_keys_[i].is_leftover =
            time_until(nodes_[i].other_id_expires_at, now) > timing::claim;
      }
    }
    return read_at;
  }

 private:
  /// Returns the lowest node index for which `is(index)` is true, or no_node if there is none.
  template <class Is>
  [[nodiscard]] std::size_t first_node_where(const Is& is) const {
    for (std::size_t i = 0; i < nodes_.size(); ++i) {
      if (is(i)) return i;
    }
    return no_node;
  }
  template <class Is>
  [[nodiscard]] std::size_t count_nodes_where(const Is& is) const {
    std::size_t count = 0;
    for (std::size_t i = 0; i < nodes_.size(); ++i) count += is(i) ? 1U : 0U;
    return count;
  }

  /// Returns an empty text if node `i` has no other id. A placeholder of Options::min_hold counts
  /// as the id that left it.
  [[nodiscard]] std::string_view rival_on_node(std::size_t i) const {
    std::string_view id = nodes_[i].other_id;
    if (is_placeholder(id)) id.remove_suffix(placeholder_suffix.size());
    return without_set_number(id);
  }
  /// Returns 0 if node `i` has no rival, or if `i` is no_node.
  [[nodiscard]] std::size_t count_keys_of_rival_on_node(std::size_t i) const {
    return rival_has_key(i) ? count_keys_of(rival_on_node(i)) : 0;
  }
  /// Returns whether the rival of node `i` would have a majority if it also had the key on all
  /// nodes whose state is unknown. Returns false if node `i` has no rival.
  [[nodiscard]] bool may_have_majority(std::size_t i) const {
    const auto is_unknown = [this](std::size_t each) { return !nodes_[each].is_holder_known(); };
    return rival_has_key(i) && count_keys_of_rival_on_node(i) + count_nodes_where(is_unknown) >=
                                   majority_of(nodes_.size());
  }
  /// Returns the first node of the rival that most likely holds the lock, or no_node if no rival
  /// can have a majority.
  [[nodiscard]] std::size_t likely_holder_node() const {
    auto best = no_node;
    for (std::size_t i = 0; i < nodes_.size(); ++i) {
      if (can_queue_at(i) && may_have_majority(i) &&
          count_keys_of_rival_on_node(i) > count_keys_of_rival_on_node(best))
        best = i;
    }
    return best;
  }
  [[nodiscard]] bool can_queue_at(std::size_t i) const noexcept {
    return !nodes_[i].refuses_blpop && !is_leftover(i);
  }

  const std::vector<NodeView>& nodes_;
  std::vector<MinorityKey>& minority_keys_;
};

}  // namespace redis_lock::detail
