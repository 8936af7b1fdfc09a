// A service on the event loop of standalone Asio (Debian: libasio-dev). The loop never
// blocks to acquire or release a lock. A request waits for the lock for a limited time, and ends if
// its sender disconnects. The leader stops when it loses the lock.
//
// Prints:
//   request: busy
//   request: its client has gone away
//   request: cannot connect to Redis
//   request: done
//   leader: begins
//   an operator frees the lock
//   leader: lost the lock, and stops

#include <chrono>
#include <exception>
#include <future>
#include <iostream>
#include <memory>
#include <mutex>
#include <system_error>
#include <utility>
#include <variant>

#include <asio/co_spawn.hpp>
#include <asio/detached.hpp>
#include <asio/experimental/awaitable_operators.hpp>
#include <asio/io_context.hpp>
#include <asio/local/connect_pair.hpp>
#include <asio/local/stream_protocol.hpp>
#include <asio/post.hpp>
#include <asio/redirect_error.hpp>
#include <asio/steady_timer.hpp>
#include <asio/this_coro.hpp>
#include <asio/use_awaitable.hpp>
#include <asio/version.hpp>
#if ASIO_VERSION >= 102400
#include <asio/as_tuple.hpp>
using asio::as_tuple;
#else
#include <asio/experimental/as_tuple.hpp>
using asio::experimental::as_tuple;
#endif

#include <redis_lock/asio.hpp>
#include <redis_lock/redis_lock.hpp>

#include "redis_url.hpp"

namespace {

using namespace std::chrono_literals;
using namespace asio::experimental::awaitable_operators;
using Connection = asio::local::stream_protocol::socket;
const char* const name = "example:asio_service";

/// Serves a request while the lock is held. Ends early if the sender disconnects.
asio::awaitable<void> serve_request(redis_lock::Client client, Connection connection,
                                    std::chrono::milliseconds limit) {
  redis_lock::Lock lock{client, name};
  // Without as_tuple, || would keep waiting for the connection if the wait for the lock failed.
  auto first =
      co_await (async_lock_for(lock, limit, as_tuple(asio::use_awaitable)) ||
                connection.async_wait(Connection::wait_read, as_tuple(asio::use_awaitable)));
  if (first.index() == 1) {
    std::cout << "request: its client has gone away\n";
    co_return;
  }
  const auto [error, guard] = std::get<0>(std::move(first));
  if (error) {
    std::cout << "request: cannot connect to Redis\n";
  } else if (!guard) {
    std::cout << "request: busy\n";
  } else {
    asio::steady_timer work{co_await asio::this_coro::executor, 10ms};
    co_await work.async_wait(asio::use_awaitable);
    std::cout << "request: done\n";
  }
}

asio::awaitable<void> lead(redis_lock::Client client, std::promise<void>& begun) {
  const auto work = std::make_shared<asio::steady_timer>(co_await asio::this_coro::executor, 1h);
  redis_lock::Options options;
  options.expire = 1500ms;  // a renewal every 500 ms detects a loss
  // on_lost runs on another thread. The handler that it posts may run after this coroutine ends.
  options.on_lost = [work](std::error_code) {
    asio::post(work->get_executor(), [work] { work->cancel(); });
  };
  redis_lock::Lock lock{client, name, options};
  const std::unique_lock guard = co_await async_lock(lock, asio::use_awaitable);
  std::cout << "leader: begins\n";
  begun.set_value();
  std::error_code stopped;
  co_await work->async_wait(asio::redirect_error(asio::use_awaitable, stopped));
  std::cout << (stopped ? "leader: lost the lock, and stops\n" : "leader: done\n");
}

}  // namespace

int main(int argc, char** argv) try {
  const redis_lock::Client client{redis_url(argc, argv)};
  redis_lock::Lock theirs{client, name};
  asio::io_context context;

  const auto serve = [&](const redis_lock::Client& redis, std::chrono::milliseconds limit,
                         bool goes_away = false) {
    Connection ours{context}, of_the_client{context};
    asio::local::connect_pair(ours, of_the_client);
    asio::co_spawn(context, serve_request(redis, std::move(ours), limit), asio::detached);
    if (goes_away) of_the_client.close();
    context.restart();
    context.run();
  };
  theirs.lock();
  serve(client, 50ms);
  serve(client, 1h, true);
  serve(redis_lock::Client{"unix:///nowhere?retry_for=0ms"}, 1h);
  theirs.unlock();
  serve(client, 10s);

  std::promise<void> begun;
  auto has_begun = begun.get_future();
  asio::co_spawn(context, lead(client, begun), [&begun](const std::exception_ptr& failure) {
    if (failure) begun.set_exception(failure);  // otherwise main() would wait forever
  });
  context.restart();
  auto loop = std::async(std::launch::async, [&context] { context.run(); });
  has_begun.get();
  std::cout << "an operator frees the lock\n";
  theirs.reset();
  loop.get();
} catch (const std::exception& error) {
  std::cerr << "asio_service: " << error.what() << '\n';
  return 1;
}
