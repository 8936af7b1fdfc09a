// LeaseEnd on its own, and against a model of a server that runs commands late and out of order.

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <optional>
#include <random>
#include <vector>

#include <gtest/gtest.h>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/lock/lease_end.hpp>

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;
using redis_lock::detail::LeaseEnd;
using redis_lock::detail::Time;
using std::chrono::milliseconds;

class LeaseEnds : public ::testing::Test {
 protected:
  LeaseEnds() { end.on_granted(start, 30s); }

  const Time start{1h};
  LeaseEnd end{30s};
};

TEST_F(LeaseEnds, AllowForDriftAndWarnEarly) {
  EXPECT_EQ(end.certain_until(), start + 29698ms);
  EXPECT_EQ(end.report_loss_at(), start + 29598ms);
  end.on_granted(start, 2ms);
  EXPECT_EQ(end.certain_until(), start + 1ms) << "at most half of the lease";
  end.on_granted(start, milliseconds::max());
  EXPECT_EQ(end.certain_until(), Time::max());
  EXPECT_EQ(end.report_loss_at(), Time::max());
}

TEST_F(LeaseEnds, AreLoweredByASendAndRaisedOnlyByAReply) {
  end.on_extension_sent(start + 1s, 1h);
  EXPECT_EQ(end.certain_until(), start + 29698ms);
  end.on_confirmed();
  EXPECT_EQ(end.certain_until(), start + 1s + 1h - 36002ms);
  end.on_extension_sent(start + 2s, 100ms);
  EXPECT_EQ(end.certain_until(), start + 2097ms);
  EXPECT_EQ(end.report_loss_at(), start + 2088ms) << "a tenth of the short lease";
}

TEST_F(LeaseEnds, KeepNoTraceOfAnAnsweredExtension) {
  end.on_extension_sent(start, 100ms);
  end.on_refused();
  EXPECT_EQ(end.certain_until(), start + 29698ms);
  EXPECT_EQ(end.report_loss_at(), start + 29598ms);
  end.on_extension_sent(start, 100ms);
  end.on_confirmed();
  EXPECT_EQ(end.certain_renewal(), 29698ms);
}

TEST_F(LeaseEnds, StayWithinTheLeaseOfAnExtensionInDoubt) {
  end.on_extension_sent(start, 100ms);
  end.on_extension_sent(start + 10ms, 30s);
  end.on_refused();
  EXPECT_EQ(end.certain_until(), start + 97ms);
  end.on_extension_sent(start + 20ms, 30s);
  end.on_confirmed();
  EXPECT_EQ(end.certain_until(), start + 117ms);
  EXPECT_EQ(end.certain_renewal(), 97ms);
}

TEST_F(LeaseEnds, AreKeptByARenewalOnlyIfItAsksForTheRemainingLease) {
  for (auto lease = 600'000ms; lease < 600'200ms; ++lease) {
    end.on_granted(start, lease);
    const auto before = end.certain_until();
    end.on_renewal_sent(start + 1s, end.remaining_lease(start + 1s));
    end.on_confirmed();
    ASSERT_EQ(end.certain_until(), before);
  }
  end.on_renewal_sent(start, 30s);
  end.on_confirmed();
  EXPECT_EQ(end.certain_until(), start + 29698ms) << "a new master may have no more than that";
}

TEST_F(LeaseEnds, DoNotWarnEarlierAfterALongExtension) {
  LeaseEnd short_end{102ms};
  short_end.on_granted(start, 102ms);
  short_end.on_extension_sent(start, 1h);
  short_end.on_confirmed();
  EXPECT_EQ(short_end.certain_until() - short_end.report_loss_at(), 9ms);
}

/// A holder and a server whose clock runs 1 % fast. The server runs the extensions and renewals
/// that it has been sent in any order, at any time, or never.
class LeaseModel {
 public:
  explicit LeaseModel(unsigned seed) : random_(seed) {
    const auto lease = any_lease();
    const auto sent = now_;
    pass_time();
    key_expires_at_ = expiry_if_run_now(lease);
    end_.on_granted(sent, lease);
  }

  void take_random_step() {
    switch (random_() % 7) {
      case 0: return pass_time();
      case 1: return send(false);
      case 2: return run_or_refuse(true);
      case 3: return run_or_refuse(false);
      case 4: return send(true);
      default: return deliver_reply();
    }
  }

  [[nodiscard]] const LeaseEnd& holder() const { return end_; }
  /// Returns the earliest time at which the server can free the key, whatever it runs from now on.
  [[nodiscard]] Time earliest_expiry() const {
    auto earliest = key_expires_at_;
    for (const auto& each : in_transit_) {
      if (!each.is_renewal) earliest = std::min(earliest, expiry_if_run_now(each.lease));
    }
    return earliest;
  }
  [[nodiscard]] int confirmations() const { return confirmations_; }

 private:
  struct Extension {
    int number;
    milliseconds lease;
    bool is_renewal;
  };

  /// Returns at least 2 ms, because a lease of 1 ms has no room for the drift allowance.
  [[nodiscard]] milliseconds any_lease() { return milliseconds{2 << (random_() % 17)}; }
  [[nodiscard]] Time expiry_if_run_now(milliseconds lease) const {
    return now_ + Time::duration{lease} * 100 / 101;
  }
  void pass_time() { now_ += any_lease() / 64; }

  /// Sends an extension. The holder gives up on the reply to the previous one, if that is pending.
  void send(bool is_renewal) {
    const auto lease = any_lease();
    const auto before = end_.certain_until();
    is_renewal ? end_.on_renewal_sent(now_, lease) : end_.on_extension_sent(now_, lease);
    EXPECT_TRUE(!is_renewal || end_.certain_until() == before);
    in_transit_.push_back({++latest_, lease, is_renewal});
    cap_ = std::min(cap_, cap_if_unanswered_);
    cap_if_unanswered_ = is_renewal ? milliseconds::max() : lease;
    promised_until_ = now_ + std::min(lease, cap_) * 99 / 100 - 2ms;
    has_latest_run_.reset();
  }
  void run_or_refuse(bool runs) {
    if (in_transit_.empty()) return;
    const auto at =
        in_transit_.begin() + static_cast<std::ptrdiff_t>(random_() % in_transit_.size());
    const auto extension = *at;
    in_transit_.erase(at);
    if (now_ >= key_expires_at_) return;  // the reply "gone" changes no time
    if (runs)
      key_expires_at_ = std::max(expiry_if_run_now(extension.lease),
                                 extension.is_renewal ? key_expires_at_ : now_);
    if (extension.number == latest_) has_latest_run_ = runs;
  }
  void deliver_reply() {
    if (!has_latest_run_) return;
    *has_latest_run_ ? end_.on_confirmed() : end_.on_refused();
    EXPECT_TRUE(!*has_latest_run_ || end_.certain_until() >= promised_until_);
    cap_if_unanswered_ = milliseconds::max();
    confirmations_ += *has_latest_run_;
    has_latest_run_.reset();
  }

  std::mt19937 random_;
  Time now_{1h}, key_expires_at_;
  LeaseEnd end_{30s};
  std::vector<Extension> in_transit_;
  int latest_ = 0;                      // the number of the latest extension
  std::optional<bool> has_latest_run_;  // the reply to the latest extension, while it is in transit
  int confirmations_ = 0;
  /// The shortest lease of an extension whose reply the holder has given up on, and the lease of
  /// the extension that awaits its reply. Renewals count for neither.
  milliseconds cap_ = milliseconds::max(), cap_if_unanswered_ = cap_;
  Time promised_until_;  // the least that a confirmation of the latest extension must give
};

TEST_F(LeaseEnds, AreNeverLaterThanThoseOfAModelServer) {
  int confirmations = 0;
  for (unsigned seed = 1; seed <= 2000; ++seed) {
    LeaseModel model{seed};
    for (int step = 0; step < 40; ++step) {
      model.take_random_step();
      ASSERT_LE(model.holder().certain_until(), model.earliest_expiry())
          << "seed " << seed << ", step " << step;
      ASSERT_LE(model.holder().report_loss_at(), model.holder().certain_until());
    }
    confirmations += model.confirmations();
  }
  EXPECT_GT(confirmations, 1000) << "the model must reach the transition that raises the time";
}

}  // namespace
}  // namespace redis_lock_test
