// A worker that serves the counters of its locks to Prometheus. Each line of its standard input
// names a job, which the worker runs under a lock of that name. docs/observing.md suggests alerts
// for these counters.
//
// Prints the address to scrape, which the system has chosen, and then how each job went:
//   http://127.0.0.1:41235/metrics
//   nightly-report: done
//   import: held by web-1:4711:8c1f…, not done

#include <chrono>
#include <cstdint>
#include <iostream>
#include <mutex>
#include <sstream>
#include <stdexcept>
#include <string>
#include <thread>

#include <httplib.h>

#include <redis_lock/redis_lock.hpp>

#include "redis_url.hpp"

namespace {

/// Formats the counters for Prometheus. Names of counters end in _total, and times are in seconds.
/// https://prometheus.io/docs/instrumenting/exposition_formats/
std::string exposition(const redis_lock::Stats& stats) {
  std::ostringstream text;
  text.precision(12);
  const auto write = [&text](const char* name, const char* type, const char* help, auto value) {
    text << "# HELP " << name << ' ' << help << "\n# TYPE " << name << ' ' << type << '\n'
         << name << ' ' << value << '\n';
  };
  const auto count = [&write](const char* name, const char* help, std::uint64_t value) {
    write(name, "counter", help, value);
  };
  const auto seconds = [](std::chrono::nanoseconds time) {
    return std::chrono::duration<double>(time).count();
  };
  count("redis_lock_acquired_total", "Locks acquired", stats.acquired);
  count("redis_lock_contended_total", "Attempts that found the lock held", stats.contended);
  count("redis_lock_timed_out_total", "Attempts given up at their deadline", stats.timed_out);
  count("redis_lock_failed_total", "Calls that could not lock because of an error", stats.failed);
  count("redis_lock_released_total", "Locks released", stats.released);
  count("redis_lock_renewed_total", "Leases extended", stats.renewed);
  count("redis_lock_renewals_failed_total", "Renewals that failed", stats.renewals_failed);
  count("redis_lock_lost_total", "Locks lost while they were held", stats.lost);
  count("redis_lock_abandoned_total", "Locks whose release has failed", stats.abandoned);
  count("redis_lock_reconnects_total", "Connections opened anew", stats.reconnects);
  write("redis_lock_wait_seconds_total", "counter", "Time from call to acquisition, of all",
        seconds(stats.total_wait));
  write("redis_lock_hold_seconds_total", "counter", "Time from acquisition to its end, of all",
        seconds(stats.total_hold));
  write("redis_lock_longest_wait_seconds", "gauge", "The longest wait since the program began",
        seconds(stats.longest_wait));
  write("redis_lock_longest_hold_seconds", "gauge", "The longest hold since the program began",
        seconds(stats.longest_hold));
  return text.str();
}

/// Serves the counters on a loopback port, from its own thread, until the object is destroyed.
class Exporter {
 public:
  explicit Exporter(redis_lock::Client client) {
    server_.Get("/metrics", [client](const httplib::Request&, httplib::Response& response) {
      response.set_content(exposition(client.stats()), "text/plain; version=0.0.4; charset=utf-8");
    });
    port_ = server_.bind_to_any_port("127.0.0.1");
    if (port_ < 0) throw std::runtime_error("no port to serve on");
    thread_ = std::thread{[this] { server_.listen_after_bind(); }};
  }
  ~Exporter() {
    while (!server_.is_running())
      std::this_thread::yield();  // stop() has no effect until the server is running
    server_.stop();
    thread_.join();
  }
  Exporter(const Exporter&) = delete;
  Exporter& operator=(const Exporter&) = delete;

  [[nodiscard]] int port() const { return port_; }

 private:
  httplib::Server server_;
  int port_ = -1;
  std::thread thread_;
};

/// Runs `job` if its lock becomes free in time. Throws redis_lock::Error if Redis fails.
void run_job(const redis_lock::Client& client, const std::string& job,
             const redis_lock::Options& options) {
  using namespace std::chrono_literals;
  redis_lock::Lock lock{client, job, options};
  if (std::unique_lock turn{lock, 2s}) {
    std::this_thread::sleep_for(5ms);  // the job
    turn.unlock();
    std::cout << job << ": done" << std::endl;
  } else {
    std::cout << job << ": held by " << lock.owner().value_or("nobody by now") << ", not done"
              << std::endl;
  }
}

}  // namespace

int main(int argc, char** argv) try {
  const redis_lock::Client client{redis_url(argc, argv)};
  const Exporter exporter{client};
  std::cout << "http://127.0.0.1:" << exporter.port() << "/metrics" << std::endl;

  redis_lock::Options options;
  options.id_prefix = redis_lock::host_and_pid();  // shows which process holds a lock
  for (std::string job; std::getline(std::cin, job);) {
    try {
      run_job(client, job, options);
    } catch (const redis_lock::Error& error) {
      // The worker keeps running, because Prometheus could otherwise never scrape the failure.
      std::cout << job << ": failed: " << error.what() << std::endl;
    }
  }
} catch (const std::exception& error) {
  std::cerr << "prometheus: " << error.what() << '\n';
  return 1;
}
