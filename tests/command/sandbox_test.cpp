// The library and the command in a hardened systemd unit, whose filter kills the process for a
// system call of the groups @privileged and @resources.

#include <sched.h>
#include <seccomp.h>
#include <sys/resource.h>

#include <latch>

#include <redis_lock/async.hpp>
#include <redis_lock/testing.hpp>

#include "command.hpp"
#include "support/one_processor.hpp"
#include "support/quorum.hpp"

namespace redis_lock_test {
namespace {

/// The calls that `systemd-analyze syscall-filter @privileged @resources` lists in systemd 252.
constexpr const char* forbidden_calls =
    "_sysctl acct adjtimex bpf capset chown chown32 chroot clock_adjtime clock_adjtime64 "
    "clock_settime clock_settime64 delete_module fanotify_init fanotify_mark fchown fchown32 "
    "fchownat finit_module init_module ioperm iopl kexec_file_load kexec_load lchown lchown32 "
    "nfsservctl open_by_handle_at pciconfig_iobase pciconfig_read pciconfig_write pivot_root "
    "quotactl quotactl_fd reboot s390_pci_mmio_read s390_pci_mmio_write setdomainname setfsuid "
    "setfsuid32 setgroups setgroups32 sethostname setresuid setresuid32 setreuid setreuid32 "
    "settimeofday setuid setuid32 swapoff swapon vhangup "
    "ioprio_set mbind migrate_pages move_pages nice sched_setaffinity sched_setattr sched_setparam "
    "sched_setscheduler set_mempolicy set_mempolicy_home_node setpriority setrlimit";

/// The scheduling settings of a unit: CPUSchedulingPolicy= with CPUSchedulingResetOnFork=, and Nice=.
struct Scheduling {
  int policy, nice;
};

class HardenedUnit : public CommandTest, public ::testing::WithParamInterface<Scheduling> {
 protected:
  /// Runs `function` in a process that is set up as systemd would, and returns its exit status.
  [[nodiscard]] int status_in_unit(const std::function<int()>& function) const {
    auto child = in_background([&] {
      const rlimit no_core{};
      ::setrlimit(RLIMIT_CORE, &no_core);
      const OneProcessor affinity;
      const sched_param unused{};
      if (::sched_setscheduler(0, GetParam().policy, &unused) != 0) return 100;
      (void)::setpriority(PRIO_PROCESS, 0, GetParam().nice);  // only root can lower the value
      auto* const filter = ::seccomp_init(SCMP_ACT_ALLOW);
      std::istringstream calls{forbidden_calls};
      for (std::string call; calls >> call;) {
        const int number = ::seccomp_syscall_resolve_name(call.c_str());
        if (number >= 0) ::seccomp_rule_add(filter, SCMP_ACT_KILL_PROCESS, number, 0);
      }
      ::_exit(::seccomp_load(filter) == 0 ? function() : 101);  // `affinity` must not be restored
    });
    return status_of(child);
  }
};
INSTANTIATE_TEST_SUITE_P(, HardenedUnit,
                         ::testing::Values(Scheduling{SCHED_OTHER, 0}, Scheduling{SCHED_BATCH, 19},
                                           Scheduling{SCHED_BATCH | SCHED_RESET_ON_FORK, -5}));

/// Uses each class, and so starts each kind of thread that the library has.
void use_every_class(const Client& client, const std::vector<Client>& nodes) {
  const auto hold = [](auto&& lock) { const std::lock_guard guard{lock}; };
  hold(Lock{client, "lock"});
  hold(QuorumLock{nodes, "quorum"});
  hold(Semaphore{client, "semaphore", 2});
  hold(SharedLock{client, "shared"});
  hold(redis_lock::ReadLock{client, "shared"});
  hold(redis_lock::MultiLock{client, {"first", "second"}});
  hold(redis_lock::FakeLock{client, "fake"});
  (void)redis_lock::Cache{client}.get_or_create("value", 1min, [] { return std::string{"x"}; });
  redis_lock::call_once(client, "once", 1min, [] {});
  (void)redis_lock::held_locks(client);

  std::latch callbacks{2};
  Lock awaited{client, "awaited"};
  async_lock(awaited, [&](const Error*, std::unique_lock<Lock>) { callbacks.count_down(); });
  const redis_lock::Leader leader{client, "leader",
                                  [&](const std::stop_token& stop, std::uint64_t) {
                                    callbacks.count_down();
                                    (void)eventually([&] { return stop.stop_requested(); });
                                  }};
  callbacks.wait();
}

TEST_P(HardenedUnit, RunsEveryClassAndEverySubcommand) {
  ASSERT_EQ(status_in_unit([] { return ::setpriority(PRIO_PROCESS, 0, 19); }), 128 + SIGSYS);

  const QuorumServers nodes{3};
  const RedisServer by_name{Transport::tcp};
  EXPECT_EQ(status_in_unit([&] {
              auto endpoint = by_name.endpoint();
              endpoint.host = "localhost";  // a thread resolves the name
              use_every_class(Client{endpoint}, nodes.clients());
              const std::unique_ptr<redisContext, decltype(&redisFree)> context{
                  ::redisConnect("127.0.0.1", endpoint.port), ::redisFree};
              return Lock{context.get(), "borrowed", leased_for(1min)}.try_lock() ? 0 : 1;
            }),
            0)
      << err();

  held_by_somebody();
  for (const auto& words : std::vector<Words>{{"list", "--waiters"},
                                              {"show", name},
                                              {"reset", "--yes", name},
                                              run({"--verbose"}, "true"),
                                              run({"--slots", "2"}, "true"),
                                              {"once", "--every", "1h", name, "--", "true"}}) {
    EXPECT_EQ(status_in_unit([&] { return become(words, server.uri()); }), 0)
        << ::testing::PrintToString(words) << err();
  }
  EXPECT_TRUE(is_free());
}

}  // namespace
}  // namespace redis_lock_test
