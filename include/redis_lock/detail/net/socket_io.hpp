#pragma once

// Sends and receives bytes on the socket of a connection, whether the connection is plain or has a
// TlsSession. A borrowed connection on which hiredis runs TLS cannot use these functions.

#include <hiredis/hiredis.h>

#include <array>
#include <cerrno>
#include <cstddef>
#include <string_view>

#include <redis_lock/detail/base/system_socket.hpp>
#include <redis_lock/detail/net/hiredis.hpp>
#include <redis_lock/detail/net/reply_reader.hpp>
#include <redis_lock/detail/net/tls_session.hpp>
#include <redis_lock/detail/protocol/errors.hpp>

namespace redis_lock::detail {

/// The most bytes that one recv() reads.
inline constexpr int read_size = 4096;

/// Reads up to read_size bytes into the buffer of hiredis. If `tls` is not null, that session
/// decrypts the bytes. If `may_block` is true, waits for the first byte. Returns the result of
/// recv(): a number of bytes, 0 if the peer has closed the connection, or -1 with errno set. Throws
/// Failure if hiredis cannot store the bytes.
inline auto recv_into_reader(redisContext& context, TlsSession* tls, bool may_block = false) {
  std::array<char, read_size> bytes;
  const auto count =
      system::recv(context.fd, bytes.data(), bytes.size(), may_block ? 0 : system::no_wait);
  if (count <= 0) return count;
  const std::string_view received{bytes.data(), static_cast<std::size_t>(count)};
  tls ? tls->decrypt(context, received) : feed_reader(context, received);
  return count;
}

/// Reads the bytes that have arrived into the buffer of hiredis. Throws Failure if the connection
/// is closed or broken. If `may_block` is true, waits until bytes or a signal arrive, and throws
/// timed_out at the socket's timeout.
inline void receive_some(redisContext& context, TlsSession* tls, bool may_block = false) {
  const auto count = recv_into_reader(context, tls, may_block);
  const int error = count < 0 ? errno : 0;
  if (error == EAGAIN && may_block) throw reply_timeout_failure();
  const bool has_ended = count <= 0 && error != EAGAIN && error != EINTR;
  if (tls) {
    // A part of a TLS record yields no reply, and the caller would conclude that none has arrived.
    constexpr int reads_for_largest_record = 5;
    auto last = count;
    for (int reads = 1; last == read_size && reads < reads_for_largest_record; ++reads)
      last = recv_into_reader(context, tls);
    if (has_ended && !context.err)
      tls->end(context,
               error ? system::message_of(error) : "TLS: the server closed the connection");
    // The caller first gets the replies that have arrived together with the end of the session.
    if (context.err && (has_ended || !has_unparsed_bytes(context))) throw failure_of(context, 0);
  } else if (has_ended) {
    if (error == 0) throw failure_of_disconnect(context, "Server closed the connection");
    if (error == ECONNRESET) throw failure_of_disconnect(context, system::message_of(error));
    throw failure_of_socket(error);
  }
}

/// Sends as many of `bytes` as the socket accepts without blocking, and returns the others. With
/// TLS, `bytes` must already be encrypted. If the server has disconnected, throws a Failure with
/// the error that the server sent before, or else with the socket's error. `tls` decrypts that
/// error, and is null on a plain connection.
///
/// A write through hiredis needs SIGPIPE blocked, which costs two system calls. So this function
/// calls send() with MSG_NOSIGNAL instead.
[[nodiscard]] inline std::string_view send_some(redisContext& context, TlsSession* tls,
                                                IncomingReply& incoming, std::string_view bytes) {
  if (bytes.empty()) return bytes;
  const auto sent =
      system::send(context.fd, bytes.data(), bytes.size(), system::no_signal | system::no_wait);
  if (sent >= 0) {
    bytes.remove_prefix(static_cast<std::size_t>(sent));
    return bytes;
  }
  const int error = errno;
  if (error == EAGAIN || error == EINTR) return bytes;
  // The server's last error can still be read although sending has failed.
  const bool has_final_error = recv_into_reader(context, tls) > 0 &&
                               take_reply(context, incoming) && precedes_disconnect(incoming);
  throw has_final_error ? failure_of(incoming) : failure_of_socket(error);
}

}  // namespace redis_lock::detail
