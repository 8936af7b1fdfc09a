#pragma once

// The parameter type for the keys and the arguments of a MultiLock's guarded script.

#include <cstddef>
#include <string>
#include <type_traits>
#include <utility>
#include <vector>

namespace redis_lock::detail {

/// A parameter that accepts whatever a `const std::vector<std::string>&` accepts, but makes the
/// compiler warn about `{number, text}`. That list looks like two values, but selects the vector's
/// constructor for `number` copies of `text`.
///
/// The deprecated overload is a constructor of this class, because a second guarded_eval() would
/// make `&MultiLock::guarded_eval` ambiguous in calls of std::async() and std::bind().
class StringList : public std::vector<std::string> {
  using Strings = std::vector<std::string>;

 public:
  using Strings::Strings;
  StringList() = default;
  /// Copies `strings`, because generic code may store a parameter for a later call.
  StringList(const Strings& strings) : Strings(strings) {}
  /// Makes `{{number, text}}` a compile error. The inner braces would otherwise create a vector
  /// with `number` copies of the text.
  explicit StringList(std::pair<std::size_t, std::string>) = delete;
  /// Accepts an application's type that converts to a vector.
  template <class Other, class = std::enable_if_t<std::is_convertible_v<Other, Strings> &&
                                                  !std::is_base_of_v<Strings, std::decay_t<Other>>>>
  StringList(Other&& other) {
    Strings converted = std::forward<Other>(other);
    swap(converted);
  }
  // clang-format off
  [[deprecated("{number, text} repeats the text: write {std::to_string(number), text}")]]
  StringList(std::size_t count, const std::string& text) : Strings(count, text) {}
  // clang-format on
};

}  // namespace redis_lock::detail
