#pragma once

#include <algorithm>
#include <array>
#include <chrono>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <limits>
#include <sstream>
#include <stdexcept>
#include <string>
#include <string_view>
#include <system_error>
#include <vector>

#include <fcntl.h>
#include <unistd.h>

namespace redis_lock_test::campaign {

using std::chrono::milliseconds;
using std::chrono::nanoseconds;
using std::chrono::steady_clock;
/// A time of CLOCK_MONOTONIC, which all processes of the machine share.
using Time = steady_clock::time_point;

enum class Event {
  invoke,       ///< A worker is about to call the library.
  result,       ///< The call has returned or thrown.
  claim,        ///< owns_lock() returned true after `at`, and expires_at() returned `expires_at`.
  fault_begin,  ///< A fault is about to be injected.
  fault_end,    ///< A fault has been repaired. Its effects may last longer.
  applied,      ///< An entry was found in a ledger in Redis. The records have the ledger's order.
  seen,         ///< `id` held the lock in Redis at some time within `duration` after `at`.
  /// Redis was scanned at `at`, and all locks were free except those that `name` lists. The lock of
  /// a quorum counts as free if a majority of the nodes replied and did not have its key.
  survey,
  /// A worker with `thread` contending threads has `number` of the resource `what`. The `outcome`
  /// is "start" before the worker creates its Clients, and "end" after it has destroyed them.
  usage,
  ended  ///< A process has ended, for the reason in `outcome`.
};
inline constexpr std::array<std::string_view, 10> event_names{
    "invoke",  "result", "claim",  "fault-begin", "fault-end",
    "applied", "seen",   "survey", "usage",       "ended"};

/// One line of a history. Each event uses some of the fields, and the others keep their defaults.
struct Record {
  Event event{};
  Time at{};
  /// The number of a worker process, which unlike a pid is never reused. For a fault, the worker
  /// that it hits, or 0.
  int process = 0;
  int thread = 0;
  /// Identifies an operation within its process, or a fault. An `applied` record has the number of
  /// the operation that sent the update.
  std::uint64_t number = 0;
  std::string what{};  ///< The operation, such as "lock", or the fault, such as "server-stop".
  /// The name of the lock. For a fault, the families that it concerns, as "a,b", or "*" for all.
  std::string name{};
  /// The number of the operation that acquired the lock. For a job, the number of its call_once().
  /// For an `applied` record, the number of the reading of the ledger.
  std::uint64_t hold = 0;
  std::string outcome{};    ///< "ok", "busy", "cancelled", or the name of an error.
  std::uint64_t token = 0;  ///< The fencing token, or 0 without fencing.
  Time expires_at{};        ///< The end of the lease, according to the library.
  /// In a `result` or a `claim`, the longest lease that the holder has requested. In an `invoke`,
  /// the argument of the call: the time limit of a wait, or the lease of an extension.
  milliseconds duration{};
  std::uint64_t permits = 1;  ///< How many holders the lock may have, including this one.
  std::string id{};           ///< The holder's id in Redis, or empty if it is unknown.
  /// The form of the lock: "renewed" or "unrenewed" if it has a Client, and otherwise "borrowed".
  std::string form{};
};

/// The `permits` of a read lock, which any number of readers may hold together.
inline constexpr std::uint64_t any_number = std::numeric_limits<std::uint64_t>::max();

/// Returns the part of a lock's name before the first '/', or else the whole name. Short-lived
/// names such as "order/{7}12" form one family, and a fault concerns a family as a whole.
[[nodiscard]] inline std::string family_of(const std::string& name) {
  return name.substr(0, name.find('/'));
}

/// Returns whether `list`, whose items are separated by commas, contains `item`.
[[nodiscard]] inline bool is_listed(const std::string& item, const std::string& list) {
  return (',' + list + ',').find(',' + item + ',') != std::string::npos;
}

/// Appends `item` to `list`, whose items are separated by commas.
inline void add_to_list(std::string& list, const std::string& item) {
  list += (list.empty() ? "" : ",") + item;
}

/// Returns the fields, separated by spaces and followed by a newline. An empty text becomes "-".
[[nodiscard]] inline std::string to_line(const Record& record) {
  const auto word = [](const std::string& text) { return text.empty() ? "-" : text; };
  const auto count = [](Time time) { return nanoseconds{time.time_since_epoch()}.count(); };
  std::ostringstream line;
  line << event_names.at(static_cast<std::size_t>(record.event)) << ' ' << count(record.at) << ' '
       << record.process << ' ' << record.thread << ' ' << record.number << ' ' << word(record.what)
       << ' ' << word(record.name) << ' ' << record.hold << ' ' << word(record.outcome) << ' '
       << record.token << ' ' << count(record.expires_at) << ' ' << record.duration.count() << ' '
       << record.permits << ' ' << word(record.id) << ' ' << word(record.form) << '\n';
  return line.str();
}

/// Parses a line without its newline. Throws std::runtime_error if the line is malformed.
[[nodiscard]] inline Record from_line(std::string_view line) {
  Record record;
  std::string event, more;
  std::int64_t at = 0, expires_at = 0, duration = 0;
  std::istringstream words{std::string{line}};
  words >> event >> at >> record.process >> record.thread >> record.number >> record.what >>
      record.name >> record.hold >> record.outcome >> record.token >> expires_at >> duration >>
      record.permits >> record.id >> record.form;
  const auto found = std::find(event_names.begin(), event_names.end(), event);
  if (!words || words >> more || found == event_names.end())
    throw std::runtime_error("this is no record of a history: \"" + std::string(line) + '"');
  record.event = static_cast<Event>(found - event_names.begin());
  record.at = Time{nanoseconds{at}};
  record.expires_at = Time{nanoseconds{expires_at}};
  record.duration = milliseconds{duration};
  for (auto* const text : {&record.what, &record.name, &record.outcome, &record.id, &record.form}) {
    if (*text == "-") text->clear();
  }
  return record;
}

/// The file to which one process appends its records. Each record is one write(), so a SIGKILL can
/// only truncate the record that is being written.
class HistoryFile {
 public:
  explicit HistoryFile(const std::string& path)
      : descriptor_(::open(path.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644)) {
    if (descriptor_ < 0) fail();
  }
  HistoryFile(const HistoryFile&) = delete;
  HistoryFile& operator=(const HistoryFile&) = delete;
  ~HistoryFile() { ::close(descriptor_); }

  /// May be called from any thread.
  void write(const Record& record) const {
    const auto line = to_line(record);
    if (::write(descriptor_, line.data(), line.size()) != static_cast<ssize_t>(line.size())) fail();
  }

 private:
  [[noreturn]] static void fail() {
    throw std::system_error(errno, std::generic_category(), "history");
  }

  int descriptor_;
};

struct History {
  std::vector<Record> records;  ///< File by file, in the order of their lines.
  std::size_t cut_lines = 0;    ///< How many files end in a truncated line.
};

/// Adds the records of one file's text. Throws std::runtime_error at a malformed line.
inline void read_lines(std::string_view text, History& history) {
  while (!text.empty()) {
    const auto end = text.find('\n');
    if (end == text.npos) {
      ++history.cut_lines;
      return;
    }
    history.records.push_back(from_line(text.substr(0, end)));
    text.remove_prefix(end + 1);
  }
}

/// Reads all files "*.history" of a folder.
[[nodiscard]] inline History read_history(const std::string& folder) {
  std::vector<std::filesystem::path> paths;
  for (const auto& entry : std::filesystem::directory_iterator{folder}) {
    if (entry.path().extension() == ".history") paths.push_back(entry.path());
  }
  std::sort(paths.begin(), paths.end());
  History history;
  for (const auto& path : paths) {
    std::ifstream file{path, std::ios::binary};
    const std::string text{std::istreambuf_iterator<char>{file}, {}};
    try {
      read_lines(text, history);
    } catch (const std::runtime_error& error) {
      throw std::runtime_error(path.filename().string() + ": " + error.what());
    }
  }
  return history;
}

}  // namespace redis_lock_test::campaign
