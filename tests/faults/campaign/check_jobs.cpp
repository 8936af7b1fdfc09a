// Checks that the job of a call_once() runs only once. The marker of a job lasts much longer than
// the workers use its name, so the expiry of a marker never explains a second run.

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

/// Returns whether faults may have made the lease of `call` expire before `time`. If the call has
/// succeeded, it still held the lock when it stored its marker.
bool may_have_expired(const OneLock& one, const Operation& call, Time time) {
  // A lease is renewed after a third of its time, so faults that last for the other two thirds can
  // cost the lock. Half of the lease suffices as an excuse, because reconnecting takes time too.
  const Span before{call.span.begin, std::min(call.span.end, time)};
  // Faults before the first renewal is due cannot have cost the lock.
  const Span overdue{call.span.begin + one.lock.lease / 3, time};
  const auto stopped = one.times.renewal_failures_of(call.process, one.bounds.reconnect());
  return !call.succeeded() && stopped.shared_with(overdue) >= one.lock.lease / 2 &&
         one.times.renewal_failures_of(call.process).shared_with(before) >= one.lock.lease / 2;
}

/// Returns whether the library was unable to prevent the run `second` after the run `first`.
bool may_run_again(const OneLock& one, const Operation& first, const Operation& second) {
  const auto& call = call_of(one, first);
  const bool has_crashed = !call.returned && one.timeline.end_of(call.process) <= second.span.begin;
  const auto& second_call = call_of(one, second);
  const bool has_lost_data =
      one.times.frees.meets({std::min(call.span.begin, second_call.span.begin), second.span.begin});
  // The second runner may have had the lock first, and been paused before its job began. Its lease
  // must then have expired before the first job began.
  return has_crashed || has_lost_data || may_have_expired(one, call, second.span.begin) ||
         may_have_expired(one, second_call, first.span.begin);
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
