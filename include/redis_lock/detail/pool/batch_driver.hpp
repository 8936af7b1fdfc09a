#pragma once

#include <algorithm>
#include <cstddef>
#include <optional>
#include <vector>

#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/ownership.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/scripts.hpp>
#include <redis_lock/detail/protocol/step.hpp>

namespace redis_lock::detail {

/// Base class of the drivers that send many independent commands in one write, such as renewals,
/// probes and pending releases. A driver supplies the commands of an operation and handles their
/// replies, while its caller does the I/O: see Step.
class BatchDriver : Pinned {
 public:
  /// A batch uses the reserved connection. If a cluster redirects some of its commands to a node
  /// that fails, only the replies to those commands are lost.
  static constexpr bool is_batch = true;

  /// Returns the commands to send for the current `exchange` step.
  [[nodiscard]] const Commands& commands() const noexcept { return commands_; }
  /// Starts an attempt: builds the commands for a connection on which no reply to this driver is
  /// pending, and returns the first step.
  [[nodiscard]] virtual Step begin(Connection& connection) = 0;
  /// Sees the reply to the command at this index as soon as it arrives, even if the attempt fails
  /// later. A command that is resent after NOSCRIPT or ASK gets a second reply.
  virtual void on_reply(std::size_t /*index*/, const Reply& /*reply*/) {}
  /// Handles the replies to commands(), and returns the next step. Throws Failure to fail the
  /// attempt.
  [[nodiscard]] virtual Step on_replies(Connection& connection, const Replies& replies) = 0;
  /// Calls on_replies(), unless the server has refused the text of a script. A user without the
  /// right to EVAL can still call the scripts that another user has loaded. So the batch then
  /// begins again, and this connection sends all further batches by digest.
  [[nodiscard]] Step on_replies_or_repeat(Connection& connection, const Replies& replies) {
    if (scripts_sent_as_text_.empty() || std::ranges::none_of(replies, is_refusal_of_eval))
      return on_replies(connection, replies);
    connection.capabilities().refuses_eval = true;
    return begin(connection);
  }
  /// Returns the step `done`. Exists only for the driver interface: a batch never pauses.
  [[nodiscard]] static Step on_pause_end(Connection&) { return {Step::Action::done}; }
  /// Rethrows the Failure of the connection, so it must be called from the catch block.
  [[noreturn]] static std::optional<Time> on_failure(Connection&) { throw; }

 protected:
  ~BatchDriver() = default;

  /// Removes all commands, before add_to_batch() adds those for `lock_count` locks, which will be
  /// sent on `connection`.
  void begin_batch(Connection& connection, std::size_t lock_count) noexcept {
    commands_.clear();
    scripts_sent_as_text_.clear();
    sends_script_texts_ = lock_count > 1 && !connection.capabilities().refuses_eval;
  }
  /// Appends `call` to the commands. For several locks, the first call of each script is sent as
  /// text, because a restart may have emptied the server's script cache. NOSCRIPT is repaired only
  /// after the last reply of the batch, which an overloaded server may never give in time.
  void add_to_batch(const ScriptCall& call) {
    if (!sends_script_texts_ || std::ranges::contains(scripts_sent_as_text_, call.script))
      return add_call(commands_, call);
    scripts_sent_as_text_.push_back(call.script);
    add_call(commands_, call, SendScript::as_text);
  }

  Commands commands_;

 private:
  bool sends_script_texts_ = false;  // whether the batch sends the first call of a script as text
  std::vector<const Script*> scripts_sent_as_text_;
};

}  // namespace redis_lock::detail
