#pragma once

#include <atomic>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>

#include <unistd.h>

#include <redis_lock/endpoint.hpp>

#include "redis_server.hpp"
#include "shared_tls.hpp"
#include "socket.hpp"

namespace redis_lock_test {

/// A listening socket with its own thread, which imitates Redis. The derived class serves the
/// connections.
class Service {
 public:
  Service(const Service&) = delete;
  Service& operator=(const Service&) = delete;

  [[nodiscard]] const redis_lock::Endpoint& endpoint() const { return endpoint_; }
  [[nodiscard]] std::string uri(const std::string& parameters = {}) const {
    return uri_of(endpoint_, parameters);
  }

  /// Connections accepted so far.
  [[nodiscard]] int accepted() const { return accepted_; }

 protected:
  /// With REDIS_LOCK_TEST_TLS, throws unless the derived class `can_encrypt`, because the test
  /// would otherwise pass on a plain socket.
  explicit Service(Transport transport, bool can_encrypt = false) {
    endpoint_.port = 0;
    if (is_tls_forced()) {
      if (!can_encrypt) throw std::runtime_error("REDIS_LOCK_TEST_TLS: this fixture has no TLS");
      SharedTls::get().apply_to(endpoint_);
    } else if (transport == Transport::unix_socket) {
      endpoint_.unix_socket = folder_.path() + "/socket";
    } else if (transport == Transport::own_address) {
      endpoint_.host = own_address();
    }
    listener_ = listen_at(endpoint_);
  }
  ~Service() = default;

  /// Calls `run()`, which returns when stopping() is true. wake_up() ends its sleep in poll().
  template <class Run>
  void start(Run run) {
    thread_ = std::thread{std::move(run)};
  }
  /// Ends the thread. Each destructor must call this function before it destroys what `run()` uses.
  void stop() {
    if (owner_ != ::getpid()) return thread_.detach();  // a forked child has no such thread
    stopping_ = true;
    wake_up_.ring();
    thread_.join();
  }
  [[nodiscard]] bool stopping() const { return stopping_; }
  /// Takes the next connection; not open when there is none.
  [[nodiscard]] Socket accept() {
    auto socket = accept_at(listener_);
    if (socket.is_open()) ++accepted_;
    return socket;
  }

  redis_lock::Endpoint endpoint_;
  Socket listener_;
  WakeUp wake_up_;

 private:
  TemporaryFolder folder_;
  std::atomic<int> accepted_{0};
  std::atomic<bool> stopping_{false};
  pid_t owner_ = ::getpid();
  std::thread thread_;
};

}  // namespace redis_lock_test
