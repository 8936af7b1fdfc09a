#pragma once

// The requests of a QuorumLock to one node, their ids, and their replies.

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>

namespace redis_lock::detail {

[[nodiscard]] constexpr std::size_t majority_of(std::size_t node_count) noexcept {
  return node_count / 2 + 1;
}

/// Returns `id` without its last four digits, which count the SETs of an acquisition. The result is
/// the same for all ids of one acquisition. An id of fewer than 32 characters is returned whole.
[[nodiscard]] inline std::string_view without_set_number(std::string_view id) {
  return id.substr(0, id.size() - (id.size() < 32 ? 0 : 4));
}

/// Returns `id` with its last four digits replaced by `number`.
[[nodiscard]] inline std::string with_set_number(std::string id, std::uint32_t number) {
  const auto first = without_set_number(id).size();
  for (auto at = id.size(); at > first; number /= 10)
    id[--at] = static_cast<char>('0' + number % 10);
  return id;
}

/// The id of an acquisition. The first SET on each node uses it unchanged, and each further SET
/// gets another number in the last four digits. So a delayed SET cannot recreate a key that a node
/// has lost, and make it seem to have existed all the time.
class AcquisitionId {
 public:
  [[nodiscard]] const std::string& text() const noexcept { return text_; }

  void regenerate(const IdSource& source) {
    text_ = with_set_number(source.next(), 0);
    repeated_set_count_ = 0;
  }
  /// Returns the id for a SET on a node whose latest SET had the id `previous`.
  [[nodiscard]] std::string id_for_next_set(std::string_view previous) {
    const bool is_repeated = without_set_number(previous) == without_set_number(text_);
    return is_repeated ? with_set_number(text_, ++repeated_set_count_) : text_;
  }

 private:
  std::string text_;
  std::uint32_t repeated_set_count_ = 0;
};

/// One request about a lock to one node.
struct NodeRequest {
  enum class Kind : unsigned char {
    none,
    read_holder,     // GET and PTTL
    set,             // SET NX PX
    blpop_then_set,  // BLPOP, then SET NX PX for a claim
    extend,          // also finds out whether the key is still there
    release
  };
  Kind kind = Kind::none;
  std::string id{};
  Time sent_at{};
  /// The lease to request. For a release, it is the lease that was last requested for the id.
  milliseconds lease{};
  /// The timeout of the BLPOP of Kind::blpop_then_set.
  milliseconds blpop_timeout{};
  /// Whether a GET and a PTTL follow the SET, to identify the holder if the SET fails.
  bool reads_holder = true;
  bool wakes_next_waiter = true;           // false for a release that must not wake the next waiter
  Extension extension = Extension::exact;  // whether Kind::extend may shorten the lease
};

/// The parsed reply to a NodeRequest.
struct NodeAnswer {
  /// The result. For `set` and `blpop_then_set`, it is `ok` if the node has granted the key, and
  /// other_holder if not.
  ScriptResult result = ScriptResult::gone;
  std::string holder{};  // the other id on the node; empty if there is none, or if it was not read
  milliseconds holder_ttl{};  // the remaining lease of `holder`
};

}  // namespace redis_lock::detail
