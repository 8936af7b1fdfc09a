// A key that no caller holds is released, and no longer renewed.

#include <chrono>
#include <memory>
#include <new>
#include <optional>

#include <gtest/gtest.h>

#include <redis_lock/detail/lock/local_state.hpp>

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

/// A backend, its transport and its renewer in one. It records what they are asked to do.
struct RecordingBackend final : LeaseKeeper {
  using Lease = redis_lock::detail::Lease;
  struct ReusedState {};

  RecordingBackend& transport() { return *this; }
  LeaseKeeper* renewer() { return this; }
  static std::shared_ptr<Counters> counters() { return std::make_shared<Counters>(); }
  static bool is_borrowed() { return false; }

  [[nodiscard]] redis_lock::Event::Kind send_release(const std::shared_ptr<Lease>&, ReusedState&,
                                                     ReleaseMode) const {
    if (!has_memory) throw std::bad_alloc{};
    return redis_lock::Event::Kind::released;
  }
  void abandon(const Lease&, ReusedState&) { ++queued_releases; }

  [[nodiscard]] const std::shared_ptr<ThreadPool>& callback_threads() const noexcept override {
    return threads;
  }
  std::optional<Failure> do_start() override { return std::nullopt; }
  void do_track(const std::shared_ptr<Lease>&) override {
    if (!has_memory) throw std::bad_alloc{};
    is_renewing = true;
  }
  void do_untrack(Lease&) override { is_renewing = false; }
  void do_pause(Lease&) override {}
  void do_reschedule(Lease&) override {}
  void do_resume(Lease&) override {}

  const std::shared_ptr<ThreadPool> threads = std::make_shared<ThreadPool>();
  bool has_memory = true;
  bool is_renewing = false;
  int queued_releases = 0;
};

class UnwantedLease : public ::testing::Test {
 protected:
  UnwantedLease() {
    lease->id = "id";
    lease->end.on_granted(Time::clock::now(), lease->requested_duration);
  }

  RecordingBackend backend;
  const redis_lock::Options options{};
  const SharedLockHooks hooks{};
  LocalState<RecordingBackend> state{backend, "name", options, hooks, nullptr};
  const std::shared_ptr<Lease> lease = std::make_shared<Lease>(std::chrono::hours{1});
};

TEST_F(UnwantedLease, IsReleasedIfItsRenewalCannotBeScheduled) {
  backend.has_memory = false;
  EXPECT_THROW(state.adopt_granted_lease(lease), std::bad_alloc);
  EXPECT_EQ(backend.queued_releases, 1);
}

TEST_F(UnwantedLease, IsReleasedLaterIfItsReleaseRunsOutOfMemory) {
  state.adopt_granted_lease(lease);
  backend.has_memory = false;
  EXPECT_THROW(state.stop_renewing_and_release(lease, ReleaseMode::blocking), std::bad_alloc);
  EXPECT_EQ(backend.queued_releases, 1);
}

TEST_F(UnwantedLease, IsNotRenewedIfTheReceiverOfItsHandoffGivesUp) {
  ASSERT_TRUE(state.gate.try_enter());
  state.adopt_granted_lease(lease);
  ASSERT_TRUE(backend.is_renewing);
  state.is_handoff_pending = true;
  state.leave_gate_without_lock(ReleaseMode::blocking);
  EXPECT_EQ(backend.queued_releases, 1);
  EXPECT_FALSE(backend.is_renewing) << "the key would never expire if its release failed";
}

}  // namespace
}  // namespace redis_lock_test
