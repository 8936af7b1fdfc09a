// The fault campaign. Worker processes contend for locks while faults are injected into them, their
// network and their servers. The checker then reads the history that all of them have written.
//
//   campaign [OPTION VALUE]...
//
//   --servers LAYOUT  one (the default), address, sentinel, cluster or quorum
//   --transport KIND  plain (the default), or tls
//   --seconds N       how long faults are injected; the run ends earlier at a violation
//   --seed S          selects the faults and the Setup of the servers; random by default
//   --load PERCENT    the share of the time in which the hot locks are used, 100 by default;
//                     a small share saves CPU time, so that several runs fit on one machine
//   --delay MS        the round trip between all servers and clients; needs root
//   --near first      exempts the first server of the URI from that delay
//   --keep FOLDER     keeps the history there, even if it has no violation
//   --check FOLDER    checks a kept history, and runs nothing; give --servers, --transport and
//                     --delay again
//
// Exits with 0 if there is no violation, with 1 if there is one, and with 2 if the run has failed.
// Exits with 77, which CTest reports as skipped, if faults and stalls have left no wait to judge,
// or if stalls have hidden each hold that needed a stand-in.
// The programs faulty_campaign, faulty_campaign_no_signal and faulty_campaign_no_renewal each have
// a deliberate Mistake, and exit with 0 if the checker finds it.

#include <atomic>
#include <csignal>
#include <cstdlib>
#include <functional>
#include <future>
#include <iomanip>
#include <iostream>
#include <map>
#include <random>

#include <redis_lock/detail/protocol/slot_map.hpp>

#include "checker.hpp"
#include "distance.hpp"
#include "holder_sampler.hpp"
#include "mistake.hpp"
#include "nemesis.hpp"
#include "roles.hpp"
#include "server.hpp"
#include "worker.hpp"

namespace {

using namespace redis_lock_test::campaign;

std::atomic<bool> interrupted{false};

struct Arguments {
  std::string servers = "one";
  std::string transport = "plain";
  std::chrono::seconds time{100};
  milliseconds round_trip{0};
  bool is_first_near = false;
  std::uint64_t seed = std::random_device{}();
  unsigned load = 100;
  std::string keep;   ///< The folder for the history. If empty, a temporary folder is used.
  std::string check;  ///< The folder of a history to check. If empty, the campaign runs.
};

Arguments read(int argc, char** argv) {
  Arguments arguments;
  using Value = const std::string&;
  const std::map<std::string, std::function<void(Value)>> options{
      {"--servers", [&](Value value) { arguments.servers = value; }},
      {"--transport", [&](Value value) { arguments.transport = value; }},
      {"--delay", [&](Value value) { arguments.round_trip = milliseconds{std::stoul(value)}; }},
      {"--near", [&](Value value) { arguments.is_first_near = value == "first"; }},
      {"--seconds", [&](Value value) { arguments.time = std::chrono::seconds{std::stoul(value)}; }},
      {"--seed", [&](Value value) { arguments.seed = std::stoull(value); }},
      {"--load", [&](Value value) { arguments.load = static_cast<unsigned>(std::stoul(value)); }},
      {"--keep", [&](Value value) { arguments.keep = value; }},
      {"--check", [&](Value value) { arguments.check = value; }}};
  for (int i = 1; i < argc; i += 2) {
    const auto option = options.find(argv[i]);
    if (option == options.end() || i + 1 == argc)
      throw std::invalid_argument(std::string{argv[i]} + ": see the top of campaign.cpp");
    option->second(argv[i + 1]);
  }
  if (arguments.load < 1 || arguments.load > 100)
    throw std::invalid_argument("--load must be from 1 to 100");
  if (arguments.transport != "plain" && arguments.transport != "tls")
    throw std::invalid_argument("--transport must be plain or tls");
  return arguments;
}

/// The port of the server that --near exempts from the delay, or 0 if there is none.
std::atomic<int> near_port{0};

/// Returns whether an IPv4 packet with TCP goes to the near server, or comes from that server.
bool is_near(const std::string& packet) {
  const auto port_at = [&](std::size_t index) {
    return static_cast<unsigned char>(packet[index]) * 256 +
           static_cast<unsigned char>(packet[index + 1]);
  };
  const auto header = static_cast<std::size_t>(packet[0] & 15) * 4;
  return near_port != 0 && packet.size() >= header + 4 &&
         (port_at(header) == near_port || port_at(header + 2) == near_port);
}

/// Returns the timeouts of the workers' Endpoints, and the bounds of the checker.
Bounds bounds_for(const Arguments& arguments) {
  Bounds bounds;
  // All workers share the machine with the servers. With less than the library's default, their
  // handshakes would time out together, and the retries would keep a busy machine overloaded.
  if (arguments.transport == "tls") bounds.command_timeout = 1s;
  bounds.command_timeout += 10 * arguments.round_trip;  // leaves a margin for a busy machine
  bounds.latency += arguments.round_trip;
  bounds.idle += 10 * arguments.round_trip;  // a QuorumLock may need several votes
  bounds.release += 10 * arguments.round_trip;
  if (arguments.servers == "sentinel" || arguments.servers == "cluster") {
    bounds.retry_for = 12s;  // enough for a failover whose first election fails
    bounds.discovery = 4 * bounds.command_timeout;
    bounds.servers = 6;
    bounds.has_sentinels = arguments.servers == "sentinel";
  }
  bounds.expects_stand_ins = arguments.servers == "one" && mistake() == Mistake::none;
  if (arguments.servers == "quorum") {
    bounds.servers = 5;
    bounds.is_quorum = true;
  }
  return bounds;
}

void print(const Finding& finding, const Report& report) {
  std::cout << name_of(finding.violation) << " at " << in_seconds(finding.at - report.begin) << ": "
            << finding.text << std::endl;
}

/// Returns the violation that this program's Mistake causes, if faults would excuse that violation.
/// Such a program injects no faults, and runs until the violation is found.
std::optional<Violation> awaited_violation() {
  if (mistake() == Mistake::no_signal) return Violation::lost_wakeup;
  if (mistake() == Mistake::no_renewal) return Violation::not_renewed;
  return std::nullopt;
}

/// Returns the first finding that is a reason to end the run, or null if there is none.
const Finding* decisive_finding(const Report& report) {
  const auto awaited = awaited_violation();
  for (const auto& finding : report.findings) {
    if (!awaited || finding.violation == *awaited) return &finding;
  }
  return nullptr;
}

/// Checks the history in the background while it is still being written, so that a run can end soon
/// after its first violation. Each check reads the whole history, so the intervals grow.
class InterimChecker {
 public:
  InterimChecker(std::string folder, const Bounds& bounds, const Server& server)
      : folder_(std::move(folder)), bounds_(bounds), server_(server) {}

  /// Starts a check if one is due, and returns whether a finished check has found a violation.
  [[nodiscard]] bool poll() {
    if (check_.valid() && check_.wait_for(0s) == std::future_status::ready)
      has_found_ = check_.get();
    const auto now = steady_clock::now();
    if (!has_found_ && !check_.valid() && now >= next_check_) {
      next_check_ = now + std::max<nanoseconds>(shortest_interval, (now - start_) / 3);
      check_ = std::async(std::launch::async,
                          [this, until = server_.watched_until()] { return finds_before(until); });
    }
    return has_found_;
  }
  [[nodiscard]] bool has_found() const { return has_found_; }

 private:
  static constexpr auto shortest_interval = 30s;

  /// Prints the first finding that no later record can excuse, and returns whether there is one.
  [[nodiscard]] bool finds_before(Time watched_until) const {
    const auto report = check(read_history(folder_).records, bounds_);
    const auto until = std::min(watched_until, report.complete_until) - bounds_.settle();
    const auto* const finding = decisive_finding(report);
    if (!finding || finding->at >= until) return false;
    print(*finding, report);
    return true;
  }

  const std::string folder_;
  const Bounds bounds_;
  const Server& server_;
  const Time start_ = steady_clock::now();
  Time next_check_ = start_ + shortest_interval;
  bool has_found_ = false;
  std::future<bool> check_;
};

/// Gives each tenant a hash tag that selects its slot.
void choose_hash_tags(Board& board) {
  for (unsigned tag = 1, found = 0; found < tenants; ++tag) {
    const auto slot = redis_lock::detail::slot_of(std::to_string(tag));
    const auto tenant = static_cast<std::size_t>(slot - first_tenant_slot);
    if (tenant < tenants && board.hash_tags[tenant].exchange(tag) == 0) ++found;
  }
}

/// Runs the workers and the faults, and leaves their history in `folder`. Returns whether the run
/// was cut short by a violation.
bool run(const Arguments& arguments, const Setup& setup, const std::string& folder) {
  WallClock servers_clock{folder + "/servers-clock"}, workers_clock{folder + "/workers-clock"};
  SharedFile<Board> board{folder + "/board"};
  board->round_trip = arguments.round_trip;
  board->load = arguments.load;
  choose_hash_tags(*board);
  const HistoryFile history{folder + "/0.history"};
  const auto server =
      start_servers(arguments.servers, setup, REDIS_LOCK_WALL_CLOCK_LIBRARY, servers_clock);
  if (arguments.is_first_near) {
    const auto uri = server->uris(Link::tcp, "").front();
    near_port = std::stoi(uri.substr(uri.find("127.0.0.1:") + 10));
  }
  Ledgers ledgers{
      [&](const std::string& name) -> redis_lock_test::Redis& { return server->redis(name); },
      setup.database, history};
  const auto bounds = bounds_for(arguments);
  const auto milliseconds_of = [](const char* parameter, milliseconds time) {
    return std::string{parameter} + '=' + std::to_string(time.count()) + "ms";
  };
  const auto timeouts = milliseconds_of("command_timeout", bounds.command_timeout) + '&' +
                        milliseconds_of("connect_timeout", bounds.command_timeout) + '&';
  const auto start = steady_clock::now();
  Fleet fleet{{folder, REDIS_LOCK_WALL_CLOCK_LIBRARY, workers_clock.path(), arguments.seed,
               timeouts + milliseconds_of("retry_for", bounds.retry_for)},
              *server,
              history,
              *board};
  const auto all_have_connected = [&] { return board->connected >= fleet.threads(); };
  static_cast<void>(redis_lock_test::eventually(all_have_connected));
  Noticed{"start", "*", {start, steady_clock::now()}}.write_to(history, 0);
  const HolderSampler sampler{*server, timeouts + "retry_for=0", history};
  Nemesis nemesis{{*server, fleet, ledgers, *board, workers_clock}, history, arguments.seed};
  InterimChecker interim{folder, bounds, *server};
  const auto end = steady_clock::now() + arguments.time;
  if (awaited_violation()) {
    nemesis.watch_until(end, [&] { return interrupted || interim.poll(); });
  } else {
    nemesis.inject_until(end, [&] { return interim.poll(); }, interrupted);
    if (mistake() == Mistake::none && !interim.has_found()) {
      nemesis.inject_closing_fault(bounds.reconnect(), interrupted);
      // The faults of a short run may leave no calm time, in which alone wake-ups can be judged.
      nemesis.stay_calm_for(bounds.settle() + 3 * bounds.idle, interrupted);
    }
  }
  if (interrupted) throw std::runtime_error("interrupted");
  fleet.finish([&] { nemesis.watch(); });
  ledgers.read();
  return interim.has_found();
}

void print(const Report& report, std::size_t cut_lines) {
  auto figures = report.figures;
  figures["records cut by SIGKILL"] = cut_lines;
  for (const auto& finding : report.findings)
    ++figures["VIOLATIONS: " + std::string{name_of(finding.violation)}];
  for (const auto& [name, count] : figures)
    std::cout << "  " << std::left << std::setw(50) << name << count << '\n';
  for (std::size_t i = 0; i < std::min<std::size_t>(report.findings.size(), 20); ++i)
    print(report.findings[i], report);
}

/// Returns whether the checker has found readers that overlap a writer, and more holders than
/// permits, but no overlap on a Lock.
bool has_extra_holders(const Report& report) {
  const auto overlaps_of = [&](Kind kind) {
    const auto count = std::count_if(
        report.findings.begin(), report.findings.end(), [kind](const Finding& finding) {
          return finding.violation == Violation::overlap && role_of(finding.name).kind == kind;
        });
    std::cout << count << " overlaps of kind " << static_cast<int>(kind) << '\n';
    return count;
  };
  return overlaps_of(Kind::shared_lock) > 0 && overlaps_of(Kind::semaphore) > 0 &&
         overlaps_of(Kind::lock) == 0;
}

bool reveals_mistake(const Report& report) {
  if (mistake() == Mistake::extra_holders) return has_extra_holders(report);
  return decisive_finding(report) != nullptr;
}

/// Checks the history in `folder`, and prints the report. A program with a Mistake passes if the
/// report reveals that Mistake.
Verdict judge(const std::string& folder, const Arguments& arguments) {
  const auto history = read_history(folder);
  const auto report = check(history.records, bounds_for(arguments));
  print(report, history.cut_lines);
  if (report.figure("acquisitions") == 0) throw std::runtime_error("nobody acquired anything");
  if (report.figure("ids seen") == 0) throw std::runtime_error("no id was seen in Redis");
  const bool has_time_for_long_holds = report.complete_until - report.begin >= 1min;
  for (const std::string figure : {"holds that were renewed", "extensions confirmed"}) {
    if (mistake() == Mistake::none && has_time_for_long_holds && report.figure(figure) == 0)
      throw std::runtime_error("the run has no " + figure);
  }
  std::cout << report.findings.size() << " violations\n";
  if (mistake() != Mistake::none)
    return reveals_mistake(report) ? Verdict::passed : Verdict::failed;
  if (report.lacks_stand_ins) std::cout << "No hold has needed a stand-in\n";
  if (report.verdict() == Verdict::inconclusive)
    std::cout << "SKIPPED: faults and stalls of the machine have left too little to judge\n";
  return report.verdict();
}

/// Runs the campaign, and judges its history.
Verdict campaign(const Arguments& arguments) {
  auto servers = arguments.servers;
  std::optional<DelayedNetwork> distance;
  if (arguments.round_trip > 0ms) {
    distance.emplace([way = std::chrono::microseconds{arguments.round_trip} /
                            2](const std::string& packet) { return is_near(packet) ? 0us : way; });
    servers += " --delay " + std::to_string(arguments.round_trip.count());
    if (arguments.is_first_near) servers += " --near first";
  }
  auto setup = Setup::of_seed(arguments.seed, arguments.servers == "cluster");
  std::optional<redis_lock_test::Authority> authority;
  if (arguments.transport == "tls") {
    // Some hosts configure OpenSSL to prefer P-384, which triples the cost of a handshake.
    ::setenv("OPENSSL_CONF", "/dev/null", 1);
    setup.tls = authority.emplace("campaign").issue_for_servers();
    servers += " --transport tls";
  }
  std::cout << "servers: " << servers << ", seed " << arguments.seed << ", "
            << arguments.time.count() << " s, load " << arguments.load << " %, "
            << (setup.password.empty() ? "no password, " : "password, ") << setup.parameters()
            << std::endl;
  const auto folder =
      arguments.keep.empty() ? redis_lock_test::make_temporary_folder() : arguments.keep;
  std::filesystem::create_directories(folder);
  if (!std::filesystem::is_empty(folder)) throw std::invalid_argument(folder + " is not empty");
  std::error_code ignored;
  try {
    const bool was_cut_short = run(arguments, setup, folder);
    if (const auto verdict = judge(folder, arguments); verdict != Verdict::failed) {
      if (was_cut_short && mistake() == Mistake::none)
        throw std::runtime_error(
            "the run has ended early, at a finding that the complete history in " + folder +
            " excuses");
      if (arguments.keep.empty()) std::filesystem::remove_all(folder, ignored);
      return verdict;
    }
  } catch (const std::exception&) {
    if (interrupted && arguments.keep.empty()) std::filesystem::remove_all(folder, ignored);
    throw;
  }
  std::cout << "The history is in " << folder << ": --servers " << servers << " --check " << folder
            << "\nTo repeat the run: --servers " << servers << " --seconds "
            << arguments.time.count() << " --load " << arguments.load << " --seed "
            << arguments.seed << '\n';
  return Verdict::failed;
}

}  // namespace

int main(int argc, char** argv) {
  try {
    if (argc == 7 && std::string{argv[1]} == "--worker") {
      work({std::stoi(argv[2]), std::stoi(argv[3]), argv[4], argv[5], std::stoull(argv[6])});
      return 0;
    }
    std::signal(SIGINT, [](int) { interrupted = true; });
    std::signal(SIGTERM, [](int) { interrupted = true; });
    std::signal(SIGPIPE, SIG_IGN);
    const auto arguments = read(argc, argv);
    const auto verdict =
        arguments.check.empty() ? campaign(arguments) : judge(arguments.check, arguments);
    if (verdict == Verdict::inconclusive) return 77;
    return verdict == Verdict::passed ? 0 : 1;
  } catch (const std::exception& error) {
    std::cerr << "campaign: " << error.what() << '\n';
    return 2;
  }
}
