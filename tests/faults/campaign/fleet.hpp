#pragma once

#include <filesystem>
#include <iterator>
#include <optional>
#include <utility>

#include <sys/resource.h>

#include "history.hpp"
#include "roles.hpp"
#include "server.hpp"
#include "shared_file.hpp"
#include "support/program.hpp"

namespace redis_lock_test::campaign {

/// The worker processes, one for each role that the layout supports. A worker runs this same
/// program with the argument --worker, and is killed when the thread that started it ends.
class Fleet {
 public:
  struct Setting {
    std::string folder;      ///< The folder of the history and the Board.
    std::string preloaded;   ///< The library that is built from wall_clock.cpp.
    std::string wall_clock;  ///< The file from which that library reads its offset.
    std::uint64_t seed = 0;
    std::string parameters;  ///< The parameters of the workers' URIs.
  };

  Fleet(Setting setting, const Server& server, const HistoryFile& history, Board& board)
      : setting_(std::move(setting)),
        server_(server),
        history_(history),
        board_(board),
        workers_(roles().size()) {
    for (int slot = 0; slot < size(); ++slot) {
      if (server_.supports(role(slot))) start(slot);
    }
  }
  ~Fleet() {
    for (int slot = 0; slot < size(); ++slot) kill(slot);
  }

  [[nodiscard]] int size() const { return static_cast<int>(workers_.size()); }
  /// Returns the number of contending threads in all running workers.
  [[nodiscard]] int threads() const {
    int threads = 0;
    for (int slot = 0; slot < size(); ++slot) threads += runs(slot) ? role(slot).threads : 0;
    return threads;
  }
  [[nodiscard]] bool runs(int slot) const { return at(slot).runs; }
  [[nodiscard]] int process(int slot) const { return at(slot).process; }

  /// Starts the worker of `slot`, with a new process number.
  void start(int slot) {
    for (auto& doing : board_.doing[slot]) doing = Doing::something_else;
    const auto process = ++latest_process_;
    std::optional<MovedClock> moved;
    // After a jump of its clock, a worker would rightly refuse the servers' certificate.
    if (role(slot).moved_clock && !server_.setup().tls)
      moved.emplace(setting_.preloaded, setting_.wall_clock);
    at(slot).program.start({"/proc/self/exe", "--worker", std::to_string(slot),
                            std::to_string(process), setting_.folder, uris(slot),
                            std::to_string(setting_.seed * 1000 + static_cast<unsigned>(process))},
                           setting_.folder + "/workers.log");
    at(slot).process = process;
    at(slot).runs = true;
  }

  void kill(int slot, const std::string& why = "killed") {
    if (!runs(slot)) return;
    at(slot).program.kill();
    gone(slot, why);
  }
  /// Sends SIGSTOP, and waits until the worker is paused.
  void stop(int slot) { at(slot).program.pause(); }
  void resume(int slot) { at(slot).program.resume(); }

  /// Returns how many descriptors a worker has open.
  [[nodiscard]] rlim_t descriptors(int slot) const {
    std::error_code has_ended;
    const std::filesystem::directory_iterator all{
        "/proc/" + std::to_string(at(slot).program.pid()) + "/fd", has_ended};
    return static_cast<rlim_t>(std::distance(begin(all), end(all)));
  }
  /// Sets a worker's `ulimit -n` to `most`, or to the limit of this process if that is lower.
  void limit_descriptors(int slot, rlim_t most) {
    rlimit limit{};
    ::getrlimit(RLIMIT_NOFILE, &limit);
    limit.rlim_cur = std::min(limit.rlim_cur, most);
    if (::prlimit(at(slot).program.pid(), RLIMIT_NOFILE, &limit, nullptr) != 0 && errno != ESRCH)
      throw std::system_error(errno, std::generic_category(), "prlimit");
  }

  /// Records the end of each worker that has exited or crashed, and restarts that worker.
  void maintain() {
    for (int slot = 0; slot < size(); ++slot) {
      if (runs(slot) && has_ended(slot)) start(slot);
    }
  }

  /// Asks all workers to finish, and waits for them. Calls `meanwhile()` repeatedly during that
  /// wait.
  template <class Meanwhile>
  void finish(Meanwhile&& meanwhile) {
    board_.finish = true;
    const auto all_gone = [&] {
      meanwhile();
      bool all = true;
      for (int slot = 0; slot < size(); ++slot) all = (!runs(slot) || has_ended(slot)) && all;
      return all;
    };
    if (eventually(all_gone, 40s)) return;
    for (int slot = 0; slot < size(); ++slot) kill(slot, "unfinished");
  }

 private:
  struct Worker {
    Program program;
    int process = 0;
    bool runs = false;
  };

  [[nodiscard]] Worker& at(int slot) { return workers_[static_cast<std::size_t>(slot)]; }
  [[nodiscard]] const Worker& at(int slot) const {
    return workers_[static_cast<std::size_t>(slot)];
  }
  [[nodiscard]] static const Role& role(int slot) {
    return roles()[static_cast<std::size_t>(slot)];
  }

  /// Returns how a worker reaches the servers. A Unix socket can be neither delayed nor encrypted,
  /// so --delay and TLS replace it with TCP. A borrowed context cannot use TLS, which hiredis 0.14
  /// lacks, so it gets the only plain link.
  [[nodiscard]] Link link_of(int slot) const {
    const auto link = role(slot).link;
    const bool has_tls = server_.setup().tls.has_value();
    if (has_tls && role(slot).access != Access::client) return Link::unix_socket;
    const bool is_far = board_.round_trip.load() > 0ms;
    return (is_far || has_tls) && link == Link::unix_socket ? Link::tcp : link;
  }

  /// Returns a worker's URIs, separated by spaces.
  [[nodiscard]] std::string uris(int slot) const {
    const auto parameters = setting_.parameters + "&client_name=slot-" + std::to_string(slot);
    std::string all;
    for (const auto& uri : server_.uris(link_of(slot), parameters))
      all += (all.empty() ? "" : " ") + uri;
    return all;
  }

  /// Returns whether the worker has exited or crashed. If so, records its end.
  [[nodiscard]] bool has_ended(int slot) {
    const auto exit = at(slot).program.exit();
    if (!exit) return false;
    const bool is_finished =
        exit->code == 0 && (board_.finish || role(slot).workload == Workload::command);
    gone(slot, exit->signal != 0 ? "signal-" + std::to_string(exit->signal)
               : is_finished     ? "finished"
                                 : "exit-" + std::to_string(exit->code));
    return true;
  }

  void gone(int slot, const std::string& why) {
    at(slot).runs = false;
    Record record{Event::ended, steady_clock::now(), process(slot)};
    record.outcome = why;
    history_.write(record);
  }

  Setting setting_;
  const Server& server_;
  const HistoryFile& history_;
  Board& board_;
  std::vector<Worker> workers_;  // by slot
  int latest_process_ = 0;
};

}  // namespace redis_lock_test::campaign
