#pragma once

#include <chrono>
#include <exception>
#include <functional>
#include <memory>
#include <utility>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/loop.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/client/renewer.hpp>
#include <redis_lock/detail/lock/lease.hpp>

namespace redis_lock_test {

using redis_lock::detail::Leases;
using redis_lock::detail::Loop;
using redis_lock::detail::RenewalJob;
using redis_lock::detail::Renewer;
using redis_lock::detail::Time;

/// A Renewer with a loop of its own, for leases that a function extends at once.
class ImmediateRenewals : redis_lock::detail::Pinned {
 public:
  /// Sets latest_renewal of the leases.
  using Extend = std::function<void(const Leases& batch, Time deadline)>;

  explicit ImmediateRenewals(Extend extend)
      : renewer(std::make_shared<Renewer>(
            loop, std::chrono::seconds{1},
            Renewer::Hooks{[by = std::move(extend)](Leases batch, Time until) {
                             return std::make_shared<Job>(std::move(batch), until, by);
                           },
                           nullptr})) {
    loop->add(renewer);
  }
  ~ImmediateRenewals() { stop(); }

  void stop() const {
    renewer->stop();
    loop->stop();
  }

  const std::shared_ptr<Loop> loop = std::make_shared<Loop>();
  const std::shared_ptr<Renewer> renewer;

 private:
  class Job final : public RenewalJob {
   public:
    Job(Leases batch, Time until, const Extend& extend)
        : RenewalJob(std::move(batch), until), extend_(extend) {}
    void advance() noexcept override {
      try {
        extend_(leases, deadline);
      } catch (const std::exception&) {  // no memory: treated like a missing answer
      }
      report_outcomes();
    }

   private:
    void cancel() noexcept override {}
    const Extend& extend_;
  };
};

}  // namespace redis_lock_test
