#pragma once

#include <algorithm>
#include <cctype>
#include <chrono>
#include <deque>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include <redis_lock/endpoint.hpp>

#include "encryption.hpp"
#include "resp.hpp"
#include "service.hpp"
#include "shared_tls.hpp"

namespace redis_lock_test {

/// A fault that a Proxy injects into one command.
enum class Fault {
  lose_request,          ///< it does not reach the server; the connection is closed
  lose_reply,            ///< it runs; the connection is closed instead of the reply
  lose_reply_and_stall,  ///< it runs; the connection stays open, but delivers no more replies
  cut_reply              ///< it runs; half of the reply comes, then the connection is closed
};

/// What a Proxy does with one command. By default, it passes on the command and its reply.
struct Treatment {
  std::optional<Fault> fault{};
  /// The bytes that the proxy replies itself. The server then does not get the command.
  std::optional<std::string> own_reply{};
  /// Whether the command is held on its way to the server, as by Proxy::hold().
  bool is_held = false;
};

/// A relay between a client and a real server, which breaks what a test wants broken. Commands and
/// replies are matched in order, so that a fault meets one command of a pipeline and no other.
/// All members may be called from any thread.
class Proxy : public Service {
 public:
  explicit Proxy(redis_lock::Endpoint server, Transport transport = any_transport)
      : Service(transport, /*can_encrypt=*/true), server_(std::move(server)) {
    if (is_tls_forced()) make_encryption_ = encryption_with(SharedTls::get().files().certificate);
    endpoint_.username = server_.username;
    endpoint_.password = server_.password;
    system::set_blocking(listener_.get(), false);
    start([this] { run(); });
  }
  ~Proxy() { stop(); }

  /// Makes the proxy accept only TLS, with an Encryption from `make` for each connection. The
  /// server still gets plain commands. Call this function before other threads use the proxy.
  void terminate_tls(const MakeEncryption& make) {
    endpoint_.tls.emplace();
    set(make_encryption_, make);
  }

  /// Injects `fault` into `times` commands with this upper-case name, after letting `spared` of
  /// them pass. An empty name matches every command.
  void inject(const std::string& command, Fault fault, int times = 1, int spared = 0) {
    change([&] {
      for (int i = 0; i < times; ++i) faults_.push_back({command, fault, i == 0 ? spared : 0});
    });
  }

  /// Lets `choose` decide what happens to each further command. It runs on the proxy's thread, and
  /// must not call the proxy.
  void intercept(const std::function<Treatment(const Command&)>& choose) { set(choose_, choose); }

  /// Injected faults that have not met their command yet.
  [[nodiscard]] std::size_t faults_left() const {
    const std::lock_guard lock{mutex_};
    return faults_.size();
  }
  /// Removes the injected faults that have not occurred yet.
  void withdraw_faults() {
    const std::lock_guard lock{mutex_};
    faults_.clear();
  }

  /// Closes every connection that is open now.
  void drop_connections() {
    change([this] { links_.clear(); });
  }

  /// New connections go to `server` from now on. Open ones stay where they are, as with HAProxy.
  void lead_to(const redis_lock::Endpoint& server) { set(server_, server); }

  /// Drops all further traffic of the open connections, without closing them.
  void silence_connections() {
    change([this] {
      for (auto& link : links_) link.held = link.stalled = true;
    });
  }

  /// Answers all further commands of the open connections with the error `text`.
  void log_out_connections(const std::string& text) {
    change([&] {
      for (auto& link : links_) link.refusal = '-' + text + "\r\n";
    });
  }

  /// While on, new connections are closed as soon as they are accepted, as if the server were down.
  /// Open connections stay.
  void refuse_connections(bool on = true) { set(refusing_, on); }

  /// While paused nothing moves in either direction and nothing is closed: a network that stalls.
  void pause() { set(paused_, true); }
  void resume() { set(paused_, false); }

  /// From now on each reply reaches the client that much later.
  void delay_replies(std::chrono::milliseconds delay) { set(delay_, delay); }

  /// Holds the next command of that name (in upper case) on its way to the server, with all that
  /// follows on its connection: as after a lost packet, other connections overtake it. It arrives
  /// after deliver_held(), also if the client has hung up meanwhile.
  void hold(const std::string& command) { set(hold_, command); }
  /// Holds the `number`th command from now on, whatever its name, until deliver_held(). 0 holds
  /// none.
  void hold(int number) { set(hold_in_, number); }
  /// Returns whether the command that hold() is to stop has come.
  [[nodiscard]] bool holds() const {
    const std::lock_guard lock{mutex_};
    return std::any_of(links_.begin(), links_.end(), [](const Link& link) { return link.held; });
  }
  /// Delays each further command with this upper-case name, and what follows on its connection, so
  /// that other connections overtake it.
  void delay_requests(const std::string& command, std::chrono::milliseconds delay) {
    change([&] {
      late_ = command;
      late_by_ = delay;
    });
  }
  void deliver_held() {
    change([this] {
      for (auto& link : links_) link.held = false;
    });
  }

  /// Answers BLPOP as a server before Redis 6 does: only whole seconds are timeouts.
  void reject_fractional_timeouts() { set(old_server_, true); }

  /// Puts `lua` before each further script that is sent as text.
  void precede_scripts_with(const std::string& lua) { set(script_prologue_, lua); }

  /// Client connections open now.
  [[nodiscard]] std::size_t open() const {
    const std::lock_guard lock{mutex_};
    return links_.size();
  }

  /// Calls `function(system::Socket)` with the proxy's end of each open client connection.
  template <class Function>
  void for_each_client(const Function& function) const {
    const std::lock_guard lock{mutex_};
    for (const auto& link : links_) function(link.client.get());
  }

  /// Commands of that name (in upper case; empty: of any) that clients have sent so far.
  [[nodiscard]] int seen(const std::string& command = {}) const {
    const std::lock_guard lock{mutex_};
    const auto found = seen_.find(command);
    return found == seen_.end() ? 0 : found->second;
  }

  /// Returns how many commands have arrived on a connection that was awaiting no reply. With
  /// delay_replies(), that is the number of round trips.
  [[nodiscard]] int round_trips() const {
    const std::lock_guard lock{mutex_};
    return round_trips_;
  }

  /// All commands that clients have sent so far, in order.
  [[nodiscard]] std::vector<Command> commands() const {
    const std::lock_guard lock{mutex_};
    return commands_;
  }
  void forget_commands() {
    change([this] { commands_.clear(); });
  }

 private:
  using Clock = std::chrono::steady_clock;

  struct PlannedFault {
    std::string command;
    Fault fault;
    int spared;
  };
  struct Late {
    Clock::time_point due;
    std::string bytes;
  };
  struct Link {
    Socket client, server;
    std::unique_ptr<Encryption> encryption;    ///< null if the client uses no TLS
    std::string requests, to_server, replies;  ///< unread, unsent, unread
    std::deque<Late> to_client;
    std::deque<Treatment> pending;  ///< of the commands whose replies have not been passed on
    std::string refusal;            ///< the reply to every command, unless it is empty
    bool held = false;              ///< the server hears no more for now
    Clock::time_point held_until = Clock::time_point::max();
    bool gone = false;     ///< the client has hung up; what it has sent goes on
    bool stalled = false;  ///< the client hears no more
    bool closing = false;  ///< once the client has all that is meant for it
    bool lost = false;     ///< at once
  };

  template <class Change>
  void change(Change&& change) {
    const std::lock_guard lock{mutex_};
    change();
    wake_up_.ring();
  }
  template <class Value>
  void set(Value& field, const Value& value) {
    change([&] { field = value; });
  }

  /// Everything is non-blocking, so each round just tries all that could be ready.
  void run() {
    std::unique_lock lock{mutex_};
    while (!stopping()) {
      auto watched = what_to_watch();
      const auto longest = timeout();
      lock.unlock();
      system::poll(watched.data(), watched.size(), longest);
      lock.lock();
      wake_up_.quiet();
      if (paused_) continue;
      accept_clients(lock);
      for (auto link = links_.begin(); link != links_.end();) {
        move_bytes(*link);
        link = link->lost || (link->closing && link->to_client.empty()) ? links_.erase(link)
                                                                        : std::next(link);
      }
    }
  }

  std::vector<pollfd> what_to_watch() const {
    std::vector<pollfd> watched{{wake_up_.get(), POLLIN, 0}};
    if (paused_) return watched;
    watched.push_back({listener_.get(), POLLIN, 0});
    for (const auto& link : links_) {
      if (!link.gone) watched.push_back({link.client.get(), POLLIN, 0});
      watched.push_back({link.server.get(), POLLIN, 0});
    }
    return watched;
  }

  /// Returns the timeout for poll() in milliseconds, which is short while data waits to be sent.
  int timeout() const {
    const bool has_more = std::any_of(links_.begin(), links_.end(), [](const Link& link) {
      return !link.to_client.empty() || link.held_until != Clock::time_point::max() ||
             (!link.held && !link.to_server.empty());
    });
    return has_more && !paused_ ? 1 : -1;
  }

  /// Releases the mutex while connecting, because a frozen server with a full backlog blocks
  /// connect() until the server resumes.
  void accept_clients(std::unique_lock<std::mutex>& lock) {
    while (true) {
      auto client = accept();
      if (!client.is_open()) return;
      system::set_blocking(client.get(), false);
      if (refusing_) continue;
      const auto target = for_plain_client(server_);
      lock.unlock();
      auto server = connect_to(target);
      lock.lock();
      if (!server.is_open()) continue;
      system::set_blocking(server.get(), false);
      auto& link = links_.emplace_back();
      link.client = std::move(client);
      link.server = std::move(server);
      if (make_encryption_) link.encryption = make_encryption_();
    }
  }

  void move_bytes(Link& link) {
    if (link.held_until <= Clock::now()) {
      link.held = false;
      link.held_until = Clock::time_point::max();
    }
    if (!link.gone && !receive_requests(link)) {
      link.gone = link.held || !link.to_server.empty();  // it may have been delivered just now
      link.lost = !link.gone;
      if (link.lost) return;
    }
    forward_requests(link);
    const bool server_open =
        receive(link.server, link.replies) && (link.held || send(link.server, link.to_server));
    if (link.gone) {
      link.lost = !server_open || (!link.held && link.to_server.empty());
      return;
    }
    forward_replies(link);
    while (!link.to_client.empty() && link.to_client.front().due <= Clock::now()) {
      auto& bytes = link.to_client.front().bytes;
      if (!send(link.client, bytes)) link.lost = true;
      if (!bytes.empty()) break;
      link.to_client.pop_front();
    }
    if (!server_open && !link.stalled) link.closing = true;
  }

  /// Reads all available requests. Returns false if the client has disconnected.
  bool receive_requests(Link& link) const {
    if (!link.encryption) return receive(link.client, link.requests);
    std::string received;
    const bool is_open = receive(link.client, received);
    if (received.empty()) return is_open;
    auto handshake = link.encryption->decrypt(received, link.requests);
    if (!handshake) return false;
    if (!handshake->empty() && !link.stalled)
      link.to_client.push_back({Clock::now() + delay_, std::move(*handshake)});
    return is_open;
  }

  void forward_requests(Link& link) {
    while (!link.closing) {
      auto command = take_command(link.requests);
      if (!command) return;
      auto name = command->front();
      std::transform(name.begin(), name.end(), name.begin(),
                     [](unsigned char letter) { return static_cast<char>(std::toupper(letter)); });
      ++seen_[name];
      ++seen_[""];
      if (link.pending.empty() && link.to_client.empty()) ++round_trips_;
      commands_.push_back(*command);
      // What came before it in the same write waits with it, and makes no difference.
      if (name == hold_) link.held = !std::exchange(hold_, {}).empty();
      if (hold_in_ > 0 && --hold_in_ == 0) link.held = true;
      if (name == late_ && !link.held) {
        link.held = true;
        link.held_until = Clock::now() + late_by_;
      }
      auto pending = choose_ ? choose_(*command) : Treatment{};
      if (pending.is_held) link.held = true;
      if (!pending.fault) pending.fault = take_fault(name);
      if (pending.fault == Fault::lose_request) {
        link.closing = true;
        return;
      }
      if (!link.refusal.empty()) {
        pending.own_reply = link.refusal;
      } else if (old_server_ && name == "BLPOP" &&
                 command->back().find_first_not_of("0123456789") != std::string::npos) {
        pending.own_reply = "-ERR timeout is not an integer or out of range\r\n";
      } else if (!pending.own_reply) {
        if (name == "EVAL") command->at(1).insert(0, script_prologue_);
        link.to_server += encode(*command);
      }
      link.pending.push_back(std::move(pending));
    }
  }

  std::optional<Fault> take_fault(const std::string& name) {
    const auto found =
        std::find_if(faults_.begin(), faults_.end(), [&name](const PlannedFault& planned) {
          return planned.command.empty() || planned.command == name;
        });
    if (found == faults_.end() || found->spared-- > 0) return std::nullopt;
    const auto fault = found->fault;
    faults_.erase(found);
    return fault;
  }

  void forward_replies(Link& link) {
    while (!link.pending.empty() && !link.closing) {
      auto& pending = link.pending.front();
      std::string reply;
      if (pending.own_reply) {
        reply = std::move(*pending.own_reply);
      } else {
        const auto length = reply_length(link.replies);
        if (!length) return;
        reply = link.replies.substr(0, *length);
        link.replies.erase(0, *length);
      }
      const auto fault = pending.fault;
      link.pending.pop_front();
      if (fault == Fault::lose_reply_and_stall) link.stalled = true;
      if (link.encryption) reply = link.encryption->encrypt(reply);
      if (fault == Fault::cut_reply) reply.resize(reply.size() / 2);
      if (fault == Fault::lose_reply || fault == Fault::cut_reply) link.closing = true;
      if (!link.stalled && fault != Fault::lose_reply) {
        link.to_client.push_back({Clock::now() + delay_, std::move(reply)});
      }
    }
  }

  /// Reads all available bytes. Returns false if the peer has disconnected.
  static bool receive(const Socket& from, std::string& into) {
    char buffer[65536];
    while (true) {
      const auto count = system::recv(from.get(), buffer, sizeof buffer, 0);
      if (count < 0) return errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR;
      if (count == 0) return false;
      into.append(buffer, static_cast<std::size_t>(count));
    }
  }

  /// Sends what fits, and removes it from `bytes`. Returns false if the peer has disconnected.
  static bool send(const Socket& to, std::string& bytes) {
    while (!bytes.empty()) {
      const auto count = system::send(to.get(), bytes.data(), bytes.size(), system::no_signal);
      if (count < 0) return errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR;
      bytes.erase(0, static_cast<std::size_t>(count));
    }
    return true;
  }

  mutable std::mutex mutex_;  // guards all below
  redis_lock::Endpoint server_;
  MakeEncryption make_encryption_;  // null without TLS
  std::list<Link> links_;
  std::deque<PlannedFault> faults_;
  std::function<Treatment(const Command&)> choose_;  // null unless intercept() was called
  std::map<std::string, int> seen_;
  int round_trips_ = 0;
  std::vector<Command> commands_;
  std::string hold_;  // the name of a command to come
  int hold_in_ = 0;   // how many commands to come until one is held
  std::string late_;  // the name of the commands that come late
  std::chrono::milliseconds late_by_{0};
  std::chrono::milliseconds delay_{0};
  std::string script_prologue_;
  bool refusing_ = false, paused_ = false, old_server_ = false;
};

}  // namespace redis_lock_test
