#pragma once

// The wrappers around hiredis: its handles, its errors, its reply parser, and its lack of
// MSG_NOSIGNAL.

#include <hiredis/hiredis.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <exception>
#include <limits>
#include <memory>
#include <new>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include <redis_lock/detail/base/cancellation.hpp>
#include <redis_lock/detail/base/deadline.hpp>
#include <redis_lock/detail/base/failure.hpp>
#include <redis_lock/detail/base/system.hpp>
#include <redis_lock/detail/base/system_socket.hpp>
#include <redis_lock/detail/net/openssl.hpp>
#include <redis_lock/detail/net/openssl_call.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/limits.hpp>
#include <redis_lock/endpoint.hpp>
#include <redis_lock/error.hpp>
#include <redis_lock/reply.hpp>

namespace redis_lock::detail {

/// The deleter of a Context: frees the hiredis context, and closes its socket.
struct ContextCloser {
  /// The table in which the socket is registered.
  system::OpenSockets* sockets = &system::OpenSockets::of_this_copy();

  void operator()(redisContext* context) const noexcept {
    const PthreadCancelGuard no_cancellation;
    const auto socket = [context] {
      const OpensslCall no_fork;  // hiredis frees the TLS session
      return ::redisFreeKeepFd(context);
    }();
    sockets->close(socket);
  }
};
using Context = std::unique_ptr<redisContext, ContextCloser>;

/// Returns true if the context uses a plain socket, and false if it uses TLS.
[[nodiscard]] inline bool is_plain(const redisContext& context) {
#if HIREDIS_MAJOR >= 1
  return context.privctx == nullptr;
#else
  (void)context;
  return true;
#endif
}

/// Returns the failure, with the message `text`, for a connection that the server has closed. Adds
/// a hint about TLS if nothing was ever received over plain TCP, because a server that expects TLS
/// disconnects without a reply when it reads a plain command.
[[nodiscard]] inline Failure failure_of_disconnect(const redisContext& context, std::string text) {
  if (is_plain(context) && system::is_tcp(context.fd)) {
    auto* const buffer = context.reader->buf;  // has no capacity until something has been received
    if (buffer && ::sdslen(buffer) + ::sdsavail(buffer) == 0)
      text += " (if it expects TLS on this port, use rediss://)";
  }
  return {errc::connection_failed, text, Failure::Kind::transient};
}

/// Returns the transient timed_out failure for an overdue reply.
[[nodiscard]] inline Failure reply_timeout_failure() {
  return {errc::timed_out, "no answer within the timeout", Failure::Kind::transient};
}

/// Returns whether the errno `error` means that a socket's timeout has expired. Uses an array
/// because a compiler warns about comparing with both constants where they are equal.
[[nodiscard]] inline bool is_timeout(int error) noexcept {
  const std::array both{EAGAIN, EWOULDBLOCK};
  return std::find(both.begin(), both.end(), error) != both.end();
}

/// Returns the Failure for the error state of `context` after a hiredis call has failed. `error` is
/// the value of errno after that call. Malformed data or a lack of memory gives a final
/// protocol_error. A timeout gives a transient timed_out, and anything else a transient
/// connection_failed.
[[nodiscard]] inline Failure failure_of(const redisContext& context, int error) {
  const std::string text = context.errstr;
  switch (context.err) {
    case REDIS_ERR_IO:
      if (is_timeout(error)) return reply_timeout_failure();
      if (error == ECONNRESET) return failure_of_disconnect(context, text);
      break;
    case REDIS_ERR_EOF: return failure_of_disconnect(context, text);
#ifdef REDIS_ERR_TIMEOUT
    case REDIS_ERR_TIMEOUT: return reply_timeout_failure();  // on Windows
#endif
    case REDIS_ERR_PROTOCOL:
      if (text.find(R"("\x15")") != text.npos) {  // the first byte of a TLS alert
        return {errc::protocol_error, "the server speaks TLS on this port: use rediss://"};
      }
      return {errc::protocol_error, text};
    case REDIS_ERR_OOM: return {errc::protocol_error, text};
    default: break;
  }
  return {errc::connection_failed, text, Failure::Kind::transient};
}

/// Returns the Failure for a TLS error. It is final if the peer refuses something, such as our
/// certificate, because a retry would be refused too. Otherwise it is transient.
[[nodiscard]] inline Failure failure_of(const OpensslError& error) {
  if (error.hung_up) {
    return {errc::connection_failed, "TLS: the server closed the connection",
            Failure::Kind::transient};
  }
  if (!error.from_peer) {
    return {errc::connection_failed, "TLS: " + error.text, Failure::Kind::transient};
  }
  return {errc::connection_failed, "TLS: refused by the server: " + error.text};
}

/// Returns the Failure for the errno of a socket call. It is final if permission is denied, which a
/// retry would not change. Otherwise it is transient.
[[nodiscard]] inline Failure failure_of_socket(int error) {
  const bool is_forbidden = error == EACCES || error == EPERM;
  return {errc::connection_failed, system::message_of(error),
          is_forbidden ? Failure::Kind::final : Failure::Kind::transient};
}

/// Blocks until one of the sockets is ready, and returns true. Returns false if `time` elapses or a
/// signal arrives first. Throws Failure if poll(2) fails, as it does in a process whose descriptor
/// limit is zero.
[[nodiscard]] inline bool poll(pollfd* sockets, std::size_t count, milliseconds time) {
  const auto most = milliseconds{std::numeric_limits<int>::max()};
  const int found = system::poll(sockets, count, static_cast<int>(std::min(time, most).count()));
  if (found < 0 && errno != EINTR) throw failure_of_socket(errno);
  return found > 0;
}

/// Blocks until `socket` is ready for `events`, and returns true. Returns false if `time` is
/// reached or `cancellation` is requested first. `cancellation` may be null. Throws Failure if
/// poll(2) fails.
[[nodiscard]] inline bool wait_until_ready(system::Socket socket, short events, Time time,
                                           Cancellation* cancellation = nullptr) {
  constexpr milliseconds poll_interval{20};
  const auto wake_up = cancellation ? cancellation->descriptor() : system::no_socket;
  for (;;) {
    auto left = time_until(time, Time::clock::now());
    if (left <= milliseconds::zero() || (cancellation && cancellation->requested())) return false;
    if (cancellation && wake_up == system::no_socket) left = std::min(left, poll_interval);
    std::array<pollfd, 2> polled{{{socket, events, 0}, {wake_up, POLLIN, 0}}};
    const std::size_t count = wake_up == system::no_socket ? 1 : 2;
    if (poll(polled.data(), count, left) && polled[0].revents != 0) return true;
  }
}

/// Runs `call()`, a hiredis function that may write to the socket, with SIGPIPE blocked. With TLS,
/// even a read may write. Throws Failure if the function fails.
template <class Call>
void call_hiredis(redisContext& context, const Call& call) {
  const SigpipeBlock sigpipe;
  // Do not hold off fork() for a borrowed context, which blocks inside OpenSSL until the server
  // replies.
  std::optional<OpensslCall> no_fork;
  if ((context.flags & REDIS_BLOCK) == 0) no_fork.emplace();
  clear_openssl_errors();
  errno = 0;
  const int result = call();
  const int error = errno;
  if (result == REDIS_OK && is_plain(context)) return;
  sigpipe.discard_pending();
  if (result == REDIS_OK) return;
  const auto complaint = take_openssl_error();
  throw complaint.text.empty() ? failure_of(context, error) : failure_of(complaint);
}

/// Appends `bytes` to the output buffer of hiredis, which may write them through TLS. Sends
/// nothing.
inline void append_to_hiredis(redisContext& context, std::string_view bytes) {
  if (::redisAppendFormattedCommand(&context, bytes.data(), bytes.size()) != REDIS_OK)
    throw failure_of(context, 0);
}
/// Writes as much of the output buffer of hiredis as the socket accepts. Returns whether the buffer
/// is now empty. Throws Failure.
inline bool flush_hiredis(redisContext& context) {
  int done = 0;
  call_hiredis(context, [&] { return ::redisBufferWrite(&context, &done); });
  return done != 0;
}
/// Sends all the bytes through hiredis. Throws timed_out at the deadline.
inline void send_through_hiredis(redisContext& context, std::string_view bytes, Time deadline) {
  append_to_hiredis(context, bytes);
  while (!flush_hiredis(context)) {
    if (!wait_until_ready(context.fd, POLLOUT, deadline)) throw reply_timeout_failure();
  }
}

/// The reply that a connection is reading, which may take several reads.
struct IncomingReply : Reply {
  /// Bytes of memory that the reply may take. A server that sends more is broken.
  std::size_t limit = size_limit::reply;
  /// Bytes of memory that the elements of an incomplete array take so far.
  std::size_t elements_size = 0;
  /// True if a string has made the buffer of hiredis grow beyond its usual size.
  bool has_grown_buffer = false;
  /// True if parsing has failed because arrays are nested deeper than size_limit::reply_depth.
  bool is_too_deep = false;
};

/// The callbacks with which the hiredis parser builds a Reply directly in an IncomingReply. The
/// default callbacks of hiredis would allocate a redisReply for every reply and every array
/// element. That costs about a tenth of the instructions of a lock and an unlock.
struct ReplyBuilder {
  /// Returns the Reply to fill with the next parsed part: a new element of its array, or the
  /// top-level reply. `text_size` is the length of the part's text, which counts towards the size
  /// limit.
  [[nodiscard]] static Reply& new_reply(const redisReadTask& task, std::size_t text_size) {
    auto& incoming = *static_cast<IncomingReply*>(task.privdata);
    if (task.parent) {
      incoming.elements_size += sizeof(Reply) + text_size;
      return static_cast<Reply*>(task.parent->obj)->elements.emplace_back();
    }
    incoming.text.clear();
    incoming.elements.clear();
    return incoming;
  }

  /// Stores one parsed part, and returns its address. If memory runs out, returns null, which
  /// hiredis reports as an error.
  static void* build(const redisReadTask* task, Reply::Kind kind, std::string_view text = {},
                     long long integer = 0) noexcept try {
    auto& reply = new_reply(*task, text.size());
    reply.kind = kind;
    if (!text.empty()) reply.text = text;
    reply.integer = integer;
    return &reply;
  } catch (const std::exception&) {
    return nullptr;
  }

  /// The hiredis callback for a status, a bulk string or an error. Stores any other type of text as
  /// Reply::Kind::other. Returns the address of the Reply, or null if memory runs out.
  static void* string(const redisReadTask* task, char* text, std::size_t size) noexcept {
    // hiredis computes lengths in an unsigned long. Where that has 32 bits, a length this large
    // overflows, and `text` does not really have that many bytes.
    if (size > std::numeric_limits<unsigned long>::max() - 64)
      return build(task, Reply::Kind::other);
    switch (task->type) {
      case REDIS_REPLY_STATUS: return build(task, Reply::Kind::status, {text, size});
      case REDIS_REPLY_STRING: return build(task, Reply::Kind::string, {text, size});
      case REDIS_REPLY_ERROR: return build(task, Reply::Kind::error, {text, size});
      default: return build(task, Reply::Kind::other);
    }
  }
  /// The hiredis callback for the start of an aggregate, whose elements are parsed afterwards.
  /// Stores a RESP3 aggregate that is not an array, such as a map, as Reply::Kind::other. Returns
  /// the address of the Reply, or null if memory runs out or the aggregate is nested too deeply.
  template <class Count>  // the type of the count depends on the hiredis version
  static void* array(const redisReadTask* task, Count) noexcept {
    int depth = 0;
    for (const auto* level = task; level; level = level->parent) ++depth;
    if (depth > size_limit::reply_depth) {
      static_cast<IncomingReply*>(task->privdata)->is_too_deep = true;
      return nullptr;
    }
    const bool is_array = task->type == REDIS_REPLY_ARRAY;
    return build(task, is_array ? Reply::Kind::array : Reply::Kind::other);
  }

  /// The hiredis callback for an integer. Stores `value`, and returns the address of its Reply, or
  /// null if memory runs out.
  static void* integer(const redisReadTask* task, long long value) noexcept {
    return build(task, Reply::Kind::integer, {}, value);
  }

  /// The hiredis callback for a nil reply. Stores it, and returns the address of its Reply, or null
  /// if memory runs out.
  static void* nil(const redisReadTask* task) noexcept { return build(task, Reply::Kind::nil); }
  /// The hiredis callback for a value that the library never uses. Stores only Reply::Kind::other.
  /// Returns the address of the Reply, or null if memory runs out.
  template <class... Value>  // a double or a boolean of RESP3
  static void* other(const redisReadTask* task, Value...) noexcept {
    return build(task, Reply::Kind::other);
  }
  /// The hiredis callback that frees a reply. Does nothing, because the IncomingReply owns all
  /// parts.
  static void free_nothing(void*) noexcept {}

#if HIREDIS_MAJOR >= 1
  static inline redisReplyObjectFunctions functions{string, array, integer,     other,
                                                    nil,    other, free_nothing};
#else
  static inline redisReplyObjectFunctions functions{string, array, integer, nil, free_nothing};
#endif
};

#ifdef REDIS_REPLY_PUSH
/// Returns whether the next item in the read buffer is a RESP3 push message, perhaps a partly
/// parsed one. Such messages belong to the owner of a borrowed context, who may use client-side
/// caching.
[[nodiscard]] inline bool is_at_push(const redisContext& context) {
  const auto& reader = *context.reader;
  if (reader.ridx >= 0 && reader.task[0]->type >= 0)
    return reader.task[0]->type == REDIS_REPLY_PUSH;
  return reader.pos < reader.len && reader.buf[reader.pos] == '>';
}
/// Passes the push messages at the front of the read buffer to the owner's push_cb, as hiredis
/// does, or discards them if there is no callback. Returns true once the buffer no longer begins
/// with a push message, and false if the last one is incomplete. Throws Failure.
inline bool deliver_pushes(redisContext& context) {
  while (is_at_push(context)) {
    void* message = nullptr;
    if (::redisGetReplyFromReader(&context, &message) != REDIS_OK) throw failure_of(context, 0);
    if (!message) return false;
    if (context.push_cb) {
      context.push_cb(context.privdata, message);
    } else {
      ::freeReplyObject(message);
    }
  }
  return true;
}
/// Delivers the push messages that follow the library's last reply. If the owner has no push_cb,
/// they stay in the buffer, and the owner reads them like replies.
inline void deliver_last_pushes(redisContext& context) noexcept try {
  if (context.push_cb && !context.err) (void)deliver_pushes(context);
} catch (const Failure&) {  // the owner finds the error in context.err
}
#else  // hiredis 0.14 does not support RESP3
/// Returns false, because this version of hiredis has no push messages.
[[nodiscard]] constexpr bool is_at_push(const redisContext&) noexcept { return false; }

/// Does nothing and returns true, because this version of hiredis has no push messages.
constexpr bool deliver_pushes(redisContext&) noexcept { return true; }

/// Does nothing, because this version of hiredis has no push messages.
constexpr void deliver_last_pushes(redisContext&) noexcept {}
#endif

/// Returns how many bytes the buffer of hiredis needs for the incomplete part of a reply. That is
/// the announced length if the part is a string, and otherwise what has arrived so far.
[[nodiscard]] inline std::uint64_t pending_size(const redisReader& reader) noexcept {
  std::uint64_t announced = 0;
  if (reader.ridx >= 0) {
#if HIREDIS_MAJOR >= 1
    const auto& task = *reader.task[reader.ridx];
#else
    const auto& task = reader.rstack[reader.ridx];
#endif
    if (task.type == REDIS_REPLY_STRING)
      (void)std::from_chars(reader.buf + reader.pos, reader.buf + reader.len, announced);
  }
  return std::max<std::uint64_t>(announced, reader.len - reader.pos);
}

[[nodiscard]] inline Failure reply_too_deep() {
  return {errc::protocol_error, "the reply is nested deeper than the limit of " +
                                    std::to_string(size_limit::reply_depth) + " levels"};
}

/// Throws Failure if an incomplete reply exceeds its limit. Without a limit, a server that never
/// ends its reply to a BLPOP could fill the memory for as long as the wait lasts.
inline void check_size(const redisReader& reader, IncomingReply& incoming) {
  // A push message is not built by the ReplyBuilder, but hiredis also frees it recursively.
  if (reader.ridx > size_limit::reply_depth) throw reply_too_deep();
  const auto pending = pending_size(reader);
  if (pending > REDIS_READER_MAX_BUF) incoming.has_grown_buffer = true;
  if (pending <= incoming.limit && incoming.elements_size <= incoming.limit - pending) return;
  throw Failure{errc::protocol_error, "the reply is larger than the limit of " +
                                          std::to_string(incoming.limit >> 20) + " MiB"};
}

/// Frees the memory of a buffer that has no unread bytes. hiredis does that only when it is fed
/// again, which on an idle connection may be a minute later. So this feeds one byte, and skips it.
inline void shrink_buffer(redisReader& reader) {
  ::sdssetlen(reader.buf, 0);
  reader.pos = reader.len = 0;
  if (::redisReaderFeed(&reader, "\n", 1) != REDIS_OK) throw std::bad_alloc{};
  reader.pos = reader.len;
}

/// Parses the next reply from the read buffer of hiredis into `incoming`. Returns true if the reply
/// is complete. Does not read from the socket. Returns false if the reply is incomplete: then pass
/// the same `incoming` again after the next read. Throws Failure if the reply is malformed or too
/// large.
///
/// The parser of hiredis (redisReader) builds replies through callbacks. This function installs the
/// library's callbacks only while it runs, and leaves no pointer to `incoming` as the parser's
/// reply. So neither the owner of a borrowed context nor redisFree() can mistake a Reply for a
/// redisReply.
[[nodiscard]] inline bool take_reply(redisContext& context, IncomingReply& incoming) {
  auto& reader = *context.reader;
  if (!deliver_pushes(context)) {
    check_size(reader, incoming);
    return false;
  }
  if (reader.pos == reader.len && !reader.err) return false;
  auto* const functions_before = std::exchange(reader.fn, &ReplyBuilder::functions);
  auto* const data_before = std::exchange(reader.privdata, &incoming);
  if (reader.ridx > 0) reader.reply = &incoming;  // an earlier call began this array
  void* parsed = nullptr;
  const int result = ::redisGetReplyFromReader(&context, &parsed);
  reader.fn = functions_before;
  reader.privdata = data_before;
  reader.reply = nullptr;
  if (result != REDIS_OK) {
    if (std::exchange(incoming.is_too_deep, false)) throw reply_too_deep();
    if (context.err == REDIS_ERR_OOM) throw std::bad_alloc{};
    throw failure_of(context, 0);
  }
  if (!parsed) {
    check_size(reader, incoming);
    return false;
  }
  incoming.elements_size = 0;
  if (incoming.has_grown_buffer && reader.pos == reader.len) {
    incoming.has_grown_buffer = false;
    shrink_buffer(reader);
  }
  return true;
}

/// Reads up to 4096 bytes from a socket without TLS into the buffer of hiredis, without blocking.
/// Returns the result of recv(): the number of bytes, 0 if the peer has closed the connection, or
/// -1 with errno set. Throws Failure if hiredis cannot store the bytes.
inline auto recv_into_reader(redisContext& context) {
  std::array<char, 4096> bytes;
  const auto count = system::recv(context.fd, bytes.data(), bytes.size(), system::no_wait);
  const bool has_data = count > 0;
  if (has_data &&
      ::redisReaderFeed(context.reader, bytes.data(), static_cast<std::size_t>(count)) != REDIS_OK)
    throw Failure{errc::protocol_error, context.reader->errstr};
  return count;
}

/// Returns whether the peer has closed this idle connection, or has sent unsolicited bytes. Does
/// not block, and consumes nothing.
[[nodiscard]] inline bool has_input_or_end(const redisContext& context) noexcept {
  const PthreadCancelGuard no_cancellation;
  char byte = 0;
  return system::recv(context.fd, &byte, 1, MSG_PEEK | system::no_wait) >= 0 || (errno != EAGAIN);
}

/// Reads once from the socket through hiredis. Blocks if the socket is in blocking mode. Throws
/// Failure.
inline void read_by_hiredis(redisContext& context) {
  if (!is_plain(context)) return call_hiredis(context, [&] { return ::redisBufferRead(&context); });
  errno = 0;
  if (::redisBufferRead(&context) != REDIS_OK) throw failure_of(context, errno);
}

/// Reads the bytes that have arrived on a connection that the library owns, without blocking.
/// Returns whether any arrived; with TLS, always returns false. Throws Failure if the connection is
/// closed or broken.
inline bool receive_some(redisContext& context) {
  if (!is_plain(context)) {
    read_by_hiredis(context);
    return false;
  }
  const auto count = recv_into_reader(context);
  if (count == 0) {
    throw failure_of_disconnect(context, "Server closed the connection");
  }
  if (count < 0 && errno == ECONNRESET)
    throw failure_of_disconnect(context, system::message_of(ECONNRESET));
  if (count < 0 && errno != EAGAIN && errno != EINTR) throw failure_of_socket(errno);
  return count > 0;
}

/// Returns whether the read buffer holds unparsed bytes other than a push message. If no reply is
/// pending, the peer has then sent more than was requested.
[[nodiscard]] inline bool has_unparsed_bytes(const redisContext& context) {
  return context.reader->pos < context.reader->len && !is_at_push(context);
}

/// Returns whether the owner of a borrowed context has unsent commands or unread replies in its
/// buffers. The library would mistake those replies for its own.
[[nodiscard]] inline bool has_owner_commands_in_flight(const redisContext& context) {
  const bool is_reading = context.reader->ridx >= 0 && !is_at_push(context);  // partly parsed
  return ::sdslen(context.obuf) > 0 || has_unparsed_bytes(context) || is_reading;
}

/// Shuts down a borrowed context that has pending replies, and puts it into hiredis's error state.
/// Otherwise its owner would mistake a late reply for the reply to the next command.
inline void poison(redisContext& context) noexcept {
  const PthreadCancelGuard no_cancellation;
  if (!context.err) {
    const SigpipeBlock sigpipe;  // TLS may still write to the closed connection
    system::shut_down(context.fd);
    while (::redisBufferRead(&context) == REDIS_OK) {
    }
    sigpipe.discard_pending();
    clear_openssl_errors();
  }
  // Fail the reader too. Otherwise hiredis would still return the replies that it has buffered, or
  // continue one that the library has partly parsed.
  auto& reader = *context.reader;
  reader.err = context.err;
  std::copy_n(context.errstr, sizeof reader.errstr, reader.errstr);
}

/// Returns the name of a borrowed context for error messages, with its server if hiredis knows it.
[[nodiscard]] inline std::string text_of(const redisContext& context) {
  std::string text = "borrowed context";
  if (context.unix_sock.path) return text + " to " + context.unix_sock.path;
  if (!context.tcp.host) return text;
  return text + " to " +
         text_of(Address{context.tcp.host, static_cast<std::uint16_t>(context.tcp.port)});
}

}  // namespace redis_lock::detail
