#include <atomic>
#include <chrono>
#include <functional>
#include <memory>
#include <thread>

#include <gtest/gtest.h>

#include <redis_lock/detail/base/gate.hpp>
#include <redis_lock/detail/base/loop.hpp>

#include "socket_pair.hpp"
#include "support/await_sleep.hpp"
#include "support/eventually.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::detail::Gate;
using redis_lock::detail::Loop;
using redis_lock::detail::never;
using redis_lock::detail::ThreadPool;
using redis_lock::detail::Time;

/// WSAPoll() refuses to wait without a socket. A caller whose connections are all still being
/// opened would then retry without a pause.
TEST(Poll, WaitsWithoutSockets) {
  const Stopwatch watch;
  EXPECT_EQ(redis_lock::detail::system::poll(nullptr, 0, 50), 0);
  EXPECT_GE(watch.elapsed(), 50ms);
}

/// Counts its steps, and does in each what the test wants.
struct Job final : Loop::Job {
  explicit Job(bool is_urgent = false) : Loop::Job(is_urgent) {}
  void advance() noexcept override {
    ++steps;
    if (step) step();
  }
  std::atomic<int> steps{0};
  std::function<void()> step;
};

class ALoop : public ::testing::Test {
 protected:
  explicit ALoop(bool may_use_epoll = true) : loop(std::make_shared<Loop>(threads, may_use_epoll)) {
    loop->start();
    loop->add(job);
  }
  ~ALoop() override {
    threads->stop();
    loop->stop();
  }

  const std::shared_ptr<ThreadPool> threads = std::make_shared<ThreadPool>();
  const std::shared_ptr<Loop> loop;
  const std::shared_ptr<Job> job = std::make_shared<Job>();
  SocketPair sockets;
};

class ALoopWithSockets : public ALoop, public ::testing::WithParamInterface<bool> {
 protected:
  ALoopWithSockets() : ALoop(GetParam()) {}

  /// Returns the steps of the job when the loop has waited for its sockets once more.
  [[nodiscard]] int steps_after_a_poll() {
    const SocketPair others;
    const auto other = std::make_shared<Job>();
    others.peer_sends("x");
    loop->add(other);
    loop->schedule_when_ready(*other, {{others.ours(), POLLIN, 0}}, never);
    EXPECT_TRUE(eventually([&] { return other->steps == 1; }));
    loop->remove_and_wait(*other);
    return job->steps;
  }
};
INSTANTIATE_TEST_SUITE_P(, ALoopWithSockets, ::testing::Bool(),
                         [](const auto& test) { return test.param ? "ByEpoll" : "ByPoll"; });

TEST_P(ALoopWithSockets, RunsAJobThatCanWrite) {
  loop->schedule_when_ready(*job, {{sockets.ours(), POLLOUT, 0}}, never);
  EXPECT_TRUE(eventually([this] { return job->steps == 1; }));
}

TEST_P(ALoopWithSockets, RunsAJobOnceForEachWait) {
  sockets.peer_sends("x");
  for (const int steps : {1, 2}) {
    loop->schedule_when_ready(*job, {{sockets.ours(), POLLIN, 0}}, never);
    ASSERT_TRUE(eventually([&] { return job->steps == steps; }));
    EXPECT_EQ(steps_after_a_poll(), steps);
  }
}

TEST_P(ALoopWithSockets, RunsNoJobForAForgottenSocket) {
  loop->schedule_when_ready(*job, {{sockets.ours(), POLLIN, 0}}, never);
  loop->forget_sockets_of(*job);
  EXPECT_EQ(steps_after_a_poll(), 0);  // a poll() that began earlier still has the socket
  sockets.peer_sends("x");
  EXPECT_EQ(steps_after_a_poll(), 0);
}

TEST_P(ALoopWithSockets, RunsAJobForItsSocketTimeOrWaker) {
  job->step = [this] { loop->forget_sockets_of(*job); };
  loop->schedule_when_ready(*job, {{sockets.ours(), POLLIN, 0}}, never);
  EXPECT_EQ(job->steps, 0);
  sockets.peer_sends("x");
  ASSERT_TRUE(eventually([this] { return job->steps == 1; }));
  const auto due = Time::clock::now() + 20ms;
  loop->schedule_at(*job, due);
  ASSERT_TRUE(eventually([this] { return job->steps == 2; }));
  EXPECT_GE(Time::clock::now(), due);
  loop->schedule(*job);
  EXPECT_TRUE(eventually([this] { return job->steps == 3; }));
}

TEST_P(ALoopWithSockets, RunsAJobForAnyOfItsSockets) {
  SocketPair others;
  for (int i = 0; i < 2; ++i) {
    loop->schedule_when_ready(*job, {{sockets.ours(), POLLIN, 0}, {others.ours(), POLLIN, 0}},
                              never);
    const auto& pair = i == 0 ? sockets : others;
    pair.peer_sends("x");
    ASSERT_TRUE(eventually([&] { return job->steps == i + 1; }));
    loop->forget_sockets_of(*job);
    char byte = 0;  // left unread, it would also end the next wait
    ASSERT_EQ(system::recv(pair.ours(), &byte, 1, 0), 1);
  }
  loop->remove_and_wait(*job);  // before the sockets are closed
}

TEST_F(ALoop, ServesUrgentJobsFirst) {
  const auto urgent = std::make_shared<Job>(true);
  loop->add(urgent);
  std::atomic<int> before{0};  // steps of the other job
  urgent->step = [&] { before = job->steps.load(); };
  job->step = [&] {
    if (job->steps > 1) return;
    loop->schedule(*job);
    loop->schedule(*urgent);
  };
  loop->schedule(*job);
  ASSERT_TRUE(eventually([&] { return job->steps == 2 && before > 0; }));
  EXPECT_EQ(before, 1);
}

TEST_F(ALoop, EndsAJobAfterItsStepHasFinished) {
  std::atomic<bool> is_over{false};
  job->step = [&] {
    std::this_thread::sleep_for(50ms);
    is_over = true;
  };
  loop->schedule(*job);
  ASSERT_TRUE(eventually([this] { return job->steps == 1; }));
  loop->remove_and_wait(*job);
  EXPECT_TRUE(is_over);
}

TEST_F(ALoop, IgnoresTheWakerOfADestroyedJob) {
  const auto call = loop->waker_for(*job);
  call();
  ASSERT_TRUE(eventually([this] { return job->steps == 1; }));
  loop->remove_and_wait(*job);
  call();
  std::this_thread::sleep_for(10ms);
  EXPECT_EQ(job->steps, 1);
}

TEST_F(ALoop, KeepsAJobUntilItIsRemoved) {
  std::weak_ptr<Job> other;
  {
    const auto made = std::make_shared<Job>();
    other = made;
    loop->add(made);
  }
  const auto kept = other.lock();
  ASSERT_TRUE(kept);
  loop->remove(*kept);
  loop->schedule(*kept);
  loop->remove(*kept);
  EXPECT_EQ(kept.use_count(), 1);
}

TEST_F(ALoop, MayBeStoppedByItsJob) {
  job->step = [this] { loop->stop(); };
  loop->schedule(*job);
  ASSERT_TRUE(eventually([this] { return job->steps == 1; }));
  loop->schedule(*job);
  std::this_thread::sleep_for(10ms);
  EXPECT_EQ(job->steps, 1);
}

/// A loop whose thread may change places with one for callbacks.
class ALoopWithCallbacks : public ALoop {
 protected:
  ALoopWithCallbacks() { threads->keep_one_worker(); }

  /// Has a step of the job post this.
  void post(const std::function<void()>& callback) {
    job->step = [this, callback] {
      step_by = std::this_thread::get_id();
      if (job->steps == 1) threads->post(nullptr, callback);
    };
    loop->schedule(*job);
  }

  std::atomic<std::thread::id> step_by{};
};

TEST_F(ALoopWithCallbacks, RunsPostedCallbacksWhileAnotherThreadTakesOver) {
  // Only an idle worker takes the loop over, and the worker has only just been started.
  await_sleep();
  std::atomic<bool> is_over{false};
  post([&] {
    EXPECT_EQ(step_by.load(), std::this_thread::get_id());
    loop->schedule(*job);
    EXPECT_TRUE(eventually([this] { return job->steps == 2; }));
    EXPECT_NE(step_by.load(), std::this_thread::get_id());
    is_over = true;
  });
  EXPECT_TRUE(eventually([&] { return is_over.load(); }));
}

TEST_F(ALoopWithCallbacks, MayBeStoppedByACallbackOfItsThread) {
  std::atomic<bool> is_over{false};
  post([&] {
    threads->stop();
    loop->stop();
    is_over = true;
  });
  EXPECT_TRUE(eventually([&] { return is_over.load(); }));
  loop->schedule(*job);
  std::this_thread::sleep_for(10ms);
  EXPECT_EQ(job->steps, 1);
}

/// A waiter at a gate that has no thread.
struct Queued final : Gate::Waiter {
  void wake() noexcept override { ++wakes; }
  std::atomic<int> wakes{0};
};

TEST(GateWithoutThreads, LetsWaitersInInOrder) {
  Gate gate;
  Queued first, second, third;
  ASSERT_TRUE(gate.try_enter());
  for (auto* const waiter : {&first, &second, &third}) EXPECT_FALSE(gate.enqueue(*waiter));
  gate.leave();
  EXPECT_EQ(first.wakes, 1);
  EXPECT_FALSE(gate.try_enter_queued(second));
  EXPECT_TRUE(gate.try_enter_queued(first));
  gate.leave();
  EXPECT_TRUE(gate.dequeue(second)) << "cancelled between being let in and beginning";
  EXPECT_FALSE(gate.dequeue(third));
  gate.leave();
  EXPECT_TRUE(gate.try_enter()) << "it stays shut";
}

TEST(GateWithoutThreads, WakesAWaiterWhenTheGateOpens) {
  Gate gate;
  Queued waiter;
  ASSERT_TRUE(gate.try_enter());
  EXPECT_FALSE(gate.enqueue(waiter));
  ASSERT_TRUE(gate.leave_unordered());
  EXPECT_EQ(waiter.wakes, 1);
  EXPECT_TRUE(gate.try_enter_queued(waiter));
  EXPECT_FALSE(gate.try_enter());
}

}  // namespace
}  // namespace redis_lock_test
