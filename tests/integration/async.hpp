#pragma once

#include <redis_lock/async.hpp>

#include "support/integration.hpp"

namespace redis_lock_test {

using redis_lock::async_lock;
using redis_lock::async_lock_for;
using redis_lock::Waiting;

/// Options for a lock of which no error is expected.
[[nodiscard]] inline Options reporting_errors(Options options = {}) {
  options.on_error = [](const Error& error) { ADD_FAILURE() << error.what(); };
  return options;
}

/// What the callback of a wait was given.
template <class L>
struct Given {
  std::unique_lock<L> guard;
  std::error_code error;
};

/// A callback, and the future of what it is given.
template <class L>
class Receiver {
 public:
  [[nodiscard]] auto callback() {
    return [promise = promise_](const Error* error, std::unique_lock<L> guard) {
      promise->set_value({std::move(guard), error ? error->code() : std::error_code{}});
    };
  }
  [[nodiscard]] bool was_called() const {
    return future_.wait_for(0s) == std::future_status::ready;
  }
  /// Waits for the call. Fails the test if none comes.
  [[nodiscard]] Given<L> get() {
    if (future_.wait_for(patience) == std::future_status::ready) return future_.get();
    ADD_FAILURE() << "no callback came";
    return {};
  }

 private:
  std::shared_ptr<std::promise<Given<L>>> promise_ = std::make_shared<std::promise<Given<L>>>();
  std::future<Given<L>> future_ = promise_->get_future();
};

template <class L>
[[nodiscard]] Receiver<L> begin(L& lock) {
  Receiver<L> receiver;
  async_lock(lock, receiver.callback());
  return receiver;
}
template <class L>
[[nodiscard]] Given<L> acquired(L& lock) {
  return begin(lock).get();
}

}  // namespace redis_lock_test
