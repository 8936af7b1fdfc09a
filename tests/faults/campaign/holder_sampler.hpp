#pragma once

#include <map>
#include <set>
#include <stop_token>
#include <thread>

#include <redis_lock/client.hpp>
#include <redis_lock/error.hpp>
#include <redis_lock/inspect.hpp>

#include "history.hpp"
#include "roles.hpp"
#include "server.hpp"

namespace redis_lock_test::campaign {

/// Lists the held locks in Redis at intervals, and writes `seen` and `survey` records. It has its
/// own thread, because a faulty server may keep it waiting.
class HolderSampler {
 public:
  /// `parameters` are added to the URIs of the servers.
  HolderSampler(const Server& server, const std::string& parameters, const HistoryFile& history)
      : history_(history) {
    for (const auto& uri : server.uris(Link::unix_socket, parameters)) nodes_.emplace_back(uri);
    thread_ = std::jthread{[this](const std::stop_token& stop) {
      while (!stop.stop_requested()) {
        survey();
        std::this_thread::sleep_for(interval);
      }
    }};
  }

 private:
  static constexpr milliseconds interval{300};

  void survey() {
    Record record{Event::survey, steady_clock::now()};
    std::size_t replies = 0;
    std::map<std::string, std::size_t> nodes_with;  // by the name of a lock
    for (const auto& node : nodes_) {
      try {
        for (const auto& name : sample(node)) ++nodes_with[name];
        ++replies;
      } catch (const redis_lock::Error&) {  // a fault has hit this node
      }
    }
    const auto majority = nodes_.size() / 2 + 1;
    if (replies < majority) return;
    for (const auto& [name, count] : nodes_with) {
      if (replies - count < majority) add_to_list(record.name, name);
    }
    history_.write(record);
  }

  /// Records the holders on one node, and returns the names of their locks.
  std::set<std::string> sample(const redis_lock::Client& node) {
    Record record{Event::seen, steady_clock::now()};
    const auto found = redis_lock::held_locks(node);
    record.duration = std::chrono::ceil<milliseconds>(steady_clock::now() - record.at);
    std::set<std::string> names;
    for (const auto& held : found) {
      names.insert(held.name);
      record.name = held.name;
      record.id = held.owner;
      record.process = process_of(held.owner);
      record.permits = held.kind == redis_lock::LockKind::reading ? any_number : 1;
      if (record.process != 0) history_.write(record);
    }
    return names;
  }

  const HistoryFile& history_;
  std::vector<redis_lock::Client> nodes_;
  std::jthread thread_;
};

}  // namespace redis_lock_test::campaign
