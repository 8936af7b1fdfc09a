#include <csignal>
#include <thread>

#include <gtest/gtest.h>
#include <pthread.h>
#include <sched.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <redis_lock/detail/base/thread.hpp>

#include "support/one_processor.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

/// Runs a function on a new application thread, whose settings may differ from the main thread's.
template <class Function>
void elsewhere(const Function& function) {
  std::thread{function}.join();
}

cpu_set_t processors_of(pid_t thread) {
  cpu_set_t allowed;
  CPU_ZERO(&allowed);
  EXPECT_EQ(::sched_getaffinity(thread, sizeof allowed, &allowed), 0);
  return allowed;
}

/// Asks the kernel for the calling thread's policy. With musl, sched_getscheduler() always fails.
int own_policy() { return static_cast<int>(::syscall(SYS_sched_getscheduler, 0)); }

void set_policy(int policy) {
  const sched_param unused{};
  ASSERT_EQ(::pthread_setschedparam(::pthread_self(), policy, &unused), 0);
}

TEST(BackgroundThread, HasTheProcessorsAndPolicyOfTheMainThread) {
  cpu_set_t processors{};
  int policy = -1;
  elsewhere([&] {
    const OneProcessor confined;
    set_policy(SCHED_BATCH);  // which any process may leave
    spawn_thread([&] {
      processors = processors_of(0);
      policy = own_policy();
    }).join();
    const auto own = processors_of(0);
    EXPECT_EQ(CPU_COUNT(&own), 1) << "its starter stays confined";
  });
  const auto of_main_thread = processors_of(::getpid());
  EXPECT_TRUE(CPU_EQUAL(&processors, &of_main_thread)) << CPU_COUNT(&processors);
  EXPECT_EQ(policy, SCHED_OTHER);
}

TEST(BackgroundThread, HasTheBestPriorityThatIsPermitted) {
  int policy = -1, nice = -1, best_policy = -1, best_nice = -1;
  const auto main_nice = ::getpriority(PRIO_PROCESS, static_cast<id_t>(::getpid()));
  const auto stand_back = [] {
    set_policy(SCHED_IDLE);
    ASSERT_EQ(::setpriority(PRIO_PROCESS, 0, 19), 0);
  };
  elsewhere([&] {
    stand_back();
    spawn_thread([&] {
      policy = own_policy();
      nice = ::getpriority(PRIO_PROCESS, 0);
    }).join();
  });
  elsewhere([&] {  // only a process with rights succeeds
    stand_back();
    const sched_param unused{};
    static_cast<void>(::pthread_setschedparam(::pthread_self(), SCHED_OTHER, &unused));
    static_cast<void>(::setpriority(PRIO_PROCESS, 0, main_nice));
    best_policy = own_policy();
    best_nice = ::getpriority(PRIO_PROCESS, 0);
  });
  EXPECT_EQ(policy, best_policy);
  EXPECT_EQ(nice, best_nice);
}

TEST(BackgroundThread, BlocksAllSignalsButThoseOfItsOwnFaults) {
  sigset_t blocked{};
  spawn_thread([&] { ::pthread_sigmask(SIG_BLOCK, nullptr, &blocked); }).join();
  for (const int signal : {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGSYS})
    EXPECT_EQ(sigismember(&blocked, signal), 0) << signal;
  for (const int signal : {SIGTERM, SIGINT, SIGCHLD, SIGUSR1, SIGALRM})
    EXPECT_EQ(sigismember(&blocked, signal), 1) << signal;
}

}  // namespace
}  // namespace redis_lock_test
