#pragma once

// Finds all locks in a keyspace: decides which keys are locks, scans the servers for them, and
// frees them for reset_all().

#include <algorithm>
#include <array>
#include <cstddef>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include <redis_lock/detail/client/client_state.hpp>
#include <redis_lock/detail/net/connection.hpp>
#include <redis_lock/detail/pool/topology.hpp>
#include <redis_lock/detail/protocol/commands.hpp>
#include <redis_lock/detail/protocol/errors.hpp>
#include <redis_lock/detail/protocol/keys.hpp>
#include <redis_lock/detail/protocol/limits.hpp>
#include <redis_lock/detail/protocol/lock_commands.hpp>
#include <redis_lock/detail/protocol/slot_map.hpp>
#include <redis_lock/detail/protocol/text.hpp>
#include <redis_lock/detail/protocol/validate.hpp>
#include <redis_lock/options.hpp>

namespace redis_lock::detail {

/// A key prefix of SharedLock or Semaphore, and the kind of holder that keys with that prefix have.
struct SharedKeyPrefix {
  std::string_view prefix;
  Keys::Kind kind;
};
inline constexpr std::array shared_key_prefixes{
    SharedKeyPrefix{shared_prefix::gate, Keys::Kind::writing},
    SharedKeyPrefix{shared_prefix::readers, Keys::Kind::reading},
    SharedKeyPrefix{shared_prefix::permits, Keys::Kind::permit}};
/// Returns the prefix and the kind of lock if `key` is a lock key of a SharedLock or a Semaphore,
/// as listed in shared_key_prefixes. Returns nothing for any other key.
[[nodiscard]] inline std::optional<SharedKeyPrefix> find_shared_key_prefix(std::string_view key) {
  for (const auto& each : shared_key_prefixes) {
    if (begins_with(key, each.prefix)) return each;
  }
  return std::nullopt;
}

/// A filter for the keys of the locks that have one key_prefix. With the default prefix, it also
/// accepts the keys of SharedLock and Semaphore. All its keys and prefixes are without the
/// namespace.
class LockKeys {
 public:
  /// Creates the filter for keys that begin with `key_prefix`. The two other prefixes identify keys
  /// that are not locks. `is_cluster` is true if the keys come from a cluster. Throws
  /// std::invalid_argument if `key_prefix` is empty or too long, or if `key_prefix` or
  /// `signal_prefix` begins with a prefix of fencing tokens.
  LockKeys(std::string key_prefix, const std::string& signal_prefix,
           const std::string& fence_prefix, bool is_cluster)
      : prefix_(std::move(key_prefix)),
        non_lock_prefixes_{
            signal_prefix, fence_prefix, "lock-signal:", "lock-fence:", "cache:", "once:"},
        includes_shared_locks_(prefix_ == Options{}.key_prefix),
        is_cluster_(is_cluster) {
    non_lock_prefixes_.emplace_back(shared_prefix::fence);
    require(!prefix_.empty(), "key_prefix must not be empty");
    require_size("key_prefix", prefix_, size_limit::name);
    for (const auto& fences : {fence_prefix, Options{}.fence_prefix, non_lock_prefixes_.back()}) {
      require(fences.empty() || !begins_with(prefix_, fences),
              "key_prefix must not begin with the prefix of fencing tokens");
      require(fences.empty() || !begins_with(signal_prefix, fences),
              "signal_prefix must not begin with the prefix of fencing tokens");
    }
  }

  [[nodiscard]] const std::string& prefix() const noexcept { return prefix_; }

  /// Returns the key prefixes to scan for: the key of every lock that this filter accepts begins
  /// with one of them.
  [[nodiscard]] std::vector<std::string> prefixes_to_scan() const {
    std::vector<std::string> all{prefix_};
    if (!includes_shared_locks_) return all;
    for (const auto& shared : shared_key_prefixes) all.emplace_back(shared.prefix);
    return all;
  }

  /// Returns whether this key, which begins with one of prefixes_to_scan(), may be a lock. Signals,
  /// fencing tokens, values of a Cache and markers of call_once() are not. On a cluster each lock
  /// has a hash tag (routable_keys()).
  [[nodiscard]] bool may_be_lock(const std::string& key) const {
    if (is_cluster_ && !hash_tag(key)) return false;
    if (includes_shared_locks_ && find_shared_key_prefix(key)) return true;
    return std::none_of(non_lock_prefixes_.begin(), non_lock_prefixes_.end(),
                        [&](const std::string& other) {
                          return other.size() > prefix_.size() && begins_with(key, other);
                        });
  }

 private:
  std::string prefix_;
  std::vector<std::string> non_lock_prefixes_;  // prefixes of keys that are not locks
  bool includes_shared_locks_;  // whether the keys of SharedLock and Semaphore count, too
  bool is_cluster_;
};

/// Returns the name of a lock, given its `key` with `prefix` already removed. If `is_cluster` is
/// true, strips the braces that routable_keys() adds to make the name a hash tag. Two names can
/// have the same key, such as `{a}{b}` and `a}{b`: the result is then the name that has hash tags
/// of its own.
[[nodiscard]] inline std::string lock_name_of_key(std::string key, bool is_cluster,
                                                  std::string_view prefix = {}) {
  if (!is_cluster || key.size() < 3 || key.front() != '{' || key.back() != '}') return key;
  auto name = key.substr(1, key.size() - 2);
  const auto open = name.find('{');
  const bool has_tags = open != name.npos && name.find('}') < open;
  return has_tags || hash_tag(std::string(prefix) + name) ? key : name;
}

/// A key that has migrated to another server of the cluster, and the error reply that revealed it.
struct MovedKey {
  std::string key;
  Reply reply;
};

/// Frees a lock whose keys are split between two servers during a slot migration. No script can
/// access all of the keys then, so this sends separate commands, which are redirected one by one.
/// Returns a reply like that of the reset script: 1 if the lock was held, 0 if not, or an error.
/// `signal_expire` is the lifetime in milliseconds of a signal that wakes a waiter.
template <class Link>
[[nodiscard]] Reply reset_split_keys(Link& link, const Keys& keys, std::string_view signal_expire) {
  const auto* const count = keys.uses_sorted_set() ? "ZCARD" : "GET";
  auto held = send_command(link, Commands{}.add({count, keys.lock}));
  if (held.is_error()) return held;
  Commands commands;
  commands.add({"DEL", keys.lock});
  if (!keys.opposite_holders_key.empty()) commands.add({"DEL", keys.opposite_holders_key});
  for (const auto* signal : {&keys.signal, &keys.readers_gone_signal}) {
    if (!signal->empty()) add_signal(commands, *signal, signal_expire);
  }
  for (const auto& reply : link.exchange(commands)) expect_no_error(reply);
  const bool is_freed = keys.uses_sorted_set() ? held.integer > 0 : !held.is_nil();
  return {Reply::Kind::integer, is_freed ? 1 : 0};
}

/// Returns whether the server is migrating or importing a slot. During a migration, keys move one
/// by one while the slot map stays the same, and only the two servers involved know of it. Returns
/// false if the user is not permitted to run CLUSTER NODES.
[[nodiscard]] inline bool is_migrating_slot(Connection& connection) {
  const auto nodes = send_command(connection, Commands{}.add({"CLUSTER", "NODES"}));
  // "[77->-<id>]" is a slot that is migrating away, and "[93-<-<id>]" one that is being imported.
  return !nodes.is_error() && (contains_text(nodes, "->-") || contains_text(nodes, "-<-"));
}

/// The result of one SCAN command.
struct ScanPage {
  /// The cursor for the next SCAN, or "0" if the scan is complete.
  std::string next_cursor;
  std::vector<std::string> keys;
};

/// Returns a pattern for SCAN that matches all keys with one of the prefixes. A pattern has no
/// alternatives, so for several prefixes it lists the characters that each position may have, and
/// matches a few other keys, too: "ab" and "cde" give "[ac][bd]*".
[[nodiscard]] inline std::string scan_pattern(const std::vector<std::string_view>& prefixes) {
  auto length = prefixes.front().size();
  for (const auto prefix : prefixes) length = std::min(length, prefix.size());
  std::string pattern;
  for (std::size_t i = 0; i < length; ++i) {
    std::string characters;
    for (const auto prefix : prefixes) {
      if (std::string_view{"*?[]\\^-"}.find(prefix[i]) != std::string_view::npos)
        characters += '\\';
      characters += prefix[i];
    }
    pattern += prefixes.size() == 1 ? characters : '[' + characters + ']';
  }
  return pattern + '*';
}

/// Sends one SCAN from `cursor`. Returns the next cursor, and the keys found that begin with one of
/// the prefixes. `prefixes` must not be empty.
template <class Link>
[[nodiscard]] ScanPage scan(Link& link, const std::vector<std::string_view>& prefixes,
                            std::string_view cursor) {
  Commands command;
  command.add({"SCAN", cursor, "MATCH", scan_pattern(prefixes), "COUNT", "1000"})
      .allow_large_replies();
  auto reply = send_command(link, command);
  expect_reply(reply, reply.elements.size() == 2 && reply.elements[1].kind == Reply::Kind::array,
               "SCAN");
  ScanPage scanned{reply.elements[0].text, {}};
  for (auto& key : reply.elements[1].elements) {
    const bool is_wanted = std::any_of(prefixes.begin(), prefixes.end(), [&](auto prefix) {
      return key.text.compare(0, prefix.size(), prefix) == 0;
    });
    // With only one prefix, the pattern of the SCAN is exact, so every key must have that prefix.
    expect_reply(key, is_wanted || prefixes.size() > 1, "SCAN");
    if (is_wanted) scanned.keys.push_back(std::move(key.text));
  }
  return scanned;
}
/// Sends one SCAN from `cursor`. Returns the next cursor, and the keys found that begin with
/// `prefix`.
template <class Link>
[[nodiscard]] ScanPage scan(Link& link, std::string_view prefix, std::string_view cursor) {
  return scan(link, std::vector<std::string_view>(1, prefix), cursor);
}

/// Finds the keys of all locks in the client's namespace with SCAN, on every master. Throws Error,
/// which names `operation`.
///
/// Calls `visit(Connection&, keys, moved_keys)` for each batch of keys. That function handles the
/// batch in one exchange, and adds keys that have migrated to `moved_keys`. Each of those is passed
/// to `visit` again afterwards, on its new server.
///
/// A scan can miss keys that move. So the slot map is fetched before and after the scan, and if it
/// has changed, the scan is repeated, up to `most_walks` scans in all. The scan is also repeated
/// once if a slot is migrating: the second scan finds a key that moved during the first, and the
/// first found any key that moves later. So `visit` may see a key more than once.
template <class Visit>
void scan_lock_keys(ClientState& client, const char* operation, const LockKeys& locks,
                    const Visit& visit) {
  constexpr int most_walks = 5;
  const auto perform = [&](Slot slot, const auto& work) {
    return client.run_operation(operation, locks.prefix(), client.default_limits(slot), work);
  };
  const auto fetch_slot_map = [&](Connection&) {
    return client.runner().topology().fetch_slot_map();
  };
  const auto is_other = [&](const std::string& key) {
    return !locks.may_be_lock(without_namespace(client.endpoint(), key));
  };
  auto prefixes = locks.prefixes_to_scan();
  for (auto& prefix : prefixes) prefix = in_namespace(client.endpoint(), prefix);
  const auto is_open = [&](Slot slot) {
    return client.is_cluster() && perform(slot, is_migrating_slot);
  };
  auto slot_map = perform(0, fetch_slot_map);
  for (int walk = 1; walk <= most_walks; ++walk) {
    const auto servers = slot_map.one_slot_per_master();
    std::vector<MovedKey> moved_keys;
    for (const auto server : servers) {
      std::string cursor = "0";
      do {
        cursor = perform(server, [&](Connection& connection) {
          auto [next, keys] = scan(
              connection, std::vector<std::string_view>(prefixes.begin(), prefixes.end()), cursor);
          keys.erase(std::remove_if(keys.begin(), keys.end(), is_other), keys.end());
          if (!keys.empty()) visit(connection, keys, moved_keys);
          return std::move(next);
        });
      } while (cursor != "0");
    }
    for (const auto& each : moved_keys) {
      perform(client.slot_of(each.key), [&](Connection& connection) {
        std::vector<MovedKey> still;
        visit(connection, {each.key}, still);
        if (still.empty()) return 0;
        throw retryable_failure_of(still.front().reply);
      });
    }
    const auto before = std::exchange(slot_map, perform(0, fetch_slot_map));
    if (slot_map == before && (walk > 1 || std::none_of(servers.begin(), servers.end(), is_open)))
      return;
  }
}

/// Scans all masters for locks, and frees each of them by force, whoever holds it. Returns the
/// number of locks that were held.
inline std::size_t reset_all_locks(ClientState& client, const std::string& key_prefix,
                                   const std::string& signal_prefix,
                                   const std::string& fence_prefix) {
  const auto signal_expire = std::to_string(Options{}.signal_expire.count());
  std::size_t held = 0;
  const auto reset = [&](Connection& connection, const std::vector<std::string>& found,
                         std::vector<MovedKey>& moved_keys) {
    std::vector<Keys> all;
    for (const auto& whole_key : found) {
      const auto key = without_namespace(client.endpoint(), whole_key);
      const auto shared = find_shared_key_prefix(key);
      auto keys = shared ? keys_of(key.substr(shared->prefix.size()), {}, shared->kind)
                         : Keys{key, signal_prefix + key.substr(key_prefix.size())};
      keys = in_namespace(client.endpoint(), std::move(keys));
      // The keys of a real lock share one cluster slot.
      if (client.slot_of(keys.signal) == client.slot_of(whole_key)) all.push_back(std::move(keys));
    }
    if (all.empty()) return;
    auto replies = reset_each(connection, all, signal_expire);
    for (std::size_t i = 0; i < all.size(); ++i) {
      auto& reply = replies[i];
      if (shows_key_moved(reply)) reply = reset_split_keys(connection, all[i], signal_expire);
      if (shows_key_moved(reply)) {
        moved_keys.push_back({all[i].lock, std::move(reply)});
      } else if (all[i].kind == Keys::Kind::lock || !is_acl_error(reply)) {
        held += was_held(reply) ? 1U : 0U;
      }
    }
  };
  const LockKeys locks{key_prefix, signal_prefix, fence_prefix, client.is_cluster()};
  scan_lock_keys(client, "reset_all", locks, reset);
  return held;
}

}  // namespace redis_lock::detail
