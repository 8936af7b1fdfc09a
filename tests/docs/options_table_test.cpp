// The table "Which class accepts which option" in docs/options.md matches what the library does.
// The pairwise trials read the same table: see tests/faults/pairwise/tables.py.

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <fstream>
#include <map>
#include <set>
#include <sstream>
#include <stdexcept>
#include <string>
#include <vector>

#include <gtest/gtest.h>
#include <hiredis/hiredis.h>

#include <redis_lock/cache.hpp>
#include <redis_lock/detail/protocol/validate.hpp>
#include <redis_lock/leader.hpp>
#include <redis_lock/lock.hpp>
#include <redis_lock/multi_lock.hpp>
#include <redis_lock/once.hpp>
#include <redis_lock/quorum.hpp>
#include <redis_lock/semaphore.hpp>
#include <redis_lock/shared_lock.hpp>

namespace redis_lock_test {
namespace {

using namespace std::chrono_literals;
using redis_lock::Options;
using TableRow = std::vector<std::string>;

/// Returns the rows of the table, the heading first. Cells have no backticks and no padding.
std::vector<TableRow> read_options_table() {
  std::ifstream page{REDIS_LOCK_DOCS "/options.md"};
  std::vector<TableRow> rows;
  for (std::string line; std::getline(page, line);) {
    if (rows.empty() && line.rfind("| option |", 0) != 0) continue;
    if (line.rfind("| ", 0) != 0) break;
    if (line.rfind("| ---", 0) == 0) continue;
    std::string plain;
    for (const char character : line.substr(1)) {
      if (character != '`') plain += character;
    }
    auto& row = rows.emplace_back();
    std::istringstream cells{plain};
    for (std::string cell; std::getline(cells, cell, '|');)
      row.push_back(cell.substr(1, cell.size() - 2));
  }
  return rows;
}

/// Returns the options of each row, by its first cell.
std::map<std::string, Options> options_by_row() {
  std::map<std::string, Options> all;
  auto& endless = all["expire of no_expiry, without renewal"];
  endless.expire = redis_lock::no_expiry;
  endless.auto_renewal = false;
  all["auto_renewal on"].auto_renewal = true;
  all["auto_renewal off"].auto_renewal = false;
  all["min_hold"].min_hold = 1s;
  all["deferred_unlock"].deferred_unlock = true;
  all["local_handoffs"].local_handoffs = 1;
  all["id"].id = "worker";
  all["fencing"].fencing = true;
  all["key_prefix"].key_prefix = "other-key:";
  all["signal_prefix"].signal_prefix = "other-signal:";
  all["fence_prefix"].fence_prefix = "other-fence:";
  all["replicas"].replicas.min_acks = 1;
  return all;
}

/// Returns a Client for a socket that does not exist, so that each operation fails immediately.
redis_lock::Client unconnected_client(const std::string& socket) {
  redis_lock::Endpoint endpoint;
  endpoint.unix_socket = "options-table-" + socket;
  endpoint.retry_for = 0s;
  return redis_lock::Client{endpoint};
}

/// Returns the message with which the class of this column refuses the options, or an empty string
/// if it accepts them.
std::string refusal_by_class(const std::string& column, const Options& options) try {
  const auto client = unconnected_client("a");
  if (column == "Lock") {
    const redis_lock::Lock lock{client, "n", options};
  } else if (column == "borrowed Lock") {
    redisContext context{};  // the constructor does no I/O
    context.flags = REDIS_BLOCK;
    const redis_lock::Lock lock{&context, "n", options};
  } else if (column == "MultiLock") {
    const redis_lock::MultiLock lock{client, {"m", "n", "o"}, options};
  } else if (column == "SharedLock") {
    const redis_lock::SharedLock lock{client, "n", options};
  } else if (column == "Semaphore") {
    const redis_lock::Semaphore semaphore{client, "n", 2, options};
  } else if (column == "QuorumLock") {
    const redis_lock::QuorumLock lock{
        {client, unconnected_client("b"), unconnected_client("c")}, "n", options};
  } else if (column == "Leader") {
    const redis_lock::Leader leader{client, "n", [](const std::stop_token&, std::uint64_t) {},
                                    options};
  } else if (column == "Cache") {
    const auto create = [] { return "value"; };
    static_cast<void>(redis_lock::Cache{client, "c:"}.get_or_create("n", 1s, create, options));
  } else if (column == "call_once") {
    redis_lock::call_once(client, "n", 1s, [] {}, options);
  } else {
    ADD_FAILURE() << "unknown column: " << column;
  }
  return "";
} catch (const redis_lock::Error&) {
  return "";  // The options have passed the checks, and the call has tried to connect.
} catch (const std::invalid_argument& error) {
  return error.what();
}

TEST(OptionsTable, MatchesWhatTheClassesAccept) {
  const auto table = read_options_table();
  const auto options = options_by_row();
  ASSERT_EQ(table.size(), options.size() + 1);
  const auto& heading = table.front();
  std::set<std::string> refusals;
  for (std::size_t i = 1; i < table.size(); ++i) {
    const auto& row = table[i];
    ASSERT_EQ(row.size(), heading.size()) << row.front();
    ASSERT_EQ(options.count(row.front()), 1U) << row.front();
    for (std::size_t column = 1; column < row.size(); ++column) {
      auto sample = options.at(row.front());
      if (heading[column] == "borrowed Lock" && row.front() != "auto_renewal on")
        sample.auto_renewal = false;
      const auto refusal = refusal_by_class(heading[column], sample);
      EXPECT_EQ(row[column], refusal.empty() ? "yes" : "no")
          << row.front() << ", " << heading[column];
      refusals.insert(refusal);
    }
  }
  for (const auto& unsupported : redis_lock::detail::unsupported_settings) {
    EXPECT_EQ(refusals.count(std::string{"redis_lock: "} + unsupported.complaint), 1U)
        << "the page has no row for: " << unsupported.complaint;
  }
}

}  // namespace
}  // namespace redis_lock_test
