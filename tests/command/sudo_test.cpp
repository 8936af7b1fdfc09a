// An ordinary user's job runs a program as root, which redis-lock can signal only through sudo.

#include <tuple>

#include "command.hpp"

namespace redis_lock_test {
namespace {

enum class SudoVersion { installed, old, with_pty };

/// The first parameter is the `hidepid` of /proc. With 2, /proc hides sudo and its program from the
/// user. The mock old_sudo.cpp plays the versions that are not installed.
class UnderSudo : public CommandTest,
                  public ::testing::WithParamInterface<std::tuple<int, SudoVersion>> {
 protected:
  void SetUp() override {
    auto probe = in_namespaces("true");
    if (probe.exit_code() != 0) GTEST_SKIP() << "this test needs root, and namespaces: " << err();
    std::filesystem::copy_file(REDIS_LOCK_COMMAND, file("redis-lock"));
    std::ofstream{file("rules")} << "Defaults !fqdn, !syslog\nnobody ALL=(root) NOPASSWD: ALL\n";
  }

  /// Runs `script` under sudo, with the pid of redis-lock in the variable `supervisor`. The rule for
  /// sudo and the set-user-ID mock exist only in private mounts.
  void start_under_sudo(const std::string& grace, const std::string& script,
                        bool has_terminal = false) {
    const auto [hidepid, version] = GetParam();
    std::ofstream{file("program")} << "read supervisor < pid; " << script;
    std::string setup = "mount -t proc -o hidepid=" + std::to_string(hidepid) +
                        " proc /proc; hostname localhost; chmod 755 . redis-lock; chmod 440 rules; "
                        "mount --bind rules /etc/sudoers; ";
    if (version == SudoVersion::with_pty) setup += "export LIKE_USE_PTY=1; ";
    if (version != SudoVersion::installed) {
      setup +=
          "mkdir bin; mount -t tmpfs bin bin; PATH=$PWD/bin:$PATH; "
          "install -m 4755 '" REDIS_LOCK_OLD_SUDO "' bin/sudo; ";
    }
    const auto job = setup +
                     "sh -c 'echo $$ > pid; exec \"$@\"' sh "
                     "setpriv --reuid 65534 --regid 65534 --clear-groups ./redis-lock run --uri " +
                     public_server_.uri() + " --expire 3s --grace " + grace + ' ' + name +
                     " -- sudo sh program || echo $? > new; mv new status; exec sleep 60";
    if (has_terminal) {
      terminal_.emplace([&] { return enter_namespaces(job); });
    } else {
      namespaces_.emplace(in_namespaces(job));
    }
  }
  /// Waits for redis-lock to fail, and returns its exit status.
  [[nodiscard]] int final_status() const {
    return exists("status") ? std::stoi(content_of(file("status"))) : -1;
  }
  /// Runs `script` under sudo, and deletes the lock's key. Returns the exit status of redis-lock.
  [[nodiscard]] int status_after_loss(const std::string& grace, const std::string& script) {
    start_under_sudo(grace, script);
    EXPECT_TRUE(exists("ready")) << err();
    Redis{public_server_.uri()}.command("DEL", key);
    return final_status();
  }

 private:
  [[nodiscard]] Child in_namespaces(const std::string& script) const {
    return in_background([&] { return enter_namespaces(script); });
  }
  [[nodiscard]] int enter_namespaces(const std::string& script) const {
    std::filesystem::current_path(folder);
    return execute({"/usr/bin/unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child",
                    "/bin/sh", "-ec", script});
  }

  const RedisServer public_server_{Transport::tcp};
  std::optional<Child> namespaces_;
  std::optional<OnTerminal> terminal_;
};

std::string name_of_sudo(const ::testing::TestParamInfo<UnderSudo::ParamType>& test) {
  const auto [hidepid, version] = test.param;
  if (version == SudoVersion::with_pty) return "with_pty_hidepid_" + std::to_string(hidepid);
  return (version == SudoVersion::old ? "old_hidepid_" : "hidepid_") + std::to_string(hidepid);
}
INSTANTIATE_TEST_SUITE_P(, UnderSudo,
                         ::testing::Combine(::testing::Values(0, 2),
                                            ::testing::Values(SudoVersion::installed,
                                                              SudoVersion::old)),
                         name_of_sudo);

TEST_P(UnderSudo, TheProgramGetsForwardedSignals) {
  start_under_sudo("10s",
                   "for signal in USR1 USR2 HUP TERM; do\n"
                   "  trap \"echo $signal >> signalled\" $signal; kill -$signal $supervisor\n"
                   "  until grep -qs $signal signalled; do sleep 0.01; done\n"
                   "done; exit 5");
  EXPECT_EQ(final_status(), 5) << err();
  EXPECT_EQ(content_of(file("signalled")), "USR1\nUSR2\nHUP\nTERM\n");
}

class UnderSudoOnATerminal : public UnderSudo {};
INSTANTIATE_TEST_SUITE_P(, UnderSudoOnATerminal,
                         ::testing::Values(std::tuple{0, SudoVersion::old},
                                           std::tuple{0, SudoVersion::with_pty},
                                           std::tuple{2, SudoVersion::with_pty}),
                         name_of_sudo);

TEST_P(UnderSudoOnATerminal, TheProgramGetsHup) {
  start_under_sudo("10s", "trap 'exit 5' HUP; kill -HUP $supervisor; while :; do sleep 0.05; done",
                   true);
  EXPECT_EQ(final_status(), 5);
}

TEST_P(UnderSudo, TheProgramGetsTermWithoutAGrace) {
  EXPECT_EQ(status_after_loss("0", "mkfifo input; touch ready; read line < input"), 75) << err();
}

TEST_P(UnderSudo, AProgramThatOutlastsItsGraceGetsNoSecondTerm) {
  EXPECT_EQ(status_after_loss("1s", "trap 'echo TERM >> signalled' TERM; " + until_signalled()),
            77);
  EXPECT_EQ(content_of(file("signalled")), "TERM\n");
}

}  // namespace
}  // namespace redis_lock_test
