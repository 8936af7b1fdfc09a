// Checks that the job of a call_once() runs only once. The workers use each name for a much shorter
// time than the period of its marker.

#include "checker.hpp"

namespace redis_lock_test::campaign {

namespace {

/// Returns the call of call_once() in which `job` ran.
const Operation& call_of(const OneLock& one, const Operation& job) {
  for (const auto* const call : one.lock.operations) {
    if (call->process == job.process && call->number == job.hold) return *call;
  }
  throw std::runtime_error("the history contradicts itself: a job without a call: " + to_line(job));
}

/// Returns whether the library was unable to prevent the run `second` after the run `first`.
bool may_run_again(const OneLock& one, const Operation& first, const Operation& second) {
  const auto& call = call_of(one, first);
  const bool has_crashed = !call.returned && one.timeline.end_of(call.process) <= second.span.begin;
  const bool has_lost_data = one.times.frees.meets(
      {std::min(call.span.begin, call_of(one, second).span.begin), second.span.begin});
  // A lease is renewed after a third of its time, so faults that last for the other two thirds can
  // cost the lock. A half leaves time for reconnecting.
  const bool may_have_expired = one.times.failures.shared_with(call.span) >= one.lock.lease / 2;
  return has_crashed || has_lost_data || may_have_expired;
}

}  // namespace

void check_jobs(const OneLock& one) {
  const Operation* previous = nullptr;
  for (const auto* const job : one.lock.operations) {
    if (job->what != "job") continue;
    ++one.report.figures["jobs"];
    if (one.times.refusals.meets({job->span.end, job->span.end}))
      ++one.report.figures["jobs that ended while writes were refused"];
    if (previous && may_run_again(one, *previous, *job)) {
      ++one.report.figures["second runs excused"];
    } else if (previous) {
      one.report.findings.push_back(
          {Violation::second_run, job->span.begin,
           describe(one.timeline, *job) + " ran after " + describe(one.timeline, *previous)});
    }
    previous = job;
  }
}

}  // namespace redis_lock_test::campaign
