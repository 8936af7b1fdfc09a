// Runs five queues both in the simulation and on a real server, and prints the longest wait on a
// borrowed connection in each. It takes about two minutes.
//   examples/run_with_redis.sh build/gcc/tests/unit/redis_lock_queues

#include <cstdio>
#include <future>
#include <mutex>
#include <thread>

#include <hiredis/hiredis.h>

#include <redis_lock/lock.hpp>

#include "queue_simulation.hpp"
#include "support/eventually.hpp"

namespace {

using namespace redis_lock_test;
using Kind = WorkerPlan::Kind;
using Plans = std::vector<WorkerPlan>;
using Seconds = std::chrono::duration<double>;

constexpr auto run_time = 100s;

/// Takes turns for run_time, and returns the longest call.
Seconds take_turns(const char* name, const WorkerPlan& plan) {
  using redis_lock::Lock;
  redis_lock::Options options;
  options.expire = plan.lease;
  options.auto_renewal = plan.kind == Kind::client;
  const auto server = redis_lock::Endpoint::from_env();
  const std::unique_ptr<redisContext, decltype(&redisFree)> context{
      redisConnectUnix(server.unix_socket.c_str()), redisFree};
  auto lock =
      plan.kind == Kind::client ? Lock{server, name, options} : Lock{context.get(), name, options};
  Seconds longest{};
  for (const Stopwatch run; run.elapsed() < run_time; std::this_thread::sleep_for(plan.rest)) {
    const Stopwatch wait;
    const std::unique_lock guard{lock, plan.timeout.value_or(milliseconds::max())};
    longest = std::max<Seconds>(longest, wait.elapsed());
    if (guard) std::this_thread::sleep_for(plan.turn);
  }
  return longest;
}

Seconds longest_real_wait(const char* name, const Plans& plans) {
  std::vector<std::future<Seconds>> borrowed, clients;
  for (const auto& plan : plans) {
    (plan.kind == Kind::client ? clients : borrowed)
        .push_back(std::async(std::launch::async, take_turns, name, plan));
    std::this_thread::sleep_for(150ms);
  }
  Seconds longest{};
  for (auto& worker : borrowed) longest = std::max(longest, worker.get());
  for (auto& worker : clients) worker.get();
  return longest;
}

Plans with(Plans plans, const WorkerPlan& last) {
  plans.push_back(last);
  return plans;
}

}  // namespace

int main() {
  const std::vector<std::pair<const char*, Plans>> queues{
      {"6 borrowed, turns of 3 s, leases of 5 s", Plans(6, {Kind::borrowed, 3s, 5s})},
      {"30 borrowed, turns of 0.2 s", Plans(30, {Kind::borrowed, 200ms, 30s})},
      {"3 borrowed and a loop of 5 s waits, turns of 4 s",
       with(Plans(3, {Kind::borrowed, 4s, 30s}), {Kind::borrowed, 4s, 30s, 5s})},
      {"1 borrowed and 5 Clients, turns of 1 s",
       with(Plans(5, {Kind::client, 1s, 30s}), {Kind::borrowed, 1s, 30s})},
      {"1 borrowed and 5 Clients with leases of 10 s, turns of 3 s",
       with(Plans(5, {Kind::client, 3s, 10s}), {Kind::borrowed, 3s, 30s})}};
  std::vector<std::future<Seconds>> real;
  for (const auto& queue : queues)
    real.push_back(std::async(std::launch::async, longest_real_wait, queue.first, queue.second));
  for (std::size_t i = 0; i < queues.size(); ++i) {
    QueueSimulation simulation{queues[i].second};
    const Seconds simulated = simulation.run(run_time).longest_borrowed_wait;
    std::printf("%s: real %.1f s, simulated %.1f s, bound %.0f s\n", queues[i].first,
                real[i].get().count(), simulated.count(),
                Seconds{3 * simulation.round() + 10s}.count());
  }
}
