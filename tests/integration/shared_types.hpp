#pragma once

#include <cstdlib>

#include "support/integration.hpp"
#include "support/shared_keys.hpp"

namespace redis_lock_test {

/// Adds an id whose holder is dead, and returns the end of its lease.
inline long long add_dead_holder(Redis& redis, const std::string& set, milliseconds lease) {
  const auto end = server_time(redis) + lease.count();
  EXPECT_EQ(redis.integer("ZADD", set, end, "dead"), 1);
  EXPECT_EQ(redis.integer("PEXPIREAT", set, end), 1);
  return end;
}

/// Returns the end of the lease of this id, if it is in the set.
inline std::optional<long long> end_of_lease(Redis& redis, const std::string& set,
                                             const std::string& id) {
  const auto score = redis.string("ZSCORE", set, id);
  return score ? std::optional{std::stoll(*score)} : std::nullopt;
}

/// Returns whether the text is a point in time around `now` (in ms), in any usual unit.
inline bool looks_like_time(const std::string& text, long long now) {
  char* end = nullptr;
  const double number = std::strtod(text.c_str(), &end);
  if (end == text.c_str() || *end != '\0') return false;
  constexpr double day = 86'400'000;
  for (const double unit : {1e-3, 1.0, 1e3, 1e6}) {  // seconds to nanoseconds
    if (number > (static_cast<double>(now) - day) * unit &&
        number < (static_cast<double>(now) + day) * unit)
      return true;
  }
  return false;
}

/// A name of its own on the shared server, for a SharedLock and a Semaphore.
class OnSharedTypes : public OnRedis {
 protected:
  /// Returns whether a release has woken all waiters before their BLPOPs of 3 s have timed out.
  [[nodiscard]] bool all_are_woken() {
    return eventually([&] { return waiters() == 0; }, 1500ms);
  }

  const SharedKeys shared{name};
  const PermitKeys permits{name};
};

}  // namespace redis_lock_test
