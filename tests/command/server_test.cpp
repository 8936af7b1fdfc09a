#include <sys/stat.h>

#include <random>

#include "command.hpp"

// Where redis-lock finds its server, and what it tells others of the URI.

namespace redis_lock_test {
namespace {

using ServerOfCommand = CommandTest;

TEST_F(ServerOfCommand, HasNoDefault) {
  program = "/usr/bin/env";
  for (auto words : {Words{"run", name, "--", "true"},
                     {"once", name, "--", "true"},
                     {"list"},
                     {"show", name},
                     {"reset", name}}) {
    words.insert(words.begin(), {"-u", "REDIS_URL", REDIS_LOCK_COMMAND});
    EXPECT_EQ(status_of(words), 64);
    EXPECT_THAT(err(), AllOf(HasSubstr("no server is given"),
                             HasSubstr("export REDIS_URL=redis://127.0.0.1:6379\n")));
  }
}

TEST_F(ServerOfCommand, IsNotTakenFromTheEnvironmentIfAnOptionIsEmpty) {
  for (const std::string option : {"--uri", "--uri-file"}) {
    for (const Words& options : {Words{option, ""}, Words{option + '='}}) {
      EXPECT_EQ(status_of(run(options, "touch ran")), 64);
      EXPECT_THAT(err(), StartsWith(option + ": must not be empty\n"));
    }
  }
  EXPECT_FALSE(std::filesystem::exists(file("ran")));
}

TEST_F(ServerOfCommand, NamesTheSourceOfAWrongUri) {
  EXPECT_EQ(status_of({"list"}, ""), 64);
  EXPECT_THAT(err(), HasSubstr("REDIS_URL is empty"));
  EXPECT_EQ(status_of({"list"}, "gopher://x"), 64);
  EXPECT_THAT(err(), StartsWith("redis-lock: REDIS_URL: malformed URI "));
  EXPECT_EQ(status_of({"list", "--uri-file", file("none")}), 64);
  EXPECT_THAT(err(), HasSubstr("No such file"));
  EXPECT_EQ(status_of({"list", "--uri-file", folder}), 64);
  EXPECT_THAT(err(), HasSubstr("Is a directory"));
  EXPECT_EQ(status_of({"list", "--uri-file", "/dev/zero"}), 64);
  EXPECT_THAT(err(), HasSubstr("larger than 1 MiB"));
}

TEST_F(ServerOfCommand, IsReadFromFilesAsLinuxAndWindowsSaveThem) {
  for (const auto& text :
       {server.uri(), server.uri() + "\nmore\n", server.uri() + "\r\n", "\n \r\n" + server.uri(),
        "\xef\xbb\xbf" + server.uri() + "\r\n", "REDIS_URL=" + server.uri() + "\n",
        "export REDIS_URL='" + server.uri() + "'\nexport OTHER='1'\n",
        "\xef\xbb\xbfREDIS_URL=\"" + server.uri() + "\"\r\nA=1\r\n",
        "# caf\xe9\r" + server.uri() + "\r"}) {
    std::ofstream{file("uri")} << text;
    EXPECT_EQ(status_of({"list", "--uri-file", file("uri")}, "gopher://x"), 0)
        << ::testing::PrintToString(text) << err();
  }
  EXPECT_EQ(status_of({"list"}, " \"" + server.uri() + "\"\r\n"), 0) << err();
}

TEST_F(ServerOfCommand, RefusesAFileInUtf16) {
  std::string little_endian;
  for (const char letter : "\n" + server.uri() + "\r\n") little_endian.append({letter, '\0'});
  const auto big_endian = '\0' + little_endian.substr(0, little_endian.size() - 1);
  for (const auto& text : {"\xff\xfe" + little_endian, "\xfe\xff" + big_endian, little_endian}) {
    std::ofstream{file("uri")} << text;
    EXPECT_EQ(status_of({"list", "--uri-file", file("uri")}), 64);
    EXPECT_THAT(err(), HasSubstr("save the file as UTF-8"));
  }
}

TEST_F(ServerOfCommand, IsReadFromAnEnvFile) {
  const auto uri = server.uri();
  const auto setting = "REDIS_URL=" + uri + "\n";
  for (const auto& text :
       {"# it's a comment\n\n" + uri, "#REDIS_URL=gopher://x\n  # gopher://x\n" + setting,
        "A=1\nDATABASE_URL=gopher://x\nMY_REDIS_URL=x\nREDIS_URL_2=x\nB=\n" + setting + "C=3\n",
        "set -a\nINHERITED\nA=it's\n" + setting, "\xef\xbb\xbf# a comment\r\nA='1'\r\n" + setting,
        " export\tREDIS_URL = " + uri + " # a comment\n", "REDIS_URL=\"" + uri + "\"\t# \"a\"",
        "KEY=\"one \\\"\nREDIS_URL=gopher://x\ngopher://x\n\"\n" + setting,
        "KEY='one\nREDIS_URL=gopher://x\\'\n" + setting,
        setting + "REDIS_URL='" + uri + "' # the same\n",
        setting + "KEY='one\nREDIS_URL=gopher://x'\ngopher://x\n"}) {
    std::ofstream{file("env")} << text;
    EXPECT_EQ(status_of({"list", "--uri-file", file("env")}, "gopher://x"), 0)
        << ::testing::PrintToString(text) << err();
  }
}

TEST_F(ServerOfCommand, SkipsCommentsAndLinesThatOnlyUseTheVariable) {
  for (const auto* line :
       {";REDIS_URL=old", " ; REDIS_URL=\"old", ";gopher://old", "CACHE=${REDIS_URL}",
        "export CELERY_REDIS_URL=x", "echo \"$REDIS_URL\"", "grep -q \"NAME=\" file"}) {
    std::ofstream{file("env")} << line << "\nREDIS_URL=" << server.uri() << '\n' << line;
    EXPECT_EQ(status_of({"list", "--uri-file", file("env")}, "gopher://x"), 0) << line << err();
  }
}

TEST_F(ServerOfCommand, RefusesAnyOtherLineThatMayAssignTheVariable) {
  for (const auto* line : {"REDIS_URL+=x",
                           "echo \"REDIS_URL=\"; REDIS_URL=x",
                           "true&&REDIS_URL=x",
                           "echo ' #'; REDIS_URL=x",
                           "echo 'a=b #'; REDIS_URL=x",
                           "A=${B:-one #two} REDIS_URL=x",
                           "if true; then REDIS_URL=x; fi",
                           "case a in a) REDIS_URL=x;; esac",
                           "f() { REDIS_URL=x; }; f",
                           "declare -x REDIS_URL=x",
                           "> log 2>&1 REDIS_URL=x",
                           "\\export REDIS_URL=x",
                           "export A \"REDIS_URL=x\"",
                           "eval 'A=1; REDIS_URL=x'",
                           "export $(echo REDIS_URL=x)",
                           "A=$(echo a b) B=a\\ b REDIS_URL=x",
                           "A=${B:-one two} REDIS_URL=x",
                           "A=${B:-one ${C} three} REDIS_URL=x",
                           "A='a\nb' REDIS_URL=x",
                           "echo REDIS_URL=x",
                           "set REDIS_URL=x",
                           "$env:REDIS_URL='x'",
                           "MY_REDIS_URL=x REDIS_URL=x"}) {
    std::ofstream{file("env")} << "REDIS_URL=" << server.uri() << '\n' << line;
    EXPECT_EQ(status_of({"list", "--uri-file", file("env")}), 64) << line;
    EXPECT_THAT(err(), ::testing::ContainsRegex("line [23]: this is not a plain assignment"))
        << line;
  }
}

TEST_F(ServerOfCommand, SkipsCommentsAndQuotedLinesThatNameTheVariable) {
  for (const auto* lines :
       {"CACHE=1 # unlike REDIS_URL=, this is optional\n",
        "A= # was REDIS_URL=x\nPATH=$PATH:/opt # REDIS_URL=x\nB='b' # REDIS_URL=x\n",
        "[ -n \"$A\" ] && B=\"one\nREDIS_URL=redis://other\n\"\n"}) {
    std::ofstream{file("env")} << lines << "REDIS_URL=" << server.uri() << '\n';
    EXPECT_EQ(status_of({"list", "--uri-file", file("env")}), 0) << lines;
  }
}

TEST_F(ServerOfCommand, NamesTheLineWhoseQuoteIsNotClosed) {
  const auto uri = server.uri();
  for (const auto& lines :
       {"TITLE=\"shop\nREDIS_URL=\"" + uri + "\"\n",
        "TITLE='shop\n export REDIS_URL = '" + uri + "'",
        "TITLE=\"shop\nREDIS_URL=" + uri + "\nB=\"b\"\nC=\"c\n",
        "TITLE='shop\n" + uri + "\n# it's\n", std::string{"TITLE=\"shop\nB=1\n"},
        "REDIS_URL=\"" + uri + "\nB=\"b\"\n"}) {
    std::ofstream{file("env")} << "A='1'\n" << lines;
    EXPECT_EQ(status_of({"list", "--uri-file", file("env")}), 64) << lines;
    EXPECT_THAT(err(), AllOf(HasSubstr("line 2: the quotation mark"), Not(HasSubstr("shop"))))
        << lines;
  }
  std::ofstream{file("env")} << "KEY='one\nMY_REDIS_URL=x\nhttps://example.com/x\ntwo'\n";
  EXPECT_EQ(status_of({"list", "--uri-file", file("env")}), 64);
  EXPECT_THAT(err(), HasSubstr("no line is a URI"));
}

TEST_F(ServerOfCommand, QuotesNoLineOfItsFileInAnError) {
  for (const auto& [text, reason] : std::vector<std::pair<std::string, std::string>>{
           {"", "no line is a URI"},
           {"KEY=s3cret\n# s3cret\ns3cret\n", "no line is a URI"},
           {"KEY='s3cret\nREDIS_URL=" + server.uri(), "quotation mark"},
           {"KEY=s3cret\nREDIS_URL=\n", "REDIS_URL is empty"},
           {"REDIS_URL=" + server.uri() + "\nA=1\nexport REDIS_URL=s3cret", "more than once"},
           {server.uri() + "\rREDIS_URL=\r", "more than once"},
           {server.uri() + "\n" + server.uri("namespace=s3cret"), "more than once"},
           {"REDIS_URL=" + server.uri("namespace=s3cret\\&db=1"), "not a plain assignment"},
           {"REDIS_URL=" + server.uri("namespace=s3cret; export REDIS_URL"),
            "not a plain assignment"},
           {"REDIS_URL=" + server.uri() + "\n#" + std::string(70'000, '-') + "\nREDIS_URL=s3cret\n",
            "more than once"},
           {"REDIS_URL='redis://127.0.0.1:1?namespace=$s3cret'\n", "variables are not expanded"},
           {"REDIS_URL=s3cret\n", "the scheme is missing"},
           {"https://s3cret/s3cret\n", "the scheme must be"},
           {"REDIS_URL=redis://s3cret/s3cret\n", "database must be a number"}}) {
    std::ofstream{file("env")} << text;
    EXPECT_EQ(status_of({"list", "--uri-file", file("env")}), 64) << text;
    EXPECT_THAT(err(), AllOf(HasSubstr(file("env")), HasSubstr(reason), Not(HasSubstr("s3cret"))));
  }
}

TEST_F(ServerOfCommand, TakesCredentialsInAFileLiterally) {
  const std::string password = "a;b\\c$d'e(f";
  redis.command("ACL", "SETUSER", "ann", "on", ">" + password, "~*", "+@all");
  const auto uri = "unix://ann:" + password + '@' + server.endpoint().unix_socket;
  for (const auto& text : {"REDIS_URL=" + uri + "?db=1&retry_for=1s", uri + "\n'" + uri + "'\n",
                           "REDIS_URL=\"" + uri + '"'}) {
    std::ofstream{file("env")} << text;
    EXPECT_EQ(status_of({"list", "--uri-file", file("env")}), 0) << text << err();
  }
}

TEST_F(ServerOfCommand, IsReadFromAFileAsAShellReadsItOrIsRefused) {
  std::mt19937 random{20'261'226};
  const auto pick = [&](const Words& choices) { return choices[random() % choices.size()]; };
  const auto uri = server.uri("namespace=prod");
  // Prints the name of each key that exists while the lock is held.
  const auto keys = "redis-cli -s " + server.endpoint().unix_socket + " keys '*lock:*'";
  int accepted = 0, refused = 0;
  for (int i = 0; i < 150; ++i) {
    const auto quote = pick({"", "", "'", "\""});
    auto line = pick({"", "", "", "export ", "  ", "A=1 ", "A='1'; ", "readonly "});
    if (!line.empty() && random() % 2 == 0) line = "REDIS_URL='" + uri + "'\n" + line;
    line += "REDIS_URL=" + quote + uri;
    line +=
        pick({"",   "",  "",   "-2",    "/a,b", "\\-2", "\\\\", "$A",  "${A}",  "`true`", "$(true)",
              ":~", "*", "''", "\"a\"", "'a'",  ";",    " B=2", "%20", "\\\n2", ">out2",  "!"});
    line += pick({"", "", "", "\\&retry_for=1m", "'&'retry_for=1m"});
    if (!quote.empty()) line += pick({"", "&retry_for=1m"});
    line += quote;
    line += pick({"", "", "", "", " ", " # it's", "; export REDIS_URL", ";", "a", "\nB=2"});
    std::ofstream{file("env")} << line << '\n';
    const auto status = status_of(run({"--uri-file", file("env")}, keys));
    if (status == 64) {
      ++refused;
      continue;
    }
    ++accepted;
    ASSERT_EQ(status, 0) << line << err();
    const auto key_from_file = out();
    auto shell = in_background([&] {
      std::filesystem::current_path(folder);
      ::unsetenv("REDIS_URL");
      return execute({"/bin/sh", "-c", ". ./env; printf %s \"$REDIS_URL\""});
    });
    ASSERT_EQ(status_of(shell), 0) << line << err();
    EXPECT_EQ(key_from_file, redis_lock::Endpoint::parse(out()).key_namespace + ':' + key + '\n')
        << line;
  }
  EXPECT_GE(accepted, 15);
  EXPECT_GE(refused, 15);
}

TEST_F(ServerOfCommand, RefusesAFileOfMoreThanOneMebibyte) {
  std::ofstream{file("env")} << server.uri() << '\n' << std::string(1U << 20U, '#');
  EXPECT_EQ(status_of({"list", "--uri-file", file("env")}), 64);
  EXPECT_THAT(err(), HasSubstr("larger than 1 MiB"));
  std::filesystem::resize_file(file("env"), 1U << 20U);
  EXPECT_EQ(status_of({"list", "--uri-file", file("env")}), 0) << err();
}

TEST_F(ServerOfCommand, IsReadFromAPipeThatStaysOpen) {
  ASSERT_EQ(::mkfifo(file("pipe").c_str(), 0600), 0);
  std::fstream pipe{file("pipe"), std::ios::in | std::ios::out};
  pipe << "REDIS_URL=" << server.uri() << "\nA=1\n" << std::flush;
  EXPECT_EQ(status_of({"list", "--uri-file", file("pipe")}), 0) << err();
  pipe << "REDIS_URL=" << server.uri() << "\nREDIS_URL=gopher://x\n" << std::flush;
  EXPECT_EQ(status_of({"list", "--uri-file", file("pipe")}), 64);
  EXPECT_THAT(err(), HasSubstr("more than once"));
}

TEST_F(ServerOfCommand, SaysThatAVariableInARefusedPasswordIsNotExpanded) {
  const RedisServer guarded{Transport::tcp, {"--requirepass", "right"}, "right"};
  const auto address = "@127.0.0.1:" + std::to_string(guarded.endpoint().port) + "?retry_for=0";
  std::ofstream{file("env")} << "REDIS_URL=redis://:${S3CRET}" << address;
  EXPECT_EQ(status_of(run({"--uri-file", file("env")}, "true")), 69);
  EXPECT_THAT(err(), AllOf(HasSubstr("variables are not expanded"), Not(HasSubstr("S3CRET"))));
  EXPECT_EQ(status_of({"list"}, "redis://:wrong" + address), 69);
  EXPECT_THAT(err(), Not(HasSubstr("expanded")));
}

TEST_F(ServerOfCommand, RereadsThePasswordFromTheFile) {
  const RedisServer guarded{Transport::tcp, {"--requirepass", "old"}, "old"};
  Redis its{guarded.uri()};
  const auto save = [&](const std::string& password) {
    std::ofstream{file("new")} << "redis://:" << password
                               << "@127.0.0.1:" << guarded.endpoint().port << '\n';
    std::filesystem::rename(file("new"), file("uri"));
  };
  save("old");
  auto child = start(run_with_short_lease({"--uri-file", file("uri")}, until_signalled()));
  ASSERT_TRUE(exists("ready"));
  save("rotated");
  its.command("CONFIG", "SET", "requirepass", "rotated");
  its.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  std::this_thread::sleep_for(2s);  // the lease ends, unless a new connection has renewed it
  EXPECT_TRUE(its.exists(key));
  go();
  EXPECT_EQ(child.exit_code(), 0) << err();
}

TEST_F(ServerOfCommand, KeepsTheLastGoodCredentialsIfTheFileBecomesUnusable) {
  const auto set_password = [&](const std::string& password) {
    std::ofstream{file("new")} << "unix://ann:" << password << '@' << server.endpoint().unix_socket;
    std::filesystem::rename(file("new"), file("uri"));
    redis.command("ACL", "SETUSER", "ann", "on", "resetpass", ">" + password, "~*", "+@all");
  };
  const auto reconnects = [&] {
    redis.command("CLIENT", "KILL", "USER", "ann");
    return eventually([&] {
      return ::testing::Value(redis.string("CLIENT", "LIST"),
                              ::testing::Optional(HasSubstr("user=ann")));
    });
  };
  set_password("old");
  auto child = start(run_with_short_lease({"--uri-file", file("uri")}, until_signalled(), "3s"));
  ASSERT_TRUE(exists("ready"));
  set_password("rotated");
  ASSERT_TRUE(reconnects());
  std::filesystem::remove(file("uri"));
  ASSERT_TRUE(reconnects());
  std::ofstream{file("uri")} << "REDIS_U";
  ASSERT_TRUE(reconnects());
  go();
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_EQ(err(), "redis-lock: --uri-file " + file("uri") +
                       ": No such file or directory; continuing with the last good credentials\n");
}

TEST_F(ServerOfCommand, ShowsNoPasswordToOtherUsers) {
  const RedisServer guarded{Transport::tcp, {"--requirepass", "s3cret"}, "s3cret"};
  for (const bool is_one_word : {false, true}) {
    std::filesystem::remove(file("ready"));
    Words words{"run", "--uri",   guarded.uri(), name,
                "--",  "/bin/sh", "-c",          "touch ready; sleep 60"};
    if (is_one_word) {
      words[1] += "=" + words[2];
      words.erase(words.begin() + 2);
    }
    auto child = start(words);
    ASSERT_TRUE(exists("ready"));
    const auto shown = content_of("/proc/" + std::to_string(child.pid()) + "/cmdline");
    EXPECT_THAT(shown, HasSubstr("the-lock"));
    EXPECT_THAT(shown, Not(HasSubstr("s3cret")));
    child.kill(SIGTERM);
    EXPECT_EQ(death_of(child), SIGTERM);
  }
}

TEST_F(ServerOfCommand, HidesTheUrlOnlyIfAskedTo) {
  const std::string script = "echo url: $REDIS_URL";
  EXPECT_EQ(status_of(run({}, script)), 0);
  EXPECT_EQ(out(), "url: " + server.uri() + "\n");
  EXPECT_EQ(status_of(run({"--hide-url"}, script)), 0);
  EXPECT_EQ(out(), "url:\n");
}

TEST_F(ServerOfCommand, LocksOnTheSameServerInsideACommand) {
  redis.string("SET", "lock:inner", "somebody");
  const std::string inner = std::string(REDIS_LOCK_COMMAND) + " run --wait 0 inner -- true";
  EXPECT_EQ(status_of(run({}, inner)), 1);
  EXPECT_THAT(err(), HasSubstr("\"inner\" is held by somebody"));
}

TEST_F(ServerOfCommand, IsQuotedIfItRefusesARenewalOrARelease) {
  const auto run_until_refused = [&](Words words, bool ends_by_itself) {
    for (const auto* const signal : {"ready", "go"}) std::filesystem::remove(file(signal));
    redis.command("FLUSHALL");
    redis.command("ACL", "SETUSER", "default", "+@all");
    words.insert(words.end(), {"--expire", ends_by_itself ? "1m" : "2s", "--grace", "100ms", name,
                               "--", "/bin/sh", "-c", until_signalled() + "; exit 3"});
    auto child = start(words);
    EXPECT_TRUE(exists("ready"));
    redis.command("ACL", "SETUSER", "default", "-@scripting");
    if (ends_by_itself) go();
    return status_of(child);
  };
  for (const auto& kind :
       std::vector<Words>{{"run"}, {"once", "--every", "1h"}, {"run", "--slots", "2"}}) {
    SCOPED_TRACE(::testing::PrintToString(kind));
    EXPECT_EQ(run_until_refused(kind, true), 3);
    EXPECT_THAT(err(),
                ::testing::ContainsRegex("could not be freed.*\nredis-lock: unlock.*NOPERM"));
    EXPECT_EQ(run_until_refused(kind, false), 75);
    EXPECT_THAT(err(), ::testing::ContainsRegex("redis-lock: the last renewal failed: .*NOPERM"));
  }
}

TEST_F(ServerOfCommand, IsNotBlamedForAnOldRefusalOnceItHasReportedTheLoss) {
  for (const std::string& loss : {"DEL " + key, "SET " + key + " somebody"}) {
    std::filesystem::remove(file("ready"));
    auto child = start(run_with_short_lease({}, until_signalled(), "6s"));
    ASSERT_TRUE(exists("ready"));
    redis.say("ACL LOG RESET");
    redis.say("ACL SETUSER default -@scripting");
    EXPECT_TRUE(eventually([this] { return !redis.command("ACL", "LOG").elements.empty(); }));
    redis.say(loss);
    redis.say("ACL SETUSER default +@all");
    EXPECT_EQ(status_of(child), 75);
    EXPECT_THAT(err(), AllOf(HasSubstr("was lost"), Not(HasSubstr("the last renewal failed")),
                             Not(HasSubstr("the reason"))));
  }
}

}  // namespace
}  // namespace redis_lock_test
