// The library against a server that answers whatever it likes: errors, other types, nested arrays,
// huge lengths, half replies; and then hangs up, or says no more. Nothing but Failure or Error
// comes out, in time, and without the password.
//
// The first byte of an input says what is asked of the library (see conversations); the rest is
// what the server says, whatever it is asked: see ScriptedServer.

#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include <fcntl.h>

#include <redis_lock/detail/client/deferred_unlock.hpp>
#include <redis_lock/detail/client/keyspace.hpp>
#include <redis_lock/detail/lock/acquisition_driver.hpp>
#include <redis_lock/detail/lock/event_dispatcher.hpp>
#include <redis_lock/detail/lock/lease.hpp>
#include <redis_lock/detail/net/borrowed_connection.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/net/reply_reader.hpp>
#include <redis_lock/detail/pool/connector.hpp>
#include <redis_lock/detail/pool/operation_runner.hpp>
#include <redis_lock/detail/pool/release_outbox.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/reset.hpp>
#include <redis_lock/redis_lock.hpp>

#include "check.hpp"
#include "scripted_server.hpp"
#include "support/no_lock_analysis.hpp"

namespace redis_lock_test {
namespace {

using namespace redis_lock::detail;
using namespace std::chrono_literals;
using redis_lock::Cache;
using redis_lock::Client;
using redis_lock::Endpoint;
using redis_lock::Error;
using redis_lock::Lock;
using redis_lock::Options;

constexpr std::string_view password = "s3cr3t", id = "me";

/// Goes on only while somebody waits for the server.
struct FakeClock {
  static Time now() { return time; }
  static inline Time time{};
};

/// Nothing in it waits in vain: the server has said all it will say, and there is no retrying.
Endpoint endpoint_of_the_server() {
  Endpoint endpoint;
  endpoint.unix_socket = "/scripted";
  endpoint.retry_for = 0ms;
  return endpoint;
}

Endpoint endpoint_with_setup() {
  auto endpoint = endpoint_of_the_server();
  endpoint.username = "ann";
  endpoint.password = password;
  endpoint.database = 3;
  endpoint.client_name = "web";
  return endpoint;
}

/// Does what may fail. Another exception than these ends the program.
template <class Work>
void attempt(Work&& work) {
  try {
    work();
  } catch (const Failure&) {
  } catch (const Error&) {
  }
}

/// A connection of hiredis, for the library to borrow. That of a stalling server times out at once.
Context context_of(const ScriptedServer& server) {
  Context context{::redisConnectUnix("/scripted")};
  if (context->err) return nullptr;
  if (server.stalls) ::fcntl(context->fd, F_SETFL, O_NONBLOCK);
  return context;
}

/// What the owner of a borrowed connection counts on.
void check_returned(const redisContext& context) {
  check(context.err != 0 || !has_unparsed_bytes(context),
        "a borrowed connection has no unread replies, or has failed");
}

/// Waits for nothing: the fake clock goes on in its place.
struct Link {
  Connection& connection;
  [[nodiscard]] ServerCapabilities& capabilities() const { return connection.capabilities(); }
  [[nodiscard]] const redis_lock::Address& server() const { return connection.server(); }
  [[nodiscard]] static bool take_was_redirected() { return false; }
  static void set_progress(redis_lock::detail::Progress) {}
  [[nodiscard]] static bool needs_undo() { return false; }
  void recycle_reply_buffer(Replies&&) const {}
  [[nodiscard]] Replies exchange(const Commands& commands, milliseconds wait = 0ms) const {
    FakeClock::time += wait;
    return connection.exchange(commands);
  }
  static void pause(milliseconds time) { FakeClock::time += time; }
  [[nodiscard]] static bool cancelled() { return false; }
  [[nodiscard]] static bool is_slow_to_cancel() { return false; }
  static void record_round_trip(Time) {}
};

/// One acquisition, on one connection after another as each fails.
void acquire(ScriptedServer& server, std::string_view words, const Keys& keys,
             milliseconds expire) {
  FakeClock::time = Time{} + 1000h;
  Commands commands;
  Acquisition acquisition{commands,        keys, id, expire, "1000", FakeClock::time + 30s,
                          FakeClock::now()};
  bool over = false;
  while (!over && server.listens()) {
    const auto context = context_of(server);
    attempt([&] {
      BorrowedConnection connection{*context};
      Link link{connection};
      const auto next_id = [&] { return std::string_view{id}; };
      const auto lease_end =
          AcquisitionDriver<FakeClock, decltype(next_id)>{acquisition, next_id}(link);
      over = true;
      if (!lease_end) return;
      check(FakeClock::time < *lease_end, "no lease is granted that is over");
      const bool fenced = !keys.fence.empty();
      check(fenced == (acquisition.fencing_token() != 0), "a fence gives a token");
      const auto grant = keys.kind != Keys::Kind::lock ? ":1\r\n" : fenced ? ":" : "+OK\r\n";
      check(words.find(grant) != words.npos || words.find(id) != words.npos,
            "nothing is granted that the server has not granted");
    });
    check_returned(*context);
  }
}

using Conversation = std::function<void(ScriptedServer&, std::string_view words)>;

/// One acquisition with these keys.
Conversation acquiring(const Keys& keys, milliseconds expire = 600ms) {
  return
      [=](ScriptedServer& server, std::string_view words) { acquire(server, words, keys, expire); };
}

/// Every command of the protocol by itself, on one borrowed connection.
void ask(ScriptedServer& server, std::string_view) {
  const auto context = context_of(server);
  const Keys keys{"lock:n", "lock-signal:n"};
  attempt([&] {
    BorrowedConnection connection{*context};
    attempt([&] { (void)scan(connection, "lock:", "0"); });
    attempt([&] {
      const auto reply = evaluate(connection, extend_call(keys, id, "1000"));
      (void)refuses_extension(reply, keys);
      (void)script_result_of(reply);
    });
    attempt([&] { (void)owner(connection, keys.lock); });
    for (const auto& each : {keys, keys_of("n", {}, Keys::Kind::writing)}) {
      attempt(
          [&] { (void)reset_holders(connection, each, list_holders(connection, each), "1000"); });
    }
  });
  check_returned(*context);
}

/// The members of a Lock over a borrowed connection.
void use_borrowed_lock(ScriptedServer& server, std::string_view) {
  const auto context = context_of(server);
  {
    Lock lock{context.get(), "n", std::chrono::seconds{30}};
    attempt([&] {
      const bool acquired = lock.try_lock();
      check(acquired == lock.owns_lock(), "what is acquired is owned");
    });
    attempt([&] { lock.extend(); });
    attempt([&] { (void)lock.locked(); });
    attempt([&] { lock.guarded_eval("return ARGV[1]", {"key"}, {"value"}); });
    attempt([&] { lock.guarded_set("key", "value", 1s); });
    attempt([&] { lock.reset(); });
    lock.unlock();
    check(!lock.owns_lock(), "nothing is owned after unlock()");
    attempt([&] { (void)lock.try_lock(); });
  }
  check_returned(*context);
}

/// The greeting of new connections.
void greet(ScriptedServer& server, std::string_view) {
  const auto connector =
      std::make_shared<Connector>(endpoint_with_setup(), std::make_shared<Counters>());
  while (server.listens()) {
    try {
      const auto connection = connector->connect(0, never);
    } catch (const Failure& fault) {
      const std::string_view text = fault.what();
      check(text.find(password) == text.npos, "no error shows the password");
    }
  }
}

/// Releases whose replies are read later.
void defer(ScriptedServer&, std::string_view) {
  const auto endpoint = endpoint_of_the_server();
  const auto keys = std::make_shared<const Keys>(Keys{"lock:n", "lock-signal:n"});
  const auto counters = std::make_shared<Counters>();
  std::uint64_t sent = 0, failed = 0;
  auto options = Options::without_renewal();
  options.on_error = [&](const Error&) { ++failed; };
  const auto dispatcher = std::make_shared<EventDispatcher>(counters, "n", options);
  {
    const auto loop = std::make_shared<Loop>();
    loop->stop();  // so that only this thread talks to the server
    std::optional<ReleaseOutbox> outbox;
    OperationRunner runner{
        endpoint, counters, {[&](ReleaseList all) { outbox->send_later(std::move(all)); }}};
    outbox.emplace(runner, *loop);
    const auto work = [&](Connection& connection) { return owner(connection, keys->lock); };
    for (int i = 0; i < 3; ++i) {
      attempt([&] { (void)runner.perform({0ms}, work); });
      for (int j = 0; j < 2; ++j) {
        const auto lease = std::make_shared<Lease>(0ms);
        lease->keys = keys;
        lease->id = id;
        lease->dispatcher = dispatcher;
        lease->held_since = Time::clock::now();
        const auto release = [&] { return std::make_unique<BackgroundRelease>(lease); };
        if (outbox->try_send_now(keys->lock, release)) ++sent;
      }
    }
    outbox->flush({});
  }
  const auto stats = counters->snapshot();
  check(failed == stats.lost + stats.abandoned, "no release fails twice");
  check(stats.released + failed == sent, "each release ends once");
}

/// All that there is for a Client.
void use_client(ScriptedServer&, std::string_view) {
  const Client client{endpoint_with_setup()};
  attempt([&] { redis_lock::reset_all(client); });
  Cache cache{client};
  attempt([&] { (void)cache.get("key"); });
  attempt([&] { cache.set("key", "value", 1s); });
  attempt([&] {
    auto value_lock = cache.lock("key", Options::without_renewal());
    if (value_lock.try_lock()) (void)cache.erase(value_lock);
  });
  auto options = Options::without_renewal();
  options.fencing = true;
  Lock lock{client, "n", options};
  attempt([&] { check(!lock.try_lock() || lock.fencing_token() != 0, "a fence gives a token"); });
  attempt([&] { lock.extend(); });
  attempt([&] { lock.guarded_eval("return 1"); });
  attempt([&] { (void)lock.owner(); });
}

void fuzz(char which, std::string_view words) {
  static const std::array<Conversation, 11> conversations{
      acquiring({"lock:n", "lock-signal:n"}),                                       // a
      acquiring({"lock:n", "lock-signal:n"}, milliseconds::max()),                  // b
      acquiring({"lock:n", "lock-signal:n", "lock-fence:n"}),                       // c
      acquiring({"lock:n", "lock-signal:n", "lock-fence:n"}, milliseconds::max()),  // d
      ask,                                                                          // e
      use_borrowed_lock,                                                            // f
      greet,                                                                        // g
      defer,                                                                        // h
      use_client,                                                                   // i
      acquiring({"g", "s", "f", Keys::Kind::writing, "r", "d"}),                    // j
      acquiring({"r", "s", {}, Keys::Kind::reading, "g", "d", "99"})};              // k
  // 'A' to 'F': the same, with a server that stalls in the place of closing.
  const bool stalls = which >= 'A' && which <= 'F';
  const auto number = static_cast<unsigned char>(which - (stalls ? 'A' : 'a'));
  ScriptedServer server{words};
  server.stalls = stalls;
  conversations[number % conversations.size()](server, words);
}

}  // namespace
}  // namespace redis_lock_test

extern "C" {
const char* __asan_default_options();  // NOLINT: the name is the sanitizer's

/// hiredis allocates an array of the length that the server tells it (hiredis 0.14 of any, 1.x of
/// up to 2^32 elements). That fails here, as it would somewhere; operator new still ends the
/// program.
const char* __asan_default_options() {  // NOLINT
  return "allocator_may_return_null=1:max_allocation_size_mb=24";
}

int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  if (size == 0) return 0;
  const std::string_view input{reinterpret_cast<const char*>(data), size};
  redis_lock_test::fuzz(input.front(), input.substr(1));
  return 0;
}
}
