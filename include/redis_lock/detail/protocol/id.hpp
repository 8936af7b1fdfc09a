#pragma once

// The format of acquisition ids, and their source.

#include <chrono>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>

#include <redis_lock/detail/base/system.hpp>

namespace redis_lock::detail {

/// Separates the text of Options::id from the random digits that make each id unique.
inline constexpr char id_separator = '\x1f';
/// The suffix of a placeholder id. A placeholder reserves a released lock for Options::min_hold. A
/// delayed command with the original id then finds another holder, and cannot extend the lease.
inline constexpr std::string_view placeholder_suffix{"\x1fkept"};
/// The last four of the 32 digits in the id of a lock on a borrowed connection. Only WaitRule reads
/// this mark, so another id that ends in the same way by chance cannot affect mutual exclusion.
inline constexpr std::string_view borrowed_mark{"b0b0"};
/// The last four digits in the id of a StandIn. IdSource generates no id that ends in this mark.
/// Another program's id may do so by chance, which cannot affect mutual exclusion.
inline constexpr std::string_view stand_in_mark{"51de"};

/// Returns the id of the stand-in for the holder `id`. It differs from `id`, even if that has the
/// stand_in_mark by chance, and has the same display_id() if the holder has an Options::id.
[[nodiscard]] inline std::string stand_in_id(std::string id) {
  id.resize(id.size() - stand_in_mark.size());
  id.back() = id.back() == '0' ? '1' : '0';
  return id.append(stand_in_mark);
}

/// Returns whether `id` is that of a stand-in: it ends in 32 hexadecimal digits, of which the last
/// are the stand_in_mark.
[[nodiscard]] inline bool is_stand_in(std::string_view id) {
  return id.ends_with(stand_in_mark) && id.size() >= 32 &&
         id.find_first_not_of("0123456789abcdef", id.size() - 32) == id.npos;
}

/// Returns whether `id` ends with placeholder_suffix, which marks a lock that was released but
/// stays reserved for Options::min_hold.
[[nodiscard]] inline bool is_placeholder(std::string_view id) {
  return id.ends_with(placeholder_suffix);
}

/// Returns whether `id` has the borrowed_mark, or is the placeholder of an id that has it.
[[nodiscard]] inline bool is_borrowed_id(std::string_view id) {
  if (is_placeholder(id)) id.remove_suffix(placeholder_suffix.size());
  return id.ends_with(borrowed_mark);
}

/// Returns an id as it is shown to users: without placeholder_suffix, and without the id_separator
/// and random digits that follow the text of Options::id.
[[nodiscard]] inline std::string_view display_id(std::string_view id) {
  if (is_placeholder(id)) id.remove_suffix(placeholder_suffix.size());
  if (id.size() < 34 || id[id.size() - 33] != id_separator) return id;
  const bool is_fresh = id.find_first_not_of("0123456789abcdef", id.size() - 32) == id.npos;
  return id.substr(0, id.size() - (is_fresh ? 33 : 0));
}

/// Generates acquisition ids that are unique across all processes. Keeps no generator state in
/// memory, because a process can be copied without notice, for example in a snapshot of its virtual
/// machine. Safe to share between threads.
class IdSource {
 public:
  /// Creates a source whose ids consist of `prefix` and 32 random hexadecimal digits. If
  /// `is_borrowed` is true, the borrowed_mark replaces the last digits.
  explicit IdSource(std::string prefix = {}, bool is_borrowed = false)
      : prefix_(std::move(prefix)), is_borrowed_(is_borrowed) {}

  /// Returns a new id. Throws std::system_error if the system cannot provide random bits.
  [[nodiscard]] std::string next() const {
    auto [high, low] = system::random_bits();
    // Copies of a virtual machine may get the same random bits until their kernels reseed. They are
    // unlikely to read the same nanosecond too, so the time is mixed in.
    const auto time = std::chrono::steady_clock::now().time_since_epoch().count();
    high ^= static_cast<std::uint64_t>(time);
    std::string id(prefix_.size() + 32, '0');
    auto* const digits = id.data() + prefix_.copy(id.data(), prefix_.size());
    for (int i = 0; i < 16; ++i, high <<= 4, low <<= 4) {
      digits[i] = "0123456789abcdef"[high >> 60];
      digits[i + 16] = "0123456789abcdef"[low >> 60];
    }
    if (is_borrowed_) borrowed_mark.copy(digits + 32 - borrowed_mark.size(), borrowed_mark.size());
    if (id.ends_with(stand_in_mark)) id.back() = 'f';
    return id;
  }

 private:
  const std::string prefix_;
  const bool is_borrowed_;
};

}  // namespace redis_lock::detail
