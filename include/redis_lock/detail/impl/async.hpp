#pragma once

// Definitions of async.hpp. AsyncAcquisition implements the asynchronous wait itself.

#include <memory>
#include <utility>

#include <redis_lock/async.hpp>
#include <redis_lock/basic_lock.hpp>
#include <redis_lock/detail/base/async_wait.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/client/async_acquisition.hpp>
#include <redis_lock/detail/impl/basic_lock.hpp>

namespace redis_lock {

template <class Backend>
std::weak_ptr<detail::PendingAcquisition> BasicLock<Backend>::begin_to_wait(
    detail::Time deadline, std::shared_ptr<detail::WaitReceiver> receiver) {
  return detail::AsyncAcquisition<Backend>::create_and_start(state_->local_state(), deadline,
                                                             std::move(receiver));
}

}  // namespace redis_lock
