#pragma once

#include <functional>
#include <memory>
#include <optional>

#include "dice.hpp"
#include "ledgers.hpp"
#include "roles.hpp"
#include "shared_file.hpp"
#include "spans.hpp"
#include "support/certificates.hpp"
#include "support/redis.hpp"

namespace redis_lock_test::campaign {

/// A fault that is ready to be injected, together with its repair.
struct Harm {
  std::string victim;  ///< What the fault hits. A victim suffers only one fault at a time.
  std::string names;   ///< The families of locks that are affected, as "a,b", or "*" for all.
  std::function<void()> strike{};  ///< Injects the fault.
  Time due = steady_clock::now();  ///< The earliest time of the repair.
  /// If set, it is polled from `due` on, and the repair waits until it returns true.
  std::function<bool()> may_end{};
  std::function<void()> repair{};  ///< Ends the fault. Null if there is nothing to undo.
  int process = 0;                 ///< The worker that the fault hits, or 0.
  milliseconds peak{};             ///< For how long a peak of requests accompanies the fault.
  /// The kind of a fault of the servers that is injected just before this one ends, or empty.
  std::string sequel{};
};

/// The Harm::victim that most faults of servers share, so that these faults never overlap.
inline const std::string the_servers = "servers";

/// The names of the kinds of faults that a layout can suffer.
struct Kinds {
  std::vector<std::string> all;
  std::vector<std::string> aimed;  ///< The kinds that are injected more often.
  std::string essential{};         ///< The kind that comes first, so that a short run includes it.
  std::vector<std::string> early{};    ///< The kinds that are aimed at the first second of a wait.
  std::vector<std::string> routine{};  ///< The kinds that come in turn, at regular intervals.
  /// The kind that comes last, and alone, so that a hold needs a stand-in and no other fault
  /// excuses a second holder. Empty if the layout has no such fault.
  std::string closing{};
};

/// The settings by which servers in production differ from a default Redis.
struct Setup {
  std::string password;  ///< Empty if the servers have none.
  int database = 0;
  std::string key_namespace;     ///< Empty if the workers use none.
  std::optional<ServerTls> tls;  ///< Empty if the connections over TCP are plain.

  /// Chooses at least one of the three settings. A cluster gets no database other than 0.
  [[nodiscard]] static Setup of_seed(std::uint64_t seed, bool is_cluster) {
    const auto choice = seed % 7 + 1;  // one bit for each setting
    Setup setup;
    if ((choice & 1) != 0) setup.key_namespace = "shop:prod";
    if ((choice & 2) != 0 && !is_cluster) setup.database = 3;
    if ((choice & 4) != 0 || (choice == 2 && is_cluster)) setup.password = "secret";
    return setup;
  }

  /// Returns the URI parameters for the database and the namespace.
  [[nodiscard]] std::string parameters() const {
    return "db=" + std::to_string(database) +
           (key_namespace.empty() ? "" : "&namespace=" + key_namespace);
  }
  /// Returns the Redis key that the library makes of `name`.
  [[nodiscard]] std::string key(const std::string& name) const {
    return key_namespace.empty() ? name : key_namespace + ':' + name;
  }
};

/// A fault that the campaign has observed but not injected, such as the promotion of a replica.
struct Noticed {
  std::string kind, names;
  Span span;

  void write_to(const HistoryFile& history, std::uint64_t number) const {
    Record record{Event::fault_begin, span.begin};
    record.number = number;
    record.what = kind;
    record.name = names;
    history.write(record);
    record.event = Event::fault_end;
    record.at = span.end;
    history.write(record);
  }
};

/// A layout of servers, such as one Redis or a cluster, with the faults that it can suffer.
///
/// To add a fault, add it to fault_kinds.hpp and to the Kinds of each layout that can suffer it,
/// and return its Harm from harm(). Only the thread that created a Server may use it.
class Server {
 public:
  Server(Setup setup, Kinds kinds) : setup_(std::move(setup)), kinds_(std::move(kinds)) {
    for (auto* const list : {&kinds_.all, &kinds_.aimed})
      list->insert(list->end(), {"disk-full", "memory-full", "replicas-missing"});
  }
  Server(const Server&) = delete;
  Server& operator=(const Server&) = delete;
  virtual ~Server() = default;

  [[nodiscard]] const Setup& setup() const { return setup_; }
  [[nodiscard]] const Kinds& kinds() const { return kinds_; }

  /// Returns the URI of each Client of a worker, with the Setup and with `parameters`. There is one
  /// Client, or one for each node of a quorum.
  [[nodiscard]] std::vector<std::string> uris(Link link, const std::string& parameters) const {
    auto all = plain_uris(link);
    for (auto& uri : all) {
      uri += '?' + setup_.parameters() + '&' + parameters;
      if (uri.starts_with("rediss")) uri += "&ca_file=" + setup_.tls->ca_file;
    }
    return all;
  }

  /// Returns whether the layout supports the locks of `role`.
  [[nodiscard]] virtual bool supports(const Role& role) const {
    return role.access == Access::client && role.workload != Workload::through_restarts;
  }

  /// Returns the campaign's own connection to the server of the lock `name`. That server must run.
  [[nodiscard]] virtual Redis& redis(const std::string& name) = 0;

  /// The arguments of harm().
  struct Occasion {
    const std::string& kind;
    const std::string& name;  ///< One of lock_names(), which is probably held now.
    Ledgers& ledgers;
    SeededRandom& dice;
    Board& board;
  };
  /// Prepares a fault without injecting it. Returns nothing if the servers cannot bear it now.
  [[nodiscard]] virtual std::optional<Harm> harm(const Occasion& occasion) = 0;

  /// Polls the servers, and returns the faults that have been observed since the previous call.
  [[nodiscard]] virtual std::vector<Noticed> watch() { return {}; }
  /// Returns a time such that watch() has already returned all faults that began earlier.
  [[nodiscard]] virtual Time watched_until() const { return steady_clock::now(); }

  /// Returns whether the servers have recovered from all faults.
  [[nodiscard]] virtual bool is_well() { return true; }

 private:
  /// Returns the URIs for uris(), with the password but without parameters.
  [[nodiscard]] virtual std::vector<std::string> plain_uris(Link link) const = 0;

  const Setup setup_;
  Kinds kinds_;
};

/// Starts the layout "one", "address", "sentinel", "cluster" or "quorum". `preloaded` is the path
/// of the library that is built from wall_clock.cpp, and `wall_clock` is the offset that it reads.
[[nodiscard]] std::unique_ptr<Server> start_servers(const std::string& layout, const Setup& setup,
                                                    const std::string& preloaded,
                                                    WallClock& wall_clock);

}  // namespace redis_lock_test::campaign
