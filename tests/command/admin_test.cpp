#include <redis_lock/detail/protocol/scripts.hpp>

#include "../../tools/redis-lock/waiters.hpp"
#include "command.hpp"

namespace redis_lock_test {
namespace {

using ::testing::ContainsRegex;
using ::testing::MatchesRegex;

class OperatorCommand : public CommandTest {
 protected:
  /// Is the output JSON of which this Python expression about `it` holds?
  [[nodiscard]] bool json_is(const std::string& expression) const {
    const auto script =
        "import json; it = json.load(open('" + file("out") + "')); assert " + expression + ", it";
    return Child{[&] { return execute({"/usr/bin/python3", "-c", script}); }}.exit_code() == 0;
  }
  /// A process that waits: `acquire(Client)` makes the lock, and acquires it.
  template <class Acquire>
  [[nodiscard]] static Child waiter(const std::string& uri, const Acquire& acquire) {
    return Child{[=] {
      acquire(Client{uri});
      return 0;
    }};
  }
};

TEST_F(OperatorCommand, ListsWhatIsHeld) {
  EXPECT_EQ(status_of({"list"}), 0);
  EXPECT_EQ(out(), "");
  const auto no_lock = "no lock is held on " + server.endpoint().unix_socket;
  EXPECT_EQ(err(), no_lock + ", without a namespace\n");
  EXPECT_EQ(status_of({"list"}, server.uri("db=2&namespace=prod")), 0);
  EXPECT_EQ(err(), no_lock + ", in database 2, in the namespace \"prod\"\n");
  EXPECT_EQ(status_of({"list", "--json"}), 0);
  EXPECT_TRUE(json_is("it == []"));

  Client client{server.uri()};
  Lock lock{client, "import", leased_for(60s)},
      forever{client, "forever", leased_for(redis_lock::no_expiry)};
  lock.lock();
  forever.lock();
  redis.string("SET", "other", "x");
  redis.integer("LPUSH", "lock:list", "x");
  const auto forever_row = "\nforever\t" + forever.id() + "\tno expiry\tlock";
  const auto import_row = "\nimport\t" + lock.id() + "\t[56][0-9]\\.[0-9] s\tlock";
  EXPECT_EQ(status_of({"list"}), 0);
  EXPECT_THAT(out(), AllOf(StartsWith("NAME\tHOLDER\tLEFT\tKIND\n"), HasSubstr(forever_row + "\n"),
                           ContainsRegex(import_row + "\n")));
  EXPECT_EQ(status_of({"list", "--waiters"}), 0);
  EXPECT_THAT(out(), AllOf(StartsWith("NAME\tHOLDER\tLEFT\tKIND\tWAITERS\n"),
                           HasSubstr(forever_row + "\t0\n"), ContainsRegex(import_row + "\t0\n")));
  EXPECT_EQ(status_of({"list", "--json", "--waiters"}), 0);
  EXPECT_TRUE(
      json_is("sorted((i['name'], i['holder'], i['waiters']) for i in it) == [('forever', '" +
              forever.id() + "', 0), ('import', '" + lock.id() + "', 0)]"));
  EXPECT_TRUE(json_is("[i['left_ms'] for i in it if i['name'] == 'forever'] == [None]"));
  EXPECT_TRUE(json_is("[50000 < i['left_ms'] <= 60000 for i in it if i['left_ms']] == [True]"));
  EXPECT_EQ(status_of({"list", "--json"}), 0);
  EXPECT_TRUE(json_is("it[0]['waiters'] is None"));
}

TEST_F(OperatorCommand, ListsASortedTableOnATerminal) {
  redis.string("SET", "lock:longer", "x");
  redis.string("SET", "lock:b", "somebody");
  auto terminal = on_terminal({"list"});
  EXPECT_TRUE(
      terminal.shows("NAME    HOLDER    LEFT       KIND\r\n"
                     "b       somebody  no expiry  lock\r\n"
                     "longer  x         no expiry  lock\r\n"));
  EXPECT_EQ(terminal.exit_code(), 0);
}

TEST_F(OperatorCommand, PadsNoOtherRowForALongNameOrId) {
  const std::string wide(500, 'w');
  redis.string("MSET", "lock:a", "x", "lock:b", wide, "lock:" + wide, "x");
  auto terminal = on_terminal({"list"});
  EXPECT_TRUE(
      terminal.shows("NAME  HOLDER  LEFT       KIND\r\n"
                     "a     x       no expiry  lock\r\n"
                     "b     " +
                     wide + "  no expiry  lock\r\n" + wide + "  x       no expiry  lock\r\n"));
  EXPECT_EQ(terminal.exit_code(), 0);
}

TEST_F(OperatorCommand, SortsItsListInAPipe) {
  std::string names, json;
  for (char letter = 'a'; letter <= 'z'; ++letter) {
    const std::string each(1, letter);
    redis.string("SET", "lock:" + each, "x");
    names += each + "\tx\tno expiry\tlock\n";
    json += each;
  }
  EXPECT_EQ(status_of({"list"}), 0);
  EXPECT_EQ(out(), "NAME\tHOLDER\tLEFT\tKIND\n" + names);
  EXPECT_EQ(status_of({"list", "--json"}), 0);
  EXPECT_TRUE(json_is("''.join(i['name'] for i in it) == '" + json + "'"));
}

TEST_F(OperatorCommand, EscapesNamesAndIdsForTerminals) {
  redis.string("SET", std::string("lock:\x1b[2J\0\"", 11), "\xff\n\\");
  EXPECT_EQ(status_of({"list"}), 0);
  EXPECT_THAT(out(), HasSubstr("\\x1b[2J\\x00\""));
  EXPECT_THAT(out(), HasSubstr("\\xff\\x0a\\\\"));
  EXPECT_EQ(status_of({"list", "--json"}), 0);
  EXPECT_TRUE(json_is("it[0]['name'] == '\\x1b[2J\\0\"' and it[0]['holder'] == '\\ufffd\\n\\\\'"));
}

TEST_F(OperatorCommand, CountsWaitersOverTcp) {
  const RedisServer tcp{Transport::tcp};
  Redis own{tcp.uri()};
  own.string("SET", "lock:a", "somebody");
  own.string("SET", "lock:b", "somebody");
  std::vector<Child> waiters;
  for (const std::string lock : {"a", "b", "a"})
    waiters.push_back(waiter(tcp.uri(), [=](const Client& by) { Lock{by, lock}.lock(); }));
  ASSERT_TRUE(eventually([&] { return own.info("blocked_clients") == 3; }));
  EXPECT_EQ(status_of({"list", "--json", "--waiters"}, tcp.uri()), 0);
  EXPECT_TRUE(json_is("{i['name']: i['waiters'] for i in it} == {'a': 2, 'b': 1}"))
      << out() << err();
}

TEST_F(OperatorCommand, MarksWaitersAsUnknownWithoutPermission) {
  redis.command("ACL", "SETUSER", "limited", "on", ">pw", "~*", "+@all", "-client", "-monitor");
  redis.string("SET", "lock:a", "somebody");
  auto url = server.uri();
  url.insert(url.find("://") + 3, "limited:pw@");
  EXPECT_EQ(status_of({"list", "--waiters"}, url), 0);
  EXPECT_THAT(out(), HasSubstr("\na\tsomebody\tno expiry\tlock\t?\n"));
  EXPECT_THAT(err(), HasSubstr("NOPERM"));
  EXPECT_EQ(status_of({"show", "--json", "--waiters", "a"}, url), 0);
  EXPECT_TRUE(json_is("it['waiters'] is None"));
}

TEST_F(OperatorCommand, ListsReadersWritersAndPermits) {
  Client client{server.uri()};
  SharedLock catalog{client, "catalog"}, prices{client, "prices"};
  Semaphore exports{client, "exports", 2};
  catalog.lock_shared();
  prices.lock();
  exports.acquire();
  const auto permit = exports.id();
  EXPECT_EQ(status_of({"list"}), 0);
  EXPECT_THAT(out(), AllOf(ContainsRegex("\ncatalog\t[0-9a-f]+\t[23][0-9]\\.[0-9] s\treading\n"),
                           HasSubstr("\nprices\t" + prices.id() + "\t"), HasSubstr("\twriting\n"),
                           HasSubstr("\nexports\t" + permit + "\t"), HasSubstr("\tpermit\n")));
  EXPECT_EQ(status_of({"list", "--json"}), 0);
  EXPECT_TRUE(
      json_is("sorted((i['name'], i['kind']) for i in it) == [('catalog', 'reading'), "
              "('exports', 'permit'), ('prices', 'writing')]"));
  EXPECT_EQ(status_of({"show", "--semaphore", "--json", "exports"}), 0);
  EXPECT_TRUE(json_is("[i['holder'] for i in it] == ['" + permit + "']"));
  EXPECT_EQ(status_of({"show", "--shared", "catalog"}), 0);
  EXPECT_THAT(out(), HasSubstr("\treading\n"));
  EXPECT_EQ(status_of({"show", "--shared", "exports"}), 1);
  EXPECT_EQ(out(), "exports is free\n");
  EXPECT_THAT(err(), HasSubstr("has holders as a Semaphore: use --semaphore"));
  EXPECT_EQ(status_of({"show", "prices"}), 1);
  EXPECT_THAT(err(), HasSubstr("has holders as a SharedLock: use --shared"));
  EXPECT_EQ(status_of({"list", "--key-prefix", "lock:c"}), 0);
  EXPECT_EQ(out(), "");
}

TEST_F(OperatorCommand, ShowsFreeLocksToAReadOnlyUser) {
  redis.command("ACL", "SETUSER", "viewer", "on", ">pw", "~lock:*", "~shared-lock*",
                "~semaphore:e*", "+scan", "+get", "+pttl", "+zrange", "+time");
  const auto uri = "unix://viewer:pw@" + server.endpoint().unix_socket;
  for (const Words& words : {Words{"show", "exports"},
                             {"show", "--shared", "exports"},
                             {"show", "--semaphore", "exports"}}) {
    EXPECT_EQ(status_of(words, uri), 1);
    EXPECT_EQ(out() + err(), "exports is free\n");
  }
  EXPECT_EQ(status_of({"show", "--semaphore", "forbidden"}, uri), 69);
  EXPECT_THAT(err(), HasSubstr("NOPERM"));
  redis.command("SET", "semaphore:exports", "a string");
  EXPECT_EQ(status_of({"show", "--semaphore", "exports"}, uri), 69);
  EXPECT_THAT(err(), HasSubstr("WRONGTYPE"));
}

TEST_F(OperatorCommand, MarksStandIns) {
  RedisServer restarted;
  const auto uri = restarted.uri();
  const Client client{uri};
  const auto named = with(&Options::id, "worker");
  Lock lock{client, "a", named};
  SharedLock read{client, "b", named}, written{client, "c", named};
  Semaphore permit{client, "d", 2, named};
  lock.lock();
  read.lock_shared();
  written.lock();
  permit.acquire();
  restarted.restart();
  ASSERT_TRUE(eventually([&] { return redis_lock::held_locks(client).size() == 4; }));
  Redis{uri}.command("SET", "lock:e", "ordinary");

  // The expected table, with `titles` and `cells` between the kind and the note.
  const auto table = [](const std::string& titles, const std::string& cells) {
    auto text = "NAME\tHOLDER\tLEFT\tKIND" + titles + "\tNOTE\n";
    for (const auto& [of, kind] :
         {std::pair{"a", "lock"}, {"b", "reading"}, {"c", "writing"}, {"d", "permit"}})
      text += std::string{of} + "\tworker\t[0-9.]+ s\t" + kind + cells + "\tstand-in\n";
    return ::testing::MatchesRegex(text + "e\tordinary\tno expiry\tlock" + cells + "\n");
  };
  EXPECT_EQ(status_of({"list"}, uri), 0);
  EXPECT_THAT(out(), table("", ""));
  EXPECT_EQ(status_of({"list", "--waiters"}, uri), 0);
  EXPECT_THAT(out(), table("\tWAITERS", "\t0"));
  EXPECT_EQ(status_of({"list", "--json"}, uri), 0);
  EXPECT_TRUE(json_is("[i['note'] for i in it] == 4 * ['stand-in'] + [None]"));

  for (Words words : {Words{"show", "a"},
                      {"show", "--shared", "b"},
                      {"show", "--shared", "c"},
                      {"show", "--semaphore", "d"}}) {
    EXPECT_EQ(status_of(words, uri), 0);
    EXPECT_THAT(out(), ::testing::EndsWith("stand-in\n"));
    words.emplace_back("--json");
    EXPECT_EQ(status_of(words, uri), 0);
    EXPECT_THAT(out(), HasSubstr(R"("note": "stand-in")"));
  }
  EXPECT_EQ(status_of({"show", "e"}, uri), 0);
  EXPECT_EQ(out(), "name:    e\nholder:  ordinary\nleft:    no expiry\n");
}

TEST_F(OperatorCommand, CountsWaitersOverUnixSockets) {
  held_by_somebody();
  Client client{server.uri()};
  SharedLock catalog{client, "catalog"}, prices{client, "prices"};
  Semaphore exports{client, "exports", 1};
  catalog.lock_shared();
  prices.lock();
  exports.acquire();
  std::vector<Child> waiters;
  const auto add = [&](const auto& acquire) { waiters.push_back(waiter(server.uri(), acquire)); };
  for (const bool fencing : {false, true}) {
    add([this, fencing](const Client& own) {
      Lock{own, name, with(&Options::fencing, fencing)}.lock();
    });
    add([](const Client& own) { SharedLock{own, "prices"}.lock_shared(); });
  }
  add([](const Client& own) { SharedLock{own, "catalog"}.lock(); });
  add([](const Client& own) { Semaphore{own, "exports", 1}.lock(); });
  ASSERT_TRUE(gets_waiters(6));
  EXPECT_EQ(status_of({"list", "--json", "--waiters"}), 0);
  EXPECT_TRUE(
      json_is("{i['name']: i['waiters'] for i in it if i['kind'] != 'reading'} == "
              "{'the-lock': 2, 'catalog': 1, 'prices': 2, 'exports': 1}"))
      << out() << err();
}

TEST_F(OperatorCommand, ResetsReadersWritersAndPermits) {
  Client client{server.uri()};
  SharedLock catalog{client, "catalog"};
  Semaphore exports{client, "exports", 2};
  const auto hold = [&] {
    catalog.lock_shared();
    exports.acquire();
  };
  hold();
  EXPECT_EQ(status_of({"reset", "--shared", "catalog"}), 64);
  EXPECT_EQ(status_of({"reset", "--shared", "--yes", "catalog"}), 0);
  EXPECT_EQ(out(), "catalog was freed\n");
  EXPECT_EQ(status_of({"reset", "--semaphore", "--yes", "exports"}), 0);
  EXPECT_EQ(status_of({"reset", "--semaphore", "--yes", "exports"}), 1);
  EXPECT_EQ(exports.available(), 2U);
  catalog.unlock_shared();
  exports.release();
  hold();
  EXPECT_EQ(status_of({"reset", "--yes", "--all"}), 0);
  EXPECT_EQ(out(), "2 locks were freed\n");
  EXPECT_EQ(status_of({"reset", "--yes", "--all"}), 1);
}

TEST_F(OperatorCommand, ShowsWhoHoldsALock) {
  EXPECT_EQ(status_of({"show", name}), 1);
  EXPECT_EQ(out(), name + " is free\n");
  EXPECT_EQ(status_of({"show", "--json", name}), 1);
  EXPECT_TRUE(json_is("it is None"));
  held_by_somebody();
  EXPECT_EQ(status_of({"show", "--waiters", name}), 0);
  EXPECT_THAT(
      out(),
      MatchesRegex(
          "name:    the-lock\nholder:  somebody\nleft:    [56][0-9]\\.[0-9] s\nwaiters: 0\n"));
  EXPECT_EQ(status_of({"show", "--json", name}), 0);
  EXPECT_TRUE(json_is("it['holder'] == 'somebody' and it['waiters'] is None"));
}

TEST_F(OperatorCommand, UsesTheGivenPrefixes) {
  redis.string("SET", "lock:a", "x");
  for (const std::string lock : {"b", "c"}) redis.string("SET", "k:" + lock, "x");
  const auto prefixed = [&](Words words) {
    words.insert(words.end(), {"--key-prefix", "k:"});
    return status_of(words);
  };
  EXPECT_EQ(prefixed({"list", "--json"}), 0);
  EXPECT_TRUE(json_is("sorted(i['name'] for i in it) == ['b', 'c']"));
  EXPECT_EQ(prefixed({"show", "a"}), 1);
  EXPECT_EQ(prefixed({"show", "b"}), 0);
  EXPECT_EQ(prefixed({"reset", "--yes", "--signal-prefix", "s:", "b"}), 0);
  EXPECT_TRUE(redis.exists("s:b"));
  EXPECT_EQ(prefixed({"reset", "--yes", "--signal-prefix", "s:", "--all"}), 0);
  EXPECT_TRUE(redis.exists("s:c"));
  EXPECT_FALSE(redis.exists("k:c"));
  EXPECT_TRUE(redis.exists("lock:a"));
}

TEST_F(OperatorCommand, ResetsNothingWithoutConfirmation) {
  held_by_somebody();
  EXPECT_EQ(status_of({"reset", name}), 64);
  EXPECT_THAT(err(), HasSubstr("--yes"));
  EXPECT_EQ(status_of({"reset", "--all"}), 64);
  for (const std::string answer : {"n\n", "\n", "\x04", "yesterday\n"}) {
    auto terminal = on_terminal({"reset", name});
    ASSERT_TRUE(terminal.shows("Free \"the-lock\", which somebody holds? [y/N]"));
    terminal.type(answer);
    EXPECT_EQ(terminal.exit_code(), 1);
    EXPECT_TRUE(terminal.shows("nothing was freed"));
    EXPECT_FALSE(is_free());
  }
}

TEST_F(OperatorCommand, SparesSetsThatItDoesNotListWhenItResetsAll) {
  redis.say("ZADD semaphore:mail 1 worker");
  for (const bool agrees : {false, true}) {
    auto terminal = on_terminal({"reset", "--all"});
    ASSERT_TRUE(terminal.shows("Free all that `list` shows with the prefix \"lock:\"? [y/N]"));
    terminal.type(agrees ? "y\n" : "n\n");
    EXPECT_EQ(terminal.exit_code(), 1) << "no lock was held";
    EXPECT_TRUE(redis.exists("semaphore:mail"));
  }
}

TEST_F(OperatorCommand, ResetsAfterAYesInAnyLetterCase) {
  for (const std::string answer : {"y\n", "Y\n", "Yes\n", " YES \n"}) {
    held_by_somebody();
    auto terminal = on_terminal({"reset", name});
    ASSERT_TRUE(terminal.shows("[y/N]"));
    terminal.type(answer);
    EXPECT_EQ(terminal.exit_code(), 0) << answer;
    ASSERT_TRUE(is_free());
  }
  EXPECT_EQ(status_of({"reset", "--yes", name}), 1);
}

TEST_F(OperatorCommand, DoesNotResetIfTheHolderChangedBeforeTheConfirmation) {
  held_by_somebody();
  auto terminal = on_terminal({"reset", name});
  ASSERT_TRUE(terminal.shows("which somebody holds? [y/N]"));
  redis.command("SET", key, "another");
  terminal.type("y\n");
  EXPECT_EQ(terminal.exit_code(), 1);
  EXPECT_TRUE(terminal.shows("somebody does not hold the-lock any more"));
  EXPECT_EQ(redis.string("GET", key), "another");
}

TEST_F(OperatorCommand, ReportsThatRedisIsUnreachable) {
  const auto nowhere = "unix://" + folder + "/none?retry_for=0ms";
  for (const auto& words : std::vector<Words>{
           {"list"}, {"show", "a"}, {"reset", "--yes", "a"}, {"reset", "--yes", "--all"}}) {
    EXPECT_EQ(status_of(words, nowhere), 69);
    EXPECT_THAT(err(), HasSubstr("redis-lock: "));
    EXPECT_EQ(out(), "");
  }
  Words words{"list", "--uri", nowhere};
  EXPECT_EQ(status_of(words), 69) << "the option counts, not REDIS_URL";
}

TEST_F(OperatorCommand, EscapesNonAsciiNamesUnlessTheLocaleIsUtf8) {
  const std::string letters = "\xd0\xba\xd0\xbb\xd1\x8e\xd1\x87";        // Cyrillic
  redis.string("SET", "lock:" + letters, "x\xe2\x80\xae\xc2\x9by\x7f");  // bidi, C1, DEL
  ::setenv("LC_ALL", "C.UTF-8", 1);
  EXPECT_EQ(status_of({"list"}), 0);
  EXPECT_THAT(out(),
              HasSubstr("\n" + letters + "\tx\\xe2\\x80\\xae\\xc2\\x9by\\x7f\tno expiry\tlock\n"));
  EXPECT_EQ(status_of({"list", "--json"}), 0);
  EXPECT_THAT(out(), HasSubstr("\\u043a\\u043b\\u044e\\u0447"));
  ::setenv("LC_ALL", "C", 1);
  EXPECT_EQ(status_of({"list"}), 0);
  EXPECT_THAT(out(), HasSubstr("\\xd0\\xba"));
  ::unsetenv("LC_ALL");
}

TEST_F(OperatorCommand, EscapesInvalidUtf8InAUtf8Locale) {
  // An overlong form, a surrogate, a number beyond Unicode, and a character that is cut short.
  redis.string("SET", "lock:\xc0\xaf-\xed\xa0\x80-\xf4\x90\x80\x80-\xe6\x97", "x");
  ::setenv("LC_ALL", "C.UTF-8", 1);
  EXPECT_EQ(status_of({"list"}), 0);
  ::unsetenv("LC_ALL");
  EXPECT_THAT(out(), HasSubstr(R"(\xc0\xaf-\xed\xa0\x80-\xf4\x90\x80\x80-\xe6\x97)"));
}

TEST_F(OperatorCommand, AlignsWideAndCombiningCharacters) {
  const std::string wide = "\xe6\x97\xa5\xe6\x9c\xac", accented = "e\xcc\x81";
  redis.string("MSET", "lock:" + wide, "x", "lock:" + accented, "x");
  ::setenv("LC_ALL", "C.UTF-8", 1);
  auto terminal = on_terminal({"list"});
  ::unsetenv("LC_ALL");
  EXPECT_TRUE(terminal.shows('\n' + accented + "     x "));
  EXPECT_TRUE(terminal.shows('\n' + wide + "  x "));
  EXPECT_EQ(terminal.exit_code(), 0);
}

TEST_F(OperatorCommand, ReportsThatItsOutputWasNotWritten) {
  held_by_somebody();
  for (const auto& words : std::vector<Words>{{"list"}, {"show", name}, {"list", "--json"}}) {
    Child child{[&] {
      const int full = ::open("/dev/full", O_WRONLY);
      ::dup2(full, STDOUT_FILENO);
      return become(words, server.uri());
    }};
    EXPECT_EQ(child.exit_code(), 74);
  }
}

TEST_F(OperatorCommand, RefusesAKeyOfAnotherType) {
  redis.integer("LPUSH", "lock:list", "x");
  EXPECT_EQ(status_of({"show", "list"}), 69);
  EXPECT_THAT(err(), HasSubstr("WRONGTYPE"));
  EXPECT_EQ(out(), "");
}

TEST_F(OperatorCommand, TakesNamesThatBeginWithADash) {
  redis.string("SET", "lock:-x", "somebody");
  EXPECT_EQ(status_of({"show", "--", "-x"}), 0);
  EXPECT_EQ(status_of({"run", "-n", "--", "-x", "--", "true"}), 1);
  EXPECT_EQ(status_of({"run", "-n", "--", "-y", "--", "/bin/sh", "-c", "exit 3"}), 3);
  EXPECT_EQ(status_of({"reset", "--yes", "--", "-x"}), 0);
}

TEST(MonitorLines, AreReadWordByWord) {
  const auto seen = redis_lock_command::parse_monitor_line(
      R"(1339518083.107412 [3 127.0.0.1:60866] "BLPOP" "a\"b\\ \x00\n" "0.25")");
  ASSERT_TRUE(seen);
  EXPECT_EQ(seen->database, 3);
  EXPECT_EQ(seen->address, "127.0.0.1:60866");
  EXPECT_THAT(seen->words, ElementsAre("BLPOP", std::string("a\"b\\ \0\n", 7), "0.25"));
  for (const auto* line :
       {"", "OK", "1 [", "1 [0 x", "1 [0 x] \"", "1 [0 x] \"a\\", "1 [0 x] \"a\\x"})
    (void)redis_lock_command::parse_monitor_line(line);
}

TEST(ClientLines, ShowWhichClientsAreBlocked) {
  const std::string list =
      "id=3 addr=127.0.0.1:1 name= db=0 flags=b cmd=blpop\n"
      "id=4 addr=127.0.0.1:2 name= db=0 flags=N cmd=blpop\n"
      "id=5 addr=127.0.0.1:3 name= db=1 flags=b cmd=blpop\n"
      "id=6 addr=127.0.0.1:4 name= db=0 flags=b cmd=xread\n";
  EXPECT_THAT(redis_lock_command::blocked_clients(list, 0), ElementsAre("127.0.0.1:1"));
  EXPECT_THAT(redis_lock_command::blocked_clients("", 0), IsEmpty());
}

// Whose waiters `list --waiters` counts, by what a server is asked for.

class WaitersOfScripts : public CommandTest,
                         public ::testing::WithParamInterface<std::string_view> {
 protected:
  /// Holds the name, and has a client wait for it. When that is called, the server runs the commands, however slow the test is.
  [[nodiscard]] Context waiter_for(const std::string& lock, const std::string& commands) {
    redis.command("SET", "lock:" + lock, "somebody");
    auto client = connect_hiredis(server.endpoint());
    const auto all = "BLPOP lock-signal:" + lock + " 20\r\n" + commands;
    EXPECT_EQ(::write(client->fd, all.data(), all.size()), static_cast<ssize_t>(all.size()));
    return client;
  }
};

/// Over a Unix socket, a waiter is known by its attempts: if they are not, it counts as several, and others are left out.
TEST_P(WaitersOfScripts, CountARetryingWaiterOnce) {
  std::string attempts;
  for (const char* const time : {"0.01", "0.01", "0.01", "20"}) {
    attempts += "EVALSHA " + std::string{GetParam()} + " 2 lock:a lock-signal:a its-id 30000\r\n";
    attempts += "BLPOP lock-signal:a " + std::string{time} + "\r\n";
  }
  const auto eager = waiter_for("a", attempts),
             calm = waiter_for("b", "BLPOP lock-signal:b 20\r\n");
  ASSERT_TRUE(gets_waiters(2));
  std::string why;
  const auto waiters =
      redis_lock_command::count_waiters({redis_lock::Endpoint::parse(server.uri())}, why);
  ASSERT_TRUE(waiters) << why;
  using redis_lock::LockKind;
  const redis_lock_command::WaiterCounts one_each{{{LockKind::lock, "a"}, 1},
                                                  {{LockKind::lock, "b"}, 1}};
  EXPECT_EQ(*waiters, one_each);
}

INSTANTIATE_TEST_SUITE_P(ThisVersion, WaitersOfScripts,
                         ::testing::Values(redis_lock::detail::make_value_script.digest,
                                           redis_lock::detail::fenced_acquire_script.digest,
                                           redis_lock::detail::write_lock_script.digest));
// A fleet that is being upgraded still has waiters of 3.1.0.
INSTANTIATE_TEST_SUITE_P(
    EarlierVersions, WaitersOfScripts,
    ::testing::Values("26c07ea1f99f63123487a66bdd6fd7c50008d3a9",    // of call_once() and Cache
                      "802b9ae845ee124fe41323d82db0dd13fa223f42",    // with fencing
                      "73b5e896ae1b181b8865de5712ccf7ca535349fc"));  // of a SharedLock's writer

}  // namespace
}  // namespace redis_lock_test
