#include <atomic>
#include <chrono>
#include <functional>
#include <future>
#include <memory>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include <gtest/gtest.h>

#include <redis_lock/detail/base/counters.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/loop.hpp>
#include <redis_lock/detail/client/renewer.hpp>
#include <redis_lock/detail/lock/event_dispatcher.hpp>
#include <redis_lock/detail/lock/lease.hpp>
#include <redis_lock/event.hpp>
#include <redis_lock/options.hpp>

#include "support/await_sleep.hpp"
#include "support/eventually.hpp"
#include "support/immediate_renewals.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

/// Makes a lease that has just begun.
std::shared_ptr<Lease> begin_lease(std::chrono::milliseconds expire,
                                   const redis_lock::Options& options = {}) {
  auto lease = std::make_shared<Lease>(expire);
  lease->dispatcher =
      std::make_shared<EventDispatcher>(std::make_shared<Counters>(), "name", options);
  lease->end.on_granted(Time::clock::now(), expire);
  lease->stop_renewing_at = never;
  return lease;
}

/// What a callback of a lock may hold: the last Client, whose destructor stops the thread.
struct LastClient {
  ImmediateRenewals renewals{nullptr};
  std::promise<void> stopped;

  LastClient() = default;
  ~LastClient() {
    renewals.stop();
    stopped.set_value();
  }
  LastClient(const LastClient&) = delete;
  LastClient& operator=(const LastClient&) = delete;
};

TEST(RenewalThread, MayDestroyTheLastClientWithALease) {
  auto client = std::make_shared<LastClient>();
  const auto renewer = client->renewals.renewer;
  const auto stopped = client->stopped.get_future();
  redis_lock::Options options;
  options.on_error = [client = std::move(client)](const redis_lock::Error&) {};
  auto lease = begin_lease(100ms, options);
  lease->stop_renewing_at = Time::min();
  options = {};
  renewer->start();
  renewer->track_lease(lease);
  lease.reset();  // the thread has the last one
  EXPECT_EQ(stopped.wait_for(10s), std::future_status::ready) << "the thread waits for itself";
}

TEST(FormerMaster, HasItsLastGrantRenewedAtOnce) {
  const ImmediateRenewals renewals{
      [](const auto& batch, Time) { batch.front()->latest_renewal = {ScriptResult::gone}; }};
  const auto earlier = begin_lease(1h);
  earlier->end.on_granted(Time::clock::now() - 1ms, 1h);
  renewals.renewer->check_all_leases();
  const auto later = begin_lease(1h);
  renewals.renewer->track_lease(later);
  renewals.renewer->track_lease(earlier);
  renewals.renewer->start();
  EXPECT_TRUE(eventually([&] { return earlier->is_lost(); }));
  renewals.stop();
  EXPECT_FALSE(later->is_lost());
}

TEST(FormerMaster, HasItsLastRenewalRepeatedAtOnce) {
  auto next_result = ScriptResult::ok;  // only the former master still has the key
  const ImmediateRenewals renewals{[&](const Leases& batch, Time) {
    batch.front()->latest_renewal = {std::exchange(next_result, ScriptResult::gone)};
  }};
  const auto lease = begin_lease(1h);
  lease->extra_renewal_at = Time::clock::now();
  renewals.renewer->track_lease(lease);
  renewals.renewer->advance();  // the renewal stays in flight until the loop starts
  const auto sent_by = Time::clock::now();
  ASSERT_TRUE(eventually([&] { return Time::clock::now() > sent_by; }));
  renewals.renewer->check_all_leases();
  renewals.renewer->start();
  EXPECT_TRUE(eventually([&] { return lease->is_lost(); }));
}

TEST(HeldTime, IsNeverNegative) {
  Lease lease{1s};
  const auto now = Time::clock::now();
  lease.held_since = now;
  EXPECT_EQ(lease.held_for(now - 4ms), 0ms) << "by a coarse clock, which is behind";
  EXPECT_EQ(lease.held_for(now + 4ms), 4ms);
}

TEST(LossReason, KeepsTheFirstReportedValue) {
  Lease lease{1s};
  lease.end.on_granted(Time::clock::now() - 1s, 1s);
  EXPECT_EQ(lease.loss_reason(), redis_lock::LossReason::expired);
  lease.is_renewal_in_flight = true;  // alone, that would make Redis unreachable
  EXPECT_EQ(lease.loss_reason(), redis_lock::LossReason::expired);
  EXPECT_FALSE(lease.owned());
}

/// Has `extend(lease, limit)` renew a lease until it is lost. Returns that lease.
///
/// The first renewal is due at once, and the loss is due a second later. That leaves time for
/// several renewals even if the loop stalls. A renewal times out after 1 s, so for every retry,
/// `deadline` is the time of the loss and not that timeout.
std::shared_ptr<Lease> renew_until_lost(const std::function<void(Lease&, Time)>& extend) {
  std::promise<void> lost;
  redis_lock::Options options;
  options.on_lost = [&](std::error_code) { lost.set_value(); };
  const ImmediateRenewals renewals{
      [&](const auto& batch, Time deadline) { extend(*batch.front(), deadline); }};
  renewals.renewer->start();
  auto lease = begin_lease(1100ms, options);
  lease->extra_renewal_at = Time::clock::now();
  renewals.renewer->track_lease(lease);
  EXPECT_EQ(lost.get_future().wait_for(10s), std::future_status::ready);
  renewals.stop();
  return lease;
}

TEST(FailedRenewal, ThatWasCutOffKeepsTheEarlierReason) {
  using redis_lock::errc;
  const Failure refusal{errc::server_error, "WRONGTYPE"};
  const Failure unconnected{errc::connection_failed, "Connection timed out"};
  int failures = 0;
  const auto lease = renew_until_lost([&](Lease& renewed, Time deadline) {
    ++failures;
    while (failures > 2 && Time::clock::now() < deadline) std::this_thread::sleep_for(1ms);
    renewed.latest_renewal = {{}, failures == 2 ? refusal : unconnected};
  });
  EXPECT_GE(failures, 3);
  EXPECT_EQ(lease->latest_renewal_failure()->text, refusal.what())
      << "not what the end of the lease cut";
}

TEST(FailedRenewal, IsNotBlamedForALossAfterItsRetryHasSucceeded) {
  std::atomic<int> attempts{0};
  const ImmediateRenewals renewals{[&](const Leases& batch, Time) {
    auto& renewal = batch.front()->latest_renewal;
    if (++attempts == 1) {
      renewal.failure = Failure{redis_lock::errc::connection_failed, "Connection refused"};
    } else {
      renewal.result = ScriptResult::ok;
    }
  }};
  const auto lease = begin_lease(1h);
  lease->extra_renewal_at = Time::clock::now();
  renewals.renewer->track_lease(lease);
  renewals.renewer->start();
  ASSERT_TRUE(eventually([&] { return attempts == 2 && !lease->is_renewal_in_flight; }));
  renewals.stop();
  lease->end.on_granted(Time::clock::now() - 1h, 1h);  // as if the process had been paused
  EXPECT_EQ(lease->loss_reason(), redis_lock::LossReason::expired);
}

TEST(Renewal, ThatPostponesNothingIsFollowedByAPause) {
  int count = 0;
  (void)renew_until_lost([&](Lease& renewed, Time /*deadline*/) {
    ++count;
    renewed.latest_renewal.result = ScriptResult::ok;
  });
  EXPECT_LE(count, 21) << "the pause is a twentieth of the lease";
}

TEST(LateRenewal, CountsAsALossIfItsReplyComesAfterTheLease) {
  int count = 0;
  (void)renew_until_lost([&](Lease& renewed, Time /*deadline*/) {
    ++count;
    renewed.end.on_extension_sent(Time::clock::now(), 1h);
    while (Time::clock::now() < renewed.end.certain_until()) std::this_thread::sleep_for(1ms);
    renewed.confirm_extension();
    renewed.latest_renewal.result = ScriptResult::ok;
  });
  EXPECT_EQ(count, 1) << "another holder may have been there before the reply";
}

TEST(ExpiringLease, IsReportedAsLostWhileItIsStillCertain) {
  const ImmediateRenewals renewals{nullptr};
  const auto lease = begin_lease(1h);
  lease->stop_renewing_at = Time::min();
  const auto now = Time::clock::now();
  lease->end.on_granted(now, 1h);
  lease->end.on_granted(now - (lease->end.report_loss_at() - now), 1h);  // the report is due now
  renewals.renewer->track_lease(lease);
  renewals.renewer->advance();
  EXPECT_TRUE(lease->is_lost());
}

TEST(ExpiringLease, IsNotRevivedByAReplyOnceItsHolderHasStoppedTrustingIt) {
  const ImmediateRenewals renewals{nullptr};
  const auto lease = begin_lease(1h);
  renewals.renewer->track_lease(lease);
  const auto now = Time::clock::now();
  lease->end.on_granted(now, 1h);
  lease->end.on_granted(now - (lease->owned_until() - now), 1h);  // the holder's time ends now
  lease->end.on_renewal_sent(now - 1s, 1h);
  ASSERT_FALSE(lease->owned());
  lease->confirm_extension();
  EXPECT_FALSE(lease->owned());
}

TEST(ExpiringLease, EndsTheRenewalOfItsWholeBatch) {
  const ImmediateRenewals renewals{[](const Leases& batch, Time deadline) {
    for (const auto& lease : batch) {
      EXPECT_LE(deadline, lease->end.report_loss_at());
      lease->latest_renewal = {ScriptResult::gone};
    }
  }};
  const Leases leases{begin_lease(1h), begin_lease(900ms), begin_lease(1h)};
  auto due = Time::clock::now() - 10ms;
  for (const auto& lease : leases) {
    lease->extra_renewal_at = due += 1ms;
    renewals.renewer->track_lease(lease);
  }
  renewals.renewer->start();
  EXPECT_TRUE(eventually([&] { return leases.back()->is_lost(); }));
}

/// A renewal that the server of port 1 does not answer. The others extend at once.
class Renewing final : public RenewalJob {
 public:
  using RenewalJob::RenewalJob;
  void advance() noexcept override {
    if (leases.front()->slot == 1) return;
    for (const auto& lease : leases) {
      lease->end.on_extension_sent(Time::clock::now(), lease->requested_duration);
      lease->confirm_extension();
      lease->latest_renewal.result = ScriptResult::ok;
    }
    report_outcomes();
  }

 private:
  void cancel() noexcept override {}
};

TEST(Renewal, IsNotHeldUpByAnotherServer) {
  const auto loop = std::make_shared<Loop>();
  const auto renewer = std::make_shared<Renewer>(
      loop, 10s,
      Renewer::Hooks{[](Leases batch, Time until) {
                       return std::make_shared<Renewing>(std::move(batch), until);
                     },
                     [](Slot slot) { return redis_lock::Address{"", slot}; }});
  loop->add(renewer);
  renewer->start();
  const auto silent = begin_lease(10s), other = begin_lease(10s);
  silent->slot = 1;
  for (const auto& lease : {silent, other}) {
    lease->end.on_granted(Time::clock::now() - 5s, 10s);  // so both are overdue
    renewer->track_lease(lease);
  }
  const Time before = other->end.certain_until();
  EXPECT_TRUE(eventually([&] { return other->end.certain_until() > before; }));
  EXPECT_TRUE(silent->is_renewal_in_flight);
  renewer->stop();
  loop->stop();
}

TEST(Renewal, ClaimsEachDueLeaseThatAnExtensionHasNotPaused) {
  const ImmediateRenewals renewals{nullptr};  // its loop is not started, so no renewal finishes
  const Leases leases{begin_lease(1h), begin_lease(1h), begin_lease(1h)};
  for (const auto& lease : leases) renewals.renewer->track_lease(lease);
  renewals.renewer->check_all_leases();
  renewals.renewer->pause(*leases[1]);
  renewals.renewer->advance();
  EXPECT_TRUE(leases[0]->is_renewal_in_flight);
  EXPECT_FALSE(leases[1]->is_renewal_in_flight);
  EXPECT_TRUE(leases[2]->is_renewal_in_flight);
  renewals.renewer->resume(*leases[1]);
  renewals.renewer->advance();
  EXPECT_TRUE(leases[1]->is_renewal_in_flight);
}

TEST(Renewal, WakesEachExtensionThatWaitsForItsBatch) {
  const ImmediateRenewals renewals{[](const Leases& batch, Time) {
    for (const auto& lease : batch) lease->latest_renewal = {ScriptResult::ok};
  }};
  const Leases leases{begin_lease(1h), begin_lease(1h), begin_lease(1h)};
  for (const auto& lease : leases) renewals.renewer->track_lease(lease);
  renewals.renewer->check_all_leases();
  renewals.renewer->advance();  // the renewals stay in flight until the loop starts
  std::vector<std::thread> extensions;
  for (const auto& lease : leases)
    extensions.push_back(start_and_await_sleep([&] { renewals.renewer->pause(*lease); }));
  renewals.renewer->start();
  for (const auto& lease : leases)
    EXPECT_TRUE(eventually([&] { return lease->is_renewal_paused.load(); }));
  for (const auto& lease : leases) renewals.renewer->resume(*lease);
  for (auto& extension : extensions) extension.join();
}

/// A Renewer whose loop does not run, so that the test takes each step.
class SteppedRenewer : public ::testing::Test {
 protected:
  struct Job final : RenewalJob {
    using RenewalJob::RenewalJob;
    void advance() noexcept override {
      for (const auto& each : leases) each->latest_renewal = {ScriptResult::ok};
      report_outcomes();
    }
    void cancel() noexcept override { is_cancelled = true; }
    bool is_cancelled = false;
  };

  SteppedRenewer() {
    loop->add(renewer);
    renewer->track_lease(lease);
  }
  ~SteppedRenewer() override { renewer->stop(); }

  void start_renewal() {
    renewer->check_all_leases();
    renewer->advance();
  }

  std::shared_ptr<Job> job;  // the latest renewal, or null
  const std::shared_ptr<Lease> lease = begin_lease(1h);
  const std::shared_ptr<Loop> loop = std::make_shared<Loop>();
  const std::shared_ptr<Renewer> renewer = std::make_shared<Renewer>(
      loop, 1s,
      Renewer::Hooks{[this](Leases batch, Time until) {
                       return job = std::make_shared<Job>(std::move(batch), until);
                     },
                     nullptr});
};

TEST(RenewerWithoutLeases, StopsPollingForHangUps) {
  std::atomic<int> polls{0};
  const auto loop = std::make_shared<Loop>();
  const auto renewer = std::make_shared<Renewer>(loop, 1s, Renewer::Hooks{nullptr, nullptr, [&] {
                                                                            ++polls;
                                                                            return false;
                                                                          }});
  loop->add(renewer);
  const auto lease = begin_lease(1h);
  renewer->track_lease(lease);
  renewer->untrack_without_waiting(*lease);
  loop->start();
  EXPECT_TRUE(eventually([&] { return polls == 2; }));
  EXPECT_FALSE(eventually([&] { return polls > 2; }, 1200ms));
  renewer->stop();
  loop->stop();
}

TEST_F(SteppedRenewer, LeavesNothingInTheLoopWhenItStops) {
  start_renewal();
  renewer->stop();
  EXPECT_TRUE(job->is_cancelled);
  EXPECT_FALSE(lease->is_renewal_in_flight) << "an extension would wait forever";
  EXPECT_EQ(job.use_count(), 1);
  EXPECT_EQ(renewer.use_count(), 1);
}

TEST_F(SteppedRenewer, ForgetsALeaseThatIsUnlockedDuringItsRenewal) {
  start_renewal();
  renewer->untrack_without_waiting(*lease);
  std::exchange(job, nullptr)->advance();
  EXPECT_EQ(lease.use_count(), 1);
}

TEST_F(SteppedRenewer, RenewsTheLeaseThatFollowsAnUnlockedOne) {
  renewer->untrack_without_waiting(*lease);
  EXPECT_EQ(lease.use_count(), 1);
  const auto next = begin_lease(1min);
  renewer->track_lease(next);
  start_renewal();
  ASSERT_TRUE(next->is_renewal_in_flight);
  job->advance();
  EXPECT_TRUE(next->renewal_or_loss_due_at > Time::clock::now() + 1s)
      << "one extra renewal is enough";
}

TEST_F(SteppedRenewer, SendsNoRenewalAfterMaxHoldForAShortExtension) {
  lease->stop_renewing_at = Time::clock::now();
  {
    const PauseRenewal pause{renewer.get(), lease};
    lease->end.on_extension_sent(Time::clock::now(), 1min);
    lease->end.on_confirmed();
  }
  renewer->advance();
  EXPECT_FALSE(job);
}

TEST_F(SteppedRenewer, DoesNotKeepTheLoopBusyWithAPausedLease) {
  renewer->check_all_leases();
  const PauseRenewal pause{renewer.get(), lease};
  renewer->advance();
  EXPECT_TRUE(lease->renewal_or_loss_due_at > Time::clock::now());
}

/// Without a callback thread, on_lost runs on the loop. A deadlock there would end all renewals.
TEST_F(SteppedRenewer, LetsAnOnLostOnItsOwnThreadUnlock) {
  redis_lock::Options options;
  options.on_lost = [this](auto&&...) { renewer->untrack_without_waiting(*lease); };
  const auto expiring = begin_lease(1ms, options);
  renewer->track_lease(expiring);
  ASSERT_TRUE(eventually([&] { return !expiring->owned(); }));
  renewer->advance();
  EXPECT_EQ(lease.use_count(), 1);
}

}  // namespace
}  // namespace redis_lock_test
