/// Measures an uncontended lock() and unlock() of a QuorumLock on three servers, relative to raw
/// commands that go to the same servers in parallel.

#include <unistd.h>

#include <cstddef>

#include <poll.h>
#include <sys/socket.h>

#include <redis_lock/quorum.hpp>

#include "baseline.hpp"
#include "measure.hpp"

namespace {

using namespace redis_lock_benchmark;
using redis_lock::Client;
using redis_lock::QuorumLock;
using Servers = std::vector<std::unique_ptr<RedisServer>>;

/// The baseline. It sends each command to all servers, and waits until a majority has replied. It
/// does not check the replies.
class RawQuorum {
 public:
  RawQuorum(const Servers& servers, const RawTerms& terms)
      : set_(terms.set()), release_(terms.release()) {
    for (const auto& server : servers) {
      RawConnection loader{server->endpoint()};
      RawTerms::load_release_script(loader);
      nodes_.push_back({redis_lock_test::connect_hiredis(server->endpoint()), 0});
    }
  }
  void lock() { send_to_all(set_); }
  void unlock() { send_to_all(release_); }

 private:
  struct Node {
    redis_lock_test::Context context;
    int pending_replies;
  };

  void send_to_all(const std::string& command) {
    for (auto& node : nodes_) {
      ::send(node.context->fd, command.data(), command.size(), MSG_NOSIGNAL | MSG_DONTWAIT);
      ++node.pending_replies;
    }
    const auto is_waiting = [](const Node& node) { return node.pending_replies > 0; };
    while (static_cast<std::size_t>(std::count_if(nodes_.begin(), nodes_.end(), is_waiting)) >
           nodes_.size() / 2) {
      std::vector<pollfd> polled;
      for (const auto& node : nodes_) polled.push_back({node.context->fd, POLLIN, 0});
      ::poll(polled.data(), polled.size(), -1);
      for (std::size_t i = 0; i < nodes_.size(); ++i) {
        if (polled[i].revents != 0) receive(nodes_[i]);
      }
    }
  }

  static void receive(Node& node) {
    char bytes[256];
    const auto count = ::recv(node.context->fd, bytes, sizeof bytes, MSG_DONTWAIT);
    if (count > 0) node.pending_replies -= static_cast<int>(std::count(bytes, bytes + count, '\n'));
  }

  std::string set_, release_;
  std::vector<Node> nodes_;
};

/// Measures one repetition on three new servers, which share one core.
void measure(Transport transport) {
  Servers servers;
  std::vector<Client> clients;
  for (int i = 0; i < 3; ++i) {
    servers.push_back(std::make_unique<RedisServer>(transport));
    pin_to_separate_cores(*servers.back());
    clients.emplace_back(servers.back()->endpoint());
  }
  // The pause lets the servers outside the majority finish before the next cycle starts.
  const auto times = cycle_times(
      {make_any<RawQuorum>(servers, RawTerms{"raw"}), make_any<QuorumLock>(clients, "lib")}, 300us);
  const double baseline = times[0], library = times[1];
  report("quorum_over_raw", name_of(transport), library / baseline);
}

}  // namespace

int main() {
  for (int i = 0; i < repetitions(11); ++i) {
    for (const auto transport : transports) measure(transport);
  }
}
