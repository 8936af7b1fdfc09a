#pragma once

#include <algorithm>
#include <memory>
#include <utility>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/loop.hpp>
#include <redis_lock/detail/client/renewer.hpp>
#include <redis_lock/detail/lock/lease.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/pool/async_operation.hpp>
#include <redis_lock/detail/pool/batch_driver.hpp>
#include <redis_lock/detail/pool/operation_runner.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>

namespace redis_lock::detail {

/// Renews a batch of leases on one server, in one write. If Redis refuses some of them with a
/// transient error, a retry sends only the extensions that have no result yet.
class ServerRenewal final : public RenewalJob, private BatchDriver {
 public:
  /// Prepares to renew the leases in `batch`, and sends nothing until advance(). `until` is the
  /// deadline of the renewal. `client` owns `runner` and `loop`, and is kept alive while advance()
  /// runs.
  ServerRenewal(Leases batch, Time until, OperationRunner& runner, Loop& loop,
                std::weak_ptr<const void> client)
      : RenewalJob(std::move(batch), until),
        client_(std::move(client)),
        operation_(runner, loop, *this, *this,
                   {milliseconds::zero(), until, nullptr, leases.front()->slot}, until) {}

  /// Continues the renewal without blocking. Once the operation has finished, records its failure
  /// in each lease whose extension has got no reply, and ends the job.
  void advance() noexcept override {
    const auto alive = client_.lock();  // finishing a release may destroy the last Client
    if (!operation_.advance_and_clean_up()) return;
    for (const auto& lease : leases) {
      auto& renewal = lease->latest_renewal;
      if (!renewal.result && !renewal.failure) renewal.failure = operation_.failure();
    }
    report_outcomes();
  }

 private:
  /// Aborts the renewal without an outcome. Closes its connection if replies are pending, and
  /// otherwise returns it to the pool.
  void cancel() noexcept override { operation_.stop_and_give_back(); }

  /// Stores each reply as the `latest_renewal` of its lease, and returns the step `done`. If any
  /// reply is a transient error or MISCONF, throws its Failure instead, so that those leases can be
  /// retried.
  [[nodiscard]] Step on_replies(Connection&, const Replies& replies) override {
    const Reply* refusal = nullptr;
    auto reply = replies.begin();
    for (const auto& lease : leases) {
      if (lease->latest_renewal.result) continue;
      lease->latest_renewal = renewal_of(*reply);
      // A key without expiry, for example after a PERSIST, outlasts the requested lease too.
      const auto& result = lease->latest_renewal.result;
      if (lease->renewal_purpose != RenewalPurpose::check) {
        if (result && !is_lost(*result)) lease->confirm_extension();
      }
      if (is_transient_error(*reply) || is_about_failed_save(*reply)) refusal = &*reply;
      ++reply;
    }
    if (refusal) throw failure_of(*refusal);  // there may have been a failover
    return {Step::Action::done};
  }

  /// Builds a renewal for each lease that has no result yet, and returns the step `exchange`.
  [[nodiscard]] Step begin(Connection&) override {
    commands_.clear();
    const auto now = Time::clock::now();
    for (const auto& lease : leases) {
      if (lease->latest_renewal.result) continue;
      if (lease->renewal_purpose == RenewalPurpose::check) {
        add_call(commands_, holder_check_call(*lease->keys, lease->id));
        continue;
      }
      // After a failover, this restores a long extend() that the new master may have missed.
      const auto duration = std::max(lease->requested_duration, lease->end.remaining_lease(now));
      lease->end.on_renewal_sent(now, duration);
      const auto expire = std::to_string(duration.count());
      add_call(commands_, extend_call(*lease->keys, lease->id, expire, Extension::renewal));
    }
    return {Step::Action::exchange};
  }
  /// Returns the outcome of a renewal, given the reply to its extend script.
  [[nodiscard]] static Renewal renewal_of(const Reply& reply) {
    if (reply.kind == Reply::Kind::integer) return {script_result_of(reply)};
    if (reply.is_error()) return {{}, failure_of(reply)};
    return {{}, Failure{errc::protocol_error, "unexpected reply to the extend script"}};
  }

  const std::weak_ptr<const void> client_;
  AsyncOperation<BatchDriver&> operation_;
};

}  // namespace redis_lock::detail
