// Measures the calls of QuorumLocks while a majority of the nodes fails, for compare_quorum.py:
//   measure_quorum NODES down|frozen|disconnected URI_PARAMETERS LIMIT_MS OUTAGE_MS
// A disconnected node closes its connections and then freezes. The nodes fail one after the other,
// so that the attempts to connect are out of step. New callers then keep arriving for OUTAGE_MS.
// For each kind of call, the program prints its name, and the seconds of its slowest caller.

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <exception>
#include <future>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "support/in_background.hpp"
#include "support/quorum.hpp"

namespace {

using namespace redis_lock_test;
using redis_lock::QuorumLock;
using std::chrono::milliseconds;

constexpr auto arrival_interval = 300ms;

/// The callers that make one kind of call. They share their Clients, but each has its own lock.
class Callers {
 public:
  Callers(std::string call, std::vector<redis_lock::Client> nodes, milliseconds::rep count)
      : call_(std::move(call)), nodes_(std::move(nodes)) {
    redis_lock::Options options;
    options.on_error = [](const redis_lock::Error&) {};
    for (; count > 0; --count) {
      auto& lock = locks_.emplace_back(nodes_, call_ + std::to_string(count), options);
      lock.lock();
      if (call_ != "extend" && call_ != "unlock") lock.unlock();
    }
  }

  /// Makes the Clients connect to each node to which they have no connection.
  void use_nodes() const { (void)QuorumLock{nodes_, call_}.locked(); }

  /// Starts the next caller on a new thread. `limit` is the time limit of a timed call.
  void start_next(milliseconds limit) {
    times_.push_back(in_background([this, limit, &lock = locks_.at(times_.size())] {
      const Stopwatch watch;
      if (!fails(lock, limit)) throw std::runtime_error(call_ + " has not reported the outage");
      return watch.elapsed();
    }));
  }

  /// Waits for all callers, and prints their line.
  void print_slowest() {
    milliseconds longest{};
    for (auto& time : times_) longest = std::max(longest, time.get());
    std::printf("%s %.2f\n", call_.c_str(), std::chrono::duration<double>{longest}.count());
  }

 private:
  [[nodiscard]] bool fails(QuorumLock& lock, milliseconds limit) const try {
    std::error_code error;
    if (call_ == "lock") lock.lock();
    if (call_ == "try_lock") (void)lock.try_lock();
    if (call_ == "try_for") (void)lock.try_lock_for(limit);
    if (call_ == "owner") (void)lock.owner();
    if (call_ == "extend") lock.extend();
    if (call_ == "unlock") lock.unlock(error);
    return static_cast<bool>(error);
  } catch (const redis_lock::Error&) {
    return true;
  }

  const std::string call_;
  const std::vector<redis_lock::Client> nodes_;
  std::deque<QuorumLock> locks_;
  std::vector<std::future<milliseconds>> times_;
};

}  // namespace

int main(int argc, char** argv) try {
  const std::vector<std::string> words{argv, argv + argc};
  QuorumServers nodes{std::stoul(words.at(1))};
  const auto& outage = words.at(2);
  const milliseconds limit{std::stol(words.at(4))};
  const auto count = milliseconds{std::stol(words.at(5))} / arrival_interval;
  std::deque<Callers> all;
  for (const auto* call : {"lock", "try_lock", "try_for", "owner", "extend", "unlock"})
    all.emplace_back(call, nodes.clients(words.at(3)), count);

  for (auto i = nodes.size() / 2; i < nodes.size(); ++i) {
    for (const auto& callers : all) callers.use_nodes();
    std::this_thread::sleep_for(arrival_interval);
    if (outage == "disconnected") nodes.redis(i).say("CLIENT KILL TYPE normal");
    outage == "down" ? nodes.server(i).kill() : nodes.server(i).pause();
  }
  for (auto left = count; left > 0; --left) {
    for (auto& callers : all) callers.start_next(limit);
    std::this_thread::sleep_for(arrival_interval);
  }
  for (auto& callers : all) callers.print_slowest();
  (void)std::fflush(stdout);
  std::_Exit(0);  // ends the servers too; each destructor of a held lock would wait for the outage
} catch (const std::exception& error) {
  (void)std::fprintf(stderr, "%s\n", error.what());
  return 1;
}
