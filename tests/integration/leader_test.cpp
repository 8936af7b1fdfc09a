// Leader: one of several processes that runs a function.

#include <csignal>
#include <cstdint>
#include <cstdlib>
#include <stdexcept>
#include <stop_token>

#include <redis_lock/detail/protocol/id.hpp>

#include "support/await_sleep.hpp"
#include "support/integration.hpp"
#include "support/proxy.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Leader;
using ::testing::Each;

void until_stopped(const std::stop_token& end) {
  std::promise<void> stopped;
  const std::stop_callback callback{end, [&] { stopped.set_value(); }};
  stopped.get_future().wait();
}

class OfLeader : public OnRedis {
 protected:
  /// A function that leads until it is stopped.
  auto leading() {
    return [this](std::stop_token end, std::uint64_t term) {
      terms.add(term);
      until_stopped(end);
    };
  }
  /// Options that collect errors.
  Options reported(milliseconds expire = std::chrono::minutes{1}) {
    auto options = renewed_for(expire);
    options.on_error = [this](const Error& error) {
      messages.add(error.what());
      errors.add(error.code());  // last, as tests wait for these
    };
    return options;
  }
  /// Waits until this many terms have begun.
  [[nodiscard]] bool terms_are(std::size_t count) {
    return eventually([&] { return terms.size() >= count; });
  }

  SyncLog<std::uint64_t> terms;
  SyncLog<std::error_code> errors;
  SyncLog<std::string> messages;
};

using LeaderElection = OfLeader;

TEST_F(LeaderElection, AnotherTakesOverWhenItStops) {
  Leader first{client, name, leading(), reported()};
  ASSERT_TRUE(terms_are(1));
  Leader second{client, name, leading(), reported()};
  ASSERT_TRUE(are_waiting(1));
  EXPECT_TRUE(first.leads() && !second.leads());
  first.request_stop();
  ASSERT_TRUE(terms_are(2));
  EXPECT_TRUE(second.leads());
  EXPECT_FALSE(first.leads());
  EXPECT_THAT(messages.values(), IsEmpty());
}

TEST_F(LeaderElection, NotifiesOthersOfTheLeader) {
  SyncLog<std::string> others;
  const auto other = [&](const std::string& id) { others.add(id); };
  Leader first{client, name, leading(), reported(),
               [](const std::string&) { FAIL() << "it leads"; }};
  ASSERT_TRUE(terms_are(1));
  std::optional<Leader> second;
  second.emplace(client, name, leading(), reported(), other);
  ASSERT_TRUE(eventually([&] { return others.size() == 1; }));
  EXPECT_EQ(others.values()[0], redis.string("GET", key));
  first.request_stop();
  ASSERT_TRUE(terms_are(2));
  EXPECT_TRUE(second->leads());
  Leader third{client, name, leading(), reported()};
  std::this_thread::sleep_for(2500ms);  // two looks
  EXPECT_EQ(others.size(), 1U) << "told once, and not of itself";
  second->set_eligible(false);
  ASSERT_TRUE(terms_are(3));
  EXPECT_TRUE(eventually([&] { return others.size() == 2; })) << "also while it is not eligible";
  second.reset();
  EXPECT_THAT(messages.values(), IsEmpty());
}

TEST_F(LeaderElection, StepsAsideWhileItIsNotEligible) {
  Leader first{client, name, leading(), reported()};
  ASSERT_TRUE(terms_are(1));
  first.set_eligible(false);
  Leader second{client, name, leading(), reported()};
  ASSERT_TRUE(terms_are(2));
  EXPECT_TRUE(second.leads() && !first.leads());
  EXPECT_TRUE(are_waiting(0)) << "it does not campaign";
  first.set_eligible(true);
  ASSERT_TRUE(are_waiting(1));
  second.set_eligible(false);
  ASSERT_TRUE(terms_are(3));
  EXPECT_TRUE(first.leads());
  second.request_stop();
  second.set_eligible(true);
  EXPECT_TRUE(are_waiting(0)) << "it has stopped for good";
  EXPECT_THAT(messages.values(), IsEmpty());
}

TEST_F(LeaderElection, SteppingAsideDoesNotLengthenPauses) {
  Leader leader{client, name, leading(), reported()};
  const Stopwatch watch;
  for (std::size_t term = 1; term <= 10; ++term) {
    ASSERT_TRUE(terms_are(term));
    leader.set_eligible(false);
    leader.set_eligible(true);
  }
  EXPECT_LT(watch.elapsed(), 10s) << "nine pauses that grow take longer";
}

TEST_F(LeaderElection, ReportsEachTermOfANamedInstance) {
  Lock other{client, name, with(&Options::id, "host-1")};
  other.lock();
  SyncLog<std::string> others;
  std::promise<void> unused;
  std::optional<Leader> leader;
  std::atomic<bool> is_destroyed{false};
  const auto on_other = [&, is_unused = unused.get_future().share()](const std::string& id) {
    others.add(id);
    if (others.size() < 2) return;
    is_unused.wait();
    leader.reset();  // which is allowed here
    is_destroyed = true;
  };
  leader.emplace(client, name, leading(), reported(), on_other);
  ASSERT_TRUE(eventually([&] { return others.size() == 1; }));
  other.unlock();
  ASSERT_TRUE(terms_are(1));
  leader->set_eligible(false);
  unused.set_value();
  other.lock();
  ASSERT_TRUE(eventually([&] { return is_destroyed.load(); }));
  EXPECT_THAT(others.values(), ElementsAre("host-1", "host-1"));
  other.unlock();
}

using LeaderTerm = OfLeader;

TEST_F(LeaderTerm, ShortTermsBackOffAndHaveIncreasingNumbers) {
  constexpr std::uint64_t counter = 1'000'000'000'000'041;  // ahead of the server's time
  redis.command("SET", "lock-fence:" + name, std::to_string(counter));
  const Stopwatch watch;
  Leader leader{client, name, [&](auto, std::uint64_t term) { terms.add(term); }, reported()};
  ASSERT_TRUE(terms_are(5));
  EXPECT_GE(watch.elapsed(), 50ms + 100ms + 200ms + 400ms);
  const auto numbers = terms.values();
  for (std::size_t i = 0; i < numbers.size(); ++i) EXPECT_EQ(numbers[i], counter + 1 + i);
  EXPECT_THAT(messages.values(), IsEmpty());
}

TEST_F(LeaderTerm, LongOneMakesPausesShortAgain) {
  Stopwatch since_long_term;
  Leader leader{client, name, [&](std::stop_token, std::uint64_t term) {
                  const auto number = terms.size() + 1;
                  if (number == 5) std::this_thread::sleep_for(5100ms);
                  if (number == 6) messages.add(std::to_string(since_long_term.elapsed().count()));
                  if (number == 5) since_long_term = {};
                  terms.add(term);
                }};
  ASSERT_TRUE(terms_are(6));
  EXPECT_LT(std::stoi(messages.values().front()), 800) << "the fifth of growing pauses is longer";
}

TEST_F(LeaderTerm, EndsWhenTheLockIsLost) {
  std::promise<void> may_return;
  std::atomic<bool> stopped{false};
  const auto lead = [&, returns = may_return.get_future().share()](std::stop_token end,
                                                                   std::uint64_t term) {
    terms.add(term);
    until_stopped(end);
    stopped = true;
    returns.wait();
  };
  Leader leader{client, name, lead, reported(1500ms)};
  ASSERT_TRUE(terms_are(1));
  EXPECT_FALSE(stopped);
  redis.command("DEL", key);
  ASSERT_TRUE(eventually([&] { return stopped.load(); }));
  EXPECT_FALSE(leader.leads()) << "although the function still runs";
  Leader other{client, name, leading()};
  ASSERT_TRUE(terms_are(2)) << "nor does it keep another one from leading";
  EXPECT_THAT(errors.values(), IsEmpty());

  may_return.set_value();
  ASSERT_TRUE(eventually([&] { return errors.size() == 1; }) && are_waiting(1))
      << "it campaigns again";
  EXPECT_EQ(errors.values().front(), errc::lease_lost);
  other.request_stop();
  ASSERT_TRUE(terms_are(3));
  EXPECT_TRUE(leader.leads());
}

#ifndef _WIN32  // which has no signals
TEST_F(LeaderTerm, RunsWithAllSignalsBlocked) {
  std::promise<bool> blocked;
  Leader leader{client, name, [&](std::stop_token end, auto) {
                  sigset_t mask;
                  ::pthread_sigmask(SIG_BLOCK, nullptr, &mask);
                  blocked.set_value(sigismember(&mask, SIGTERM) == 1);
                  until_stopped(end);
                }};
  EXPECT_TRUE(blocked.get_future().get());
}
#endif

using LeaderWithoutRedis = OfLeader;

TEST_F(LeaderWithoutRedis, StopsAndLeadsAgainWhenItIsBack) {
  RedisServer server;
  Leader leader{server.uri("retry_for=50"), name, leading(), reported(1500ms)};
  ASSERT_TRUE(terms_are(1));
  server.kill();
  ASSERT_TRUE(eventually([&] { return !leader.leads(); }));
  ASSERT_TRUE(eventually([&] { return errors.size() >= 3; })) << "told of each campaign that fails";
  EXPECT_EQ(terms.size(), 1U);
  server.restart();
  ASSERT_TRUE(terms_are(2));
  EXPECT_TRUE(leader.leads());
  EXPECT_GT(terms.values()[1], terms.values()[0]) << "although the counter was lost";
}

/// A Leader on a server of its own, whose `on_other` records its ids in `others`.
class LeaderAfterRestart : public OfLeader {
 protected:
  auto record_others() {
    return [this](const std::string& id) { others.add(id); };
  }
  /// Waits until `on_other` would have been called for the id that the key has now. The watcher
  /// reports an id when it has read it twice, and then begins a third poll.
  [[nodiscard]] bool has_watcher_seen_the_key() {
    const auto before = polls.load();
    return eventually([&] { return polls >= before + 3; });
  }
  void SetUp() override {
    proxy.intercept([this](const Command& command) {
      if (command.front() == "GET") ++polls;
      return Treatment{};
    });
  }

  RedisServer server;
  Redis its{server.uri()};
  std::atomic<int> polls{0};
  Proxy proxy{server.endpoint()};
  SyncLog<std::string> others;
};

TEST_F(LeaderAfterRestart, DoesNotReportItsStandIn) {
  std::stop_source may_return;
  const auto end_slowly = [&](const std::stop_token&, std::uint64_t term) {
    terms.add(term);
    until_stopped(may_return.get_token());
  };
  const Leader leader{proxy.uri(), name, end_slowly, with(&Options::id, "own", reported()),
                      record_others()};
  EXPECT_TRUE(terms_are(1));
  server.restart();
  EXPECT_TRUE(eventually([&] { return its.exists(key); }));
  EXPECT_TRUE(has_watcher_seen_the_key());
  EXPECT_TRUE(
      redis_lock::held_lock(server.uri(), name).value_or(redis_lock::HeldLock{}).is_stand_in);
  EXPECT_THAT(others.values(), IsEmpty());
  may_return.request_stop();
}

// An old snapshot can bring back the id of an earlier term, or that of its stand-in.
TEST_F(LeaderAfterRestart, DoesNotReportItsEarlierTerms) {
  Leader leader{proxy.uri(), name, leading(), reported(), record_others()};
  ASSERT_TRUE(terms_are(1));
  const auto first_id = its.string("GET", key).value_or("");
  leader.set_eligible(false);
  leader.set_eligible(true);
  ASSERT_TRUE(terms_are(2));
  for (const auto& id : {first_id, redis_lock::detail::stand_in_id(first_id)}) {
    its.command("SET", key, id);
    ASSERT_TRUE(has_watcher_seen_the_key());
  }
  its.command("SET", key, "another");
  ASSERT_TRUE(eventually([&] { return others.size() > 0; }));
  EXPECT_THAT(others.values(), ElementsAre("another"));
}

TEST_F(LeaderWithoutRedis, CampaignsPauseAndStopAtOnce) {
  const Stopwatch watch;
  std::optional<Leader> leader;
  leader.emplace("unix:///nonexistent/socket?retry_for=0", name, leading(), reported());
  ASSERT_TRUE(eventually([&] { return errors.size() >= 6; }));
  EXPECT_GE(watch.elapsed(), 50ms + 100ms + 200ms + 400ms + 800ms);
  EXPECT_THAT(errors.values(), Each(errc::connection_failed));
  const Stopwatch since_stop;
  leader.reset();
  EXPECT_LT(since_stop.elapsed(), 1500ms) << "the sixth pause is 1.6 s at least";
}

TEST_F(LeaderWithoutRedis, StopsQueryingTheLeaderImmediately) {
  Proxy proxy{redis_lock::Endpoint::parse(test_uri())};
  held_by_somebody();
  proxy.inject("GET", Fault::lose_reply_and_stall);
  std::optional<Leader> leader;
  leader.emplace(proxy.uri("command_timeout=1m"), name, leading(), reported(), [](const auto&) {});
  ASSERT_TRUE(eventually([&] { return proxy.faults_left() == 0; }));
  const Stopwatch since_stop;
  leader.reset();
  EXPECT_LT(since_stop.elapsed(), patience);
}

using LeaderFailure = OfLeader;

TEST_F(LeaderFailure, ReleasesTheLockPausesAndIsReported) {
  // Each Leader has its own copy, which counts that Leader's terms.
  const auto fail = [this, number = 0](std::stop_token, std::uint64_t term) mutable {
    terms.add(term);
    ++number;
    if (number == 1) throw Error{errc::protocol_error, "mine"};
    if (number == 2) throw 42;
    throw std::runtime_error{"boom"};
  };
  Leader silent{client, name + "-2", fail};
  ASSERT_TRUE(terms_are(3)) << "without on_error, it goes on";
  auto options = reported();
  options.on_error = [this, on_error = options.on_error](const Error& error) {
    EXPECT_FALSE(redis.exists(key));
    on_error(error);
  };
  const Stopwatch watch;
  Leader leader{client, name, fail, options};
  ASSERT_TRUE(eventually([&] { return errors.size() >= 5; }));
  EXPECT_GE(watch.elapsed(), 50ms + 100ms + 200ms + 400ms);
  EXPECT_EQ(errors.values()[0], errc::protocol_error);
  EXPECT_EQ(errors.values()[1], errc::term_failed);
  const auto said = messages.values();
  EXPECT_THAT(said[0], HasSubstr("mine"));
  EXPECT_THAT(said[1], HasSubstr("unknown type"));
  EXPECT_EQ(said[2], "redis_lock: Leader of \"" + name + "\": boom: an exception ended the term");
}

using LeaderStop = OfLeader;

TEST_F(LeaderStop, EndsTheWaitForTheLock) {
  held_by_somebody();
  std::optional<Leader> leader;
  leader.emplace(client, name, leading(), reported());
  ASSERT_TRUE(are_waiting(1));
  const Stopwatch since_stop;
  leader->request_stop();
  EXPECT_TRUE(are_waiting(0));
  leader.reset();
  EXPECT_LT(since_stop.elapsed(), 2s) << "the wait is one of 3 s";
  EXPECT_EQ(redis.string("GET", key), "somebody");
  EXPECT_THAT(messages.values(), IsEmpty());
}

TEST_F(LeaderStop, ByTheFunctionEndsTheTermPermanently) {
  std::promise<Leader*> made;
  SyncLog<bool> stopped;
  const auto stop = [&](std::stop_token end, std::uint64_t) {
    made.get_future().get()->request_stop();
    EXPECT_TRUE((Lock{client, name}.locked())) << "the function is still running";
    stopped.add(end.stop_requested());
  };
  Leader leader{client, name, stop, reported()};
  made.set_value(&leader);
  ASSERT_TRUE(eventually([&] { return stopped.size() == 1 && !redis.exists(key); }));
  leader.request_stop();
  std::this_thread::sleep_for(200ms);  // longer than the first pause
  EXPECT_THAT(stopped.values(), ElementsAre(true));
  EXPECT_THAT(messages.values(), IsEmpty());
}

TEST_F(LeaderStop, DestructorMayRunInACallbackAboutTheLoss) {
  std::atomic<bool> destroyed{false};
  std::optional<Leader> leader;
  auto options = reported(renewable_lease);
  options.on_lost = [&](std::error_code) {
    leader.reset();
    destroyed = true;
  };
  leader.emplace(client, name, leading(), options);
  ASSERT_TRUE(terms_are(1));
  redis.command("DEL", key);
  EXPECT_TRUE(eventually([&] { return destroyed.load(); }));
}

TEST_F(LeaderStop, DestructorWaitsForACallbackThatUsesTheLeader) {
  for (const bool is_by_function : {false, true}) {
    std::unique_ptr<Leader> owner;
    std::atomic<Leader*> leader{nullptr};
    std::atomic<bool> is_in_callback{false}, is_destroying{false}, is_destroyed{false};
    std::atomic<bool> has_callback_ended{false};
    const auto destroy = [&] {
      EXPECT_TRUE(eventually([&] { return is_in_callback.load(); }));
      is_destroying = true;
      owner.reset();
      EXPECT_TRUE(has_callback_ended) << "by the function: " << is_by_function;
      is_destroyed = true;
    };
    auto options = renewed_for(renewable_lease);
    options.on_lost = [&](std::error_code) {
      is_in_callback = true;
      EXPECT_TRUE(eventually([&] { return is_destroying.load(); }));
      std::this_thread::sleep_for(100ms);  // gives the destructor time to free something
      leader.load()->request_stop();
      has_callback_ended = true;
    };
    const auto function = [&](std::stop_token end, std::uint64_t) {
      is_by_function ? destroy() : until_stopped(end);
    };
    owner = std::make_unique<Leader>(client, name, function, options);
    leader = owner.get();
    EXPECT_TRUE(eventually([&] { return leader.load()->leads(); }));
    redis.command("DEL", key);
    if (!is_by_function) destroy();
    EXPECT_TRUE(eventually([&] { return is_destroyed.load(); }));
  }
}

TEST_F(LeaderStop, InOnEventBeginsNoTerm) {
  std::unique_ptr<Leader> leader;
  std::promise<void> made;
  const auto alive = std::make_shared<bool>(true);
  {
    Options options;
    options.on_event = [&, alive, is_made = made.get_future().share()](const Event& event) {
      is_made.wait();
      if (event.kind == Event::Kind::acquired) leader.reset();
    };
    leader = std::make_unique<Leader>(client, name, leading(), options);
  }
  made.set_value();
  EXPECT_TRUE(eventually([&] { return alive.use_count() == 1; }));
  EXPECT_THAT(terms.values(), IsEmpty());
  EXPECT_FALSE(redis.exists(key));
}

TEST_F(OfLeader, BadArgumentsAreRefused) {
  const auto refusal = [this](const Options& options) {
    return message_of<std::invalid_argument>([&] { Leader{client, name, leading(), options}; });
  };
  EXPECT_THAT(refusal(with(&Options::local_handoffs, 1U)), HasSubstr("local_handoffs"));
  EXPECT_THAT(refusal(with(&Options::fence_prefix, "lock-signal:")), HasSubstr("fence_prefix"));
  EXPECT_THROW((Leader{client, name, nullptr}), std::invalid_argument);
  EXPECT_FALSE(redis.exists("lock-fence:" + name)) << "none has campaigned";
}

using LeaderInAForkedChild = OfLeader;

TEST_F(LeaderInAForkedChild, DoesNotLeadAndDisturbsNothing) {
  auto leader = std::make_unique<Leader>(client, name, leading()),
       waiter = std::make_unique<Leader>(client, name, leading());
  ASSERT_TRUE(terms_are(1) && are_waiting(1));
  Child child{[&] {
    const bool leads = leader->leads() || waiter->leads();
    for (auto* const inherited : {&leader, &waiter}) {
      (*inherited)->request_stop();
      inherited->reset();
    }
    return leads ? 1 : 0;
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(leader->leads() || waiter->leads());
  EXPECT_TRUE(somebody_waits());
  EXPECT_EQ(client.stats().reconnects, 0U);
  (leader->leads() ? leader : waiter)->request_stop();
  EXPECT_TRUE(terms_are(2));
}

/// The function ends a child, which destroys what is static on the thread of the Leader.
TEST_F(LeaderInAForkedChild, MayExitInItsFunction) {
  for (const bool is_static : {false, true}) {
    Child child{[&]() -> int {
      const auto exit = [](std::stop_token, std::uint64_t) { std::exit(7); };
      const auto lead = [&] { return Leader{test_uri(), name, exit, reported()}; };
      if (is_static) {
        static const Leader leader = lead();
        sleep_for_ever();
      }
      const Leader leader = lead();
      sleep_for_ever();
    }};
    EXPECT_EQ(child.exit_code(), 7) << "static: " << is_static;
    EXPECT_FALSE(redis.exists(key)) << "static: " << is_static;
  }
}

TEST_F(LeaderStop, FunctionMayDestroyItsLeader) {
  std::unique_ptr<Leader> leader;
  std::promise<void> made;
  std::atomic<bool> returns{false};
  const auto alive = std::make_shared<bool>(true);
  const auto end = [&, alive, is_made = made.get_future().share()](std::stop_token stop, auto) {
    is_made.wait();
    leader.reset();
    EXPECT_FALSE(redis.exists(key));
    returns = stop.stop_requested() && *alive;
  };
  leader = std::make_unique<Leader>(client, name, end, reported());
  made.set_value();
  EXPECT_TRUE(eventually([&] { return returns && alive.use_count() == 2; }))
      << "what the thread uses goes with it";
}

TEST_F(LeaderStop, InItsFunctionWaitsForOnOther) {
  Lock other{client, name};
  other.lock();
  std::optional<Leader> leader;
  std::atomic<bool> is_told{false}, has_returned{false};
  SyncLog<bool> returned_before_the_end;
  const auto on_other = [&](const std::string&) {
    is_told = true;
    EXPECT_TRUE(terms_are(1) && eventually([&] { return !other.locked(); }));
    std::this_thread::sleep_for(50ms);  // in which a destructor that does not wait would return
    has_returned = true;
  };
  std::promise<void> made;
  const auto alive = std::make_shared<bool>(true);
  const auto end = [&, alive, is_made = made.get_future().share()](auto, std::uint64_t term) {
    is_made.wait();
    terms.add(term);
    leader.reset();
    returned_before_the_end.add(has_returned);
  };
  leader.emplace(client, name, end, reported(), on_other);
  made.set_value();
  ASSERT_TRUE(eventually([&] { return is_told.load(); }));
  other.unlock();
  ASSERT_TRUE(eventually([&] { return has_returned && alive.use_count() == 2; }))
      << "its thread ends";
  EXPECT_THAT(returned_before_the_end.values(), ElementsAre(true));
}

/// A pause of the process, after which the watching thread has not run yet.
TEST_F(LeaderTerm, HasEndedForATokenThatIsRequestedTooLate) {
  Lock lock{client, name, leased_for(expiring_lease)};
  lock.lock();
  EXPECT_TRUE(eventually([&] { return !lock.owns_lock(); }));
  EXPECT_TRUE(lock.lost_token().stop_requested());
}

TEST_F(LeaderTerm, EndsWhileOnEventBlocks) {
  std::atomic<bool> is_blocked{false}, has_ended{false}, may_return{false};
  auto options = reported(600ms);
  options.on_event = [&](const Event& event) {
    if (event.kind == Event::Kind::acquired || event.kind == Event::Kind::released) return;
    is_blocked = true;
    EXPECT_TRUE(eventually([&] { return may_return.load(); }, 2 * patience));
  };
  const auto lead = [&](const std::stop_token& end, std::uint64_t) {
    until_stopped(end);
    has_ended = true;
  };
  const Leader leader{client, name, lead, options};
  EXPECT_TRUE(eventually([&] { return is_blocked.load(); })) << "in the event of a renewal";
  redis.command("SET", key, "somebody");
  EXPECT_TRUE(eventually([&] { return has_ended.load(); }));
  may_return = true;
}

TEST_F(LeaderElection, ReportsAnInstanceWithTheSameId) {
  const auto options = with(&Options::id, "replica", reported());
  const Leader first{client, name, leading(), options,
                     [](const std::string&) { FAIL() << "it leads"; }};
  ASSERT_TRUE(terms_are(1));
  SyncLog<std::string> others;
  Leader second{client, name, leading(), options, [&](const std::string& id) { others.add(id); }};
  EXPECT_TRUE(eventually([&] { return others.size() == 1; }));
  EXPECT_THAT(others.values(), ElementsAre("replica"));
}

TEST_F(LeaderTerm, KeepsItsLockUntilTheFunctionReturnsHoweverItIsEnded) {
  enum class Ending { stepping_aside, stop_request, destruction };
  for (const auto ending : {Ending::stepping_aside, Ending::stop_request, Ending::destruction}) {
    std::atomic<bool> has_begun{false};
    const auto lead = [&](std::stop_token end, std::uint64_t) {
      has_begun = true;
      until_stopped(end);
      await_sleep();  // the thread that ends the term now waits for this function
      EXPECT_TRUE(redis.exists(key)) << "ending " << static_cast<int>(ending);
    };
    Leader leader{client, name, lead};
    ASSERT_TRUE(eventually([&] { return has_begun.load(); }));
    if (ending == Ending::stepping_aside) leader.set_eligible(false);
    if (ending == Ending::stop_request) leader.request_stop();
  }
}

TEST_F(LeaderElection, BeginsNoTermForACandidateThatStepsAsideWhileItWaits) {
  held_by_somebody();
  Leader leader{client, name, leading(), reported()};
  for (const bool is_eligible : {true, false, true}) {
    leader.set_eligible(is_eligible);
    ASSERT_TRUE(are_waiting(is_eligible ? 1 : 0));
  }
  EXPECT_THAT(terms.values(), IsEmpty());
  EXPECT_THAT(messages.values(), IsEmpty());
}

}  // namespace
}  // namespace redis_lock_test
