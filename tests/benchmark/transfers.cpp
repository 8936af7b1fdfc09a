/// Four callers transfer between two accounts, two in each direction, and work under both locks.
/// Measures their throughput with std::scoped_lock and with MultiLock, relative to locking by hand
/// in the order of the names.

#include <future>
#include <mutex>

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

  /// Acquires both locks, and holds them for `work`.
  void run(Way way, Clock::duration work) {
    if (way == Way::by_hand) {
      const bool is_sorted = source_.name() < target_.name();
      const std::lock_guard first{is_sorted ? source_ : target_};
      const std::lock_guard second{is_sorted ? target_ : source_};
      std::this_thread::sleep_for(work);
    } else if (way == Way::scoped_lock) {
      const std::scoped_lock guard{source_, target_};
      std::this_thread::sleep_for(work);
    } else {
      const std::lock_guard guard{both_};
      std::this_thread::sleep_for(work);
    }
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

/// Measures the transfers through a proxy that delays each reply by `round_trip`. If `round_trip`
/// is zero, the callers connect to the server directly.
void measure(std::chrono::milliseconds round_trip) {
  const RedisServer server{Transport::unix_socket};
  redis_lock_test::Proxy proxy{server.endpoint()};
  proxy.delay_replies(round_trip);
  const auto uri = round_trip > 0ms ? proxy.uri() : server.uri();
  const auto where = std::to_string(round_trip.count()) + " ms";
  const std::vector<Client> clients{uri, uri, uri, uri};
  for (int i = 0; i < repetitions(3); ++i) {
    const auto by_hand = count_transfers(Way::by_hand, clients);
    report("transfers_scoped_lock", where, count_transfers(Way::scoped_lock, clients) / by_hand);
    report("transfers_multi_lock", where, count_transfers(Way::multi_lock, clients) / by_hand);
  }
}

}  // namespace

int main() {
  // The callers mostly sleep, so both cases can run at the same time, each on its own server.
  auto distant = std::async(std::launch::async, measure, 10ms);
  measure(0ms);
  distant.get();
}
