// Locks on the event loop of Boost.Asio. With the CMake option REDIS_LOCK_EVERY_COMPILER, this file
// is linked into one program with asio_test.cpp.

#include <utility>  // awaitable.hpp of Boost 1.74 forgets it

#include <boost/asio/bind_executor.hpp>
#include <boost/asio/co_spawn.hpp>
#include <boost/asio/detached.hpp>
#include <boost/asio/io_context.hpp>
#include <boost/asio/spawn.hpp>
#include <boost/asio/use_awaitable.hpp>
#include <boost/system/system_error.hpp>

#include <redis_lock/boost_asio.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {
namespace {

namespace asio = boost::asio;
using redis_lock::async_lock;
using redis_lock::async_lock_for;
using BoostAsioLock = OnRedis;

// Asio takes the context of a stackful coroutine for a handler, because it has no rule for this signature before Boost 1.80.
// That is compiled only: Boost.Context need not be there.
static_assert(std::is_same_v<decltype(async_lock_for(std::declval<Lock&>(), 1s,
                                                     std::declval<asio::yield_context>())),
                             std::unique_lock<Lock>>);

TEST_F(BoostAsioLock, IsGivenToACoroutine) {
  Lock lock{client, name};
  asio::io_context context;
  std::optional<bool> got_first, got_second;
  asio::co_spawn(
      context,
      [&]() -> asio::awaitable<void> {
        std::unique_lock first = co_await async_lock(lock, asio::use_awaitable);
        got_first = first.owns_lock();
        std::unique_lock second = co_await async_lock_for(lock, 0s, asio::use_awaitable);
        got_second = second.owns_lock();
      },
      asio::detached);
  context.run();
  EXPECT_EQ(got_first, true);
  EXPECT_EQ(got_second, false);
}

TEST_F(BoostAsioLock, IsAbortedWhenItEndsBeforeTheHandlerRuns) {
  std::optional<Lock> lock{std::in_place, client, name};
  asio::io_context context;
  boost::system::error_code error;
  async_lock(*lock,
             asio::bind_executor(context, [&](std::exception_ptr thrown, std::unique_lock<Lock>) {
               try {
                 if (thrown) std::rethrow_exception(thrown);
               } catch (const boost::system::system_error& aborted) {
                 error = aborted.code();
               }
             }));
  ASSERT_TRUE(eventually([&] { return lock->owns_lock(); }));
  lock.reset();
  context.run();
  EXPECT_EQ(error, asio::error::operation_aborted);
}

}  // namespace
}  // namespace redis_lock_test
