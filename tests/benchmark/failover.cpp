/// Measures the time from the promotion of a new master until the next acquisition, after the old
/// master was killed. The client acquires and releases locks without a pause.

#include <functional>

#include <redis_lock/lock.hpp>

#include "measure.hpp"
#include "support/cluster.hpp"
#include "support/no_lock_analysis.hpp"
#include "support/sentinel.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock_test::ClusterFleet;
using redis_lock_test::FirstTimeTrue;
using redis_lock_test::Harm;
using redis_lock_test::SentinelFleet;

const std::string patient = "retry_for=60s";

[[nodiscard]] double milliseconds(Clock::duration time) { return microseconds(time) / 1000; }

/// A thread that acquires and releases locks without a pause, and records the time of an
/// acquisition on request.
class Worker {
 public:
  explicit Worker(const std::string& uri)
      : thread_{[this, uri] {
          const redis_lock::Client client{uri};
          for (int i = 0; !stopping_; ++i) {
            // Each lock has a new name in the same slot. If the failover loses a release, the name
            // of that lock stays taken until its lease expires.
            redis_lock::Lock lock{client, "{busy}-" + std::to_string(i)};
            lock.lock();
            const auto now = Clock::now();
            if (now > since_.load() && first_.load() == Clock::time_point{}) first_ = now;
            lock.unlock();
          }
        }} {}
  Worker(const Worker&) = delete;
  Worker& operator=(const Worker&) = delete;
  ~Worker() {
    stopping_ = true;
    thread_.join();
  }

  /// Makes the thread record the time of its next acquisition.
  void record_next_acquisition() {
    first_ = Clock::time_point{};
    since_ = Clock::now();
  }
  /// Waits until the thread has recorded an acquisition, and returns its time.
  [[nodiscard]] Clock::time_point recorded_acquisition() const {
    while (first_.load() == Clock::time_point{}) std::this_thread::sleep_for(1ms);
    return first_;
  }

 private:
  std::atomic<Clock::time_point> since_{Clock::time_point::max()}, first_{Clock::time_point{}};
  std::atomic<bool> stopping_{false};
  std::thread thread_;
};

struct Fleet {
  std::string name, uri;
  std::function<void()> replicate;
  std::function<std::unique_ptr<FirstTimeTrue>()> next_switch;
  std::function<void()> kill_master;
  std::function<void()> restore;
};

void measure(const Fleet& fleet) {
  for (int i = 0; i < repetitions(3); ++i) {
    fleet.restore();
    Worker worker{fleet.uri};
    worker.record_next_acquisition();
    (void)worker.recorded_acquisition();
    fleet.replicate();

    const auto next_switch = fleet.next_switch();
    fleet.kill_master();
    worker.record_next_acquisition();
    const auto switched = next_switch->wait();
    report("failover_gap_ms", fleet.name, milliseconds(worker.recorded_acquisition() - switched));
  }
}

}  // namespace

int main() {
  SentinelFleet sentinels;
  const Fleet with_sentinels{"Sentinel",
                             sentinels.uri(patient),
                             [&] { sentinels.replicate(); },
                             [&] { return sentinels.next_switch(); },
                             [&] { sentinels.harm_master(Harm::kill); },
                             [&] { sentinels.restore(); }};
  ClusterFleet cluster;
  const auto master = [&cluster] { return cluster.owner_of("lock:{busy}"); };
  const Fleet with_cluster{"Cluster",
                           cluster.uri(patient),
                           [&] { cluster.replicate(master()); },
                           [&] { return cluster.next_promotion(master()); },
                           [&] { cluster.member(master()).suffer(Harm::kill); },
                           [&] { cluster.restore(); }};
  measure(with_sentinels);
  measure(with_cluster);
}
