/// Measures a service that makes a new lock object for each request, relative to raw hiredis:
///
/// - a request that acquires and releases a new name;
/// - a request whose try_lock() fails, because the name is held.

#include <functional>

#include <redis_lock/lock.hpp>

#include "baseline.hpp"
#include "measure.hpp"
#include "red_mutex.hpp"
#include "support/no_lock_analysis.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::Endpoint;
using redis_lock::Lock;

/// One way to lock. `request` tries to lock a name, releases it, and returns whether it was free.
struct Candidate {
  std::string name;
  std::function<bool(const std::string&)> request;
};

template <class Locking>
bool try_cycle(Locking&& lock) {
  const bool is_acquired = lock.try_lock();
  if (is_acquired) lock.unlock();
  return is_acquired;
}

/// Returns the candidates, of which the first is the floor. Each keeps its connection.
std::vector<Candidate> candidates_for(const Endpoint& endpoint) {
  const auto raw = std::make_shared<RawConnection>(endpoint);
  RawTerms::load_release_script(*raw);
  const auto raw_request = [raw](const std::string& name) {
    const RawTerms terms{name};
    return is_ok(raw->call(terms.set())) && raw->call(terms.release())->integer == 0;
  };
  const redis_lock::Client client{endpoint};
  const auto client_request = [client](const std::string& name) {
    return try_cycle(Lock{client, name});
  };
  const std::shared_ptr<redisContext> context = redis_lock_test::connect_hiredis(endpoint);
  const auto borrowed_request = [context](const std::string& name) {
    return try_cycle(Lock{context.get(), name, 30s});
  };
  std::vector<Candidate> all{
      {"floor", raw_request}, {"redis_lock", client_request}, {"borrowed", borrowed_request}};
#ifdef REDIS_LOCK_WITH_REDMUTEX
  // Without a shared watcher, each RedMutex would start a thread.
  const auto watcher = std::make_shared<sw::redis::LockWatcher>();
  const auto redis = connect_redis_plus_plus(endpoint);
  const auto red_mutex_request = [=](const std::string& name) {
    return try_cycle(sw::redis::RedMutex{redis, "lock:" + name, nullptr, {}, watcher});
  };
  all.push_back({"RedMutex", red_mutex_request});
#endif
  return all;
}

void measure(Transport transport, bool is_free) {
  const RedisServer server{transport};
  pin_to_separate_cores(server);
  redis_lock_test::Redis{server.endpoint()}.command("SET", "lock:held", "other", "EX", 600);
  const auto candidates = candidates_for(server.endpoint());
  long number = 0;
  std::vector<AnyLock> requests;
  for (const auto& candidate : candidates) {
    const auto request = [&] {
      if (candidate.request(is_free ? "order:" + std::to_string(++number) : "held") != is_free)
        throw std::runtime_error(candidate.name + " has the wrong result");
    };
    requests.push_back({request, [] {}});
  }
  const auto times = cycle_times(requests);
  for (std::size_t i = 1; i < times.size(); ++i) {
    report(is_free ? "request_over_floor" : "failed_try_over_floor",
           candidates[i].name + ", " + name_of(transport), times[i] / times.front());
  }
}

}  // namespace

int main() {
  for (int repetition = 0; repetition < repetitions(21); ++repetition) {
    for (const auto transport : transports) {
      for (const bool is_free : {true, false}) measure(transport, is_free);
    }
  }
}
