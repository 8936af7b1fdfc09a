// The background work of a Client must not need a round trip or a search for each of its locks.

#include <future>

#include <redis_lock/detail/client/client_state.hpp>

#include "role_fault.hpp"

namespace redis_lock_test {
namespace {

namespace internal = redis_lock::detail;

/// The inside of a Client whose reserved connection the test occupies, as a request to a distant
/// server would.
class ManyLocks : public OnOwnServer {
 protected:
  using Time = internal::Time;

  struct TaskJob final : internal::Loop::Job {
    void advance() noexcept override { task(); }
    std::packaged_task<void()> task;
  };

  ManyLocks() {
    for (const auto& script :
         {internal::probe_script, internal::extend_script, internal::release_script})
      redis.command("SCRIPT", "LOAD", std::string{script.text});
    proxy.delay_replies(100ms);
    loop.start();
    EXPECT_TRUE(pool.reserve_if_needed(*occupied));
  }
  ~ManyLocks() override { pool.give_back(std::move(occupied)); }

  /// Returns a connection that measures no round trips, and so is overdue only after
  /// command_timeout.
  [[nodiscard]] std::unique_ptr<internal::Connection> open_connection() const {
    const auto& endpoint = client.endpoint();
    internal::SocketConnector connector{internal::address_of_path(endpoint.unix_socket), 0,
                                        internal::never};
    return std::make_unique<internal::Connection>(
        internal::context_of(connector.advance(), connector.sockets, endpoint), endpoint);
  }

  /// Runs `work` on the I/O loop, after all jobs that are due, and waits for it.
  void run_on_loop(const std::function<void()>& work) {
    const auto job = std::make_shared<TaskJob>();
    job->task = std::packaged_task<void()>{work};
    const auto has_run = job->task.get_future();
    loop.add(job);
    loop.schedule_at(*job, Time::clock::now());
    has_run.wait();
    loop.remove(*job);
  }
  void await_due_jobs() {
    run_on_loop([] {});
  }

  /// Frees the reserved connection, and returns the round trips that the next `count` scripts take.
  [[nodiscard]] int round_trips_for_scripts(int count) {
    pool.give_back(std::move(occupied));
    EXPECT_TRUE(eventually([&] { return proxy.seen("EVALSHA") + proxy.seen("EVAL") >= count; }));
    return proxy.round_trips();
  }

  [[nodiscard]] static std::shared_ptr<const internal::Keys> keys_of(int number) {
    const auto text = std::to_string(number);
    return std::make_shared<internal::Keys>(internal::Keys{"lock:" + text, "lock-signal:" + text});
  }
  [[nodiscard]] static internal::ReleasePtr release_of(int number) {
    return std::make_unique<internal::PendingRelease>(
        std::make_shared<internal::ReleaseTarget>(
            internal::ReleaseTarget{keys_of(number), "id", "1000"}),
        internal::never, /*is_doubtful=*/false);
  }

  Proxy proxy{server.endpoint(), Transport::unix_socket};
  internal::ClientState client{redis_lock::Endpoint::parse(proxy.uri("command_timeout=60s"))};
  internal::Loop& loop = *client.loop();
  internal::ConnectionPool& pool = client.runner().pool();
  const internal::Transport::Reservation reservation = pool.count_held_lock();
  std::unique_ptr<internal::Connection> occupied = open_connection();
};

/// The parameter is the number of locks. One round trip is usual. The tests allow two, because a
/// busy machine can pause the Client in the middle of a long write.
class RoundTripsOfManyLocks : public ManyLocks, public ::testing::WithParamInterface<int> {};
INSTANTIATE_TEST_SUITE_P(, RoundTripsOfManyLocks, Values(10, 100, 1000));

TEST_P(RoundTripsOfManyLocks, DoNotGrowForProbes) {
  for (int i = 0; i < GetParam(); ++i) {
    client.wait_monitor().wake_first_waiter_at({keys_of(i), "1000"}, Time::clock::now() - 1s);
    await_due_jobs();
  }
  EXPECT_LE(round_trips_for_scripts(GetParam()), 2);
}

TEST_P(RoundTripsOfManyLocks, DoNotGrowForQueuedReleases) {
  for (int i = 0; i < GetParam(); ++i) {
    client.outbox().send_later(release_of(i));
    await_due_jobs();
  }
  EXPECT_LE(round_trips_for_scripts(GetParam()), 2);
}

TEST_P(RoundTripsOfManyLocks, DoNotGrowForRenewals) {
  run_on_loop([this] {
    const auto now = Time::clock::now();
    for (int i = 0; i < GetParam(); ++i) {
      const auto lease = std::make_shared<internal::Lease>(1h);
      lease->keys = keys_of(i);
      lease->dispatcher =
          std::make_shared<internal::EventDispatcher>(client.counters(), name, Options{});
      lease->end.on_granted(now, 1h);
      lease->stop_renewing_at = internal::never;
      lease->extra_renewal_at = now + 900ms * i / GetParam();
      client.renewer()->track_lease(lease);
    }
  });
  EXPECT_LE(round_trips_for_scripts(GetParam()), 2);
}

TEST_F(ManyLocks, ProbesDoNotJoinABatchThatIsConnecting) {
  std::promise<void> may_log_in;
  auto endpoint = client.endpoint();
  endpoint.connect_timeout = 60s;
  std::atomic<bool> is_connecting{false};
  endpoint.credentials = [&is_connecting, allowed = may_log_in.get_future().share()] {
    is_connecting = true;
    allowed.wait();
    return redis_lock::Credentials{};
  };
  internal::ClientState slow{endpoint};
  slow.wait_monitor().wake_first_waiter_at({keys_of(1), "60000"}, Time::clock::now());
  EXPECT_TRUE(eventually([&] { return is_connecting.load(); }));
  slow.runner().pool().give_back(open_connection());
  slow.wait_monitor().wake_first_waiter_at({keys_of(2), "60000"}, Time::clock::now());
  EXPECT_TRUE(eventually([this] { return redis.exists("lock-signal:2"); }));
  may_log_in.set_value();
}

TEST_F(ManyLocks, QueuedReleasesAreNotSearchedWhileTheirBatchRuns) {
  internal::ReleaseQueue queue;
  internal::Loop unstarted;
  internal::ReleaseSender sender{queue, client.runner(), unstarted};
  queue.add(release_of(1), internal::never);
  sender.advance();
  ASSERT_TRUE(sender.is_busy());
  std::future<void> step;
  // The predicate runs with the queue's mutex held, so another search would block.
  const auto has_finished = queue.first_due_key(Time::clock::now(), [&](const auto&) {
    step = in_background([&] { sender.advance(); });
    return step.wait_for(soon) == std::future_status::ready;
  });
  EXPECT_TRUE(has_finished);
  step.get();
  sender.stop();
}

/// A visit of all locks would drop the record of `unused`, and with it a reference to its keys.
TEST_F(ManyLocks, AreNotVisitedForAWaitThatReconnectsDuringItsProbe) {
  const internal::ProbeTarget probed{keys_of(1), "1000"}, unused{keys_of(2), "1000"};
  const internal::Deadline deadline{internal::never};
  auto& monitor = client.wait_monitor();
  internal::WaitMonitor::Wait wait{monitor, probed, {}, deadline, false};
  ASSERT_TRUE(wait.begin("first", 0ms));
  sleep_past(steady_clock::now() + internal::LockProbeSchedule::expiry_margin);
  await_due_jobs();
  ASSERT_TRUE(internal::WaitMonitor::Wait(monitor, unused, {}, deadline, false).begin("id", 1h));
  ASSERT_TRUE(wait.begin("second", 1h));
  await_due_jobs();
  EXPECT_EQ(unused.keys.use_count(), 2);
}

}  // namespace
}  // namespace redis_lock_test
