#pragma once

// Definitions of semaphore.hpp: the members that Semaphore adds to BasicLock.

#include <algorithm>
#include <cstddef>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include <redis_lock/detail/base/config.hpp>
#include <redis_lock/detail/impl/basic_lock.hpp>
#include <redis_lock/detail/impl/client.hpp>
#include <redis_lock/detail/lock/single_server.hpp>
#include <redis_lock/detail/protocol/error_messages.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/validate.hpp>
#include <redis_lock/options.hpp>
#include <redis_lock/semaphore.hpp>

namespace redis_lock {

REDIS_LOCK_DEFINITION Semaphore::Semaphore(Client client, std::string name, std::size_t permits,
                                           Options options)
    : BasicLock(detail::new_lock_state(
          detail::BackendArguments{client.state_, detail::Keys::Kind::permit, permits}, name,
          detail::validated_for_permits(name, permits, std::move(options)))),
      permits_(permits) {}

REDIS_LOCK_DEFINITION std::size_t Semaphore::available() {
  const auto taken = detail::with_error_context("available", name(),
                                                [&] { return state().backend().count_holders(); });
  return permits_ - std::min(permits_, static_cast<std::size_t>(taken));
}

REDIS_LOCK_DEFINITION bool Semaphore::reset(std::string_view holder) {
  return state().reset(holder);
}

}  // namespace redis_lock
