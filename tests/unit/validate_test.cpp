#include <functional>

#include <redis_lock/detail/protocol/validate.hpp>

#include "replies.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Address;
using redis_lock::Endpoint;
using redis_lock::Options;
using redis_lock::Tls;
using redis_lock::detail::routable_keys;
using ::testing::ThrowsMessage;
using namespace std::chrono_literals;

const redis_lock::Sentinel two_sentinels{{{"s1", 26379}, {"s2", 26379}}, "m", "", ""};
const std::vector<Address> two_servers{{"h1", 6379}, {"h2", 6379}};

/// What validated() complains of in an Endpoint with these changes; empty if it does not.
std::string complaint(const std::function<void(Endpoint&)>& change) {
  Endpoint endpoint;
  change(endpoint);
  return refusal_of([&] { return redis_lock::detail::validated(endpoint); });
}

TEST(ValidatedTls, NeedsKeyAndCertificateTogetherAndRefusesAUnixSocket) {
  const auto of = [](const Tls& tls) {
    return complaint([&](Endpoint& endpoint) { endpoint.tls = tls; });
  };
  EXPECT_EQ(of({}), "");
  EXPECT_EQ(of({"ca.pem", "c.pem", "k.pem", "redis.example", true}), "");
  EXPECT_THAT(of({"", "c.pem", "", "", false}), HasSubstr("cert_file and key_file"));
  EXPECT_THAT(of({"", "", "k.pem", "", false}), HasSubstr("cert_file and key_file"));
  for (auto member : {&Tls::ca_file, &Tls::cert_file, &Tls::key_file, &Tls::server_name}) {
    Tls cut_short{"ca.pem", "c.pem", "k.pem", "redis.example", false};
    cut_short.*member += std::string{"\0.evil.example", 14};
    EXPECT_THAT(of(cut_short), HasSubstr("NUL"));
  }
  EXPECT_THAT(complaint([](Endpoint& endpoint) {
                endpoint.tls.emplace();
                endpoint.unix_socket = "/run/redis.sock";
              }),
              HasSubstr("unix_socket"));
}

TEST(ValidatedFleet, AllowsOnlyOneOfSentinelClusterAndUnixSocket) {
  for (const unsigned ways : {1U, 2U, 3U, 4U, 5U, 6U}) {
    const auto said = complaint([&](Endpoint& endpoint) {
      endpoint.host.clear();  // of one server: not needed
      endpoint.port = 0;
      endpoint.database = 1;  // a cluster may have some
      if (ways & 1U) endpoint.sentinel = two_sentinels;
      if (ways & 2U) endpoint.cluster = two_servers;
      if (ways & 4U) endpoint.unix_socket = "/run/redis.sock";
    });
    const bool is_one = ways == 1 || ways == 2 || ways == 4;
    EXPECT_THAT(said, HasSubstr(is_one ? "" : "only one of")) << ways;
    EXPECT_EQ(said.empty(), is_one) << ways;
  }
}

TEST(ValidatedFleet, HasAddressesAndNames) {
  const auto change = [](const auto& of_sentinel) {
    return complaint(
        [&](Endpoint& endpoint) { of_sentinel(endpoint.sentinel.emplace(two_sentinels)); });
  };
  EXPECT_THAT(change([](auto& all) { all.master_name.clear(); }), HasSubstr("master_name"));
  EXPECT_THAT(change([](auto& all) { all.addresses.clear(); }), HasSubstr("addresses"));
  for (const auto& [bad, culprit] :
       {std::pair{Address{"", 1}, "host"}, {Address{"h", 0}, "port"}}) {
    EXPECT_THAT(change([&, address = bad](auto& all) { all.addresses.push_back(address); }),
                HasSubstr(culprit));
    EXPECT_THAT(complaint([address = bad](Endpoint& endpoint) { endpoint.cluster = {address}; }),
                HasSubstr(culprit));
  }
}

TEST(ValidatedNamespace, CannotCollideOrChangeASlot) {
  const auto of = [](const std::string& name) {
    return complaint([&](Endpoint& endpoint) { endpoint.key_namespace = name; });
  };
  for (const auto* good : {"", "staging", "shop:staging", "locks", "my-lock", "a*[b]?", "\xc3\xa4"})
    EXPECT_EQ(of(good), "") << good;
  for (const auto* bad : {"lock", "lock:x", "a:lock", "a:once:b", "lock-signal", "lock-fence",
                          "cache", "once", "semaphore", "semaphore-signal", "shared-lock-fence"})
    EXPECT_THAT(of(bad), ::testing::HasSubstr("could collide")) << bad;
  for (const auto* bad : {"{a}", "a{", "}", "${ENV}"})
    EXPECT_THAT(of(bad), ::testing::HasSubstr("braces")) << bad;
  for (const auto* bad : {":", "a:", ":a", "a::b"})
    EXPECT_THAT(of(bad), ::testing::HasSubstr("':'")) << bad;
  for (const auto& bad : std::vector<std::string>{"a\r", {"a\0b", 3}, "\xe2\x80\x8b-a"})
    EXPECT_THAT(of(bad), ::testing::HasSubstr("invisible")) << bad;
}

Endpoint cluster_in(const std::string& key_namespace) {
  Endpoint endpoint;
  endpoint.cluster = two_servers;
  endpoint.key_namespace = key_namespace;
  return endpoint;
}

TEST(KeysOnCluster, OfAValueAndItsLockShareASlotInANamespace) {
  using redis_lock::detail::slot_of;
  using redis_lock::detail::value_key;
  const auto cluster = cluster_in("a");
  EXPECT_EQ(value_key(cluster_in(""), "once:job"), "once:job");
  EXPECT_EQ(value_key(cluster, "once:job"), "a:{once:job}");
  EXPECT_EQ(value_key(cluster, "once:{job}"), "a:once:{job}");
  for (const auto* name : {"once:job", "once:{job}", "once:{", "once:}", "once:{}x"})
    EXPECT_EQ(slot_of(value_key(cluster, name)), slot_of(routable_keys(cluster, name, {}).lock));
}

TEST(KeysOnCluster, AreInOneSlot) {
  Options options;
  options.fencing = true;
  const auto plain = routable_keys(cluster_in(""), "job", options);
  EXPECT_EQ(plain.lock, "lock:{job}");
  EXPECT_EQ(plain.signal, "lock-signal:{job}");
  EXPECT_EQ(plain.fence, "lock-fence:{job}");
  for (const std::string tagged : {"{job}", "a{job}b", "{a}{b}"})
    EXPECT_EQ(routable_keys(cluster_in(""), tagged, options).lock, "lock:" + tagged);
  for (const std::string untagged : {"{}job", "{job", "jo}b", "{}{job}"})
    EXPECT_EQ(routable_keys(cluster_in(""), untagged, options).lock, "lock:{" + untagged + "}");
}

TEST(KeysOnCluster, MayHaveAHashTagInTheirPrefixes) {
  Options options;
  options.key_prefix = "{app}lock:";
  EXPECT_THROW((void)routable_keys(cluster_in(""), "job", options), std::invalid_argument);
  options.signal_prefix = "{app}signal:";
  EXPECT_EQ(routable_keys(cluster_in(""), "job", options).signal, "{app}signal:job");
  options.fencing = true;
  EXPECT_THROW((void)routable_keys(cluster_in(""), "job", options), std::invalid_argument);
  EXPECT_THROW((void)routable_keys(cluster_in(""), "}job", Options{}), std::invalid_argument);
}

TEST(KeysOfEachKind, AllGetTheNamespaceAndTheHashTag) {
  using redis_lock::detail::Keys;
  Options options;
  options.fencing = true;
  Endpoint server;
  server.key_namespace = "app";
  for (const auto kind :
       {Keys::Kind::lock, Keys::Kind::writing, Keys::Kind::reading, Keys::Kind::permit}) {
    const auto plain = routable_keys(Endpoint{}, "{job}", options, kind, 3);
    for (const auto& keys : {routable_keys(server, "{job}", options, kind, 3),
                             routable_keys(cluster_in("app"), "job", options, kind, 3)}) {
      EXPECT_EQ(keys.kind, kind);
      EXPECT_EQ(keys.capacity, plain.capacity);
      for (const auto key : {&Keys::lock, &Keys::signal, &Keys::fence, &Keys::opposite_holders_key,
                             &Keys::readers_gone_signal})
        EXPECT_EQ(keys.*key, (plain.*key).empty() ? "" : "app:" + plain.*key);
    }
  }
}

TEST(KeysInANamespace, StayApartIfANameBeginsWithTheNamespace) {
  using redis_lock::detail::value_key;
  Endpoint server;
  server.key_namespace = "app";
  EXPECT_NE(value_key(server, "app:job"), value_key(server, "job"));
}

TEST(ValidatedOptions, RefuseAConflictWhateverTheCount) {
  using redis_lock::detail::validated;
  for (const unsigned count : {1U, 2U, 1000U}) {
    Options fenced, reserved, replicated;
    fenced.local_handoffs = reserved.local_handoffs = replicated.replicas.min_acks = count;
    fenced.fencing = true;
    reserved.min_hold = count * 1ms;
    EXPECT_THROW((void)validated("name", fenced, false), std::invalid_argument);
    EXPECT_THROW((void)validated("name", reserved, false), std::invalid_argument);
    EXPECT_THROW((void)redis_lock::detail::validated_for_quorum("name", replicated),
                 std::invalid_argument);
  }
}

TEST(ValidatedReplicas, HaveATimeoutIfTheyAreWaitedFor) {
  const auto with = [](unsigned min_acks, std::chrono::milliseconds timeout) {
    Options options;
    options.replicas = {min_acks, timeout};
    return redis_lock::detail::validated("name", options, false).replicas.timeout;
  };
  EXPECT_THAT([&] { with(1, 0ms); },
              ThrowsMessage<std::invalid_argument>(HasSubstr("replicas.timeout")));
  EXPECT_EQ(with(0, 0ms), 0ms);
  EXPECT_EQ(with(1, 1ms), 1ms);
  EXPECT_EQ(with(1, redis_lock::no_expiry), redis_lock::detail::longest);
}

TEST(FixedLease, SetsTheLeaseAndSuitsABorrowedConnection) {
  const auto validated = [](std::chrono::milliseconds lease) {
    return redis_lock::detail::validated("name", Options::fixed_lease(lease), true);
  };
  EXPECT_EQ(validated(5min).expire, 5min);
  EXPECT_FALSE(validated(5min).auto_renewal);
  EXPECT_EQ(validated(redis_lock::no_expiry).expire, redis_lock::no_expiry);
  EXPECT_THAT([&] { (void)validated(0s); },
              ThrowsMessage<std::invalid_argument>(HasSubstr("expire")));
}

/// Programs rely on these without naming them.
TEST(Defaults, MatchTheDocumentation) {
  const Options options;
  EXPECT_EQ(options.expire, 30s);
  EXPECT_TRUE(options.auto_renewal);
  EXPECT_FALSE(Options::without_renewal().auto_renewal);
  EXPECT_EQ(Options::without_renewal().expire, 30s);
  EXPECT_EQ(options.max_hold, redis_lock::no_expiry);
  EXPECT_EQ(options.signal_expire, 1s);
  EXPECT_EQ(options.replicas.timeout, 1s);
  EXPECT_EQ(options.key_prefix, "lock:") << "as in python-redis-lock";
  EXPECT_EQ(options.signal_prefix, "lock-signal:");
  EXPECT_EQ(options.fence_prefix, "lock-fence:");
  const Endpoint endpoint{};
  EXPECT_EQ(endpoint.host, "127.0.0.1");
  EXPECT_EQ(endpoint.port, 6379);
  EXPECT_EQ(endpoint.connect_timeout, 1s);
  EXPECT_EQ(endpoint.command_timeout, 1s);
  EXPECT_EQ(endpoint.retry_for, 5s);
}

}  // namespace
}  // namespace redis_lock_test
