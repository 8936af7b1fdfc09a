#pragma once

#include <redis_lock/detail/base/deadline.hpp>

namespace redis_lock::detail {

/// What a driver wants its operation to do next.
///
/// A driver decides what one operation sends, and what the replies mean. AcquisitionDriver and the
/// classes derived from BatchDriver are drivers. A runner, such as AsyncOperation,
/// does the I/O and the retries. It uses these members of the driver:
///
///   begin(connection)                Returns the first step. Is called again on each retry.
///   commands()                       Returns the commands of an `exchange` step.
///   on_replies(connection, replies)  Handles the replies to those commands. Returns the next step.
///   on_pause_end(connection)         Returns the step that follows a `pause` step.
///   on_failure(connection)           Is called while a Failure is being handled. Throws to have
///                                    the operation retried or failed, or returns nothing to end
///                                    it.
///   is_batch                         A constant: true if the operation may use the connection that
///                                    is reserved for renewals, probes and queued releases.
///
/// The functions that return a step may throw Failure.
struct Step {
  enum class Action : unsigned char {
    exchange,  // send commands(), then call on_replies()
    pause,     // sleep for `pause_or_block_time`, then call on_pause_end()
    acquired,  // the operation has finished, and holds a lease that ends at `lease_end`
    done       // the operation has finished, and has acquired nothing
  };
  Action action;
  /// The length of a pause. For an exchange, how long the server may block before it replies.
  milliseconds pause_or_block_time{};
  /// The time at which the acquired lease ends, or `never` if it has no expiry.
  Time lease_end{};
};

}  // namespace redis_lock::detail
