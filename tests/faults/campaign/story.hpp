#pragma once

#include <cctype>
#include <cstddef>
#include <map>

#include "checker.hpp"
#include "history.hpp"

namespace redis_lock_test::campaign {

[[nodiscard]] inline std::vector<std::string> split(const std::string& text,
                                                    const std::string& separator) {
  std::vector<std::string> parts;
  for (std::size_t begin = 0, end = 0; end != text.npos; begin = end + separator.size()) {
    end = text.find(separator, begin);
    parts.push_back(text.substr(begin, end == text.npos ? end : end - begin));
  }
  return parts;
}

/// One step of a history, such as "2 acquires 50-60 token=7". It has a process, a verb, one or two
/// times in milliseconds, and options. A range such as "1..9" repeats the step for each process. A
/// fault has its kind instead of the process and the verb, as in "reset 20-30 of=a,b". The option
/// `of` names the locks, and is "a" by default for a process, and all locks for a fault.
struct Step {
  explicit Step(const std::string& text) {
    std::istringstream words{text};
    words >> subject;
    if (std::isdigit(static_cast<unsigned char>(subject.front()))) words >> verb;
    for (std::string word; words >> word;) {
      if (const auto equals = word.find('='); equals != word.npos) {
        options[word.substr(0, equals)] = word.substr(equals + 1);
        continue;
      }
      const auto times = split(word, "-");
      from = milliseconds{std::stoll(times.front())};
      to = milliseconds{std::stoll(times.back())};
      returns = times.size() > 1;
    }
  }
  [[nodiscard]] std::string text(const std::string& option, const std::string& usual) const {
    const auto found = options.find(option);
    return found == options.end() ? usual : found->second;
  }
  [[nodiscard]] std::uint64_t number(const std::string& option, std::uint64_t usual) const {
    return std::stoull(text(option, std::to_string(usual)));
  }
  [[nodiscard]] std::uint64_t permits(const std::string& usual = "1") const {
    const auto permits = text("permits", usual);
    return permits == "any" ? any_number : std::stoull(permits);
  }

  std::string subject, verb;
  milliseconds from{}, to{};
  bool returns = false;  // whether the step has a second time
  std::map<std::string, std::string> options;
};

/// Builds the records of a history from Steps, for the tests of the checker.
class Story {
 public:
  Story() { tell(Step{"99 ends 0 outcome=finished"}); }

  void tell(const Step& step) {
    if (step.subject == "quorum") {
      bounds_.is_quorum = true;
      bounds_.servers = 5;
      return;
    }
    if (step.subject == "sentinels") {
      bounds_.has_sentinels = true;
      return;
    }
    if (step.subject == "stand-ins") {
      bounds_.expects_stand_ins = true;
      return;
    }
    if (step.subject == "surveys") return survey(step);
    if (step.verb.empty()) return harm(step);
    const auto range = split(step.subject, "..");
    for (int process = std::stoi(range.front()); process <= std::stoi(range.back()); ++process)
      tell(process, step);
  }
  [[nodiscard]] Report report() const { return check(records_, bounds_); }

 private:
  void tell(int process, const Step& step) {
    const auto& verb = step.verb;
    if (verb == "holds" || verb == "shares") {  // acquires, works and unlocks
      const auto permits = step.permits(verb == "holds" ? "1" : "any");
      acquire(process, step, step.from + milliseconds{1}, permits);
      call(process, step, "unlock", step.to - milliseconds{1});
    } else if (verb == "acquires") {
      acquire(process, step, step.to, step.permits());
    } else if (verb == "unlocks") {
      call(process, step, "unlock", step.from);
    } else if (verb == "claims") {  // at `from`, expires_at() returns `to`
      auto claim = record(Event::claim, step.from, process, step);
      claim.hold = holds_[process];
      claim.expires_at = at(step.to);
      claim.duration = milliseconds{1000};
      records_.push_back(claim);
    } else if (verb == "extends") {
      call(process, step, "extend", step.from);
    } else if (verb == "runs") {
      run_job(process, step);
    } else if (verb == "uses") {
      auto usage = record(Event::usage, step.from, process, step);
      usage.thread = 2;
      usage.what = step.text("what", "connections");
      usage.number = step.number("count", 0);
      usage.outcome = step.text("outcome", "");
      records_.push_back(usage);
    } else if (verb == "updates") {
      call(process, step, "guarded_eval", step.from);
      updates_[process] = number_;
    } else if (verb == "applied") {
      auto entry = record(Event::applied, milliseconds{0}, process, step);
      entry.number = step.number("update", updates_[process]);
      entry.hold = step.number("ledger", 1);
      entry.token = step.number("token", 1);
      records_.push_back(entry);
    } else if (verb == "calls") {
      call(process, step, "", step.from);
    } else if (verb == "seen") {  // the id holds the lock in Redis from `from` until `to`
      for (const auto when : {step.from, step.to}) {
        auto seen = record(Event::seen, when, process, step);
        seen.id = step.text("id", "id");
        seen.permits = step.permits();
        records_.push_back(seen);
      }
    } else if (verb == "ends") {
      auto end = record(Event::ended, step.from, process, step);
      end.outcome = step.text("outcome", "killed");
      records_.push_back(end);
    } else {
      throw std::runtime_error("no such verb: " + verb);
    }
  }

  void acquire(int process, const Step& step, milliseconds to, std::uint64_t permits) {
    auto call = record(Event::invoke, step.from, process, step);
    call.number = holds_[process] = ++number_;
    call.what = "lock";
    call.permits = permits;
    records_.push_back(call);
    call.event = Event::result;
    call.at = at(to);
    call.outcome = "ok";
    call.token = step.number("token", 0);
    call.id = step.text("id", "");
    call.duration = milliseconds{std::stoll(step.text("lease", "1000"))};
    const auto until = step.text("until", std::to_string((to + call.duration).count()));
    call.expires_at = at(milliseconds{std::stoll(until)});
    records_.push_back(call);
  }
  /// Records an operation on the process's latest hold. The operation returns only if the step has
  /// a second time. The option `until` is what expires_at() returns afterwards.
  void call(int process, const Step& step, const std::string& usual, milliseconds from) {
    auto call = record(Event::invoke, from, process, step);
    call.number = ++number_;
    call.what = step.text("what", usual);
    call.hold = holds_[process];
    call.permits = step.permits();
    const auto all_of_it = std::to_string((step.to - from).count());
    call.duration = milliseconds{std::stoll(step.text("lease", step.text("patience", all_of_it)))};
    records_.push_back(call);
    if (!step.returns) return;
    call.event = Event::result;
    call.at = at(step.to);
    call.duration = {};
    if (const auto until = step.text("until", ""); !until.empty()) {
      call.expires_at = at(milliseconds{std::stoll(until)});
      call.duration = records_.back().duration;
    }
    call.outcome = step.text("outcome", "ok");
    call.id = step.text("id", "");
    records_.push_back(call);
  }

  /// Records a call_once() with a lease of 10 s. Its job begins immediately, or at the time in the
  /// option `job`.
  void run_job(int process, const Step& step) {
    auto call = record(Event::invoke, step.from, process, step);
    call.number = ++number_;
    call.what = "call_once";
    auto job = call;
    job.number = ++number_;
    job.what = "job";
    job.hold = call.number;
    job.at = at(milliseconds{std::stoll(step.text("job", std::to_string(step.from.count())))});
    for (auto operation : {call, job}) {
      records_.push_back(operation);
      if (!step.returns) continue;
      operation.event = Event::result;
      operation.at = at(step.to);
      operation.duration = milliseconds{10'000};
      operation.outcome = operation.what == "job" ? "ok" : step.text("outcome", "ok");
      records_.push_back(operation);
    }
  }

  /// Records one survey for each second of the step. The option `taken` lists the held locks.
  void survey(const Step& step) {
    for (auto time = step.from; time <= step.to; time += milliseconds{1000}) {
      Record survey{Event::survey, at(time)};
      survey.name = step.text("taken", "");
      records_.push_back(survey);
    }
  }

  void harm(const Step& step) {
    auto fault = record(Event::fault_begin, step.from, 0, step);
    fault.process = static_cast<int>(step.number("process", 0));
    fault.number = ++number_;
    fault.what = step.subject;
    fault.name = step.text("of", "*");
    records_.push_back(fault);
    fault.event = Event::fault_end;
    fault.at = at(step.to);
    records_.push_back(fault);
  }

  [[nodiscard]] static Time at(milliseconds time) { return Time{} + std::chrono::hours{1} + time; }
  [[nodiscard]] static Record record(Event event, milliseconds when, int process,
                                     const Step& step) {
    Record record{event, at(when), process};
    record.name = step.text("of", "a");
    record.form = step.text("form", "renewed");
    return record;
  }

  std::uint64_t number_ = 0;
  /// The numbers of the latest acquisition and the latest guarded update, by process.
  std::map<int, std::uint64_t> holds_, updates_;
  std::vector<Record> records_;
  Bounds bounds_;
};

}  // namespace redis_lock_test::campaign
