#pragma once

#include <functional>

#include "history.hpp"
#include "roles.hpp"
#include "support/redis.hpp"

namespace redis_lock_test::campaign {

/// Copies the ledgers into the history. A ledger is the list in Redis to which the holders of one
/// lock append their guarded updates. It must be read before a fault deletes it, and at the end.
class Ledgers {
 public:
  /// `redis` returns a connection to the server that has a lock's ledger.
  Ledgers(std::function<Redis&(const std::string& name)> redis, int database,
          const HistoryFile& history)
      : redis_(std::move(redis)), database_(database), history_(history), names_(lock_names()) {}

  /// Reads all ledgers. Each call gives its records a new number in Record::hold.
  void read() {
    ++number_;
    for (const auto& name : names_)
      write(name, server_of(name).try_command("LRANGE", ledger_of(name), 0, -1));
  }

  /// Reads all ledgers and runs FLUSHALL, atomically. Works only with a single server.
  void read_and_flush() {
    auto& redis = server_of(names_.front());
    redis.command("MULTI");
    for (const auto& name : names_) redis.command("LRANGE", ledger_of(name), 0, -1);
    redis.command("FLUSHALL");
    const auto replies = redis.try_command("EXEC");
    if (replies.elements.size() != names_.size() + 1) refuse(replies);
    ++number_;
    for (std::size_t i = 0; i < names_.size(); ++i) write(names_[i], replies.elements[i]);
  }

 private:
  [[nodiscard]] Redis& server_of(const std::string& name) const {
    auto& redis = redis_(name);
    if (database_ != 0) redis.command("SELECT", database_);
    return redis;
  }

  [[noreturn]] static void refuse(const Reply& reply) {
    throw std::runtime_error("the ledgers could not be read: " + reply.text);
  }

  void write(const std::string& name, const Reply& ledger) const {
    if (ledger.is_error()) refuse(ledger);
    for (const auto& entry : ledger.elements) write_entry(name, entry.text);
  }

  /// An entry is "<process> <operation> <token>".
  void write_entry(const std::string& name, const std::string& entry) const {
    Record record{Event::applied};
    record.name = name;
    record.hold = number_;
    std::istringstream words{entry};
    if (!(words >> record.process >> record.number >> record.token))
      throw std::runtime_error("not an entry of a ledger: " + entry);
    history_.write(record);
  }

  const std::function<Redis&(const std::string& name)> redis_;
  const int database_;
  const HistoryFile& history_;
  const std::vector<std::string> names_;
  std::uint64_t number_ = 0;
};

}  // namespace redis_lock_test::campaign
