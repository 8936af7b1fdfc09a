#pragma once

#include <filesystem>

#include "fault_kinds.hpp"
#include "server.hpp"
#include "support/fleet.hpp"
#include "support/proxy.hpp"

/// The faults that several layouts have in common.
namespace redis_lock_test::campaign {

/// Returns a fault that closes one random connection of a worker.
inline Harm client_kill(Redis& redis, SeededRandom& dice, const std::string& names = "*") {
  return {the_servers, names, [&redis, &dice] {
            const auto ids = redis.clients_with(" name=slot-");
            if (!ids.empty()) (void)redis.command("CLIENT", "KILL", "ID", dice.one_of(ids));
          }};
}

inline Harm script_flush(Redis& redis, const std::string& names = "*") {
  return {the_servers, names, [&redis] { (void)redis.try_command("SCRIPT", "FLUSH"); }};
}

/// Makes the latest snapshot of a server a failed one. The server then replies MISCONF to writes
/// whenever it is configured to take snapshots.
inline void fail_a_snapshot(Redis& redis) {
  const auto has_failed = [&] {
    const auto info = redis.string("INFO", "persistence").value_or("");
    return field_of(info, "rdb_last_bgsave_status") == "err";
  };
  if (has_failed()) return;
  // A snapshot cannot be renamed to the name of a folder.
  const auto dump = redis.command("CONFIG", "GET", "dir").elements.at(1).text + "/dump.rdb";
  std::filesystem::remove(dump);
  std::filesystem::create_directory(dump);
  require_soon("a failed snapshot", [&] {
    if (has_failed()) return "";
    (void)redis.try_command("BGSAVE", "SCHEDULE");  // refused while the previous snapshot runs
    std::this_thread::sleep_for(100ms);  // the server polls for the result at this interval
    return "it has not failed";
  });
  std::filesystem::remove(dump);
}

[[nodiscard]] inline bool is_refusal(const std::string& kind) {
  return fault_kind(kind).has(FaultKind::refuses);
}

/// Returns a fault in which a server refuses writes for a few seconds. `kind` must be a refusal.
inline Harm refuse_writes(Redis& redis, const std::string& kind, SeededRandom& dice,
                          const std::string& names = "*") {
  struct Setting {
    const char *name, *refusing, *usual;
  };
  const auto setting = kind == "disk-full"     ? Setting{"save", "86400 1", ""}
                       : kind == "memory-full" ? Setting{"maxmemory", "1", "0"}
                                               : Setting{"min-replicas-to-write", "9", "0"};
  const auto set = [&redis, name = setting.name](const char* value) {
    // Sentinel closes the connections of a server whose role it changes.
    require_soon(name, [&] {
      const auto reply = redis.try_command("CONFIG", "SET", name, value);
      return reply.is_error() ? reply.text : "";
    });
  };
  Harm harm{the_servers, names, [&redis, kind, set, setting] {
              if (kind == "disk-full") {
                // Otherwise Redis 7 aborts if a failover makes it a replica meanwhile.
                // Earlier versions lack the setting.
                (void)redis.try_say("CONFIG SET replica-ignore-disk-write-errors yes");
                fail_a_snapshot(redis);
              }
              set(setting.refusing);
            }};
  harm.due += dice.draw_time(1000ms, 4000ms);
  harm.repair = [set, setting] { set(setting.usual); };
  return harm;
}

/// Returns a fault that lowers `maxclients` to the number of open connections, or below it. The
/// repair needs the connection of `redis`, so nothing may close that connection meanwhile.
inline Harm limit_clients(Redis& redis, SeededRandom& dice) {
  const auto usual = std::make_shared<std::string>();
  const auto percent = static_cast<long long>(dice.draw(80, 100));
  Harm harm{the_servers, "*", [&redis, usual, percent] {
              *usual = redis.command("CONFIG", "GET", "maxclients").elements.at(1).text;
              const auto most = std::max(1LL, redis.info("connected_clients") * percent / 100);
              redis.string("CONFIG", "SET", "maxclients", most);
            }};
  harm.due += dice.draw_time(1000ms, 5000ms);
  harm.peak = 1s;  // makes the service open further connections
  harm.repair = [&redis, usual] { redis.string("CONFIG", "SET", "maxclients", *usual); };
  return harm;
}

/// Returns a fault that pauses a server or a sentinel with SIGSTOP, for `time`.
template <class Part>
Harm stop(Part& part, milliseconds time, const std::string& names = "*",
          const std::string& victim = the_servers) {
  Harm harm{victim, names, [&part] { part.freeze(); }};
  harm.due += time;
  harm.repair = [&part] { part.revive(); };
  return harm;
}

/// The faults of a proxy.
inline const std::vector<std::string> link_kinds{
    "link-delay", "link-stall",        "link-drop",       "link-refuse",
    "link-cut",   "link-lose-request", "link-lose-reply", "link-swallow"};

/// Returns a fault of one of the `link_kinds`. The caller must set its victim and its names.
inline Harm harm_to_link(Proxy& proxy, const std::string& kind, SeededRandom& dice) {
  Harm harm;
  if (kind == "link-delay") {
    harm.due += dice.draw_time(300ms, 2000ms);
    harm.strike = [&proxy, by = dice.draw_time(20ms, 500ms)] { proxy.delay_replies(by); };
    harm.repair = [&proxy] { proxy.delay_replies(0ms); };
  } else if (kind == "link-stall") {
    harm.due += dice.draw_time(100ms, 2500ms);
    harm.strike = [&proxy] { proxy.pause(); };
    harm.repair = [&proxy] { proxy.resume(); };
  } else if (kind == "link-drop") {
    harm.strike = [&proxy] { proxy.drop_connections(); };
  } else if (kind == "link-refuse") {
    harm.due += dice.draw_time(100ms, 1500ms);
    harm.strike = [&proxy] {
      proxy.refuse_connections();
      proxy.drop_connections();
    };
    harm.repair = [&proxy] { proxy.refuse_connections(false); };
  } else {
    using redis_lock_test::Fault;
    const auto fault = kind == "link-cut"            ? Fault::cut_reply
                       : kind == "link-lose-request" ? Fault::lose_request
                       : kind == "link-lose-reply"   ? Fault::lose_reply
                                                     : Fault::lose_reply_and_stall;
    static const std::array<std::string, 6> commands{"", "", "EVALSHA", "EVAL", "BLPOP", "PTTL"};
    const auto& command = dice.one_of(commands);
    const auto times = static_cast<int>(dice.draw(1, 3));
    harm.strike = [&proxy, command, fault, times] { proxy.inject(command, fault, times); };
    harm.may_end = [&proxy, give_up = harm.due + 10s] {
      return proxy.faults_left() == 0 || std::chrono::steady_clock::now() > give_up;
    };
    harm.repair = [&proxy] { proxy.withdraw_faults(); };  // if no matching command came
  }
  return harm;
}

}  // namespace redis_lock_test::campaign
