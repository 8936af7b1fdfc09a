#pragma once

#include <deque>

#include <redis_lock/detail/client/client_state.hpp>
#include <redis_lock/detail/lock/single_server.hpp>

#include "faults.hpp"

namespace redis_lock_test {

/// Locks of one Client with long leases, which are renewed when the test says so.
class RenewedOnDemand {
 public:
  using State = redis_lock::detail::LockState<redis_lock::detail::SingleServer>;

  explicit RenewedOnDemand(const std::string& uri)
      : client_(
            std::make_shared<redis_lock::detail::ClientState>(redis_lock::Endpoint::parse(uri))) {}
  ~RenewedOnDemand() {
    for (auto& lock : locks_) lock.close();
  }

  State& acquire(const std::string& name, milliseconds lease) {
    using redis_lock::detail::never;
    auto options = renewed_for(lease);
    options.on_error = [](const Error&) {};  // the release of a lost lock would print its error
    auto& lock = locks_.emplace_back(redis_lock::detail::BackendArguments{client_}, name, options);
    EXPECT_TRUE(lock.acquire("lock", never, never));
    return lock;
  }
  void start_renewal() { client_->renewer()->check_all_leases(); }
  /// Renews all locks in one batch, and waits until each lock is renewed or lost.
  void renew() {
    std::vector<redis_lock::detail::Time> ends;
    ends.reserve(locks_.size());
    for (const auto& lock : locks_) ends.push_back(lock.latest_lease()->owned_until());
    start_renewal();
    for (std::size_t i = 0; i < locks_.size(); ++i) {
      const auto lease = locks_[i].latest_lease();
      EXPECT_TRUE(eventually([&] { return lease->is_lost() || lease->owned_until() != ends[i]; }));
    }
  }

 private:
  const std::shared_ptr<redis_lock::detail::ClientState> client_;
  std::deque<State> locks_;
};

}  // namespace redis_lock_test
