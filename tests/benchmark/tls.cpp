/// Measures the library over TLS:
///
/// - the time of one lock() and unlock() without contention, relative to the floor;
/// - the time until 1,000 waiters are blocked again after the server has closed their connections,
///   relative to 1,000 raw connections;
/// - the memory for each of those waiters.
///
/// The program fails if a waiter gets an error.

#include <sys/resource.h>
#include <unistd.h>

#include <cstdlib>
#include <fstream>
#include <future>
#include <iostream>
#include <optional>

#include <redis_lock/lock.hpp>

#include "baseline.hpp"
#include "baseline_tls.hpp"
#include "measure.hpp"
#include "support/certificates.hpp"
#include "support/no_lock_analysis.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::Client;
using redis_lock::Endpoint;
using redis_lock::Lock;
using redis_lock_test::ServerTls;

constexpr std::size_t waiter_count = 1000;  // docs/performance.md states this value

/// A Redis with TLS, on another core than the calling thread.
class TlsServer {
 public:
  explicit TlsServer(const ServerTls& tls)
      : server_(Transport::tls, tls.arguments()), endpoint_(server_.endpoint()) {
    endpoint_.tls->ca_file = tls.ca_file;
    pin_to_separate_cores(server_);
  }

  [[nodiscard]] const Endpoint& endpoint() const { return endpoint_; }
  [[nodiscard]] Endpoint plain_endpoint() const { return server_.without_tls(); }
  /// Returns the benchmark's own connection, which does not use TLS.
  [[nodiscard]] redis_lock_test::Redis& redis() { return redis_; }

  /// Closes all connections except the benchmark's own.
  void close_connections() { redis_.say("CLIENT KILL TYPE normal"); }

  /// Waits until `count` connections are blocked. Calls `meanwhile()` every few milliseconds.
  void await_blocked(std::size_t count, const std::function<void()>& meanwhile = [] {}) {
    const auto give_up_at = Clock::now() + 60s;
    while (blocked() < count) {
      if (Clock::now() > give_up_at) throw std::runtime_error("the waiters do not block");
      meanwhile();
      std::this_thread::sleep_for(5ms);
    }
  }

 private:
  /// Uses only the section "clients" of INFO, because the other sections cost the server more time.
  [[nodiscard]] std::size_t blocked() {
    const auto info = redis_.command("INFO", "clients").text;
    return std::stoul(redis_lock_test::field_of(info, "blocked_clients"));
  }

  const RedisServer server_;
  Endpoint endpoint_;
  redis_lock_test::Redis redis_{server_.without_tls()};
};

[[nodiscard]] std::string name_of_lock(std::size_t index) { return "job" + std::to_string(index); }

/// Threads that share a Client with default timeouts. Each thread waits in lock() for its own lock.
class Waiters {
 public:
  explicit Waiters(const ServerTls& tls) : server_(tls) {}
  Waiters(const Waiters&) = delete;
  Waiters& operator=(const Waiters&) = delete;
  /// Frees the locks, so that the threads end.
  ~Waiters() {  // NOLINT(bugprone-exception-escape): a failure must end the benchmark
    const Client plain{redis_lock_test::uri_of(server_.plain_endpoint(), "command_timeout=20s")};
    for (std::size_t i = 0; i < threads_.size(); ++i) (void)Lock{plain, name_of_lock(i)}.reset();
  }

  /// Starts the waiters one after another. Connections that open together share their OpenSSL
  /// context, so a burst would need less memory.
  void start() {
    while (threads_.size() < waiter_count) {
      const auto name = name_of_lock(threads_.size());
      server_.redis().command("SET", "lock:" + name, "holder", "PX", 3'600'000);
      threads_.push_back(std::async(std::launch::async, [this, name] { wait_for(name); }));
      await_all();
    }
  }

  void reconnect() {
    server_.close_connections();
    await_all();
  }

 private:
  void wait_for(const std::string& name) {
    try {
      Lock lock{client_, name};
      cycle(lock);
    } catch (const redis_lock::Error& error) {
      if (!has_failed_.exchange(true)) std::cerr << error.what() << '\n';
    }
  }

  void await_all() {
    server_.await_blocked(threads_.size(), [this] {
      if (has_failed_) throw std::runtime_error("a waiter has got an error");
    });
  }

  TlsServer server_;
  const Client client_{server_.endpoint()};
  std::atomic<bool> has_failed_{false};
  std::vector<std::future<void>> threads_;
};

/// Raw connections that each run a handshake and send one BLPOP.
class RawWaiters {
 public:
  explicit RawWaiters(const ServerTls& tls) : server_(tls) {}

  /// Replaces all connections. A few threads share that work, so that neither the client nor the
  /// server idles while the other computes its part of a handshake.
  void reconnect() {
    constexpr std::size_t thread_count = 8;
    server_.close_connections();
    std::vector<std::future<void>> threads;
    threads.reserve(thread_count);
    for (std::size_t first = 0; first < thread_count; ++first) {
      threads.push_back(std::async(std::launch::async, [this, first] {
        for (auto i = first; i < waiter_count; i += thread_count)
          connections_[i].emplace(shared_).send(RawTerms{name_of_lock(i)}.wait("0"));
      }));
    }
    for (auto& thread : threads) thread.get();
    server_.await_blocked(waiter_count);
  }

 private:
  TlsServer server_;
  const RawTlsServer shared_{server_.endpoint()};
  std::vector<std::optional<RawTlsConnection>> connections_{waiter_count};
};

[[nodiscard]] double resident_kilobytes() {
  double total_pages = 0, resident_pages = 0;
  std::ifstream{"/proc/self/statm"} >> total_pages >> resident_pages;
  return resident_pages * static_cast<double>(::sysconf(_SC_PAGESIZE)) / 1000;
}

template <class Crowd>
[[nodiscard]] double reconnect_milliseconds(Crowd& crowd) {
  const auto start = Clock::now();
  crowd.reconnect();
  return microseconds(Clock::now() - start) / 1000;
}

/// Measures the memory and the reconnects. The library and the baseline have a server each, so that
/// they can take turns.
void measure_waiters(const ServerTls& tls) {
  Waiters waiters{tls};
  const auto before = resident_kilobytes();
  waiters.start();
  report("waiter_kb", "tls", (resident_kilobytes() - before) / waiter_count);

  RawWaiters raw{tls};
  raw.reconnect();
  for (int repetition = 0; repetition < repetitions(11); ++repetition) {
    const auto raw_time = reconnect_milliseconds(raw);
    const auto time = reconnect_milliseconds(waiters);
    report("reconnect_ms", "floor, tls", raw_time);
    report("reconnect_ms", "redis_lock, tls", time);
    report("reconnect_over_floor", "redis_lock, tls", time / raw_time);
  }
}

/// Measures one repetition without contention, on a new server.
void measure_alone(const ServerTls& tls) {
  const TlsServer server{tls};
  const auto times = cycle_times(
      {make_any<SignallingLockOver<RawTlsConnection>>(RawTlsServer{server.endpoint()}, "floor"),
       make_any<Lock>(Client{server.endpoint()}, "redis_lock")});
  const double floor_time = times[0], time = times[1];
  report("cycle_us", "floor, tls", floor_time);
  report("cycle_us", "redis_lock, tls", time);
  report("cycle_over_floor", "redis_lock, tls", time / floor_time);
}

void raise_descriptor_limit() {
  rlimit limit{};
  ::getrlimit(RLIMIT_NOFILE, &limit);
  limit.rlim_cur = limit.rlim_max;
  ::setrlimit(RLIMIT_NOFILE, &limit);
}

}  // namespace

int main() {
  try {
    // A host's configuration can select a costlier key exchange than OpenSSL's default.
    ::setenv("OPENSSL_CONF", "/dev/null", 1);
    raise_descriptor_limit();
    redis_lock_test::Authority authority{"benchmark"};
    const auto tls = authority.issue_for_servers();
    for (int repetition = 0; repetition < repetitions(21); ++repetition) measure_alone(tls);
    measure_waiters(tls);
  } catch (const std::exception& error) {
    std::cerr << "tls: " << error.what() << '\n';
    return 1;
  }
}
