#include <chrono>
#include <thread>

#ifndef _WIN32
#include <sys/resource.h>
#endif

#include <gtest/gtest.h>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/net/hiredis.hpp>

#include "socket_pair.hpp"
#include "support/await_sleep.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;

TEST(Cancellation, EndsASleep) {
  Cancellation cancellation;
  const auto time = Time::clock::now() + 20ms;
  cancellation.sleep_until(time);
  EXPECT_GE(Time::clock::now(), time) << "it was not requested";
  std::jthread sleeper{[&] { cancellation.sleep_until(Time::clock::now() + 1h); }};
  await_sleep();
  EXPECT_FALSE(cancellation.requested());
  cancellation.request();
  sleeper.join();
  cancellation.sleep_until(Time::clock::now() + 1h);
  EXPECT_TRUE(cancellation.requested());
}

/// Waits for a byte as the library does. Returns whether there is one.
bool is_told(const SocketPair& sockets, Cancellation& cancellation) {
  return wait_until_ready(sockets.ours(), POLLIN, Time::clock::now() + 1h, &cancellation);
}

TEST(Cancellation, EndsAWaitForASocketWithoutClosingIt) {
  SocketPair sockets;
  Cancellation cancellation;
  std::jthread reader{[&] { EXPECT_FALSE(is_told(sockets, cancellation)); }};
  await_sleep();
  cancellation.request();
  reader.join();
  Cancellation earlier, none;
  earlier.request();
  EXPECT_FALSE(is_told(sockets, earlier)) << "the wait does not begin";
  sockets.peer_sends("x");
  EXPECT_TRUE(is_told(sockets, none));
}

#ifndef _WIN32
TEST(Cancellation, EndsAWaitWithoutADescriptorOfItsOwn) {
  SocketPair sockets;
  Cancellation cancellation;
  rlimit before{};
  ::getrlimit(RLIMIT_NOFILE, &before);
  const rlimit none{0, before.rlim_max};
  ::setrlimit(RLIMIT_NOFILE, &none);
  EXPECT_EQ(cancellation.descriptor(), system::no_socket);
  ::setrlimit(RLIMIT_NOFILE, &before);
  std::thread other{[&] {
    std::this_thread::sleep_for(30ms);
    cancellation.request();
  }};
  EXPECT_FALSE(is_told(sockets, cancellation));
  other.join();
}
#endif

}  // namespace
}  // namespace redis_lock_test
