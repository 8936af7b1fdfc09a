#pragma once

#include <hiredis/hiredis.h>

#include <algorithm>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>

#include <redis_lock/detail/base/backoff.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/system_socket.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/net/hiredis.hpp>
#include <redis_lock/detail/net/reply_wait.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/endpoint.hpp>

namespace redis_lock::detail {

/// The application's own hiredis context, for the duration of one operation.
///
/// The library never closes or reconnects such a context, and cannot know what its owner has sent
/// before. So an ECHO precedes the first commands, to check that the next replies are theirs. If
/// the operation leaves a reply on its way, the owner would mistake it for the reply to the next
/// command. The destructor then puts the context into hiredis's error state.
class BorrowedConnection final : public Connection {
 public:
  /// Throws Failure if `context` has failed before, or if its owner has commands in flight.
  explicit BorrowedConnection(redisContext& context)
      : BorrowedConnection(context, system::timeouts_of(require_idle(context).fd)) {}

  ~BorrowedConnection() override {
    deliver_last_pushes(*context_);
    if (!usable()) poison(*context_);
    system::set_timeouts(context_->fd, owners_timeouts_);
  }

  /// Returns true if replies to the owner were in the way, or if the server has refused the ECHO.
  [[nodiscard]] bool needs_undo() const noexcept override { return needs_undo_; }

 private:
  /// Replies get the owner's receive timeout, or the default command_timeout if there is none.
  BorrowedConnection(redisContext& context, const system::Timeouts& timeouts)
      : Connection(context, command_timeout_of(timeouts)), owners_timeouts_(timeouts) {
    const auto timeout = system::to_timeout(command_timeout());
    system::set_timeouts(context.fd, {timeout, timeout});
  }

  static redisContext& require_idle(redisContext& context) {
    if (context.err) {
      throw Failure{errc::connection_failed,
                    "the borrowed context has failed before: " + std::string(context.errstr)};
    }
    if (has_owner_commands_in_flight(context)) {
      throw Failure{errc::protocol_error,
                    "the borrowed context has commands of its owner under way"};
    }
    return context;
  }

  [[nodiscard]] static milliseconds command_timeout_of(const system::Timeouts& timeouts) {
    const auto own = system::to_milliseconds(timeouts.front());
    return own > own.zero() ? own : Endpoint{}.command_timeout;
  }

  [[nodiscard]] bool send_if_borrowed(const Commands& commands, Time deadline) override {
    if (std::exchange(has_sent_echo_, true)) {
      send_through_hiredis(*context_, commands.bytes(), deadline);
    } else {
      send_after_echo(commands, deadline);
    }
    return true;
  }

  /// Returns a unique text for ECHO, which no reply to the owner of a borrowed context will equal.
  [[nodiscard]] static std::string unique_echo_marker() {
    const auto ticks = static_cast<std::uint64_t>(Time::clock::now().time_since_epoch().count());
    return "redis_lock:" + std::to_string(mix_bits(ticks)) + std::to_string(mix_bits(~ticks));
  }

  /// Sends `commands`, and makes sure that the next replies belong to them.
  /// Throws Failure otherwise.
  ///
  /// An ECHO with a unique marker precedes the first commands, and the marker must be the first
  /// reply. If the reply is QUEUED, the context is inside MULTI: nothing has run, and nothing will
  /// once the connection is shut down. If replies to the owner come first, or if ECHO is refused,
  /// all remaining replies are read, so that the caller can undo what has run.
  void send_after_echo(const Commands& commands, Time deadline) {
    const auto marker = unique_echo_marker();
    send_through_hiredis(*context_, Commands{}.add({"ECHO", marker}).bytes() + commands.bytes(),
                         deadline);
    const auto read = [&] { return detail::receive(*context_, incoming_, {deadline}); };
    const auto first = read();
    if (first.kind == Reply::Kind::string && first.text == marker) return;
    needs_undo_ = true;
    if (first.kind == Reply::Kind::status && first.text == "QUEUED") {
      throw Failure{errc::protocol_error, "the borrowed context is inside MULTI"};
    }
    const bool is_refused = first.is_error() && mentions_echo(first.text);  // NOPERM, or subscribed
    for (auto reply = first; !is_refused && reply.text != marker;) reply = read();
    for (auto count = commands.size(); count > 0; --count) (void)read();
    mark_all_received();
    if (is_refused) throw failure_of(first);  // all replies were read, so the owner can continue
    mark_unusable();
    throw Failure{errc::protocol_error, "the borrowed context has replies of its owner under way"};
  }

  /// Returns whether the error message `text` contains "echo". The comparison ignores the case of
  /// each letter.
  [[nodiscard]] static bool mentions_echo(std::string_view text) {
    constexpr std::string_view echo{"echo"};
    const auto is_same = [](char one, char other) { return (one | ' ') == other; };
    return std::search(text.begin(), text.end(), echo.begin(), echo.end(), is_same) != text.end();
  }

  const system::Timeouts owners_timeouts_;  // of the socket; the destructor restores them
  bool has_sent_echo_ = false;
  bool needs_undo_ = false;
};

}  // namespace redis_lock::detail
