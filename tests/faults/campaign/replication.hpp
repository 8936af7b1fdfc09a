#pragma once

#include <cstdlib>
#include <optional>

#include "spans.hpp"
#include "support/fleet.hpp"

namespace redis_lock_test::campaign {

/// Detects when a replica becomes a master, and works out which writes may be lost. Those are the
/// writes since the last time at which the replica was seen to have all of its master's data. Any
/// member may be killed or paused: poll() only queries those that run.
class Replication {
 public:
  /// All members must run, and the replicas must be connected to their masters.
  explicit Replication(Members& members) : members_(members), states_(members.size()) {
    for (Index i = 0; i < members_.size(); ++i)
      states_[i].is_master = members_.member(i).is_master();
    masters_ = count_masters();
    (void)poll();
  }

  /// A change of master. Its span lasts until there is only one master again, because the old
  /// master may keep serving clients. So may a second replica that was promoted at the same time.
  struct Promotion {
    Index old_master = 0, new_master = 0;
    Span span{};
  };
  /// Queries the running members, and returns the promotions that have finished since the last
  /// call.
  [[nodiscard]] std::vector<Promotion> poll() {
    latest_poll_ = steady_clock::now();
    // Masters come first, so that a replica's offset is compared with an earlier offset of its
    // master.
    for (const bool masters : {true, false}) {
      for (Index i = 0; i < members_.size(); ++i) {
        if (members_.member(i).is_running() && states_[i].asked < latest_poll_ &&
            states_[i].is_master == masters) {
          ask(i);
        }
      }
    }
    const bool is_settled = count_masters() == masters_ &&
                            std::all_of(states_.begin(), states_.end(), [&](const State& state) {
                              return state.asked >= latest_poll_;
                            });
    if (!is_settled) unsettled_ = latest_poll_;
    // An old master may be promoted again before a poll has seen it as a replica. Its promotion
    // then ends once the roles have been stable for a while.
    const bool is_long_settled = latest_poll_ - unsettled_ > 3s;
    std::vector<Promotion> over;
    const auto is_over = [&](Promotion& promotion) {
      const auto& old = states_[promotion.old_master];
      const bool has_rival = old.is_master || count_masters() > masters_;
      if ((has_rival || old.asked < latest_poll_) && !is_long_settled) return false;
      promotion.span.end = steady_clock::now();
      over.push_back(promotion);
      return true;
    };
    open_.erase(std::remove_if(open_.begin(), open_.end(), is_over), open_.end());
    return over;
  }

  /// Returns whether all members run, no promotion is in progress, and no replica lags.
  [[nodiscard]] bool is_well() const {
    if (!open_.empty()) return false;
    for (Index i = 0; i < members_.size(); ++i) {
      const bool has_all = steady_clock::now() - states_[i].complete < 500ms;
      if (!members_.member(i).is_running() || !has_all) return false;
    }
    return true;
  }

  /// Returns a time such that poll() has already returned all promotions that began earlier.
  [[nodiscard]] Time watched_until() const {
    auto until = latest_poll_;
    for (const auto& state : states_) until = std::min(until, state.complete);
    for (const auto& promotion : open_) until = std::min(until, promotion.span.begin);
    return until;
  }

  [[nodiscard]] bool is_master(Index index) const { return states_.at(index).is_master; }
  /// Returns the replica that is replacing `master`. The old master may still act as a master.
  [[nodiscard]] std::optional<Index> successor_of(Index master) const {
    for (const auto& promotion : open_) {
      if (promotion.old_master == master) return promotion.new_master;
    }
    return std::nullopt;
  }

  /// Returns the members that replicate `master`.
  [[nodiscard]] std::vector<Index> replicas_of(Index master) const {
    std::vector<Index> replicas;
    for (Index i = 0; i < states_.size(); ++i) {
      if (!states_[i].is_master && states_[i].master == master) replicas.push_back(i);
    }
    return replicas;
  }

 private:
  /// A member's latest reply to INFO.
  struct State {
    bool is_master = false;
    Index master = 0;      ///< The master of a replica.
    long long offset = 0;  ///< The replication offset.
    Time asked{};          ///< When the request was sent.
    Time complete{};       ///< The member has all writes before this time.
  };

  void ask(Index index) {
    try {
      const auto now = steady_clock::now();
      const auto info = members_.member(index).redis().string("INFO", "replication").value_or("");
      auto& state = states_[index];
      const bool was_master = state.is_master;
      state.is_master = field_of(info, "role") == "master";
      state.asked = now;
      if (state.is_master) {
        if (!was_master) open_.push_back({state.master, index, {state.complete, {}}});
        state.offset = std::atoll(field_of(info, "master_repl_offset").c_str());
        state.complete = now;
        return;
      }
      state.master =
          members_.index_of(field_of(info, "master_host") + ':' + field_of(info, "master_port"));
      state.offset = std::atoll(field_of(info, "slave_repl_offset").c_str());
      const auto& master = states_[state.master];
      const bool has_all = master.is_master && master.asked >= latest_poll_ &&
                           field_of(info, "master_link_status") == "up" &&
                           state.offset >= master.offset;
      if (has_all) state.complete = master.asked;
    } catch (const std::runtime_error&) {
      // Sentinel closes the connections of a master that it demotes. The next poll reconnects.
    }
  }

  [[nodiscard]] std::size_t count_masters() const {
    return static_cast<std::size_t>(std::count_if(
        states_.begin(), states_.end(), [](const State& state) { return state.is_master; }));
  }

  Members& members_;
  std::vector<State> states_;
  std::size_t masters_ = 0;  ///< The number of masters without a fault.
  std::vector<Promotion> open_;
  Time latest_poll_{};
  Time unsettled_{};  ///< When a member was last down, or there were too many masters.
};

}  // namespace redis_lock_test::campaign
