#pragma once

#include <atomic>
#include <chrono>
#include <memory>
#include <stdexcept>
#include <string>
#include <thread>

#include <hiredis/hiredis.h>

#include <redis_lock/detail/protocol/acquisition.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/validate.hpp>
#include <redis_lock/endpoint.hpp>

#include "support/redis.hpp"
#include "support/resp.hpp"

/// The baselines: minimal locks that use raw hiredis. They format each command once, have no
/// timeouts, do not renew leases, and throw at the first error.
namespace redis_lock_benchmark {

using RawReply = std::unique_ptr<redisReply, decltype(&freeReplyObject)>;

/// A blocking hiredis connection for commands that were formatted before.
class RawConnection {
 public:
  explicit RawConnection(const redis_lock::Endpoint& endpoint)
      : context_(redis_lock_test::connect_hiredis(endpoint)) {}

  /// Queues a command. The next receive() sends all queued commands in one write.
  void append(const std::string& formatted) {
    redisAppendFormattedCommand(context_.get(), formatted.data(), formatted.size());
  }
  RawReply receive() {
    void* reply = nullptr;
    if (redisGetReply(context_.get(), &reply) != REDIS_OK)
      throw std::runtime_error(context_->errstr);
    return {static_cast<redisReply*>(reply), freeReplyObject};
  }
  /// Sends a command, and does not wait for its reply.
  void send(const std::string& formatted) {
    append(formatted);
    flush();
  }
  RawReply call(const std::string& formatted) {
    append(formatted);
    return receive();
  }

 private:
  void flush() {
    for (int done = 0; done == 0;) {
      if (redisBufferWrite(context_.get(), &done) != REDIS_OK)
        throw std::runtime_error(context_->errstr);
    }
  }

  redis_lock_test::Context context_;
};

/// The keys and the id of a raw lock, and the commands that use them. The id is unique in the
/// process, and is as long as the library's ids.
struct RawTerms {
  explicit RawTerms(const std::string& name)
      : lock_key("lock:" + name), signal_key("lock-signal:" + name) {
    static std::atomic<int> made{0};
    id = std::string(32, '0') + std::to_string(++made);
    id.erase(0, id.size() - 32);
  }
  [[nodiscard]] std::string set() const {
    return redis_lock_test::encode({"SET", lock_key, id, "NX", "PX", "30000"});
  }
  [[nodiscard]] std::string release() const {
    return redis_lock_test::encode({"EVALSHA",
                                    std::string(redis_lock::detail::release_script.digest), "2",
                                    lock_key, signal_key, id, "1000"});
  }
  [[nodiscard]] std::string wait(const std::string& seconds = "3.000") const {
    return redis_lock_test::encode({"BLPOP", signal_key, seconds});
  }
  template <class Connection>
  static void load_release_script(Connection& connection) {
    connection.call(redis_lock_test::encode(
        {"SCRIPT", "LOAD", std::string(redis_lock::detail::release_script.text)}));
  }

  std::string lock_key, signal_key, id;
};

[[nodiscard]] inline bool is_ok(const RawReply& reply) { return reply->type == REDIS_REPLY_STATUS; }

/// The floor for a lock that does not poll. lock() sends SET NX PX. While that fails, it blocks in
/// BLPOP, with the next SET pipelined after the BLPOP. unlock() calls the library's release script,
/// which deletes the key and pushes the signal that wakes one waiter.
template <class Connection>
class SignallingLockOver {
 public:
  template <class Server>
  SignallingLockOver(const Server& server, const std::string& name) : connection_(server) {
    const RawTerms terms{name};
    set_ = terms.set();
    wait_ = terms.wait();
    release_ = terms.release();
    RawTerms::load_release_script(connection_);
  }

  void lock() {
    connection_.append(set_);
    while (!is_ok(connection_.receive())) {
      connection_.append(wait_);
      connection_.append(set_);
      connection_.receive();  // the reply to BLPOP
    }
  }
  void unlock() {
    if (connection_.call(release_)->integer != 0)
      throw std::runtime_error("the baseline's lock was lost");
  }

 private:
  Connection connection_;
  std::string set_, wait_, release_;
};
using RawSignallingLock = SignallingLockOver<RawConnection>;

/// A read lock or a permit that is always free. It calls the library's scripts, with the same
/// arguments as the library.
class RawScripts {
 public:
  using Keys = redis_lock::detail::Keys;

  RawScripts(const redis_lock::Endpoint& endpoint, const std::string& name, Keys::Kind kind,
             std::size_t permits)
      : connection_(endpoint) {
    const auto keys = redis_lock::detail::keys_of(name, {}, kind, permits);
    const std::string id(32, '0');
    redis_lock::detail::AcquireAttempt attempt{keys, id, "1000"};
    redis_lock::detail::Commands acquire, release;
    attempt.add_commands_to(acquire, "30000");
    const auto release_call = redis_lock::detail::release_call(keys, id, "1000");
    redis_lock::detail::add_call(release, release_call);
    acquire_ = acquire.bytes();
    release_ = release.bytes();
    for (const auto& script :
         {redis_lock::detail::set_acquire_script, redis_lock::detail::set_release_script})
      connection_.call(redis_lock_test::encode({"SCRIPT", "LOAD", std::string(script.text)}));
  }

  void lock() {
    const auto reply = connection_.call(acquire_);
    if (reply->type != REDIS_REPLY_ARRAY || reply->element[0]->integer != 1)
      throw std::runtime_error("the baseline's permit is held");
  }
  void unlock() {
    if (connection_.call(release_)->integer != 0)
      throw std::runtime_error("the baseline's permit was lost");
  }

 private:
  RawConnection connection_;
  std::string acquire_, release_;
};

/// The lock that is commonly written by hand. lock() repeats SET NX PX, and sleeps for `interval`
/// after each failure. unlock() calls a script that deletes the key if it has the holder's id. That
/// script wakes no waiter.
class RawPollingLock {
 public:
  RawPollingLock(const redis_lock::Endpoint& endpoint, const std::string& name,
                 std::chrono::milliseconds interval)
      : connection_(endpoint), interval_(interval) {
    const RawTerms terms{name};
    set_ = terms.set();
    const auto digest = connection_.call(redis_lock_test::encode(
        {"SCRIPT", "LOAD",
         "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0"}));
    release_ = redis_lock_test::encode({"EVALSHA", digest->str, "1", terms.lock_key, terms.id});
  }

  void lock() {
    while (!is_ok(connection_.call(set_))) std::this_thread::sleep_for(interval_);
  }
  void unlock() {
    if (connection_.call(release_)->integer != 1)
      throw std::runtime_error("the baseline's lock was lost");
  }

 private:
  RawConnection connection_;
  std::string set_, release_;
  std::chrono::milliseconds interval_;
};

/// A bare wake-up with the interface of a lock. lock() blocks in BLPOP on `own_key`, and unlock()
/// sends LPUSH to `other_key`. So two objects with swapped keys pass a token back and forth.
class RawWakeUp {
 public:
  RawWakeUp(const redis_lock::Endpoint& endpoint, const std::string& own_key,
            const std::string& other_key)
      : connection_(endpoint),
        wait_(redis_lock_test::encode({"BLPOP", own_key, "0"})),
        wake_(redis_lock_test::encode({"LPUSH", other_key, "1"})) {}

  void lock() { connection_.call(wait_); }
  void unlock() { connection_.call(wake_); }

 private:
  RawConnection connection_;
  std::string wait_, wake_;
};

}  // namespace redis_lock_benchmark
