// Batches that are cut off, redirected, refused, or sent to a server that has just hung up.

#include <bitset>
#include <map>

#include "renewed_on_demand.hpp"

namespace redis_lock_test {
namespace {

/// Two proxies in front of one server, which show a test the renewals and let it disturb them. They
/// can pose as a cluster in which the first proxy has all slots, until it replies MOVED.
class RenewalProxies {
 public:
  /// A function that is given each renewal, with its number from 0. The calls do not overlap.
  using Choose = std::function<Treatment(std::size_t number, const Command& renewal)>;

  RenewalProxies(const RedisServer& server, Choose choose)
      : choose_(std::move(choose)),
        source_(server.endpoint(), Transport::tcp),
        target_(server.endpoint(), Transport::tcp) {
    for (auto* const proxy : {&source_, &target_})
      proxy->intercept([this](const Command& command) { return treatment_of(command); });
  }

  [[nodiscard]] std::string uri(bool is_cluster, const std::string& timeout = "1m") const {
    auto uri = source_.uri("retry_for=1m&connect_timeout=1m&command_timeout=" + timeout);
    return is_cluster ? uri.insert(uri.find(':'), "+cluster") : uri;
  }
  /// Returns the reply MOVED or ASK that sends `renewal` to the second proxy.
  [[nodiscard]] std::string redirect(const std::string& kind, const Command& renewal) {
    if (kind == "MOVED") have_slots_moved_ = true;
    return '-' + kind + ' ' + std::to_string(redis_lock::detail::slot_of(key_of(renewal))) + ' ' +
           address_of(target_.endpoint()) + "\r\n";
  }

  [[nodiscard]] static const std::string& key_of(const Command& renewal) { return renewal.at(3); }
  /// Waits until at least `count` renewals have been sent, and returns all of them.
  [[nodiscard]] std::vector<Command> await_renewals(std::size_t count) const {
    EXPECT_TRUE(eventually([&] { return renewals().size() >= count; })) << count << " renewals";
    return renewals();
  }
  [[nodiscard]] std::vector<Command> renewals() const {
    const std::lock_guard guard{mutex_};
    return renewals_;
  }

  /// Delivers the renewals that the first proxy holds. The next attempt stays held.
  void deliver_first_batch() { source_.deliver_held(); }
  void drop_connections() {
    source_.drop_connections();
    target_.drop_connections();
  }
  /// Lets all renewals pass from now on, including those that are held.
  void stop_disturbing() {
    is_disturbing_ = false;
    source_.deliver_held();
    target_.deliver_held();
  }

 private:
  [[nodiscard]] Treatment treatment_of(const Command& command) {
    if (command == Command{"ASKING"}) return {.own_reply = "+OK\r\n"};
    if (command == Command{"CLUSTER", "SLOTS"}) {
      const auto& owner = (have_slots_moved_ ? target_ : source_).endpoint();
      return {.own_reply = "*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n" + bulk(owner.host) + ':' +
                           std::to_string(owner.port) + "\r\n"};
    }
    if (command.back() != "renew") return {};
    const std::lock_guard guard{mutex_};
    renewals_.push_back(command);
    return is_disturbing_ ? choose_(renewals_.size() - 1, command) : Treatment{};
  }

  const Choose choose_;
  std::atomic<bool> have_slots_moved_{false}, is_disturbing_{true};
  mutable std::mutex mutex_;  // guards renewals_, and is held during choose_
  std::vector<Command> renewals_;
  Proxy source_, target_;  // last, because their threads use the other members
};

constexpr std::size_t batch_size = 5;
/// A set of positions in a batch. The first position is the lowest bit.
using Positions = std::bitset<batch_size>;

/// An error that makes the library send some renewals of a batch a second time.
struct Detour {
  std::string error;  // NOSCRIPT, ASK or MOVED; "none" if no renewal is refused
  Positions refused;

  [[nodiscard]] bool needs_cluster() const { return error == "ASK" || error == "MOVED"; }
  /// Returns the number of renewals in the batch and in its resend.
  [[nodiscard]] std::size_t renewal_count() const { return batch_size + refused.count(); }
};
void PrintTo(const Detour& detour, std::ostream* stream) { *stream << detour.error; }

/// One batch of renewals for leases of different lengths, some of whose keys are gone. A fault hits
/// the reply to the renewal with the number `cut`, which is in the batch or in its resend. All
/// later attempts are held until finish().
class InterruptedRenewal {
 public:
  InterruptedRenewal(const RedisServer& server, Detour detour, std::size_t cut, Fault fault,
                     Positions gone)
      : detour_(std::move(detour)),
        cut_(cut),
        fault_(fault),
        redis_(server.endpoint()),
        proxies_(server, std::bind_front(&InterruptedRenewal::treatment_of, this)),
        locks_(proxies_.uri(detour_.needs_cluster())) {
    for (std::size_t i = 1; i <= batch_size; ++i) {
      const auto name = "{slot}" + std::to_string(i);
      const std::chrono::hours length{i};
      auto& lock = locks_.acquire(name, length);
      lock.extend(length);  // loads the script
      const auto lease = lock.latest_lease();
      holds_[lease->keys->lock] = {.lease = lease, .first_end = lease->owned_until()};
    }
    sleep_past(steady_clock::now() + clock_error);  // so that a renewal moves the lease's end
    locks_.start_renewal();

    // The order of a batch is known only once it has been sent.
    const auto batch = keys_from(0, batch_size);
    for (std::size_t i = 0; i < batch_size; ++i) {
      holds_.at(batch.at(i)).is_gone = gone[i];
      if (gone[i]) redis_.command("DEL", batch.at(i));
    }
    proxies_.deliver_first_batch();

    const auto sent = keys_from(0, sent_count());
    for (std::size_t i = 0; i < cut_; ++i) {
      if (!is_refused(i)) holds_.at(sent.at(i)).has_reply = true;
    }
  }
  ~InterruptedRenewal() {
    proxies_.stop_disturbing();
    if (fault_ == Fault::lose_reply_and_stall) proxies_.drop_connections();
  }

  /// Waits until the library has noticed that its connection is closed.
  void await_end_of_attempt() const {
    EXPECT_TRUE(
        eventually([&] { return proxies_.renewals().size() > sent_count() || !is_in_flight(); }));
  }

  /// Expects that exactly those leases have gained time whose own reply has confirmed the renewal.
  void expect_replies_to_count() {
    for (const auto& [key, hold] : holds_) {
      if (!hold.is_confirmed()) continue;
      EXPECT_TRUE(eventually([&] { return hold.has_gained_time(); }, soon)) << key;
    }
    for (const auto& [key, hold] : holds_)
      EXPECT_EQ(hold.has_gained_time(), hold.is_confirmed()) << key;
    expect_keys_to_outlast_leases();
  }

  /// Expects that the next attempt has only the renewals without a reply.
  void expect_only_the_rest_to_be_repeated() const {
    std::vector<std::string> rest;
    for (const auto& [key, hold] : holds_) {
      if (!hold.has_reply) rest.push_back(key);
    }
    auto repeated = keys_from(sent_count(), rest.size());
    std::ranges::sort(repeated);
    EXPECT_EQ(repeated, rest);
  }

  /// Ends the faults. Expects that each lock is then renewed, or lost if its key is gone.
  void finish() {
    proxies_.stop_disturbing();
    if (!is_in_flight()) locks_.start_renewal();  // saves the pause after a failed check
    for (const auto& [key, hold] : holds_) {
      EXPECT_TRUE(eventually([&] { return hold.lease->is_lost() || hold.has_gained_time(); }));
      EXPECT_EQ(hold.lease->is_lost(), hold.is_gone) << key;
      EXPECT_EQ(hold.has_gained_time(), !hold.is_gone) << key;
    }
    expect_keys_to_outlast_leases();
  }

 private:
  struct Hold {
    std::shared_ptr<redis_lock::detail::Lease> lease{};
    redis_lock::detail::Time first_end{};  // the end of the lease before the batch
    bool is_gone = false;                  // whether the test has deleted the key
    bool has_reply = false;                // whether the script's result comes before the cut

    [[nodiscard]] bool is_confirmed() const { return has_reply && !is_gone; }
    [[nodiscard]] bool has_gained_time() const { return lease->owned_until() > first_end; }
  };

  /// Returns how many renewals the library sends before it can notice the fault.
  [[nodiscard]] std::size_t sent_count() const {
    return cut_ < batch_size ? batch_size : detour_.renewal_count();
  }
  [[nodiscard]] bool is_refused(std::size_t number) const {
    return number < batch_size && detour_.refused[number];
  }
  [[nodiscard]] Treatment treatment_of(std::size_t number, const Command& renewal) {
    Treatment treatment{.is_held = number == 0 || number >= sent_count()};
    if (number == cut_) treatment.fault = fault_;
    if (is_refused(number)) {
      treatment.own_reply = detour_.needs_cluster() ? proxies_.redirect(detour_.error, renewal)
                                                    : "-NOSCRIPT No matching script.\r\n";
    }
    return treatment;
  }

  /// Waits for `count` renewals from the number `first` on, and returns the keys of all renewals
  /// from that number on.
  [[nodiscard]] std::vector<std::string> keys_from(std::size_t first, std::size_t count) const {
    const auto renewals = proxies_.await_renewals(first + count);
    std::vector<std::string> keys;
    for (auto i = first; i < renewals.size(); ++i)
      keys.push_back(RenewalProxies::key_of(renewals[i]));
    return keys;
  }
  [[nodiscard]] bool is_in_flight() const {
    return std::ranges::any_of(
        holds_, [](const auto& each) -> bool { return each.second.lease->is_renewal_in_flight; });
  }
  void expect_keys_to_outlast_leases() {
    for (const auto& [key, hold] : holds_) {
      if (hold.is_gone) continue;
      const auto end = hold.lease->owned_until();  // first, because a renewal may come in between
      const milliseconds left{redis_.integer("PTTL", key)};
      EXPECT_TRUE(end <= redis_lock::detail::Clock::now() + left + clock_error) << key;
    }
  }

  const Detour detour_;
  const std::size_t cut_;
  const Fault fault_;
  Redis redis_;
  RenewalProxies proxies_;
  RenewedOnDemand locks_;
  std::map<std::string, Hold> holds_;  // by their keys
};

class CutOffBatch : public ::testing::TestWithParam<Detour> {
 protected:
  /// The keys that are gone. A reply that reaches a neighbouring lease changes this pattern.
  static constexpr Positions some_keys{0b00110};

  const Detour& detour = GetParam();
  RedisServer server;
};

TEST_P(CutOffBatch, CountsEachReplyBeforeTheNextArrives) {
  for (std::size_t cut = 0; cut < detour.renewal_count() && !HasFailure(); ++cut) {
    SCOPED_TRACE("cut off at " + std::to_string(cut));
    InterruptedRenewal renewal{server, detour, cut, Fault::lose_reply_and_stall, some_keys};
    renewal.expect_replies_to_count();
  }
}

TEST_P(CutOffBatch, KeepsItsRepliesAndRepeatsTheRest) {
  for (const auto& [fault, gone] :
       {std::pair{Fault::lose_reply, some_keys}, std::pair{Fault::cut_reply, ~some_keys}}) {
    for (std::size_t cut = 0; cut < detour.renewal_count() && !HasFailure(); ++cut) {
      SCOPED_TRACE(name_of(fault) + " at " + std::to_string(cut));
      InterruptedRenewal renewal{server, detour, cut, fault, gone};
      renewal.await_end_of_attempt();
      renewal.expect_replies_to_count();
      // A failure at a redirect's target ends the batch. The next one may check all locks again.
      if (cut < batch_size || !detour.needs_cluster())
        renewal.expect_only_the_rest_to_be_repeated();
      renewal.finish();
    }
  }
}

INSTANTIATE_TEST_SUITE_P(Detours, CutOffBatch,
                         Values(Detour{"none", 0}, Detour{"NOSCRIPT", 0b11010},
                                Detour{"ASK", 0b10110}, Detour{"MOVED", 0b11100}),
                         ::testing::PrintToStringParamName());

TEST(OverloadedServer, RenewsEachLockAlthoughEachLargeBatchTimesOut) {
  const RedisServer server;
  RenewalProxies proxies{server, [](std::size_t number, const Command&) -> Treatment {
                           // Of any three consecutive renewals, one stalls its connection.
                           if (number % 3 != 2) return {};
                           return {.fault = Fault::lose_reply_and_stall};
                         }};
  RenewedOnDemand locks{proxies.uri(/*is_cluster=*/false, "200ms")};
  std::vector<RenewedOnDemand::State*> held;
  for (const auto* const name : {"a", "b", "c"}) held.push_back(&locks.acquire(name, 1h));
  held.front()->extend(1h);                       // loads the script
  sleep_past(steady_clock::now() + clock_error);  // so that a renewal moves the lease's end
  locks.renew();
  for (const auto* const lock : held) EXPECT_TRUE(lock->owns_lock());
  proxies.stop_disturbing();
}

/// A Client whose checks are held on their way. The parameter is true for a cluster.
class BatchAfterAHangUp : public ::testing::TestWithParam<bool> {
 protected:
  /// Makes the server forget its scripts and hang up, and then calls `after_hang_up`. Expects that
  /// the checks teach the server each script in their first round trip.
  void expect_first_calls_as_text(const std::function<void()>& after_hang_up) {
    std::deque<Lock> locks;
    std::deque<Semaphore> permits;
    for (const auto* const name : {"a", "b", "c"}) {
      locks.emplace_back(client, name, renewed_for(1h)).lock();
      permits.emplace_back(client, name, 2, leased_for(1h)).lock();
      (void)permits.back().lost_token();  // so that the fixed lease is checked, by a query
    }
    Redis{server.endpoint()}.say("SCRIPT FLUSH");
    proxies.drop_connections();
    after_hang_up();
    std::vector<std::string> calls_of_locks, calls_of_permits;
    for (const auto& renewal : proxies.await_renewals(6)) {
      const bool is_lock = RenewalProxies::key_of(renewal).starts_with("lock:");
      (is_lock ? calls_of_locks : calls_of_permits).push_back(renewal.front());
    }
    const std::vector<std::string> expected{"EVAL", "EVALSHA", "EVALSHA"};
    EXPECT_EQ(calls_of_locks, expected);
    EXPECT_EQ(calls_of_permits, expected);

    proxies.stop_disturbing();
    EXPECT_TRUE(eventually([&] { return client.stats().renewed >= locks.size(); }));
  }

  RedisServer server;
  RenewalProxies proxies{server,
                         [](std::size_t, const Command&) { return Treatment{.is_held = true}; }};
  const Client client{proxies.uri(GetParam())};
};

TEST_P(BatchAfterAHangUp, SendsTheFirstCallOfEachScriptAsText) {
  expect_first_calls_as_text([] {});
}

TEST_P(BatchAfterAHangUp, SendsTextsAlsoIfAnotherCallHasOpenedTheConnection) {
  expect_first_calls_as_text(
      [&] { EXPECT_TRUE((Lock{client, "other", leased_for(1h)}.try_lock())); });
}

TEST_P(BatchAfterAHangUp, HasTheLocksThatWereAcquiredLast) {
  std::deque<Lock> locks;
  std::vector<std::string> keys;
  for (int i = 100; i < 200; ++i) {
    const auto name = '{' + std::to_string(i) + '}';
    // The lengths alternate, so that the order of the leases' ends is another.
    locks.emplace_back(client, name, renewed_for(i % 2 == 0 ? 1h : 2h)).lock();
    keys.push_back("lock:" + name);
  }
  proxies.drop_connections();
  std::vector<std::string> checked;
  for (const auto& renewal : proxies.await_renewals(64))
    checked.push_back(RenewalProxies::key_of(renewal));
  std::ranges::sort(checked);
  EXPECT_EQ(checked, std::vector(keys.end() - 64, keys.end()));
  proxies.stop_disturbing();
}

INSTANTIATE_TEST_SUITE_P(Deployments, BatchAfterAHangUp, ::testing::Bool(),
                         [](const auto& test) { return test.param ? "cluster" : "one_server"; });

TEST(BatchOfProbes, SendsItsFirstCallAsText) {
  const RedisServer server;
  Redis redis{server.endpoint()};
  const std::string script{redis_lock::detail::probe_script.text};
  redis.command("SCRIPT", "LOAD", script);  // so that no NOSCRIPT can cause an EVAL
  Proxy proxy{server.endpoint()};
  proxy.delay_replies(50ms);  // probes that become due during a round trip share the next batch
  const Client client{proxy.uri("command_timeout=1m")};
  const std::stop_source stop;
  std::vector<std::future<bool>> waits;
  for (const std::string name : {"a", "b", "c", "d"}) {
    redis.command("SET", "lock:" + name, "somebody");
    waits.push_back(in_background([&, name] { return Lock{client, name}.lock(stop.get_token()); }));
  }
  const auto is_text_of_probe = [&](const Command& command) {
    return command.front() == "EVAL" && command.at(1) == script;
  };
  EXPECT_TRUE(eventually([&] { return std::ranges::any_of(proxy.commands(), is_text_of_probe); }));
  stop.request_stop();
  for (auto& wait : waits) EXPECT_FALSE(wait.get());
}

/// A server that knows the scripts, and refuses EVAL. The parameter is true if the command is
/// disabled, and false if the ACL forbids it.
class BatchWithoutEval : public ::testing::TestWithParam<bool> {
 protected:
  BatchWithoutEval() {
    using namespace redis_lock::detail;
    for (const auto* const script : {&release_script, &extend_script, &probe_script})
      redis.command("SCRIPT", "LOAD", std::string{script->text});
    if (!GetParam()) redis.say("ACL SETUSER default -eval");
  }

  /// Returns whether the proxy has seen a probe of the lock `name` by digest.
  [[nodiscard]] bool is_probed_by_digest(const std::string& name) const {
    return std::ranges::any_of(proxy.commands(), [&](const Command& command) {
      return command.front() == "EVALSHA" &&
             command.at(1) == redis_lock::detail::probe_script.digest &&
             command.at(3) == "lock:" + name;
    });
  }

  const RedisServer server{any_transport,
                           GetParam() ? std::vector<std::string>{"--rename-command", "EVAL", ""}
                                      : std::vector<std::string>{}};
  Redis redis{server.endpoint()};
  Proxy proxy{server.endpoint()};
  const std::string uri = proxy.uri("connect_timeout=1m&command_timeout=1m");
};

TEST_P(BatchWithoutEval, RenewsEachLeaseByDigest) {
  RenewedOnDemand locks{uri};
  const auto counters = locks.acquire("a", 1h).backend().transport().counters();
  for (const auto* const name : {"b", "c"}) locks.acquire(name, 1h);
  for (int round = 0; round < 2; ++round) {
    sleep_past(steady_clock::now() + clock_error);  // so that a renewal moves the lease's end
    locks.renew();
  }
  EXPECT_EQ(counters->snapshot().renewals_failed, 0U);
  EXPECT_EQ(counters->snapshot().lost, 0U);
  EXPECT_EQ(proxy.seen("EVAL"), 1);
}

TEST_P(BatchWithoutEval, ProbesEachLockByDigest) {
  proxy.delay_replies(50ms);  // probes that become due during a round trip share the next batch
  const auto connections_before = redis.info("total_connections_received");
  const Client client{uri};
  const std::stop_source stop;
  std::vector<std::future<bool>> waits;
  const std::vector<std::string> names{"a", "b", "c", "d", "e", "f", "g", "h"};
  for (const auto& name : names) {
    if (name == "e") std::this_thread::sleep_for(500ms);  // the other probes get a later batch
    redis.command("SET", "lock:" + name, "somebody");
    waits.push_back(in_background([&, name] { return Lock{client, name}.lock(stop.get_token()); }));
  }
  EXPECT_TRUE(eventually([&] { return proxy.seen("EVAL") > 0; }));
  for (const auto& name : names)
    EXPECT_TRUE(eventually([&] { return is_probed_by_digest(name); })) << name;
  // During a stall, a batch opens a further connection, which has not met the refusal yet.
  const auto connections_of_probes =
      redis.info("total_connections_received") - connections_before - std::ssize(names);
  EXPECT_LE(proxy.seen("EVAL"), connections_of_probes);
  stop.request_stop();
  for (auto& wait : waits) EXPECT_FALSE(wait.get());
}

INSTANTIATE_TEST_SUITE_P(Refusals, BatchWithoutEval, ::testing::Bool(),
                         [](const auto& test) { return test.param ? "disabled" : "forbidden"; });

}  // namespace
}  // namespace redis_lock_test
