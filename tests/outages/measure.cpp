// Measures how long each call takes during one outage, for compare.py. Usage:
//   measure single|sentinel|cluster|borrowed down|frozen URI_PARAMETERS LEASE_MS LIMIT_MS
// A borrowed connection takes `command_timeout` from the parameters as its timeout, unless they are
// empty. The calls run side by side, each on its own Client or connection, which has worked before.
// For each call, the program prints its name, its seconds in the outage, and how it ended.

#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <functional>
#include <future>
#include <list>
#include <optional>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <redis_lock/lock.hpp>

#include "support/cluster.hpp"
#include "support/sentinel.hpp"

namespace {

using namespace redis_lock_test;
using Clock = std::chrono::steady_clock;
using std::chrono::milliseconds;

/// How long a waiter has been blocked when the outage begins. compare.py has the same number.
constexpr auto waited = 1s;

struct Settings {
  bool is_borrowed;
  Harm harm;
  std::string parameters;
  milliseconds lease, limit;
};

/// One lock with its own Client or connection, and the call to measure on it.
class Caller {
 public:
  Caller(std::string call, const std::string& uri, const Settings& settings)
      : call_(std::move(call)), limit_(settings.limit) {
    auto options = redis_lock::Options::fixed_lease(settings.lease);
    options.on_error = [this](const redis_lock::Error& error) {
      ending_ = "on_error " + code(error);
    };
    const auto name = "{outage}" + call_;
    if (settings.is_borrowed) {
      const auto endpoint = redis_lock::Endpoint::parse(uri);
      const auto timeout = settings.parameters.empty() ? 0 : endpoint.command_timeout.count();
      context_ = connect_hiredis(endpoint);
      redisSetTimeout(context_.get(), {timeout / 1000, timeout % 1000 * 1000});
      lock_.emplace(context_.get(), name, options);
    } else {
      options.auto_renewal = true;
      lock_.emplace(client_.emplace(uri), name, options);
    }
    lock_->lock();
    if (waits() || call_ == "lock" || call_.starts_with("try_")) lock_->unlock();
    if (waits()) rival_.emplace(uri, name, redis_lock::Options::fixed_lease(1h)).lock();
  }

  [[nodiscard]] bool waits() const { return call_.starts_with("waiting"); }

  /// Makes the call, and prints its line.
  void measure(Clock::time_point outage_at) {
    if (call_ == "~Client") {
      lock_.reset();  // leaves a release pending
      ending_ = "returns";
    }
    const auto begin = waits() ? outage_at : Clock::now();
    try {
      if (call_ == "lock" || call_ == "waiting") lock_->lock();
      if (call_ == "try_lock") (void)lock_->try_lock();
      if (call_ == "try_0s") (void)lock_->try_lock_for(0s);
      if (call_ == "try_for") (void)lock_->try_lock_for(limit_);
      if (call_ == "waiting_for") (void)lock_->try_lock_until(outage_at + limit_);
      if (call_ == "extend") lock_->extend();
      if (call_ == "guarded_once") lock_->guarded_once("{outage}result", 1h, "return 1");
      if (call_ == "guarded_set") lock_->guarded_set("{outage}value", "1");
      if (call_ == "guarded_eval") lock_->guarded_eval("return 1");
      if (call_ == "unlock") lock_->unlock();
      if (call_ == "~Lock") lock_.reset();
      if (call_ == "~Client") client_.reset();
    } catch (const redis_lock::Error& error) {
      ending_ = "throws " + code(error);
    }
    const std::chrono::duration<double> took = Clock::now() - begin;
    std::printf("%s %.2f %s\n", call_.c_str(), took.count(), ending_.c_str());
  }

 private:
  static std::string code(const redis_lock::Error& error) {
    if (error.code() == redis_lock::errc::connection_failed) return "connection_failed";
    return error.code() == redis_lock::errc::timed_out ? "timed_out" : error.what();
  }

  const std::string call_;
  const milliseconds limit_;
  std::string ending_ = "returns";
  Context context_{nullptr, redisFree};
  std::optional<redis_lock::Client> client_;
  std::optional<redis_lock::Lock> lock_, rival_;
};

/// Measures all calls on the server at `uri`, which `fail()` kills or freezes. Then ends the
/// process and with it the servers, because each remaining destructor would wait for the outage.
[[noreturn]] void measure_all(const std::string& uri, const Settings& settings,
                              const std::function<void()>& fail) {
  std::list<Caller> callers;
  for (const auto* call :
       {"lock", "try_lock", "try_0s", "try_for", "waiting", "waiting_for", "extend", "guarded_once",
        "guarded_set", "guarded_eval", "unlock", "~Lock", "~Client"})
    callers.emplace_back(call, uri, settings);
  const auto outage_at = Clock::now() + waited;
  std::vector<std::future<void>> calls;
  const auto start = [&](bool waiters) {
    for (auto& caller : callers) {
      if (caller.waits() == waiters)
        calls.push_back(std::async(std::launch::async, &Caller::measure, &caller, outage_at));
    }
  };
  start(true);
  std::this_thread::sleep_until(outage_at);
  fail();
  start(false);
  for (auto& call : calls) call.get();
  std::fflush(stdout);
  std::_Exit(0);
}

}  // namespace

int main(int argc, char** argv) try {
  const std::vector<std::string> words{argv, argv + argc};
  const auto& servers = words.at(1);
  const Settings settings{servers == "borrowed", words.at(2) == "down" ? Harm::kill : Harm::freeze,
                          words.at(3), milliseconds{std::stol(words.at(4))},
                          milliseconds{std::stol(words.at(5))}};
  // The replicas fail before their master, so that no failover ends the outage.
  const auto fail = [&](Members& fleet, const std::vector<Index>& replicas, Index master) {
    return [&fleet, &settings, replicas, master] {
      for (const auto replica : replicas) fleet.member(replica).kill();
      fleet.member(master).suffer(settings.harm);
    };
  };
  if (servers == "sentinel") {
    SentinelFleet fleet;
    measure_all(fleet.uri(settings.parameters), settings,
                fail(fleet, fleet.replicas(), fleet.master_index()));
  } else if (servers == "cluster") {
    ClusterFleet fleet;
    const auto master = fleet.owner_of("outage");
    measure_all(fleet.uri(settings.parameters), settings,
                fail(fleet, fleet.replicas_of(master), master));
  } else {
    RedisServer server{Transport::own_address};
    measure_all(server.uri(settings.parameters), settings,
                [&] { settings.harm == Harm::kill ? server.kill() : server.pause(); });
  }
} catch (const std::exception& error) {
  std::fprintf(stderr, "%s\n", error.what());
  return 1;
}
