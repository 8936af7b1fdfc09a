#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <random>

namespace redis_lock_test::campaign {

/// A source of random choices that a seed makes repeatable.
class SeededRandom {
 public:
  using milliseconds = std::chrono::milliseconds;

  explicit SeededRandom(std::uint64_t seed) : random_(seed) {}

  /// Returns a number from `least` to `most`, inclusive.
  [[nodiscard]] std::size_t draw(std::size_t least, std::size_t most) {
    return std::uniform_int_distribution<std::size_t>{least, most}(random_);
  }
  [[nodiscard]] milliseconds draw_time(milliseconds least, milliseconds most) {
    return milliseconds{
        draw(static_cast<std::size_t>(least.count()), static_cast<std::size_t>(most.count()))};
  }
  /// Returns a random element of `some`, which must not be empty.
  template <class Some>
  [[nodiscard]] const auto& one_of(const Some& some) {
    return some[draw(0, some.size() - 1)];
  }

 private:
  std::mt19937_64 random_;
};

}  // namespace redis_lock_test::campaign
