// C++ and Python processes share locks. peer.py uses Debian's redis-py, and locks either like
// python-redis-lock 4.0, or as docs/internals/protocol.md advises.

#include <unistd.h>

#include <list>
#include <map>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

using ::testing::SizeIs;
using ::testing::Values;
using Words = std::vector<std::string>;

/// A name that is no ASCII, and a journal of what the Python processes say: see peer.py.
class BesidePython : public OnRedis {
 protected:
  BesidePython() : OnRedis("n\u00e4me \u2603") {}

  static void SetUpTestSuite() {
    const auto missing = std::string(REDIS_LOCK_PYTHON) +
                         " cannot import redis; on Debian: apt-get install python3-redis";
    Child python{[] { return run({REDIS_LOCK_PYTHON, "-c", "import redis"}); }};
    ASSERT_EQ(python.exit_code(), 0) << missing;
  }

  /// Starts a peer; `words` are its action and the options of this.
  [[nodiscard]] Child start(const std::string& style, const Words& words,
                            const std::string& uri = test_uri()) const {
    Words all{
        REDIS_LOCK_PYTHON, REDIS_LOCK_PEER, uri.substr(0, uri.find('?')), name, style, journal};
    all.insert(all.end(), words.begin(), words.end());
    return Child{[all] { return run(all); }};
  }

  /// How often the peers have said so.
  [[nodiscard]] long long said(const std::string& what) {
    const auto words = lines(journal);
    return std::count(words.begin(), words.end(), what);
  }
  [[nodiscard]] bool hears(const std::string& what) {
    return eventually([&] { return said(what) > 0; });
  }

  /// All peers that hold go on.
  void open_the_gate() { redis.string("SET", journal + ":gate", "open"); }

  [[nodiscard]] Words lines(const std::string& list) {
    Words all;
    for (const auto& one : redis.command("LRANGE", list, 0, -1).elements) all.push_back(one.text);
    return all;
  }

  /// Expects that exactly one release has signalled since reset_stats(), and that a waiter has
  /// taken the signal, which would otherwise stay for a minute.
  void expect_woken_by_signal() {
    EXPECT_EQ(redis.calls_of("lpush"), 1);
    EXPECT_FALSE(redis.exists(signal));
  }

  /// What a child does that must not release the lock, which would signal, too.
  [[nodiscard]] int acquire_for_good() const {
    Lock lock{client, name};
    lock.lock();
    ::_exit(lock.owner() == lock.id() ? 0 : 1);
  }

  const std::string journal = "journal-" + name;

 private:
  static int run(Words words) {
    std::vector<char*> argv;
    for (auto& word : words) argv.push_back(word.data());
    argv.push_back(nullptr);
    ::execv(argv.front(), argv.data());
    return 127;
  }
};

class Interop : public BesidePython, public ::testing::WithParamInterface<const char*> {
 protected:
  [[nodiscard]] Child peer(const Words& words) const { return start(GetParam(), words); }
};

INSTANTIATE_TEST_SUITE_P(, Interop, Values("classic", "pipelined"),
                         [](const auto& test) { return std::string(test.param); });

TEST_P(Interop, AnUnlockWakesAPythonWaiter) {
  Lock lock{client, name};
  lock.lock();
  auto waiter = peer({"hold"});  // without a lease the classic style waits without end
  ASSERT_TRUE(are_waiting(1));
  redis.reset_stats();
  lock.unlock();
  ASSERT_TRUE(hears("acquired"));
  EXPECT_GE(said("signal"), 1);
  EXPECT_FALSE(redis.exists(signal));
  EXPECT_FALSE(lock.try_lock());
  open_the_gate();
  EXPECT_EQ(waiter.exit_code(), 0);
  EXPECT_TRUE(lock.try_lock());
}

TEST_P(Interop, APythonWaiterWaitsForAStandInAndIsWokenByItsRelease) {
  RedisServer server;
  Redis own{server.endpoint()};
  Lock lock{server.uri("command_timeout=1m"), name};
  lock.lock();
  server.restart();
  ASSERT_TRUE(eventually([&] { return own.exists(key); }));
  own.command("SET", journal + ":gate", "open");
  auto waiter = start(GetParam(), {"hold"}, server.uri());
  ASSERT_TRUE(eventually([&] { return own.info("blocked_clients") == 1; }));
  std::error_code error;
  lock.unlock(error);
  EXPECT_EQ(error, errc::lease_lost);
  EXPECT_EQ(waiter.exit_code(), 0);
  const auto words = own.command("LRANGE", journal, 0, -1).elements;
  EXPECT_TRUE(std::ranges::contains(words, "signal", &Reply::text));
}

TEST_P(Interop, AReleaseByPythonWakesAWaiter) {
  auto holder = peer({"hold"});  // without a lease: nothing but the release frees it
  ASSERT_TRUE(hears("acquired"));
  Child waiter{[this] { return acquire_for_good(); }};
  ASSERT_TRUE(are_waiting(1));
  redis.reset_stats();
  open_the_gate();
  EXPECT_TRUE(eventually([this] { return redis.calls_of("lpush") == 1; }));
  EXPECT_EQ(waiter.exit_code(), 0);
  expect_woken_by_signal();
}

TEST_P(Interop, PythonSeesWhoHoldsTheLock) {
  Lock lock{client, name, with(&Options::id_prefix, redis_lock::host_and_pid())};
  lock.lock();
  EXPECT_EQ(peer({"try", "--expire", "5"}).exit_code(), 0);
  EXPECT_EQ(said("busy"), 1);
  EXPECT_EQ(said("owner " + lock.id()), 1);
  lock.unlock();
  EXPECT_EQ(peer({"try", "--expire", "5", "--id", "00ff6964"}).exit_code(), 0);
  EXPECT_EQ(lock.owner(), std::string("\0\xffid", 4));
}

TEST_P(Interop, AResetByEitherIsALossAndWakesTheNext) {
  Lock lock{client, name, leased_for(60s)};
  lock.lock();
  auto python = peer({"hold"});
  ASSERT_TRUE(are_waiting(1));
  EXPECT_EQ(peer({"reset"}).exit_code(), 0);
  ASSERT_TRUE(hears("acquired"));
  EXPECT_EQ(error_of([&] { lock.extend(); }), errc::lease_lost);

  Child next{[this] { return acquire_for_good(); }};
  ASSERT_TRUE(are_waiting(1));
  redis.reset_stats();
  EXPECT_TRUE(lock.reset());
  EXPECT_EQ(next.exit_code(), 0);
  expect_woken_by_signal();
  open_the_gate();
  EXPECT_EQ(python.exit_code(), 3);
  EXPECT_EQ(said("lost"), 1);
}

class Contention : public BesidePython {
 protected:
  void add(const Options& options) {
    const auto who = "cpp" + std::to_string(processes_.size());
    processes_.push_back(Child{[=, this] { return contend(who, options); }});
  }
  void add_python(const std::string& style) {
    const auto who = style + std::to_string(processes_.size());
    processes_.push_back(start(
        style, {"contend", "--expire", "30", "--rounds", std::to_string(rounds), "--who", who}));
  }
  [[nodiscard]] int processes() const { return static_cast<int>(processes_.size()); }

  /// Lets all workers begin, waits until they end, and returns each one's number of rounds. Only
  /// the lock keeps them from losing updates of a counter.
  [[nodiscard]] std::map<std::string, int> run_all() {
    EXPECT_TRUE(eventually(
        [&] { return redis.string("GET", journal + ":ready") == std::to_string(processes()); }));
    open_the_gate();
    for (auto& process : processes_) EXPECT_EQ(process.exit_code(60s), 0);
    EXPECT_EQ(redis.string("GET", journal + ":overlaps"), std::nullopt);
    EXPECT_EQ(redis.string("GET", journal + ":count"), std::to_string(rounds));
    std::map<std::string, int> shares;
    for (const auto& who : lines(journal + ":order")) ++shares[who];
    for (const auto& [who, share] : shares) RecordProperty(who, share);
    return shares;
  }

  int rounds = 0;

 private:
  /// As contend() of peer.py.
  [[nodiscard]] int contend(const std::string& who, const Options& options) const {
    Redis own{test_uri()};
    Lock lock{Client{test_uri()}, name, options};
    own.integer("INCR", journal + ":ready");
    if (!eventually([&] { return own.exists(journal + ":gate"); })) return 1;
    for (bool going_on = true; going_on; std::this_thread::sleep_for(2ms)) {
      const std::lock_guard guard{lock};
      if (own.integer("INCR", journal + ":inside") != 1) own.integer("INCR", journal + ":overlaps");
      const auto count = std::stoi(own.string("GET", journal + ":count").value_or("0"));
      going_on = count < rounds;
      if (going_on) {
        own.integer("RPUSH", journal + ":order", who);
        own.string("SET", journal + ":count", count + 1);
      }
      own.integer("DECR", journal + ":inside");
    }
    return 0;
  }

  std::list<Child> processes_;
};

/// Each process, whatever it is written in, does at least a third of its share of the rounds.
TEST_F(Contention, WithPythonLosesNoUpdateAndStarvesNobody) {
  rounds = 600;
  for (const bool fencing : {false, true, false}) add(with(&Options::fencing, fencing));
  for (const auto* const style : {"classic", "classic", "pipelined", "pipelined"}) {
    add_python(style);
  }
  const auto shares = run_all();
  EXPECT_THAT(shares, SizeIs(processes())) << "somebody had no turn";
  for (const auto& [who, share] : shares) EXPECT_GE(share, rounds / processes() / 3) << who;
}

/// What docs/migrating.md says of locks that are a plain key and are polled.
TEST_F(Contention, WithRedisPysLockLosesNoUpdate) {
  rounds = 60;
  const auto options = with(&Options::key_prefix, "", renewed_for(3s));
  add(options);  // nobody signals: so it looks again after a second
  add(options);
  add_python("polling");
  add_python("polling");
  EXPECT_FALSE(run_all().empty());
  EXPECT_FALSE(redis.exists(name)) << "all were released";
}

}  // namespace
}  // namespace redis_lock_test
