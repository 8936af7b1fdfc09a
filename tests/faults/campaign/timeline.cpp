#include "timeline.hpp"

#include <utility>

namespace redis_lock_test::campaign {

namespace {

using Key = std::pair<int, std::uint64_t>;  // process, number

[[noreturn]] void contradict(const std::string& complaint, const Record& record) {
  throw std::runtime_error("the history contradicts itself: " + complaint + ": " + to_line(record));
}

/// Returns until when `claim` promises the lock to the holder. A later or concurrent call of
/// extend() with a shorter lease withdraws the promise, except for the time at which owns_lock()
/// was true. The holder can still rely on most of the new lease, counted from that call.
Time promised_by(const Record& claim, const Hold& hold) {
  auto until = claim.expires_at;
  for (const auto* const change : hold.lease_changes) {
    if (!change->returned || change->span.end > claim.at)
      until = std::min(until, change->span.begin + change->duration * 9 / 10);
  }
  return claim.event == Event::claim ? std::max(until, claim.at) : until;
}

}  // namespace

bool Fault::concerns(const std::string& name) const {
  return names == "*" || is_listed(family_of(name), names);
}

Timeline::Timeline(const std::vector<Record>& records) {
  if (records.empty()) return;
  whole = {Time::max(), Time::min()};
  std::map<std::pair<std::string, std::string>, std::size_t> sighting_of;
  for (const auto& record : records) {
    if (record.event == Event::applied || record.event == Event::survey ||
        record.event == Event::usage) {
      (record.event == Event::applied  ? applied
       : record.event == Event::survey ? surveys
                                       : usages)
          .push_back(record);
      continue;
    }
    if (record.event == Event::seen) {
      const Span seen{record.at + record.duration, record.at};
      const auto [found, is_first] =
          sighting_of.emplace(std::pair{record.name, record.id}, sightings.size());
      if (is_first) sightings.push_back({record, seen});
      auto& span = sightings[found->second].span;
      span = {std::min(span.begin, seen.begin), std::max(span.end, seen.end)};
      continue;
    }
    whole.begin = std::min(whole.begin, record.at);
    whole.end = std::max(whole.end, record.at);
    if (record.event == Event::ended) ended[record.process] = record;
    if (record.event == Event::result && record.hold == 0) {
      auto& lease = locks[record.name].lease;
      lease = std::max(lease, record.duration);
    }
  }
  if (whole.end < whole.begin) whole = {};
  read_operations(records);
  read_faults(records);
  find_holds(records);
  group_by_lock();
}

void Timeline::read_operations(const std::vector<Record>& records) {
  std::map<Key, std::size_t> open;
  for (const auto& record : records) {
    const Key key{record.process, record.number};
    if (record.event == Event::invoke) {
      if (!open.emplace(key, operations.size()).second) contradict("invoked twice", record);
      operations.push_back({record, {record.at, std::min(end_of(record.process), whole.end)}});
    } else if (record.event == Event::result) {
      const auto found = open.find(key);
      if (found == open.end()) contradict("a result of nothing", record);
      auto& operation = operations[found->second];
      if (operation.returned) contradict("returned twice", record);
      operation.returned = true;
      operation.outcome = record.outcome;
      operation.token = record.token;
      operation.id = record.id;
      operation.span.end = record.at;
    }
  }
  std::sort(operations.begin(), operations.end(),
            [](const Operation& a, const Operation& b) { return a.span.begin < b.span.begin; });
}

void Timeline::read_faults(const std::vector<Record>& records) {
  std::map<std::uint64_t, std::size_t> open;
  for (const auto& record : records) {
    if (record.event == Event::fault_begin) {
      if (!open.emplace(record.number, faults.size()).second) contradict("begun twice", record);
      faults.push_back(
          {&fault_kind(record.what), record.name, record.process, {record.at, whole.end}});
    } else if (record.event == Event::fault_end) {
      const auto found = open.find(record.number);
      if (found == open.end()) contradict("the end of no fault", record);
      faults[found->second].span.end = record.at;
    }
  }
  const auto harmless = std::partition(faults.begin(), faults.end(), [](const Fault& fault) {
    return !fault.kind->has(FaultKind::harmless);
  });
  harmless_faults.assign(harmless, faults.end());
  faults.erase(harmless, faults.end());
  std::sort(faults.begin(), faults.end(),
            [](const Fault& a, const Fault& b) { return a.span.begin < b.span.begin; });
}

void Timeline::find_holds(const std::vector<Record>& records) {
  std::map<Key, std::size_t> of_acquisition;
  for (const auto& operation : operations) {
    if (!operation.acquires() || !operation.succeeded()) continue;
    of_acquisition[{operation.process, operation.number}] = holds.size();
    holds.push_back({&operation});
  }
  const auto hold_of = [&](int process, std::uint64_t number) -> Hold* {
    const auto found = of_acquisition.find({process, number});
    return found == of_acquisition.end() ? nullptr : &holds[found->second];
  };
  for (const auto& operation : operations) {
    auto* const hold = hold_of(operation.process, operation.hold);
    if (!hold) continue;
    if (operation.unlocks()) hold->unlock = &operation;
    if (operation.outcome == "lease_lost" && !hold->loss) hold->loss = &operation;
    if (operation.what == "extend") hold->extensions.push_back(&operation);
    if (operation.what == "extend" && operation.duration > milliseconds::zero()) {
      hold->lease_changes.push_back(&operation);
      hold->longest_lease = std::max(hold->longest_lease, operation.duration);
    }
  }
  for (const auto& record : records) {
    const bool claims = record.event == Event::claim || record.event == Event::result;
    if (!claims || record.expires_at == Time{}) continue;
    const auto number = record.hold != 0 ? record.hold : record.number;
    auto* const hold = hold_of(record.process, number);
    if (!hold) contradict("a claim without a hold", record);
    if (record.hold == 0) hold->lease = record.duration;
    hold->promises.push_back({record.at, record.expires_at});
    hold->claimed_until = std::max(hold->claimed_until, promised_by(record, *hold));
    if (const auto from = record.expires_at - record.duration; from > hold->vouched_from) {
      hold->vouched_from = from;
      hold->vouched_by = std::max({hold->vouched_by, record.at, from});
    }
    // If the lease varies, an expiry time does not show when Redis has confirmed it.
    if (!hold->lease_changes.empty()) hold->vouched_by = std::max(hold->vouched_by, record.at);
  }
  std::sort(holds.begin(), holds.end(), [](const Hold& a, const Hold& b) {
    return a.acquisition->span.end < b.acquisition->span.end;
  });
}

void Timeline::group_by_lock() {
  for (const auto& operation : operations) locks[operation.name].operations.push_back(&operation);
  for (auto& hold : holds) {
    auto& lock = locks.at(hold.acquisition->name);
    hold.longest_lease = std::max(hold.longest_lease, lock.lease);
    lock.holds.push_back(&hold);
  }
  for (const auto& sighting : sightings) {
    if (const auto lock = locks.find(sighting.name); lock != locks.end())
      lock->second.sightings.push_back(&sighting);
  }
}

}  // namespace redis_lock_test::campaign
