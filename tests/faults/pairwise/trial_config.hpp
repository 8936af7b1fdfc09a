#pragma once

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <fstream>
#include <map>
#include <optional>
#include <string>

#include "faults/campaign/shared_file.hpp"

/// The configuration and the state that all processes of a trial share.
namespace redis_lock_test::trials {

using namespace std::chrono_literals;
using std::chrono::milliseconds;
using std::chrono::steady_clock;
using Time = steady_clock::time_point;

[[nodiscard]] inline milliseconds since(Time begin) {
  return std::chrono::duration_cast<milliseconds>(steady_clock::now() - begin);
}

/// Returns the value that the command line gives to a factor as NAME=VALUE, or else `usual`. Reads
/// /proc, so that it also works before main(), for global objects.
inline std::string factor(const std::string& name, const std::string& usual) {
  static const auto factors = [] {
    std::map<std::string, std::string> all;
    std::ifstream words{"/proc/self/cmdline"};
    for (std::string word; std::getline(words, word, '\0');) {
      if (const auto at = word.find('='); at != word.npos)
        all[word.substr(0, at)] = word.substr(at + 1);
    }
    return all;
  }();
  const auto found = factors.find(name);
  return found == factors.end() ? usual : found->second;
}
inline int number(const std::string& name, int usual) {
  return std::stoi(factor(name, std::to_string(usual)));
}

/// The factors of this trial, and the expectations that follow from them. tables.py explains each
/// factor.
struct TrialConfig {
  const std::string servers = factor("servers", "one"), near = factor("near", "alike"),
                    setup = factor("fresh_connection", "none"), kind = factor("class", "Lock"),
                    wait = factor("wait", "lock"), names = factor("names", "own"),
                    rival = factor("rival", "none"), option = factor("option", "none"),
                    code = factor("code", "returns"), hook = factor("hook", "done"),
                    guard = factor("guard", "kept"), home = factor("home", "scope"),
                    order = factor("order", "locks"), end = factor("end", "rest"),
                    trouble = factor("trouble", "none");
  const bool has_tls = factor("transport", "plain") == "tls",
             knows_scripts = factor("scripts", "known") == "known",
             has_jitter = factor("jitter", "no") == "yes",
             holds_another = factor("also", "nothing") == "holds",
             has_long_line = factor("line", "short") == "long",
             is_owned_by_wait = factor("owner", "program") == "wait",
             forks = factor("forks", "never") == "each_step",
             is_told = factor("told", "all") == "all";
  const bool is_quorum = servers == "quorum", is_cluster = servers == "cluster",
             is_sentinel = servers == "sentinel", is_stale = near == "one_stale";
  const bool is_async = wait == "callback" || wait == "callback_for" || on_loop(),
             is_limited = wait == "for" || wait == "callback_for";
  /// Whether the library holds the lock itself, around a function of the program.
  const bool is_call = kind == "Cache" || kind == "call_once" || kind == "Leader";
  const milliseconds far{number("far", 0)};
  const milliseconds trip = has_jitter ? far * 3 / 2 : far;  ///< the longest round trip
  /// The number of simultaneous waits. Waits for one lock hold it in turn, so at most 10 are used.
  const int many = names == "own" ? number("many", 1) : std::min(number("many", 1), 10);
  const int nodes = is_quorum ? 3 : 1;  ///< the number of Clients that a lock needs
  /// The port at which each server accepts the trial's own clients, which have no TLS. The library
  /// knows only the port 6379, so with transport=tls it cannot reach a server without TLS.
  const std::uint16_t plain_port = has_tls ? 6380 : 6379;
  /// The time that a shared CPU may need to serve each of 1,500 waits once. Zero with fewer waits.
  /// With TLS, each wait also costs a handshake. The timeouts then become 10 s, as
  /// "Many connections at once" in docs/tls.md advises.
  const milliseconds burst_time = many > 40 ? (has_tls ? 6ms : 2ms) * many : 0ms;

  /// Whether the library must hide the trouble, so that no lock is lost and no wait fails. That
  /// applies to dropped connections, to SCRIPT FLUSH, and to any failure of a minority of nodes or
  /// sentinels. A quorum with one distant node is exempt, because that node gets the key late, and
  /// the lock depends on both near nodes until then.
  const bool is_harmless = suffers({"none", "flush", "drop"}) ||
                           (is_quorum && !suffers_itself() && near != "one_far") ||
                           (is_sentinel && trouble == "taken");
  /// Whether a lock may be lost even though the trouble is harmless. If many waits connect at once,
  /// a node of a quorum may join late, and the lock depends on both other nodes until then. And an
  /// event loop that was stopped may receive a grant whose lease has expired.
  const bool may_lose = (is_quorum && many > 1 && suffers({"taken", "away"})) ||
                        (option == "no_renewal" && end == "stop");
  /// Whether the restart rule applies: a waiter that finds its server restarted without an AOF, and
  /// without the lock, keeps waiting until the holder unlocks or a lease has elapsed. The nodes of
  /// the cluster have an AOF, and neither a QuorumLock nor a Cache follows the rule.
  const bool has_restart_rule =
      suffers({"empty", "away"}) && !is_cluster && !is_quorum && kind != "Cache";
  /// How long acquisitions may pause because the trouble brings a new server process. With
  /// trouble=taken, a master of the cluster restarts. Neither a QuorumLock nor a Cache pauses.
  const milliseconds pause = (suffers({"restart", "empty", "away", "failover", "moved"}) ||
                              (is_cluster && trouble == "taken")) &&
                                     !is_quorum && kind != "Cache"
                                 ? 1s
                                 : 0s;

  [[nodiscard]] bool on_loop() const { return on_asio() || wait == "coroutine"; }
  [[nodiscard]] bool on_asio() const { return wait == "asio" || wait == "awaitable"; }
  [[nodiscard]] bool ends_at_once() const { return end == "exit" || end == "return"; }
  /// Returns whether the program ends without destroying all its locks and their Clients.
  [[nodiscard]] bool skips_destructors() const {
    const bool leaves_home =
        (end == "exit" && home != "global") || (end == "return" && home == "heap");
    const bool waits_destroy_locks = is_owned_by_wait || (code == "destroys" && hook == "done");
    const bool empties_home =
        order == "clients" && waits_destroy_locks && !holds_another && code != "nested";
    return leaves_home && !empties_home;
  }
  /// Returns whether the program ends without joining its own threads, or without destroying its
  /// Client, which would join the Client's threads. A static Client joins only the threads that
  /// have already ended. With also=holds, the thread that has reported a renewal can end later.
  [[nodiscard]] bool skips_joins() const {
    const bool leaves_threads = home == "heap" || (home == "global" && holds_another);
    return end == "exit" || (end == "return" && leaves_threads);
  }
  /// Returns whether the factor "trouble" has one of these values.
  [[nodiscard]] bool suffers(std::initializer_list<std::string> troubles) const {
    return std::count(troubles.begin(), troubles.end(), trouble) > 0;
  }
  /// Returns whether the end of the program may leave locks taken until their leases expire. Ending
  /// without the destructors counts as a crash: see "Exit" in docs/process.md. A crash affects the
  /// locks that are held, awaited, or unlocked without waiting. A program whose calls all block has
  /// no such lock at its end.
  [[nodiscard]] bool may_leave_locks() const {
    return skips_destructors() && (is_async || option == "deferred");
  }
  /// Returns whether the Clients may end as soon as the waits do. Either the process ends, or the
  /// program has dropped its own copies, and destroys every lock that owns a Client.
  [[nodiscard]] bool ends_clients_early() const {
    const bool drops_clients = order == "clients" || code == "drops";
    const bool destroys_locks =
        end == "destroy" || end == "stop" || code == "destroys" || is_owned_by_wait;
    return ends_at_once() ||
           (drops_clients && destroys_locks && !holds_another && code != "nested");
  }
  /// Returns whether the trouble may keep a release from reaching Redis permanently. A Client
  /// resends its releases for as long as it exists, so the Client must end during the trouble: see
  /// "Rare cases" in docs/safety.md. Trial::check_locks() checks whether it has.
  [[nodiscard]] bool may_fail_to_release() const {
    if (is_harmless) return false;
    if (suffers_itself() || trouble == "migration") return ends_at_once();
    // A quorum's other nodes get the release, and a server that loses its data keeps no key.
    if (is_quorum || (suffers({"empty", "away"}) && !is_cluster)) return false;
    return ends_clients_early();
  }
  /// Returns whether a second wait of a stopped event loop may get the lock, because the first
  /// wait's lock object is destroyed when its grant expires: see "Rules" in docs/event-loops.md.
  [[nodiscard]] bool may_grant_again() const {
    return end == "stop" && names == "one" && hook == "event" && code == "destroys";
  }
  /// Returns whether the trouble strikes the program instead of a server.
  [[nodiscard]] bool suffers_itself() const { return suffers({"stopped", "threads", "files"}); }
  /// Returns whether the waits of a long queue must get the lock in order of arrival. A distant
  /// quorum is exempt. Its waiters check the other nodes every 3 s, and a waiter loses its position
  /// if such a check coincides with a hand-off, which takes a round trip.
  [[nodiscard]] bool keeps_order() const {
    return has_long_line && suffers({"none", "flush"}) && (!is_quorum || far == 0ms);
  }
  /// Returns how long the next waiter may need to get a released lock. If the node at which a
  /// quorum's waiter queues is unresponsive for longer than a signal lasts, the waiter notices the
  /// release only after 3 s and a timeout.
  [[nodiscard]] milliseconds soon() const {
    return (is_call || is_quorum ? 4 : 2) * trip + (option == "min_hold" ? 500ms : 0ms) +
           (is_quorum && suffers({"frozen", "pause"}) ? 4000ms : 0ms);
  }
  /// Returns how much longer than soon() a waiter in another process may need. If the program ends
  /// before a min_hold does, or if harmful trouble loses a signal, that waiter is woken only by its
  /// next probe: see "Late wake-ups" in docs/delays.md.
  [[nodiscard]] milliseconds later() const {
    return (option == "min_hold" && ends_at_once()) || !is_harmless ? 3s : 0s;
  }
  /// Returns how long a new Client needs before it can ask for a lock. Opening a connection takes a
  /// round trip. TLS adds two, and a name or a password adds one. With Sentinel or a cluster, the
  /// Client first opens another connection, and asks there for the master.
  [[nodiscard]] milliseconds connect_time() const {
    const auto to_open = (1 + (has_tls ? 2 : 0) + (setup == "none" ? 0 : 1)) * trip;
    const auto to_find_master = is_sentinel || is_cluster ? to_open + trip : 0ms;
    return to_find_master + to_open;
  }
  /// Returns how much longer than soon() a release may need after harmful trouble has ended. The
  /// Client resends it within a second, and must first find the master and connect to it.
  [[nodiscard]] milliseconds resend_time() const { return is_harmless ? 0ms : 1s + 4 * trip; }
  /// Returns the shortest lease that the library must be able to keep. It grows with the distance:
  /// a renewal may need five round trips, and a node of a quorum must reply within a tenth of the
  /// lease. It also grows with a burst of waits: see docs/connections.md.
  [[nodiscard]] milliseconds short_lease() const {
    return (is_quorum ? 5000ms : 1500ms) + 12 * trip + burst_time;
  }
  /// Returns the lease that the program's waits ask for.
  [[nodiscard]] milliseconds lease() const { return option == "short_lease" ? short_lease() : 30s; }
  /// Returns whether a wait of the program can find its lock held.
  [[nodiscard]] bool has_waiters() const {
    return rival == "before" || (names != "own" && many > 1) || code == "again" || code == "drops";
  }
  /// Returns how many callers must be blocked at the server, or have ended their waits, to prove
  /// that every remaining caller has found its lock held. Returns nothing if no count proves that,
  /// because waits are added or cancelled at any time.
  [[nodiscard]] std::optional<int> callers() const {
    const bool adds_waits = code == "drops" || (code == "again" && rival != "before");
    const bool cancels = code == "cancels" || end == "cancel" || end == "destroy" || end == "stop";
    if (adds_waits || cancels) return std::nullopt;
    return many + (rival != "behind" ? 0 : names == "own" ? many : 1);
  }

  /// Returns the IP address of a server. Its third byte is the one-way delay in ms, which the
  /// delayed network applies. The factor "near" says which servers have no delay.
  [[nodiscard]] std::string address(int server) const {
    const bool is_near = near == "one_far" ? server != 2 : near != "alike" && server == 0;
    return "127.0." + std::to_string(is_near ? 0 : far.count() / 2) + '.' +
           std::to_string(server + 1);
  }
  /// Returns the IP address of a sentinel, which is as distant as the server of the same number.
  [[nodiscard]] std::string sentinel(int number) const { return address(number) + "1"; }

  /// Returns the URI of one server, for the trial's own clients.
  [[nodiscard]] std::string uri_of_server(int server) const {
    return "redis://" + user() + address(server) + ':' + std::to_string(plain_port);
  }
  /// Returns the URI that the program uses. `node` selects the node of a quorum, and is otherwise
  /// 0.
  [[nodiscard]] std::string uri(int node) const {
    const std::string scheme = has_tls ? "rediss" : "redis";
    auto uri = scheme + "://" + user() + address(node);
    if (is_sentinel)
      uri = scheme + "+sentinel://" + user() + sentinel(0) + ',' + sentinel(1) + ',' + sentinel(2) +
            "/fleet";
    // A cluster's URI names only the first server. If that server is stale, it also names a second.
    if (is_cluster)
      uri = scheme + "+cluster://" + user() + address(0) + (is_stale ? ',' + address(1) : "");
    uri += is_sentinel || is_cluster ? "?retry_for=12s" : "?retry_for=5s";
    if (has_tls) uri += "&ca_file=" + factor("ca_file", "");  // the supervisor passes that file
    if (setup == "name") uri += "&client_name=trial";
    if (option == "short_timeout")
      uri += "&command_timeout=" + std::to_string((3 * trip + 150ms).count()) + "ms";
    // A stall keeps the default timeouts, so that it makes all waits reconnect at once.
    if (burst_time > 0ms && !suffers({"pause", "frozen", "stopped"})) {
      const auto timeout = std::to_string((1s + burst_time).count()) + "ms";
      uri += "&connect_timeout=" + timeout + "&command_timeout=" + timeout;
    }
    return uri;
  }
  [[nodiscard]] std::string user() const { return setup == "password" ? ":secret@" : ""; }
};
inline const TrialConfig& place = *new TrialConfig;  // leaked, for calls during exit()

inline constexpr int most_waits = 1500;
inline constexpr int most_faults = 500;
/// How much too early a BLPOP may time out, because its timeout is rounded.
inline constexpr milliseconds timeout_tolerance{10};

/// The state that the processes of a trial share, in a mapped file. A time of Time{} means that the
/// event has not happened yet. The arrays of size most_waits are indexed by the number of a wait.
struct Board {
  /// When the waits began, since when the program should be idle, and when the trouble ended.
  std::atomic<Time> begun, asleep_since, trouble_over;
  std::atomic<Time> free_since;  ///< since when the program has held and wanted no lock
  /// When the program had finished its waits, and had unlocked all its locks.
  std::atomic<Time> finished;
  std::atomic<bool> are_locks_checked;  ///< whether the supervisor has searched for left keys
  /// The longest delay that the load of this machine has caused in a ping or a sleep.
  std::atomic<milliseconds> late;
  std::atomic<bool> no_threads;  ///< whether pthread_create() fails for the library
  std::atomic<int> waiting;      ///< blocked clients at the servers, while a long queue is formed
  /// The number of abandoned or lost locks, and of failed waits. Each may leave a key until it
  /// expires, but only if the Client ends before it can resend the release.
  std::atomic<int> excused;
  /// Whether the program has ever held the lock of each wait, and whether the rival holds it now.
  std::atomic<bool> held[most_waits], rival_has[most_waits];
  std::atomic<Time> rival_begun[most_waits];  ///< when the rival began to wait for each lock
  /// When the program released the lock of each wait, and when the rival's wait for it ended.
  std::atomic<Time> unlocked[most_waits], next[most_waits];
  std::atomic<Time> rival_unlocked[most_waits];  ///< with rival=before, when it released each lock
  std::atomic<int> ended_waits;  ///< the program's waits that have ended, with or without a lock
  /// A time just before the crash of the server. Set only if the restart rule applies.
  std::atomic<Time> crashed;
  /// Whether all callers that were still waiting at `crashed` had found their locks held.
  std::atomic<bool> were_all_blocked;
  std::atomic<Time> server_replaced;  ///< the earliest time at which a new server process can reply
  std::atomic<Time> pause_over;       ///< a time at which the pause of the program had ended
  std::atomic<int> faults;
  std::array<char, 240> texts[most_faults];

  void was_late(milliseconds by) {
    for (auto before = late.load(); before < by && !late.compare_exchange_weak(before, by);) {
    }
  }
  /// Returns the tolerance that time limits add for the load of the machine: one second, plus the
  /// longest measured delay for each of about twenty steps, plus the trial's own load.
  [[nodiscard]] milliseconds slack() const {
    return 1000ms + 20 * std::min<milliseconds>(late, 300ms) + place.burst_time;
  }
  /// Returns whether the restart rule now keeps all callers of a lock from entering, provided that
  /// the holder from before the crash has not unlocked.
  [[nodiscard]] bool protects_holders() const {
    return were_all_blocked && since(crashed) < place.lease() - timeout_tolerance;
  }
  /// Returns protects_holders() for a holder in the program. The stand-in of a renewed lock lasts
  /// one whole lease from the loss, even if the program is told. That of a fixed lease ends with
  /// that lease, which counts from no earlier than the beginning of the waits.
  [[nodiscard]] bool protects_program() const {
    const bool has_fixed_lease = place.option == "no_renewal" && place.is_told;
    return protects_holders() &&
           (!has_fixed_lease || since(begun) < place.lease() - timeout_tolerance);
  }
  /// Returns by how much the pause may prolong a timed wait that began at `wait_begun`, and that
  /// would otherwise take at most `longest`. After the pause, the wait gets at most the length of
  /// that pause, so a wait that lasts beyond that anyway is not prolonged.
  [[nodiscard]] milliseconds prolongation(Time wait_begun, milliseconds longest) const {
    const auto due = wait_begun + longest;
    const auto replaced = server_replaced.load(), over = trouble_over.load();
    if (replaced == Time{} || due < replaced) return 0ms;
    // On a cluster, the pause at one master says nothing about the other masters.
    if (over == Time{} || place.is_cluster) return place.pause;
    if (const auto ended = pause_over.load(); ended != Time{} && ended < wait_begun) return 0ms;
    const auto pause_begins_by =
        std::max(over, wait_begun) + place.resend_time() + place.connect_time() + place.burst_time;
    const auto excess = std::chrono::ceil<milliseconds>(pause_begins_by + 2 * place.pause - due);
    return std::clamp(excess, 0ms, place.pause);
  }
  /// Records that a wait of the program, which began at `wait_begun`, has got its lock. If the new
  /// server has granted that lock, the Client's pause is over. A local hand-off proves nothing.
  void note_grant(Time wait_begun) {
    const auto over = trouble_over.load();
    if (over == Time{} || wait_begun < over || place.option == "handoffs") return;
    Time none{};
    pause_over.compare_exchange_strong(none, steady_clock::now());
  }
  /// Returns whether a release at the time `unlocked_at` must wake a waiter despite the restart.
  /// The signal of an earlier release can be erased, or expire before the waiter has reconnected.
  /// After a long outage, the waiter may also pause for longer than a signal lasts.
  [[nodiscard]] bool must_wake_after_restart(Time unlocked_at) const {
    const auto over = trouble_over.load();
    return place.has_restart_rule && place.trouble == "empty" && over != Time{} &&
           unlocked_at > over + place.connect_time() + place.burst_time;
  }
  /// Returns until when the restart rule may keep a wait of the program beside a free lock, because
  /// no holder wakes it. Returns Time{} if that cannot happen.
  [[nodiscard]] Time idle_until() const {
    if (crashed.load() == Time{} || !place.has_waiters()) return Time{};
    return must_wake_after_restart(rival_unlocked[0]) ? Time{} : crashed.load() + place.lease();
  }
};
/// The shared Board. Null until this process has mapped it.
inline Board* board = nullptr;

/// Records a violation. The report groups violations by `kind`, because those of one kind usually
/// have the same cause. A new kind that depends on timing also belongs in the list in report().
inline void fault(const std::string& kind, const std::string& text = {}) {
  const int number = board->faults++;
  if (number >= most_faults) return;
  std::snprintf(board->texts[number].data(), board->texts[number].size(), "%s: %s", kind.c_str(),
                text.c_str());
}

}  // namespace redis_lock_test::trials
