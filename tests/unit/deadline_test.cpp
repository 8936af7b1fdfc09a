#include <chrono>
#include <cstdint>
#include <limits>
#include <mutex>
#include <optional>
#include <ratio>
#include <string>
#include <thread>
#include <utility>

#include <gtest/gtest.h>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/protocol/text.hpp>

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;
using namespace redis_lock::detail;
using std::chrono::duration;
using std::chrono::hours;
using std::chrono::milliseconds;
using std::chrono::nanoseconds;
using std::chrono::steady_clock;
using std::chrono::system_clock;
using std::chrono::time_point;
using Minutes = duration<double, std::ratio<60>>;

constexpr Time origin = Time{} + 1000h;
constexpr hours year{24 * 365};
constexpr double infinity = std::numeric_limits<double>::infinity();
constexpr double nan = std::numeric_limits<double>::quiet_NaN();

TEST(After, AddsAnyDurationAndRoundsUp) {
  using Picoseconds = duration<std::int64_t, std::pico>;
  using Samples = duration<std::int64_t, std::ratio<1, 44'100>>;
  EXPECT_EQ(after(origin, 2h) - origin, 2h);
  EXPECT_EQ(after(origin, duration<std::uint8_t>{255}) - origin, 255s);
  EXPECT_EQ(after(origin, 99 * year) - origin, 99 * year);
  EXPECT_EQ(after(origin, Samples{44'100LL * 3600 * 24 * 365}) - origin, year);
  EXPECT_EQ(after(origin, Picoseconds{1}) - origin, 1ns);
  EXPECT_EQ(after(origin, Picoseconds{1001}) - origin, 2ns);
  EXPECT_EQ(after(origin, duration<double>{1e-12}) - origin, 1ns);
  EXPECT_GE(after(origin, duration<float, std::milli>{0.3F}) - origin, 300us);
  EXPECT_EQ(after(Time::min(), 20ms), Time::min() + 20ms);
}

TEST(After, OfZeroOrLessIsImmediate) {
  EXPECT_EQ(after(origin, 0s), origin);
  EXPECT_EQ(after(origin, -1ms), origin);
  EXPECT_EQ(after(origin, hours::min()), origin);
  EXPECT_EQ(after(origin, duration<double>{-infinity}), origin);
  EXPECT_EQ(after(origin, duration<double>{nan}), origin);
}

TEST(After, SaturatesInsteadOfOverflowing) {
  EXPECT_EQ(after(origin, nanoseconds::max()), never);
  EXPECT_EQ(after(origin, hours::max()), never);
  EXPECT_EQ(after(origin, duration<std::uint64_t>::max()), never);
  EXPECT_EQ(after(origin, duration<std::int64_t, std::ratio<1, 44'100>>::max()), never);
  EXPECT_EQ(after(origin, duration<double>{infinity}), never);
  EXPECT_EQ(after(origin, duration<long double, std::ratio<3600>>::max()), never);
  EXPECT_EQ(after(origin, longest), never);
  EXPECT_LT(after(origin, longest - 1h), never);
  for (const auto from : {never, never - 1ns, never - year}) {
    EXPECT_EQ(after(from, 20ms), never);
    EXPECT_EQ(after(from, 99 * year), never);
  }
}

/// What a deadline on another clock comes to, from now.
template <class Clock, class Duration>
nanoseconds left(time_point<Clock, Duration> deadline) {
  const auto before = Time::clock::now();
  const auto at = to_library_time(deadline);
  return at == never ? nanoseconds::max() : nanoseconds{at - before};
}

/// Counts minutes in doubles, from an instant in the future.
struct ForeignClock {
  using rep = double;
  using period = std::ratio<60>;
  using duration = Minutes;
  using time_point = std::chrono::time_point<ForeignClock>;
  static time_point now() {
    return time_point{duration{steady_clock::now().time_since_epoch()} - duration{1e6}};
  }
};

/// Counts few ticks, and stands still.
struct CoarseClock {
  using rep = std::int16_t;
  using period = std::ratio<1>;
  using duration = std::chrono::duration<rep, period>;
  using time_point = std::chrono::time_point<CoarseClock>;
  static time_point now() { return time_point{duration{-100}}; }
};

TEST(ToLibraryTime, TakesADeadlineOfAnyClock) {
  for (const auto time : {left(steady_clock::now() + 1h), left(system_clock::now() + 1h),
                          left(ForeignClock::now() + 1h), left(CoarseClock::now() + 3600s)}) {
    EXPECT_GE(time, 1h - 10s);
    EXPECT_LE(time, 1h + 10s);
  }
  EXPECT_GE(left(time_point<CoarseClock, nanoseconds>{CoarseClock::now()} + 1ns), 1ns);
}

TEST(ToLibraryTime, OfThePastOrNanHasElapsed) {
  for (const auto time :
       {to_library_time(steady_clock::now()), to_library_time(CoarseClock::now()),
        to_library_time(system_clock::now() - 1h), to_library_time(ForeignClock::now() - 1h),
        to_library_time(steady_clock::time_point::min()),
        to_library_time(system_clock::time_point::min()),
        to_library_time(ForeignClock::time_point::min()),
        to_library_time(CoarseClock::time_point::min()),
        to_library_time(time_point<steady_clock, hours>::min()),
        to_library_time(time_point<system_clock, std::chrono::seconds>::min()),
        to_library_time(time_point<ForeignClock>{Minutes{-infinity}}),
        to_library_time(time_point<ForeignClock>{Minutes{nan}}),
        to_library_time(time_point<steady_clock, duration<double>>{duration<double>{nan}})})
    EXPECT_EQ(time, Time::min()) << "or try_lock_until would go on for ever";
}

TEST(ToLibraryTime, OfTheLargestTimeIsNever) {
  for (const auto time :
       {left(steady_clock::time_point::max()), left(system_clock::time_point::max()),
        left(ForeignClock::time_point::max()), left(time_point<steady_clock, hours>::max()),
        left(time_point<system_clock, hours>::max()),
        left(time_point<ForeignClock>{Minutes{infinity}}),
        left(time_point<steady_clock, duration<double>>{duration<double>{infinity}}),
        left(time_point<steady_clock, std::chrono::seconds>{20'000'000'000s})})
    EXPECT_EQ(time, nanoseconds::max());
}

TEST(WaitUntil, EndsImmediatelyForATimeInThePast) {
  std::mutex mutex;
  ConditionVariable wake;
  std::unique_lock guard{mutex};
  for (const auto past : {Time::min(), Time{}}) {  // UndefinedBehaviorSanitizer watches
    wait_until(wake, guard, past);
    EXPECT_FALSE(wait_until(wake, guard, past, [] { return false; }));
    EXPECT_TRUE(wait_until(wake, guard, past, [] { return true; }));
  }
}

TEST(WaitUntil, SleepsUntilItIsNotifiedIfItsTimeIsFarAway) {
  for (const auto time : {Time::clock::now() + longest, never - 1ns, never}) {
    std::mutex mutex;
    ConditionVariable wake;
    bool is_done = false;
    int checks = 0;
    std::unique_lock guard{mutex};
    std::thread notifier{[&] {
      std::this_thread::sleep_for(20ms);
      const std::lock_guard own{mutex};
      is_done = true;
      wake.notify_one();
    }};
    EXPECT_TRUE(wait_until(wake, guard, time, [&] {
      ++checks;
      return is_done;
    }));
    EXPECT_LT(checks, 10) << "a timeout that overflows ends each wait immediately";
    guard.unlock();
    notifier.join();
  }
}

TEST(TimeUntil, IsRoundedUpToWholeMilliseconds) {
  EXPECT_EQ(time_until(origin + 5ms, origin), 5ms);
  EXPECT_EQ(time_until(origin + 5ms + 1ns, origin), 6ms);
  EXPECT_EQ(time_until(origin, origin), 0ms);
  EXPECT_EQ(time_until(Time::min(), origin), 0ms);
  EXPECT_EQ(time_until(never, origin), longest);
  EXPECT_EQ(time_until(never, Time::min()), longest);
  EXPECT_LT(origin + time_until(never, origin), never);
}

TEST(Duration, IsASumOfNumbersWithUnits) {
  for (const auto& [text, time] : {std::pair<const char*, milliseconds>{"500ms", 500ms},
                                   {"3000us", 3ms},
                                   {"5s", 5s},
                                   {"5m", 5min},
                                   {"2h", 2h},
                                   {"1d2h3m4s5ms", 93784005ms},
                                   {"30s1m", 90s},
                                   {"1s1s", 2s},
                                   {"0s", 0ms},
                                   {"1.5h", 90min},
                                   {".5s", 500ms},
                                   {"5.s", 5s},
                                   {"4.35s", 4350ms},
                                   {"0.057s", 57ms},
                                   {"8.2m0.1s", 492100ms},
                                   {"36500d", 876000h},
                                   {"3", 3ms},
                                   {"0.25", 1ms}})
    EXPECT_EQ(duration_of(text, "ms"), time) << text;
  EXPECT_EQ(duration_of("0.25", "s"), 250ms) << "the default unit";
}

TEST(Duration, IsRoundedUpToAMillisecond) {
  EXPECT_EQ(duration_of("1.0001s", "s"), 1001ms);
  EXPECT_EQ(duration_of("0.5ms0.5ms", "s"), 1ms) << "the sum is";
  EXPECT_EQ(duration_of("0.1us", "ms"), 1ms);
}

TEST(Duration, OfAnotherFormOrBeyondAHundredYearsIsRefused) {
  for (const auto* text :
       {"",    "s",    "ms",   ".",   ".s",  "1..2s",     "1.2.3",     "1m30", "30 1s",
        "1 s", " 1s",  "1s ",  "-1",  "-1s", "+1s",       "1x",        "1sm",  "1S",
        "1e3", "0x10", "1,5s", "inf", "nan", "36500d1ms", "3153600001"})
    EXPECT_EQ(duration_of(text, "s"), std::nullopt) << text;
  const std::string digits(400, '9');
  EXPECT_EQ(duration_of(digits + "d", "s"), std::nullopt);
  EXPECT_EQ(duration_of(digits + '.' + digits, "s"), std::nullopt);
  EXPECT_EQ(duration_of(std::string(400, '0') + "1", "s"), 1s);
}

}  // namespace
}  // namespace redis_lock_test
