#pragma once

// Several processes that lock, work and unlock in virtual time, over nodes in memory that freeze, restart, lose data and lose
// connections. A judge who knows everything checks each step of QuorumState.

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <iostream>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include <redis_lock/detail/quorum/quorum_state.hpp>

#include "simulation.hpp"

namespace redis_lock_test {

enum class Regime {
  fair,     // no faults: each process that waits is served, also far from the nodes
  wild,     // any faults of any number of nodes, but no data are lost: there are never two holders
  amnesia,  // data are lost, too: a holder that another has replaced finds that out by the end of the leases it had asked for
  minority,  // a minority fails, again and again, a renewal after the last repair: the lock is never lost
  /// All nodes restart in turn, each for longer than a lease, while many callers wait or time out.
  /// The lock is never lost.
  maintenance,
  /// A queued waiter is paused, and a minority may be down. That costs the others one claim.
  paused,
  /// There are no faults, but the network's delays vary widely. All callers try once or wait
  /// briefly, and each call ends on time.
  timed
};

class QuorumSimulation : public Simulation {
 public:
  /// How it has gone so far.
  struct Figures {
    std::uint64_t steps = 0, faults = 0, turns = 0, losses = 0;
    double longest_wait = 0;  // in the time that all processes need for one turn each
  };

  QuorumSimulation(std::uint64_t seed, Regime regime, bool is_traced = false)
      : Simulation(seed * 4 + static_cast<unsigned>(regime)),
        regime_(regime),
        is_traced_(is_traced) {
    nodes_.resize(chance(70) ? 3 : 5);
    for (auto& node : nodes_) node.rate = 1 + static_cast<double>(any(-9, 9)) / 1000;
    lease_ = one_of<milliseconds>(
        {milliseconds{600}, milliseconds{1500}, milliseconds{3000}, milliseconds{10'000}});
    if (regime_ == Regime::maintenance) lease_ = std::min(lease_, milliseconds{3000});
    if (regime_ == Regime::paused) lease_ = milliseconds{30'000};
    const auto many = static_cast<std::size_t>(regime_ == Regime::maintenance ? any(10, 20)
                                               : regime_ >= Regime::paused    ? any(3, 6)
                                                                              : any(2, 4));
    for (std::size_t p = 0; p < many; ++p) add_process(p);
  }

  /// Throws Failed if the judge finds a fault.
  void run(Duration time) {
    const auto end = now_ + time;
    for (std::size_t p = 0; p < processes_.size(); ++p) {
      for (std::size_t i = 0; i < nodes_.size(); ++i) open(p, i);
      const auto first = has_one_holder() && p > 0 ? 300 : 20 * static_cast<int>(p) + 110;
      in(milliseconds{first}, [=, this] { call(p); });
    }
    if (has_any_fault()) {
      in(milliseconds{200}, [this] { do_harm(); });
      in(time - calm, [this] { mend(); });
    }
    if (regime_ == Regime::minority) in(lease_ + milliseconds{1000}, [this] { harm_a_minority(); });
    if (regime_ == Regime::maintenance)
      in(milliseconds{1000} + time_to_join(), [this] { maintain(0); });
    if (regime_ == Regime::paused && chance(80)) {  // the key of the paused waiter is needed
      const auto first = any_of(nodes_.size());
      for (std::size_t i = 0; i < nodes_.size() / 2; ++i)
        nodes_[(first + i) % nodes_.size()].is_up = false;
    }
    if (regime_ == Regime::paused) in(milliseconds{2000}, [this] { pause_one_for_good(); });
    run_until(end);
    for (const auto& process : processes_) {
      const bool is_served = !has_one_holder() && !process.polls && !process.is_paused;
      if (is_served && process.turns == process.turns_when_calm) fail("a process starves");
    }
    if (regime_ == Regime::paused) judge_vacancy();
    if (regime_ == Regime::fair && figures().longest_wait > 5) fail("a process waits for too long");
  }

  [[nodiscard]] Figures figures() const {
    Figures figures{steps_, faults_, 0, 0, 0};
    Duration all{};
    for (const auto& process : processes_) {
      all += process.work + 6 * process.longest_way;
      figures.turns += process.turns;
      figures.losses += process.losses;
    }
    for (const auto& process : processes_) {
      const auto longest =
          process.wants ? std::max(process.longest, now_ - process.called) : process.longest;
      figures.longest_wait = std::max(figures.longest_wait, in_ms(longest) / in_ms(all));
    }
    return figures;
  }

 private:
  using Leases = redis_lock::detail::QuorumState;
  using LeasesPtr = std::shared_ptr<Leases>;
  using Reachability = Leases::Reachability;
  using Request = redis_lock::detail::NodeRequest;
  using Answer = redis_lock::detail::NodeAnswer;
  using ScriptResult = redis_lock::detail::ScriptResult;
  using Kind = Request::Kind;
  using Phase = Leases::Phase;
  /// How often one process may get the lock while another one stays in the arbiter's queue. It may
  /// have been ahead in the queue, or have come in the instant of a hand-off.
  static constexpr unsigned most_passes = 2;
  static constexpr milliseconds probe_interval{3000};
  static constexpr milliseconds calm{18'000};  // longer than the longest lease and a few turns
  /// While all nodes work, a call ends at most this many round trips to its farthest node after its
  /// deadline, plus `most_pauses`. The deadline of a single try is its start.
  static constexpr int most_late_round_trips = 10;
  /// The back-offs and the brief waits for nearby nodes that a call can make after its deadline.
  static constexpr milliseconds most_pauses{50};

  /// A request on its way.
  struct Sent {
    Request request;
    std::size_t process;
    unsigned connection;
    LeasesPtr leases;  // gets the reply; null if no operation awaits the reply
  };
  struct Node {
    std::string key;
    Time granted_at{}, end{}, signal_until{};
    std::deque<Sent> line;     // blocked by BLPOP
    std::deque<Sent> backlog;  // came while it was frozen
    bool is_frozen = false, is_up = true;
    Time refuses_until{};  // replies to each request with an error until then
    double rate = 1;       // of its clock
  };
  /// A key as a request has found and left it.
  struct Found {
    Time granted_at{}, at{}, end{};
  };
  struct Connection {
    Duration way{};
    unsigned number = 0;
    Reachability reachability = Reachability::connecting;
    bool is_overdue = false;
    Time arrives{}, returns{};  // the latest message of each direction: none overtakes another
    std::deque<Sent> unanswered;
    // For the judge:
    Found key{};  // by the latest request whose answer was read
    bool counts = false;
  };
  struct Process {
    LeasesPtr leases;    // of the present call, or of the lock that the process holds
    LeasesPtr released;  // of the previous acquisition until its release has ended, and then null
    redis_lock::detail::WaiterMemory memory;
    std::vector<Connection> to;
    Duration work{}, rest{}, longest_way{};
    Time deadline = never, released_at{};
    bool wants = false, polls = false, pauses = false;
    bool extends = false;        // whether the latest extension is a call of extend()
    bool defers_unlock = false;  // as after async_lock()
    bool is_paused = false;      // as by SIGSTOP
    std::vector<std::function<void()>> deferred{};  // what the process does when it resumes
    Time called{}, held_since{}, renewed_at{};
    Time broken_at = never;  // when another one has replaced it
    Time cut_off_until{}, woken = never;
    unsigned turns = 0, losses = 0, turns_when_calm = 0;
    std::vector<unsigned>
        passed_by{};  // how often each process has had the lock while this one was in line
    Duration longest{};
  };

  template <class... Words>
  void trace(const Words&... words) const {
    if (is_traced_) ((std::cout << in_ms(now_.time_since_epoch())) << ... << words) << '\n';
  }
  [[nodiscard]] bool has_any_fault() const {
    return regime_ == Regime::wild || regime_ == Regime::amnesia;
  }

  /// Returns whether the first process holds the lock all the time.
  [[nodiscard]] bool has_one_holder() const {
    return regime_ == Regime::minority || regime_ == Regime::maintenance;
  }
  /// Schedules a step of a process. A paused process makes the step when it resumes.
  void schedule(std::size_t p, Time at, std::function<void()> step) {
    in(at - now_, [this, p, run = std::move(step)] {
      processes_[p].is_paused ? processes_[p].deferred.push_back(run) : run();
    });
  }

  void add_process(std::size_t number) {
    auto& process = processes_.emplace_back();
    process.leases = std::make_shared<Leases>(nodes_.size(), lease_);
    process.defers_unlock = chance(regime_ == Regime::timed ? 80 : 30);
    const bool may_be_far = lease_ > milliseconds{1000};
    const Duration most = milliseconds{may_be_far ? 50 : 10};
    const auto base =
        one_of<Duration>({microseconds{100}, milliseconds{1}, milliseconds{10}, most});
    for (std::size_t i = 0; i < nodes_.size(); ++i) {
      Connection to;
      to.way = base + between({}, chance(30) ? most : base / 5);
      slowest_ = std::max(slowest_, to.way);
      process.longest_way = std::max(process.longest_way, to.way);
      process.to.push_back(std::move(to));
    }
    process.work =
        one_of<Duration>({milliseconds{0}, milliseconds{5}, milliseconds{100}, milliseconds{1000}});
    process.rest =
        one_of<Duration>({milliseconds{0}, milliseconds{0}, milliseconds{5}, milliseconds{300}});
    // Calls try_lock(), or waits for a moment, again and again.
    process.polls = number > 0 && chance(regime_ == Regime::maintenance ? 80
                                         : has_any_fault()              ? 20
                                                                        : 0);
    // It does not give way: one that always holds the lock would starve the others.
    if (process.polls) {
      process.work = std::min<Duration>(process.work, milliseconds{100});
      process.rest = std::max<Duration>(process.rest, milliseconds{5});
    }
    if (regime_ == Regime::wild && number == 0 && lease_ <= milliseconds{1500} && chance(50))
      process.work = 2 * lease_;  // so that leases end while it works
    if (has_one_holder())
      process.work = number == 0 ? Duration{std::chrono::hours{1}} : milliseconds{5};
    if (regime_ == Regime::timed) {
      process.polls = true;
      process.work = one_of<Duration>({milliseconds{0}, milliseconds{5}});
      process.rest = {};
    }
  }

  // The network:

  [[nodiscard]] static bool is_open(const Connection& to) {
    return to.reachability == Reachability::open;
  }
  void open(std::size_t p, std::size_t i) {  // takes a round trip
    auto& to = processes_[p].to[i];
    const auto number = ++to.number;
    to.reachability = Reachability::connecting;
    in(to.way, [=, this, since = now_] { try_to_open(p, i, number, since); });
  }
  /// A node that is down refuses immediately, and an unresponsive one needs a timeout. After that,
  /// attempts (slow) and back-offs (down) alternate.
  void try_to_open(std::size_t p, std::size_t i, unsigned number, Time since) {
    auto& to = processes_[p].to[i];
    if (to.number != number) return;
    auto found = Reachability::open;
    if (!nodes_[i].is_up || nodes_[i].is_frozen || now_ < processes_[p].cut_off_until) {
      in(between(milliseconds{10}, milliseconds{50}),
         [=, this] { try_to_open(p, i, number, since); });
      if (nodes_[i].is_up && now_ < since + milliseconds{1000}) return;
      found = chance(50) ? Reachability::slow : Reachability::down;
    }
    schedule(p, now_ + to.way, [=, this] {
      auto& here = processes_[p].to[i];
      if (here.number == number && std::exchange(here.reachability, found) != found) advance(p);
    });
  }
  [[nodiscard]] static Duration usual(const Connection& to) { return 2 * to.way + to.way / 5; }
  /// Returns the time that one message needs, which is `most_transit()` at most.
  [[nodiscard]] Duration transit(Duration way) { return between(way, most_transit(way)); }
  [[nodiscard]] Duration most_transit(Duration way) const {
    return regime_ == Regime::timed ? 3 * way : way + way / 10;
  }
  void cut(std::size_t p, std::size_t i) {
    auto& to = processes_[p].to[i];
    if (!is_open(to)) return;
    if (processes_[p].is_paused) return schedule(p, now_, [=, this] { cut(p, i); });
    trace(": ", p, " loses its connection to ", i);
    open(p, i);
    to.is_overdue = false;
    for (const auto& sent : std::exchange(to.unanswered, {})) report_failure(i, sent, false);
    advance(p);
  }
  void report_failure(std::size_t i, const Sent& sent, bool is_refusal) {
    if (sent.leases) sent.leases->on_failure(i, sent.request, is_refusal, now_);
    if (sent.request.kind != Kind::release) return;
    if (!is_refusal) return release_later(sent.process, i, sent.request.id);
    in(milliseconds{100}, [=, this] { release_again(sent.process, i, sent.request.id); });
  }
  /// What the queue of releases does: it sends them twice, as the attempt may run in between.
  void release_later(std::size_t p, std::size_t i, const std::string& id) {
    for (const auto pause : {0, 700})
      in(milliseconds{pause}, [=, this] { release_again(p, i, id); });
  }
  void release_again(std::size_t p, std::size_t i, const std::string& id) {
    if (!is_open(processes_[p].to[i]))
      return in(milliseconds{20}, [=, this] { release_again(p, i, id); });
    send(p, i, {Kind::release, id, now_}, nullptr);
  }
  void send(std::size_t p, std::size_t i, const Request& request, const LeasesPtr& leases) {
    auto& process = processes_[p];
    auto& to = process.to[i];
    trace(": ", p, " sends ", static_cast<int>(request.kind), " for ", request.id, " to ", i);
    const Sent sent{request, p, to.number, leases};
    to.unanswered.push_back(sent);
    const auto arrives = std::max(to.arrives + microseconds{1}, now_ + transit(to.way));
    // An unlock that does not wait uses another thread and connection. So the requests of the next
    // call can overtake its releases.
    const bool may_be_overtaken = process.defers_unlock && leases && leases == process.released;
    if (!may_be_overtaken) to.arrives = arrives;
    const auto lag = may_be_overtaken ? between({}, 3 * most_transit(to.way)) : Duration{};
    in(arrives + lag - now_, [=, this] { arrive(i, sent); });
    const auto wait = std::min<Duration>(request.blpop_timeout, probe_interval);
    in(wait + 8 * to.way + milliseconds{20}, [=, this] { check_timeout(i, sent); });
    in(wait + milliseconds{2000}, [=, this] {
      if (is_owed(i, sent) && nodes_[i].is_frozen) cut(p, i);
    });
  }
  [[nodiscard]] static auto is_same_as(const Sent& sent) {
    return [&sent](const Sent& each) {
      return each.request.id == sent.request.id && each.request.kind == sent.request.kind &&
             each.request.sent_at == sent.request.sent_at;
    };
  }
  [[nodiscard]] bool is_owed(std::size_t i, const Sent& sent) const {
    const auto& to = processes_[sent.process].to[i];
    return to.number == sent.connection &&
           std::any_of(to.unanswered.begin(), to.unanswered.end(), is_same_as(sent));
  }
  /// Tells the process that an answer is late. A long wait goes on while the node answers the WaitMonitor.
  void check_timeout(std::size_t i, const Sent& sent) {
    auto& process = processes_[sent.process];
    if (process.is_paused)
      return schedule(sent.process, now_, [=, this] { check_timeout(i, sent); });
    if (!is_owed(i, sent)) return;
    const auto end = sent.request.sent_at + sent.request.blpop_timeout;
    if (now_ < end && !nodes_[i].is_frozen)
      return in(probe_interval, [=, this] { check_timeout(i, sent); });
    process.to[i].is_overdue = true;
    for (const auto& each : process.to[i].unanswered) {
      if (each.leases) each.leases->on_overdue(i);
    }
    if (sent.request.kind == Kind::blpop_then_set && process.leases->id() == sent.request.id)
      process.leases->waiter().abort_blpop();
    advance(sent.process);
  }

  // The nodes:

  void arrive(std::size_t i, const Sent& sent) {
    const bool is_stale = processes_[sent.process].to[i].number != sent.connection;
    if (!nodes_[i].is_up && !is_stale) cut(sent.process, i);  // it stopped while that was opened
    if (is_stale && chance(50)) return;                       // lost with its connection
    if (is_stale && chance(30))
      return in(between({}, milliseconds{600}), [=, this] { run(i, sent); });
    run(i, sent);
  }
  void run(std::size_t i, const Sent& sent) {
    auto& node = nodes_[i];
    if (!node.is_up) return;
    if (node.is_frozen) return node.backlog.push_back(sent);
    const auto& request = sent.request;
    if (now_ >= node.end) node.key.clear();
    // Behind a BLPOP on its connection comes its release: the client has closed its side, which ends the wait.
    const auto waiter = std::find_if(node.line.begin(), node.line.end(), [&](const Sent& each) {
      return each.process == sent.process && each.request.id == request.id;
    });
    if (waiter != node.line.end() && request.kind == Kind::release) {
      const auto given_up = *waiter;
      node.line.erase(waiter);
      answer(i, given_up, false);
    }
    if (now_ < node.refuses_until)
      return reply(i, sent, [=, this](const Sent& refused) { report_failure(i, refused, true); });
    const bool is_theirs = !node.key.empty() && node.key == request.id;
    switch (request.kind) {
      case Kind::blpop_then_set:
        if (!node.key.empty()) node.signal_until = {};  // of an earlier release
        if (now_ >= node.signal_until) {
          node.line.push_back(sent);
          monitor(i, sent);
          return in(request.blpop_timeout, [=, this] { end_wait(i, sent); });
        }
        node.signal_until = {};
        [[fallthrough]];
      case Kind::set: return take(i, sent);
      case Kind::read_holder: return answer(i, sent, false);
      case Kind::extend:
        if (is_theirs) {
          const bool is_renewal = request.extension == redis_lock::detail::Extension::renewal;
          node.end = std::max(now_ + lease_at(node, request), is_renewal ? node.end : now_);
        }
        return answer(i, sent, is_theirs);
      case Kind::release:
        if (is_theirs) node.key.clear();
        answer(i, sent, is_theirs);
        if (is_theirs && request.wakes_next_waiter) wake(i);
        return;
      case Kind::none: return;
    }
  }
  [[nodiscard]] static Duration lease_at(const Node& node, const Request& request) {
    const Duration lease = request.lease;
    return Duration{static_cast<Duration::rep>(static_cast<double>(lease.count()) * node.rate)};
  }
  void wake(std::size_t i) {
    auto& node = nodes_[i];
    if (node.line.empty()) {
      node.signal_until = now_ + milliseconds{1000};
      return;
    }
    const auto first = node.line.front();
    node.line.pop_front();
    take(i, first);
  }
  /// What the WaitMonitor of a waiter does: it wakes the first in line when a lease has ended.
  void monitor(std::size_t i, const Sent& sent) {
    const auto left = std::clamp<Duration>(nodes_[i].end - now_, {}, probe_interval);
    if (processes_[sent.process].is_paused)
      return schedule(sent.process, now_, [=, this] { monitor(i, sent); });
    in(left + 4 * processes_[sent.process].to[i].way + milliseconds{5}, [=, this] {
      auto& node = nodes_[i];
      if (!is_owed(i, sent) || node.line.empty()) return;
      if (now_ >= node.end) node.key.clear();
      if (node.key.empty() && !node.is_frozen && !processes_[sent.process].is_paused) wake(i);
      monitor(i, sent);
    });
  }
  void end_wait(std::size_t i, const Sent& sent) {
    auto& node = nodes_[i];
    const auto waiter = std::find_if(node.line.begin(), node.line.end(), [&](const Sent& each) {
      return each.process == sent.process && each.request.id == sent.request.id;
    });
    if (waiter == node.line.end()) return;
    if (node.is_frozen) return in(milliseconds{5}, [=, this] { end_wait(i, sent); });
    node.line.erase(waiter);
    if (now_ >= node.end) node.key.clear();
    take(i, sent);
  }
  void take(std::size_t i, const Sent& sent) {
    auto& node = nodes_[i];
    const bool is_free = node.key.empty();
    if (is_free) {
      node.key = sent.request.id;
      node.granted_at = now_;
      node.end = now_ + lease_at(node, sent.request);
      trace(": ", i, " grants ", node.key, " to ", sent.process);
    }
    answer(i, sent, is_free);
  }
  /// Replies to a request as NodeChannel::parse_replies() reports it.
  void answer(std::size_t i, const Sent& sent, bool is_theirs) {
    const auto& node = nodes_[i];
    const bool is_script = sent.request.kind == Kind::extend || sent.request.kind == Kind::release;
    Answer answer{is_theirs                       ? ScriptResult::ok
                  : is_script && node.key.empty() ? ScriptResult::gone
                                                  : ScriptResult::other_holder};
    if (!is_theirs && !is_script && sent.request.reads_holder && !node.key.empty()) {
      answer.holder = node.key;
      answer.holder_ttl = std::chrono::ceil<milliseconds>(std::max(Duration{}, node.end - now_));
    }
    const Found found{node.granted_at, now_, node.end};
    reply(i, sent, [=, this](const Sent& answered) {
      if (!answered.leases) return;
      answered.leases->on_reply(i, sent.request, answer, now_);
      if (is_theirs) judge_key(i, sent, found);
    });
  }
  /// Carries a reply to the process, unless the connection has ended. The process then calls `apply`
  /// with its own record of the request.
  void reply(std::size_t i, const Sent& sent, std::function<void(const Sent&)> apply) {
    auto& to = processes_[sent.process].to[i];
    if (to.number != sent.connection) return;
    to.returns = std::max(to.returns + microseconds{1}, now_ + transit(to.way));
    schedule(sent.process, to.returns, [this, i, sent, apply = std::move(apply)] {
      auto& here = processes_[sent.process].to[i];
      if (here.number != sent.connection) return;
      const auto mine =
          std::find_if(here.unanswered.begin(), here.unanswered.end(), is_same_as(sent));
      const auto answered = *mine;
      here.unanswered.erase(mine);
      here.is_overdue = false;
      apply(answered);
      advance(sent.process);
    });
  }

  // The processes. They make the calls of Majority, QuorumKeeper and QuorumChannels.

  void advance(std::size_t p) {
    auto& process = processes_[p];
    auto due = process.released ? advance_release(p) : never;
    due = std::min(due, process.leases->phase() == Phase::held ? advance_hold(p) : advance_call(p));
    if (due != never) {
      due = std::max(due, now_ + microseconds{1});
      if (process.woken <= now_ || due < process.woken) {
        process.woken = due;
        schedule(p, due, [=, this] {
          if (processes_[p].woken > now_) return;
          processes_[p].woken = never;
          advance(p);
        });
      }
    }
    judge(p);
  }
  /// Does what QuorumChannels::queue_due_requests() does. Returns when to do so again.
  [[nodiscard]] Time send_due_requests(std::size_t p, const LeasesPtr& leases) {
    auto due = never;
    for (bool has_changed = true; std::exchange(has_changed, false);) {
      leases->advance(now_);
      judge_tally(*leases);
      due = leases->next_advance_at();
      for (std::size_t i = 0; i < nodes_.size(); ++i) {
        const auto& node = leases->nodes()[i];
        const auto& to = processes_[p].to[i];
        while (leases->next_request_at(i) <= now_) {
          if (node.ids_to_release.empty()) {
            has_changed = has_changed || to.reachability != node.reachability;
            const bool is_new = leases->phase() == Phase::acquiring;
            leases->set_reachability(i, to.reachability, is_new ? usual(to) : node.min_round_trip);
            if (node.is_blpop_pending() && to.reachability == Reachability::down)
              leases->waiter().abort_blpop();
            if (!is_open(to)) break;
          }
          send_next_request(p, i, leases);
          has_changed = has_changed || node.is_overdue;
        }
        if (leases->next_request_at(i) > now_) due = std::min(due, leases->next_request_at(i));
      }
    }
    return due;
  }
  void send_next_request(std::size_t p, std::size_t i, const LeasesPtr& leases) {
    const auto& to = processes_[p].to[i];
    const auto request = leases->take_request(i, now_);
    is_open(to) ? send(p, i, request, leases) : release_later(p, i, request.id);
    if (to.is_overdue) leases->on_overdue(i);
  }

  /// Ends an operation on `leases`, which then gets no more replies to that operation's requests.
  void ignore_replies(std::size_t p, const LeasesPtr& leases) {
    for (auto& to : processes_[p].to) {
      for (auto& sent : to.unanswered) {
        if (sent.leases == leases) sent.leases = nullptr;
      }
    }
  }

  /// Begins a call. Each has its own QuorumState, which gets what earlier calls have learnt.
  void call(std::size_t p) {
    auto& process = processes_[p];
    process.wants = true;
    process.called = now_;
    process.leases = std::make_shared<Leases>(nodes_.size(), lease_);
    // This process forgets its minority keys each time, and now and then the contention, too.
    if (p % 3 == 2) process.memory = {process.memory.was_contended && chance(50), {}};
    process.leases->waiter().memory.was_contended = process.memory.was_contended;
    if (process.polls) {
      const auto timeout = regime_ == Regime::maintenance ? milliseconds{300} : milliseconds{30};
      process.deadline = chance(regime_ == Regime::timed ? 70 : 30) ? Time::min() : now_ + timeout;
      judge_end_of_call(p);
      if (chance(10))
        in(between({}, timeout), [=, this, leases = process.leases] { cancel(p, leases); });
    }
    start_acquisition(p);
  }
  void start_acquisition(std::size_t p) {
    auto& process = processes_[p];
    process.pauses = false;
    process.leases->waiter().set_deadline(process.deadline, now_);
    process.leases->start_acquisition(ids_, now_, process.released ? process.released->id() : "");
    advance(p);
  }
  void cancel(std::size_t p, const LeasesPtr& leases) {
    if (leases->phase() != Phase::acquiring || processes_[p].is_paused) return;
    leases->abandon_acquisition();
    advance(p);
  }
  /// Does what Majority::Acquiring::step() does. Returns when to do so again.
  [[nodiscard]] Time advance_call(std::size_t p) {
    auto& process = processes_[p];
    if (!process.wants || process.pauses) return never;
    auto& leases = *process.leases;
    auto& waiter = leases.waiter();
    waiter.set_deadline(process.deadline, now_);
    if (waiter.was_contended() && waiter.memory.minority_keys.empty())
      waiter.memory.minority_keys = process.memory.minority_keys;
    const auto due = send_due_requests(p, process.leases);
    if (leases.duplicate_node() != redis_lock::detail::no_node) fail("a node seems a duplicate");
    if (waiter.was_contended() || leases.phase() == Phase::held)
      process.memory.was_contended = waiter.was_contended();
    if (leases.phase() == Phase::acquiring) return due;
    ignore_replies(p, process.leases);
    if (!waiter.memory.minority_keys.empty())
      process.memory.minority_keys = waiter.memory.minority_keys;
    if (leases.phase() == Phase::idle) {
      process.wants = false;
      in(between(milliseconds{1}, milliseconds{10}), [=, this] { call(p); });
    } else if (leases.phase() != Phase::held) {
      if (have_all_nodes_worked_since(process.called)) fail("a call finds no majority");
      process.pauses = true;
      schedule(p, now_ + milliseconds{50}, [=, this] { start_acquisition(p); });
    }
    return never;
  }
  /// Renews the lock. Among many faults, the holder sometimes shortens it with extend() instead.
  [[nodiscard]] Time advance_hold(std::size_t p) {
    auto& process = processes_[p];
    auto& leases = *process.leases;
    if (now_ >= process.renewed_at + lease_ / 3) {
      process.renewed_at = now_;
      process.extends = has_any_fault() && chance(20);
      if (process.extends) {
        leases.start_extension(lease_ / 2, now_);
      } else {
        leases.start_extension(lease_, now_, redis_lock::detail::Extension::renewal);
      }
    }
    const auto due = send_due_requests(p, process.leases);
    // This extend() has a retry_for of 0, so its time for retries has always elapsed.
    if (!leases.majority_result() && leases.majority_needs_failed_nodes(/*is_out_of_time=*/true) &&
        std::exchange(process.extends, false))
      leases.abandon_extension();
    return std::min({due, leases.rule().held_until(), process.renewed_at + lease_ / 3});
  }

  void finish(std::size_t p) {
    auto& process = processes_[p];
    if (process.released) end_release(p);
    process.released =
        std::exchange(process.leases, std::make_shared<Leases>(nodes_.size(), lease_));
    process.released->start_release(now_);
    ignore_replies(p, process.released);
    process.released_at = now_;
    process.held_since = {};
    vacant_since_ = now_;
    process.broken_at = never;
    advance(p);
    if (process.defers_unlock) in(process.rest, [=, this] { call(p); });
  }
  /// Does what QuorumChannels::advance_release() does. Returns when to do so again.
  [[nodiscard]] Time advance_release(std::size_t p) {
    auto& process = processes_[p];
    const auto due = send_due_requests(p, process.released);
    const auto& released = *process.released;
    const auto deadline = process.released_at + lease_;
    const auto until = released.majority_result() ? released.release_awaits_first_node_until()
                       : released.majority_needs_failed_nodes(now_ >= deadline) ? deadline
                                                                                : never;
    if (now_ < until) return std::min(due, until);
    end_release(p);
    return never;
  }
  void end_release(std::size_t p) {
    auto& process = processes_[p];
    for (std::size_t i = 0; i < nodes_.size(); ++i) {
      while (process.released->next_request_at(i) != never)
        send_next_request(p, i, process.released);
    }
    process.released = nullptr;
    if (!process.defers_unlock) in(process.rest, [=, this] { call(p); });
  }

  // The judge:

  [[nodiscard]] bool holds(const Process& process) const {
    return process.leases->phase() == Phase::held && now_ < process.leases->rule().held_until();
  }
  [[nodiscard]] bool has_majority(const Process& process) const {
    std::size_t keys = 0;
    for (std::size_t i = 0; i < nodes_.size(); ++i)
      keys += now_ < nodes_[i].end && !nodes_[i].key.empty() &&
                      nodes_[i].key == process.leases->nodes()[i].key.id()
                  ? 1U
                  : 0U;
    return keys >= redis_lock::detail::majority_of(nodes_.size());
  }
  /// The connections get 3 s to recover from the last fault.
  [[nodiscard]] bool have_all_nodes_worked_since(Time time) const {
    return regime_ == Regime::fair || regime_ == Regime::timed ||
           time - milliseconds{3000} > calm_since_;
  }
  /// Checks, when its time has come, that the call which the process has just begun has ended.
  void judge_end_of_call(std::size_t p) {
    const auto& process = processes_[p];
    if (!have_all_nodes_worked_since(now_)) return;
    const auto round_trip = 2 * most_transit(process.longest_way);
    const auto end =
        std::max(now_, process.deadline) + most_late_round_trips * round_trip + most_pauses;
    in(end - now_, [this, leases = process.leases] {
      if (leases->phase() == Phase::acquiring) fail("a call outlasts its deadline");
    });
  }
  /// Checks that a node which has granted the key does not also count as taken, or as still to
  /// reply to a SET.
  void judge_tally(const Leases& leases) const {
    if (leases.phase() != Phase::acquiring) return;
    for (const auto& node : leases.nodes()) {
      if (node.key.exists() && (!node.other_id.empty() || node.must_retry_set))
        fail("a node counts twice");
    }
  }
  /// Checks what the process makes of a request that has made or found its key.
  void judge_key(std::size_t i, const Sent& sent, const Found& found) {
    auto& process = processes_[sent.process];
    const auto& node = process.leases->nodes()[i];
    if (!node.key.exists() || node.key.id() != sent.request.id ||
        sent.request.kind == Kind::release)
      return;
    if (node.key.certain_until() > found.end) fail("a lease is relied on after its end");
    process.to[i].key = found;
  }
  /// Checks that a key counts only when a majority was found unbroken after its grant.
  void judge_joins(Process& process) const {
    const auto& leases = *process.leases;
    const auto may_count = [&](const Connection& to) {
      const auto confirms = [&](const Connection& other) {
        return other.counts && other.key.at >= to.key.granted_at;
      };
      const auto count = std::count_if(process.to.begin(), process.to.end(), confirms);
      return static_cast<std::size_t>(count) > nodes_.size() / 2;
    };
    for (std::size_t pass = 0; pass <= nodes_.size(); ++pass) {  // one may confirm the next
      for (std::size_t i = 0; i < nodes_.size(); ++i) {
        auto& to = process.to[i];
        const bool counts = leases.rule().counts_toward_majority(leases.nodes()[i].key);
        to.counts = counts && (to.counts || may_count(to));
        if (counts && !to.counts && pass == nodes_.size()) fail("a key counts too early");
      }
    }
  }
  /// Checks that a process does not pass one that stands in the arbiter's line again and again.
  void judge_order(std::size_t p) {
    for (auto& other : processes_) other.passed_by.resize(processes_.size());
    std::fill(processes_[p].passed_by.begin(), processes_[p].passed_by.end(), 0U);
    for (const auto& waiter : nodes_[0].line) {
      if (++processes_[waiter.process].passed_by[p] > most_passes) fail("a waiter is passed over");
    }
  }
  /// Checks that the lock has not been without a holder for much longer than one claim.
  void judge_vacancy() const {
    const auto most = redis_lock::detail::timing::claim + milliseconds{1000} + 10 * slowest_;
    if (now_ - most > vacant_since_) fail("a paused waiter costs more than a claim");
  }
  void judge(std::size_t p) {
    auto& process = processes_[p];
    if (process.leases->phase() != Phase::held) return;
    if (std::exchange(process.wants, false)) begin_to_hold(p);
    judge_joins(process);
    if (process.broken_at != never &&
        process.leases->rule().held_until() > process.broken_at + lease_)
      fail("a lock that another process has held in between seems never lost");
    const auto verdict = process.leases->majority_result();
    const bool is_lost = now_ >= process.leases->rule().held_until() ||
                         (verdict && redis_lock::detail::is_lost(*verdict));
    if (!is_lost || process.held_since == Time{}) return;
    ++process.losses;
    trace(": ", p, " has lost it");
    if (!has_any_fault()) fail("the lock is lost");
    finish(p);
  }
  void begin_to_hold(std::size_t p) {
    auto& process = processes_[p];
    trace(": ", p, " holds it");
    process.held_since = process.renewed_at = now_;
    process.leases->set_auto_renewal_end(never);
    ++process.turns;
    for (std::size_t i = 0; i < nodes_.size(); ++i)
      process.to[i].counts = process.leases->nodes()[i].key.exists();
    if (regime_ == Regime::fair) judge_order(p);
    if (regime_ == Regime::paused) judge_vacancy();
    vacant_since_ = never;
    const auto& all = process.leases->nodes();
    const auto gives_no_more = [](const auto& node) { return node.late_grants_in_a_row > 1; };
    if (process.leases->rule().held_until() - now_ < lease_ / 3 &&
        std::none_of(all.begin(), all.end(), gives_no_more))
      fail("little is left of a new lease");
    const auto is_claim = [](const auto& node) { return node.key.is_claim(); };
    if (regime_ == Regime::fair && std::any_of(all.begin(), all.end(), is_claim))
      fail("a claim was not extended");
    for (std::size_t q = 0; q < processes_.size(); ++q) {
      auto& other = processes_[q];
      if (q == p || !holds(other)) continue;
      if (regime_ != Regime::amnesia) fail("there are two holders");
      // One that has no majority any more must not get it back: the other one has held the lock in between.
      if (has_majority(process)) other.broken_at = std::min(other.broken_at, now_);
      if (has_majority(other)) process.broken_at = now_;
    }
    process.longest = std::max(process.longest, now_ - process.called);
    if (regime_ == Regime::amnesia && calm_since_ == never && chance(5)) {
      in(between({}, milliseconds{20}), [this] {
        nodes_[any_of(nodes_.size())].key.clear();
        ++faults_;
      });
    }
    in(process.work + between({}, process.work / 10), [this, p, turn = process.turns] {
      if (processes_[p].turns == turn && processes_[p].held_since != Time{}) finish(p);
    });
    advance(p);
  }

  // Faults:

  void freeze(std::size_t i, Duration time) {
    nodes_[i].is_frozen = true;
    trace(": ", i, " freezes");
    in(time, [=, this] { thaw(i); });
  }
  void thaw(std::size_t i) {
    if (!std::exchange(nodes_[i].is_frozen, false)) return;
    trace(": ", i, " thaws");
    for (const auto& each : std::exchange(nodes_[i].backlog, {})) run(i, each);
  }
  void restart(std::size_t i, Duration time, bool forgets) {
    auto& node = nodes_[i];
    trace(": ", i, " stops", forgets ? " and forgets" : "");
    node.is_up = node.is_frozen = false;
    node.line.clear();
    node.backlog.clear();
    node.signal_until = {};
    if (forgets) node.key.clear();
    for (std::size_t p = 0; p < processes_.size(); ++p)
      in(processes_[p].to[i].way, [=, this] { cut(p, i); });
    in(time, [=, this] { nodes_[i].is_up = true; });
  }
  /// Returns how long that lasts.
  Duration harm(std::size_t i, bool may_forget) {
    auto& node = nodes_[i];
    const auto time = chance(50) ? between(milliseconds{1}, milliseconds{100})
                                 : between(milliseconds{100}, 2 * lease_);
    const auto way = any(0, may_forget ? 4 : 2);
    if (way == 2) {
      for (std::size_t p = 0; p < processes_.size(); ++p) {
        if (chance(50)) cut(p, i);
      }
      return {};
    }
    if (!node.is_up || (node.is_frozen && way != 4)) return time;
    ++faults_;
    if (way == 0 && chance(70)) {
      freeze(i, time);
    } else if (way == 0) {
      trace(": ", i, " refuses");
      node.refuses_until = now_ + time;
    }
    if (way == 1 || way == 3) restart(i, time, way == 3);
    if (way != 4) return time;
    node.key.clear();
    return {};
  }
  void do_harm() {
    if (calm_since_ != never) return;
    if (chance(20)) {  // one process is cut off. What it sent last may still arrive
      const auto p = any_of(processes_.size());
      processes_[p].cut_off_until = now_ + between({}, 2 * lease_);
      ++faults_;
      for (std::size_t i = 0; i < nodes_.size(); ++i) cut(p, i);
    }
    if (const auto p = any_of(processes_.size()); chance(20) && pause_if_queued(p))
      in(between({}, milliseconds{7000}), [=, this] { resume(p); });
    harm(any_of(nodes_.size()), regime_ == Regime::amnesia);
    in(chance(30) ? between({}, milliseconds{20}) : between({}, 2 * lease_), [this] { do_harm(); });
  }
  /// All nodes are there from now on. Then each process must get the lock again.
  void mend() {
    calm_since_ = now_;
    for (std::size_t i = 0; i < nodes_.size(); ++i) {
      nodes_[i].is_up = true;
      nodes_[i].refuses_until = {};
      thaw(i);
    }
    for (auto& process : processes_) {
      process.cut_off_until = {};
      process.turns_when_calm = process.turns;
    }
    for (std::size_t p = 0; p < processes_.size(); ++p) resume(p);
  }
  /// Pauses the process if it is blocked at a node, and the lock is held. Returns whether it has.
  [[nodiscard]] bool pause_if_queued(std::size_t p) {
    const auto has_queued = [p](const Node& node) {
      return std::any_of(node.line.begin(), node.line.end(),
                         [p](const Sent& each) { return each.process == p; });
    };
    auto& process = processes_[p];
    const auto& mine = process.leases->nodes();
    const auto is_voting = [](const auto& node) {
      return node.key.exists() || node.key.pending_write() == Kind::set;
    };
    if (process.is_paused || !process.wants || vacant_since_ != never ||
        std::any_of(mine.begin(), mine.end(), is_voting) ||
        std::none_of(nodes_.begin(), nodes_.end(), has_queued))
      return false;
    trace(": ", p, " is paused");
    ++faults_;
    return process.is_paused = true;
  }
  void resume(std::size_t p) {
    if (!std::exchange(processes_[p].is_paused, false)) return;
    trace(": ", p, " resumes");
    for (const auto& step : std::exchange(processes_[p].deferred, {})) step();
  }
  void pause_one_for_good() {
    if (!pause_if_queued(any_of(processes_.size())))
      return in(milliseconds{7}, [this] { pause_one_for_good(); });
    for (auto& process : processes_) process.turns_when_calm = process.turns;
  }
  /// Restarts this node and then each next one, as soon as the holder can have joined the last.
  void maintain(std::size_t i) {
    if (processes_[0].held_since == Time{}) return in(lease_, [=, this] { maintain(i); });
    const auto down = lease_ + milliseconds{200};
    ++faults_;
    restart(i, down, chance(50));
    in(down + time_to_join(), [=, this] { maintain((i + 1) % nodes_.size()); });
  }
  /// Returns the time of one renewal, and of the round trips to connect to a node, to find the key
  /// gone, to get it, and to confirm the other nodes.
  [[nodiscard]] Duration time_to_join() const {
    return lease_ / 3 + 20 * slowest_ + milliseconds{250};
  }
  void harm_a_minority() {
    if (processes_[0].held_since == Time{}) return in(lease_, [this] { harm_a_minority(); });
    std::vector<std::size_t> all(nodes_.size());
    for (std::size_t i = 0; i < all.size(); ++i) all[i] = i;
    for (auto i = all.size(); i > 1; --i) std::swap(all[i - 1], all[any_of(i)]);
    all.resize(1 + any_of(nodes_.size() / 2));
    Duration longest{};
    for (const auto i : all) longest = std::max(longest, harm(i, true));
    in(longest + time_to_join(), [this] { harm_a_minority(); });
  }

  const Regime regime_;
  const bool is_traced_;
  const redis_lock::detail::IdSource ids_;
  milliseconds lease_{};
  std::uint64_t faults_ = 0;
  std::vector<Node> nodes_;
  std::deque<Process> processes_;
  Duration slowest_{};
  Time vacant_since_ = never;  // when the latest holder released the lock; never: it is held
  Time calm_since_ = never;    // when mend() has ended all faults
};

}  // namespace redis_lock_test
