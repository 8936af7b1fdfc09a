#pragma once

#include <array>

#include "role_fault.hpp"
#include "support/fleet.hpp"

/// Those who use locks while a master fails. Each is made before the fault, and asked afterwards.
namespace redis_lock_test {

/// Holds a lock whose lease is renewed.
class Holder {
 public:
  Holder(const Client& client, const std::string& name, milliseconds lease = 6s)
      : lock_(client, name, losses_.lost_from(renewed_for(lease))), lease_(lease) {
    // Opens the connection for renewals before the fault. In a cluster, the hash tag selects the
    // same server.
    const auto tagged = name.front() == '{' ? name : "{" + name + "}";
    Lock before{client, tagged + "-before", renewed_for(300ms)};
    before.lock();
    const auto first_end = before.expires_at();
    // On a busy machine it may be lost by then; tried it was.
    EXPECT_TRUE(eventually([&] { return before.expires_at() > first_end || !before.owns_lock(); }));
    lock_.lock();
  }

  [[nodiscard]] Lock& lock() { return lock_; }
  [[nodiscard]] const RecordedErrors& losses() const { return losses_; }

  /// Waits until it was renewed after `time`.
  void expect_renewed_after(FirstTimeTrue::Time time) {
    EXPECT_TRUE(eventually([&] { return lock_.expires_at() > time + lease_; }));
    EXPECT_TRUE(lock_.owns_lock());
    EXPECT_EQ(losses_.count(), 0U);
  }
  /// Nobody came between, and it can be released.
  void expect_releases() {
    std::error_code error;
    lock_.unlock(error);
    EXPECT_FALSE(error) << error.message();
    EXPECT_EQ(losses_.count(), 0U);
  }

 private:
  RecordedErrors losses_;
  Lock lock_;
  const milliseconds lease_;
};

/// Two with connections of their own who take the same lock by turns, until they are told to stop.
class Contest {
 public:
  Contest(const std::string& uri, const std::string& name) {
    for (std::size_t i = 0; i < turns_.size(); ++i)
      threads_[i] = std::thread{[this, i, uri, name] { contend(turns_[i], uri, name); }};
    expect_both_continue();
  }
  ~Contest() {
    stopping_ = true;
    for (auto& thread : threads_) thread.join();
  }

  /// Each gets several turns from now on.
  void expect_both_continue() {
    for (auto& turns : turns_) {
      const auto before = turns.load();
      EXPECT_TRUE(eventually([&] { return turns >= before + 5; }));
    }
    EXPECT_EQ(complaints_.text(), "");
  }

 private:
  void contend(std::atomic<int>& turns, const std::string& uri, const std::string& name) try {
    Lock lock{Client{uri}, name, leased_for(2s)};
    while (!stopping_) {
      lock.lock();
      ++turns;
      std::this_thread::sleep_for(2ms);
      std::error_code ignored;  // what was not replicated may be lost
      lock.unlock(ignored);
    }
  } catch (const Error& error) {
    complaints_.on_error()(error);
  }

  std::atomic<bool> stopping_{false};
  RecordedErrors complaints_;
  std::array<std::atomic<int>, 2> turns_{};
  std::array<std::thread, 2> threads_;
};

/// Users of every kind of lock on one master, constructed before the master fails or is replaced.
/// They must notice at most a delay.
class Bystanders {
 public:
  /// In a cluster, all locks are in the slot of `tag`. `redis` returns the test's own client of the
  /// current master.
  Bystanders(const std::string& uri, const std::string& tag, std::function<Redis&()> redis)
      : uri_(uri), prefix_("{" + tag + "}"), redis_(std::move(redis)) {
    releaser_.acquire();
    deferring_.acquire();
    redis_().command("SET", "lock:" + prefix_ + "waited", "");
    waits_ = waiter_.start_try_for(3 * patience);
    EXPECT_TRUE(eventually([this] { return redis_().info("blocked_clients") > 0; }));
  }

  /// Releases and acquires, whether the master is there or not.
  void act() {
    released_ = releaser_.start_release();
    deferred_ = deferring_.start_release();
    EXPECT_TRUE(taken_.try_lock()) << "a failover is not the end of an attempt";
  }
  /// Checks that all go on at the present master, which is so since this time.
  void expect_served(FirstTimeTrue::Time since) {
    EXPECT_EQ(redis_().string("GET", "lock:" + taken_.name()), taken_.id());
    EXPECT_EQ(waits_.wait_for(0s), std::future_status::timeout);
    EXPECT_TRUE((Lock{uri_, prefix_ + "waited"}.reset()));
    EXPECT_TRUE(waits_.get());
    EXPECT_TRUE(is_held("waited"));
    EXPECT_TRUE(released_.get());
    EXPECT_FALSE(is_held("released"));
    EXPECT_TRUE(deferred_.get());
    EXPECT_TRUE(eventually([this] { return !is_held("deferred"); }));
    EXPECT_EQ(complaints_.text(), "");
    expect_contest_goes_on();
    holder_.expect_renewed_after(since);
    EXPECT_EQ(redis_().string("GET", "lock:" + holder_.lock().name()), holder_.lock().id());
  }
  void expect_contest_goes_on() { contest_.expect_both_continue(); }
  void expect_holder_releases() { holder_.expect_releases(); }

 private:
  [[nodiscard]] bool is_held(const std::string& name) const {
    return redis_().exists("lock:" + prefix_ + name);
  }

  const std::string uri_, prefix_;
  const std::function<Redis&()> redis_;
  RecordedErrors complaints_;
  Holder holder_{Client{uri_}, prefix_ + "held", 15s};  // much longer than a failover takes
  LockActor releaser_{Role::lock, Client{uri_}, prefix_ + "released", leased_for(60s)};
  LockActor deferring_{Role::lock, Client{uri_}, prefix_ + "deferred",
                       with(&Options::on_error, complaints_.on_error(), deferred())};
  LockActor waiter_{Role::lock, Client{uri_}, prefix_ + "waited", leased_for(60s)};
  Contest contest_{uri_, prefix_ + "contended"};
  Lock taken_{Client{uri_}, prefix_ + "taken", leased_for(60s)};
  std::future<bool> released_, deferred_, waits_;
};

}  // namespace redis_lock_test
