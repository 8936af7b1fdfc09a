#include <cstdlib>

#include <pthread.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "async.hpp"
#include "support/quorum.hpp"
#include "support/shared_memory.hpp"

// The C library allocates a record for each thread_local variable with a destructor, and frees it
// when the thread ends. In a forked child, the other threads of the parent never end.
extern "C" const char* __lsan_default_suppressions() { return "leak:__cxa_thread_atexit_impl"; }

namespace redis_lock_test {
namespace {

/// Returns the number of the first false condition, as a child's exit code. The test framework
/// would not see a failed expectation in a child.
int first_broken(std::initializer_list<bool> conditions) {
  int number = 0;
  for (const bool met : conditions) {
    ++number;
    if (!met) return number;
  }
  return 0;
}

using AForkedChild = OnRedis;

/// The child holds nothing, and frees nothing when it destroys the lock.
template <class L>
void expect_child_holds_nothing(std::unique_ptr<L> lock) {
  lock->lock();
  Child child{[&] {
    std::error_code error;
    const bool owned = lock->owns_lock();
    lock->unlock(error);
    const int broken = first_broken({!owned, error == errc::not_owned,
                                     error_of([&] { lock->extend(); }) == errc::not_owned,
                                     !lock->try_lock(), !lock->try_lock_for(10ms)});
    lock.reset();
    return broken;
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(lock->owns_lock());
  std::error_code error;
  lock->unlock(error);
  EXPECT_FALSE(error) << error.message();
}

TEST_F(AForkedChild, DoesNotHoldWhatItsParentHolds) {
  expect_child_holds_nothing(std::make_unique<Lock>(client, name, leased_for(60s)));
  expect_child_holds_nothing(std::make_unique<Lock>(Client{test_uri()}, name, renewed_for(60s)));
  expect_child_holds_nothing(std::make_unique<SharedLock>(client, name));
  expect_child_holds_nothing(std::make_unique<Semaphore>(client, name, 1));
  const QuorumServers nodes{3};
  expect_child_holds_nothing(std::make_unique<QuorumLock>(nodes.clients(), name));
}

TEST_F(AForkedChild, ThatExitsNormallyReleasesNothingOfItsParent) {
  // Static, so that exit() in the child destroys them, as the end of main() would.
  static std::optional<Client> its_client;
  static std::optional<Lock> lock;
  lock.emplace(its_client.emplace(test_uri()), unique_name(), renewed_for(3s));
  lock->lock();
  Child child{[]() -> int { std::exit(0); }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_EQ(lock->owner(), lock->id());
  lock->unlock();
  // Ends the Client's thread. In the child of a later test, its memory would look like a leak.
  lock.reset();
  its_client.reset();
}

TEST_F(AForkedChild, LocksWithItsParentsClientAndLock) {
  Lock lock{client, name, with(&Options::fencing, true, leased_for(60s))};
  lock.lock();
  lock.unlock();  // there is an idle connection, and a state of the object, to get wrong
  Child child{[&] {
    const bool no_token = error_of([&] { return lock.fencing_token(); }) == errc::not_owned;
    lock.lock();
    const bool owned = lock.owns_lock() && lock.owner() == lock.id();
    lock.unlock();
    return first_broken({no_token, owned, !lock.locked(), client.stats().acquired == 1});
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(lock.try_lock());
}

TEST_F(AForkedChild, DoesNotCloseTheConnectionsOfItsParent) {
  const RedisServer server;
  Redis own{server.endpoint()};
  Client its_client{server.uri()};
  EXPECT_TRUE(Lock(its_client, name, leased_for(60s)).try_lock());
  const auto connections = own.info("total_connections_received");
  Child child{[&] {
    its_client = Client{};
    return 0;
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_TRUE(Lock(its_client, name, leased_for(60s)).try_lock());
  EXPECT_EQ(own.info("total_connections_received"), connections);
}

TEST_F(AForkedChild, DoesNotUseItsParentsBorrowedContext) {
  const auto context = connect_to_lend(redis_lock::Endpoint::parse(test_uri()));
  Lock lock{context.get(), name, 30s};
  lock.lock();
  Child child{[&] {
    const bool owned = lock.owns_lock();
    return first_broken(
        {!owned, error_of([&] { return lock.try_lock(); }) == errc::connection_failed});
  }};
  EXPECT_EQ(child.exit_code(), 0);
  EXPECT_EQ(lock.owner(), lock.id());
}

TEST_F(AForkedChild, DoesNotKeepACrashedParentInTheQueue) {
  held_by_somebody();
  const Shared<std::atomic<bool>> waits, has_forked, is_over;
  Child parent{[&] {
    std::thread{[&] { Lock{Client{test_uri()}, name}.lock(); }}.detach();
    while (!*waits) std::this_thread::sleep_for(1ms);
    if (::fork() == 0) {  // no Child, which would end with its parent
      while (!*is_over) std::this_thread::sleep_for(1ms);
      ::_exit(0);
    }
    *has_forked = true;
    sleep_for_ever();
    return 0;
  }};
  EXPECT_TRUE(are_waiting(1));
  *waits = true;
  EXPECT_TRUE(eventually([&] { return has_forked->load(); }));
  parent.kill();
  const Stopwatch watch;
  EXPECT_TRUE(are_waiting(0));
  EXPECT_LT(watch.elapsed(), 1500ms) << "its wait went on";
  *is_over = true;
}

/// Forks a child, and returns how many sockets it has. Does not use Child, which may wait until the
/// other threads sleep.
int sockets_of_a_child() {
  const auto child = ::fork();
  if (child == 0) {
    int sockets = 0;
    for (int number = 0; number < 250; ++number) {
      struct stat kind{};
      if (::fstat(number, &kind) == 0 && S_ISSOCK(kind.st_mode)) ++sockets;
    }
    ::_exit(sockets);
  }
  int status = 0;
  EXPECT_EQ(::waitpid(child, &status, 0), child);
  return WEXITSTATUS(status);
}

TEST_F(AForkedChild, KeepsNoSocketThatIsBeingOpenedOrClosed) {
  auto endpoint = redis_lock::Endpoint::parse(test_uri());
  endpoint.max_idle = 0;  // each question has a connection of its own
  Lock lock{Client{endpoint}, name};
  const int of_the_test = sockets_of_a_child();
  std::atomic<bool> is_over{false};
  std::thread asking{[&] {
    while (!is_over) (void)error_of([&] { return lock.locked(); });
  }};
  for (int i = 0; i < 200 && !HasFailure(); ++i) EXPECT_LE(sockets_of_a_child(), of_the_test);
  is_over = true;
  asking.join();
}

/// The Client that an application's handler destroys in the next fork(). The handler is registered
/// before the library's handlers, so it runs after them.
std::optional<Client>* ended_by_fork = nullptr;
[[gnu::constructor(101)]] void register_handler() {
  const auto prepare = [] {
    if (ended_by_fork) ended_by_fork->reset();
  };
  ::pthread_atfork(prepare, nullptr, nullptr);
}

TEST_F(AForkedChild, StartsAlthoughAForkHandlerClosesAConnection) {
  Child parent{[&] {
    std::optional<Client> own{test_uri()};
    (void)Lock{*own, name}.locked();
    ended_by_fork = &own;
    return Child{[] { return 0; }}.exit_code();
  }};
  EXPECT_EQ(parent.exit_code(patience), 0);
}

TEST_F(AForkedChild, ForkedInACallbackIsNotInACallback) {
  Lock lock{client, name};
  std::promise<int> result;
  async_lock(lock, [&](const Error*, const std::unique_lock<Lock>&) {
    Child child{[] { return redis_lock::detail::is_in_callback() ? 1 : 0; }};
    result.set_value(redis_lock::detail::is_in_callback() ? child.exit_code() : 2);
  });
  EXPECT_EQ(result.get_future().get(), 0);
}

/// Runs `function` in three copies of this process, which are made without the handlers of
/// pthread_atfork(), as if a snapshot were restored three times. Returns the sum of their results.
template <class Function>
int sum_of_copies(const Function& function) {
  int sum = 0;
  std::vector<pid_t> copies;
  for (int i = 0; i < 3; ++i) {
    const auto copy = static_cast<pid_t>(::syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0));
    if (copy == 0) ::_exit(function());
    copies.push_back(copy);
  }
  for (const auto copy : copies) {
    int status = 0;
    ::waitpid(copy, &status, 0);
    sum += WIFEXITED(status) ? WEXITSTATUS(status) : 100;
  }
  return sum;
}

using CopiesOfAProcess = OnRedis;

TEST_F(CopiesOfAProcess, ExcludeEachOther) {
  Child original{[this] {  // with one thread, which leaves no mutex locked in the copies
    const Client its_client{test_uri()};
    const auto count = [](const auto& lock) {
      return sum_of_copies([&] { return lock->try_lock() ? 1 : 0; });
    };
    const auto options = leased_for(60s);
    return first_broken({count(std::make_unique<Lock>(its_client, name, options)) == 1,
                         count(std::make_unique<SharedLock>(its_client, name, options)) == 1,
                         count(std::make_unique<Semaphore>(its_client, name, 1, options)) == 1});
  }};
  EXPECT_EQ(original.exit_code(), 0);
}

}  // namespace
}  // namespace redis_lock_test
