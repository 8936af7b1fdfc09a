// With MISTAKES, this must not compile. Nobody would await the result of the handler, so its body
// would never run.

#include <exception>
#include <mutex>

#include <asio/awaitable.hpp>

#include <redis_lock/asio.hpp>

#ifdef MISTAKES
asio::awaitable<void> handler(std::exception_ptr, std::unique_lock<redis_lock::Lock>);

void start(redis_lock::Lock& lock) { redis_lock::async_lock(lock, &handler); }
#endif
