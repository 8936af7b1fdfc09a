#pragma once

#include <functional>
#include <optional>
#include <ostream>
#include <string>
#include <vector>

#include <redis_lock/detail/net/borrowed_connection.hpp>
#include <redis_lock/detail/protocol/acquire_attempt.hpp>
#include <redis_lock/detail/protocol/id.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/probe.hpp>
#include <redis_lock/detail/protocol/reset.hpp>

#include "shared_types.hpp"

namespace redis_lock_test::lock_calls {

namespace detail = redis_lock::detail;
using detail::Extension;
using detail::ProbeMode;
using detail::ScriptResult;
using Approach = detail::AcquireAttempt::Approach;
using Kind = detail::Keys::Kind;

/// A kind of lock, with the options that select its acquire command.
struct Variant {
  const char* name;
  Kind kind;
  bool has_fencing = false;
  bool awaits_value = false;  // as the lock of a Cache or of call_once() does
};
inline void PrintTo(const Variant& variant, std::ostream* stream) { *stream << variant.name; }

inline constexpr Variant plain_lock{"lock", Kind::lock};
inline constexpr Variant fenced_lock{"fenced_lock", Kind::lock, true};
inline constexpr Variant value_lock{"value_lock", Kind::lock, false, true};
inline constexpr Variant fenced_value_lock{"fenced_value_lock", Kind::lock, true, true};
inline constexpr Variant write_lock{"writer", Kind::writing};
inline constexpr Variant fenced_write_lock{"fenced_writer", Kind::writing, true};
inline constexpr Variant read_lock{"reader", Kind::reading};
inline constexpr Variant one_of_three_permits{"permit", Kind::permit};

/// Sends the library's commands for one lock to a real server, under any id and in any order. So a
/// test can send what a lock object sends only if the network delays or repeats its commands.
class LockCalls : public ::testing::TestWithParam<Variant> {
 protected:
  static constexpr milliseconds signal_lifetime = 7min;

  explicit LockCalls(const std::string& uri = test_uri()) : redis(uri), uri_(uri) {}

  /// Returns the reply to an attempt. With no_expiry, the attempt requests no lease.
  Reply attempt(const std::string& id, milliseconds lease = 1h,
                Approach approach = Approach::direct, bool tries_once = false) {
    detail::AwaitedValue value{value_key};
    detail::AcquireAttempt call{keys, id, signal_expire, tries_once};
    call.approach = approach;
    if (GetParam().awaits_value) call.awaited_value = &value;
    detail::Commands commands;
    call.add_commands_to(commands, text_of(lease));
    return send_first(commands);
  }
  [[nodiscard]] static bool is_grant(const Reply& reply) {
    if (reply.elements.empty()) return !reply.is_nil() && !reply.is_error();
    return reply.elements.front().integer == 1;
  }
  void acquire(const std::string& id, milliseconds lease = 1h) {
    EXPECT_TRUE(is_grant(attempt(id, lease))) << id;
  }
  Reply release(const std::string& id, milliseconds min_hold_left = 0ms) {
    return send(detail::release_call(keys, id, signal_expire,
                                     min_hold_left == 0ms ? "" : text_of(min_hold_left)));
  }
  Reply release_silently(const std::string& id) {
    detail::Commands commands;
    detail::add_silent_release(commands, keys, id, signal_expire);
    return send_first(commands);
  }
  Reply extend(const std::string& id, milliseconds lease, Extension kind = Extension::exact) {
    return send(detail::extend_call(keys, id, text_of(lease), kind));
  }
  /// Runs a guarded script that sets `value_key`.
  Reply write_as(const std::string& id, const detail::KeptReply* kept = nullptr) {
    return send_first(
        detail::guarded_call(detail::set_value_script, {value_key}, {id}, {keys.lock}, {id}, kept));
  }
  /// Returns whether anything was freed.
  bool reset(std::optional<std::string_view> holder = {}) {
    const auto context = connect_to_lend(redis_lock::Endpoint::parse(uri_));
    detail::BorrowedConnection link{*context};
    std::optional<detail::ListedHolders> listed;
    return detail::reset(link, keys, signal_expire, holder, listed);
  }
  Reply probe(ProbeMode mode) {
    return send(
        detail::probe_call(keys, mode, signal_expire, GetParam().awaits_value ? value_key : ""));
  }

  Reply send(const detail::ScriptCall& call) {
    detail::Commands commands;
    detail::add_call(commands, call);
    return send_first(commands);
  }
  Reply send_first(const detail::Commands& commands) {
    auto bytes = detail::Commands{}.add_copy_as_eval(commands, 0).bytes();
    return redis.try_send(take_command(bytes).value());
  }

  [[nodiscard]] static long long integer_in(const Reply& reply) {
    EXPECT_EQ(reply.type, REDIS_REPLY_INTEGER) << reply.text;
    return reply.integer;
  }
  [[nodiscard]] static ScriptResult result_of(const Reply& reply) {
    return static_cast<ScriptResult>(integer_in(reply));
  }

  /// Returns the ids in the lock's key, by the ends of their leases.
  [[nodiscard]] std::vector<std::string> holders() {
    if (keys.uses_sorted_set()) return ids_in(redis, keys.lock);
    const auto id = redis.string("GET", keys.lock);
    return id ? std::vector{*id} : std::vector<std::string>{};
  }
  [[nodiscard]] static std::string placeholder_of(const std::string& id) {
    return id + std::string{detail::placeholder_suffix};
  }

  /// Expects that `left` is what remains of a time span that has begun during this test.
  void expect_rest_of(milliseconds span, long long left) {
    EXPECT_LE(left, (span + clock_error).count());
    EXPECT_GE(left, (span - clock_error).count() - (server_time(redis) - began_at_));
  }
  /// Expects that `id` holds the lock, with a lease that has begun during this test.
  void expect_lease(const std::string& id, milliseconds lease) {
    ASSERT_THAT(holders(), ::testing::Contains(id));
    if (!keys.uses_sorted_set()) return expect_rest_of(lease, redis.integer("PTTL", keys.lock));
    const auto end = end_of_lease(redis, keys.lock, id).value();
    expect_rest_of(lease, end - server_time(redis));
    const auto set_lifetime = redis.integer("PTTL", keys.lock);
    EXPECT_GE(set_lifetime + clock_error.count(), end - server_time(redis))
        << "the whole set expires before the lease of " << id;
  }
  /// Returns whether `calls` write to any key of the lock, however briefly.
  [[nodiscard]] bool is_changed_by(const std::function<void()>& calls) {
    redis.command("WATCH", keys.lock, keys.signal, keys.fence, keys.opposite_holders_key,
                  keys.readers_gone_signal, value_key);
    calls();
    redis.command("MULTI");
    return redis.command("EXEC").is_nil();
  }

  Redis redis;
  const std::string name = unique_name("calls");
  const std::string value_key = "cache:" + name;
  const std::string signal_expire = text_of(signal_lifetime);
  detail::Keys keys =
      detail::keys_of(name, with(&Options::fencing, GetParam().has_fencing), GetParam().kind, 3);
  /// An id as Options::id = "worker" produces it.
  const std::string own_id = "worker\x1f" + std::string(32, 'a');

 private:
  const std::string uri_;
  [[nodiscard]] static std::string text_of(milliseconds time) {
    return time == redis_lock::no_expiry ? "" : std::to_string(time.count());
  }

  const long long began_at_ = server_time(redis);
};

}  // namespace redis_lock_test::lock_calls
