/// Callers transfer between two accounts, and work under both locks. Measures std::scoped_lock and
/// MultiLock, relative to locking by hand in the order of the names:
///
/// - the transfers per second of four callers on two accounts, two in each direction;
/// - the longest wait of 64 threads that choose their accounts at random among ten.

#include <future>
#include <mutex>
#include <random>

#include <redis_lock/lock.hpp>
#include <redis_lock/multi_lock.hpp>

#include "measure.hpp"
#include "support/proxy.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::Client;
using redis_lock::Lock;

enum class Way { by_hand, scoped_lock, multi_lock };

/// The lock objects of one caller for one pair of accounts.
class Transfer {
 public:
  Transfer(const Client& client, const std::string& from, const std::string& to)
      : source_(client, from), target_(client, to), both_(client, {from, to}) {}

  /// Acquires both locks, and holds them for `work`. Returns how long it waited for them.
  Clock::duration run(Way way, Clock::duration work) {
    const auto start = Clock::now();
    const auto hold = [&] {
      const auto waited = Clock::now() - start;
      std::this_thread::sleep_for(work);
      return waited;
    };
    if (way == Way::by_hand) {
      const bool is_sorted = source_.name() < target_.name();
      const std::lock_guard first{is_sorted ? source_ : target_};
      const std::lock_guard second{is_sorted ? target_ : source_};
      return hold();
    }
    if (way == Way::scoped_lock) {
      const std::scoped_lock guard{source_, target_};
      return hold();
    }
    const std::lock_guard guard{both_};
    return hold();
  }

 private:
  Lock source_, target_;
  redis_lock::MultiLock both_;
};

/// Makes transfers until `end`. Returns how many were complete by then.
int transfer_until(Clock::time_point end, Way way, const Client& client, const std::string& from,
                   const std::string& to) {
  Transfer transfer{client, from, to};
  for (int transfers = 0;; ++transfers) {
    transfer.run(way, 10ms);
    if (Clock::now() > end) return transfers;
  }
}

double count_transfers(Way way, const std::vector<Client>& clients) {
  const auto end = Clock::now() + 2s;
  std::atomic<int> transfers{0};
  std::vector<std::thread> callers;
  for (std::size_t i = 0; i < clients.size(); ++i) {
    callers.emplace_back([&, i] {
      transfers += transfer_until(end, way, clients[i], i % 2 ? "a" : "b", i % 2 ? "b" : "a");
    });
  }
  for (auto& caller : callers) caller.join();
  return transfers;
}

void measure(const std::string& uri, const std::string& where) {
  const std::vector<Client> clients{uri, uri, uri, uri};
  Samples scoped_lock, multi_lock;
  for (int i = 0; i < repetitions(5, 3); ++i) {
    const auto by_hand = count_transfers(Way::by_hand, clients);
    scoped_lock.push_back(count_transfers(Way::scoped_lock, clients) / by_hand);
    multi_lock.push_back(count_transfers(Way::multi_lock, clients) / by_hand);
  }
  report("transfers_scoped_lock", where, scoped_lock);
  report("transfers_multi_lock", where, multi_lock);
}

/// Returns the longest wait of 64 threads on 10 accounts, in microseconds. The queues are seconds
/// long, so a caller that starts again at their back shows.
double longest_wait(Way way, unsigned seed) {
  constexpr unsigned threads = 64, accounts = 10;
  const RedisServer server{Transport::unix_socket};
  const Client client{server.uri()};
  const auto end = Clock::now() + 30s;
  const auto keep_transferring = [&](unsigned thread) {
    std::mt19937 random{seed * threads + thread};
    Clock::duration longest{};
    while (Clock::now() < end) {
      const auto from = random() % accounts, to = (from + 1 + random() % (accounts - 1)) % accounts;
      Transfer transfer{client, std::to_string(from), std::to_string(to)};
      longest = std::max(longest, transfer.run(way, 50ms));
    }
    return longest;
  };
  std::vector<std::future<Clock::duration>> callers;
  for (unsigned i = 0; i < threads; ++i)
    callers.push_back(std::async(std::launch::async, keep_transferring, i));
  Clock::duration longest{};
  for (auto& caller : callers) longest = std::max(longest, caller.get());
  return microseconds(longest);
}

void measure_longest_waits() {
  // The callers mostly sleep, so all measurements can run at the same time, each on its own server.
  struct Repetition {
    std::future<double> by_hand, scoped_lock, multi_lock;
  };
  std::vector<Repetition> running;
  for (int i = 0; i < repetitions(3); ++i) {
    const auto start = [i](Way way) {
      return std::async(std::launch::async, longest_wait, way, static_cast<unsigned>(i));
    };
    running.push_back({start(Way::by_hand), start(Way::scoped_lock), start(Way::multi_lock)});
  }
  for (auto& repetition : running) {
    const auto by_hand = repetition.by_hand.get();
    report("transfers_wait_by_hand_s", "0 ms", {by_hand / 1e6});
    report("transfers_wait_scoped_lock", "0 ms", {repetition.scoped_lock.get() / by_hand});
    report("transfers_wait_multi_lock", "0 ms", {repetition.multi_lock.get() / by_hand});
  }
}

}  // namespace

int main() {
  const RedisServer server{Transport::unix_socket};
  measure(server.uri(), "0 ms");
  for (const auto round_trip : {2ms, 10ms}) {
    redis_lock_test::Proxy proxy{server.endpoint()};
    proxy.delay_replies(round_trip);
    measure(proxy.uri(), std::to_string(round_trip.count()) + " ms");
  }
  measure_longest_waits();
}
