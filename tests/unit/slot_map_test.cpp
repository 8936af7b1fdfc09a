#include <gmock/gmock.h>

#include <redis_lock/detail/protocol/discovery.hpp>
#include <redis_lock/detail/protocol/slot_map.hpp>

#include "replies.hpp"

namespace redis_lock_test {
namespace {

using redis_lock::Address;
using namespace redis_lock::detail;

const Address asked{"asked", 7000};

Reply server(Reply host, long long port) {
  return array({std::move(host), integer(port), string("id")});
}
Reply server(const char* host, long long port) { return server(string(host), port); }

TEST(Slot, MatchesTheClusterSpecification) {
  // From the specification, and from CLUSTER KEYSLOT of a server.
  EXPECT_EQ(slot_of("123456789"), 0x31C3 % 16384);
  EXPECT_EQ(slot_of(""), 0);
  EXPECT_EQ(slot_of("foo"), 12182);
  EXPECT_EQ(slot_of("lock:{job}"), slot_of("job"));
  EXPECT_EQ(slot_of("\xff\xfe"), 3374);
}

TEST(HashTag, IsBetweenTheFirstBraces) {
  EXPECT_EQ(hash_tag("{user1000}.following"), "user1000");
  EXPECT_EQ(hash_tag("foo{{bar}}zap"), "{bar");
  EXPECT_EQ(hash_tag("foo{bar}{zap}"), "bar");
  for (const auto* none : {"", "foo", "foo{}{bar}", "foo{bar", "foo}bar{"})
    EXPECT_EQ(hash_tag(none), std::nullopt) << none;
}

TEST(Redirection, NamesSlotAndServer) {
  const auto moved = redirection_of(error("MOVED 3999 127.0.0.1:6381"), asked);
  ASSERT_TRUE(moved);
  EXPECT_EQ(moved->slot, 3999);
  EXPECT_EQ(moved->server, (Address{"127.0.0.1", 6381}));
  EXPECT_TRUE(moved->host_is_known);
  EXPECT_EQ(redirection_of(error("ASK 1 ::1:6381"), asked)->server, (Address{"::1", 6381}));
  for (const auto* text : {"MOVED", "MOVED 3999", "MOVED x h:1", "MOVED 16384 h:1", "MOVED 1 h:",
                           "MOVED 1 h:x", "MOVED 1 h:70000", "MOVED h:1", "ASK -1 h:1", "ASK :1 "})
    EXPECT_FALSE(redirection_of(error(text), asked)) << text;
}

TEST(Redirection, ToAnUnknownHostFindsItByPort) {
  const auto to = [](const SlotMap& known, const std::string& text, const Address& from) {
    return known.redirect_target(redirection_of(error(text), from).value(), from);
  };
  const SlotMap map{array({array({integer(0), integer(1), server("a", 1), server("b", 2)}),
                           array({integer(2), integer(3), server("c", 3), server("d", 3)})}),
                    asked};
  for (const std::string reported : {"MOVED 1 ", "ASK 1 "}) {
    EXPECT_EQ(to(map, reported + "?:2", {"a", 1}), (Address{"b", 2}));
    EXPECT_EQ(to(map, reported + "?:3", {"a", 1}), (Address{"a", 3})) << "two have that port";
    EXPECT_EQ(to(map, reported + "?:3", {"c", 3}), (Address{"d", 3}));
    EXPECT_EQ(to(map, reported + "?:4", {"a", 1}), (Address{"a", 4}));
    EXPECT_EQ(to(map, reported + ":2", {"a", 1}), (Address{"a", 2})) << "that is the host to go to";
    EXPECT_EQ(to(SlotMap{}, reported + "?:2", {"a", 1}), (Address{"a", 2}));
  }
}

TEST(Redirection, ToItselfOrWithoutAPortIsUnknown) {
  for (const auto* text :
       {"MOVED 1 ?:7000", "ASK 1 :7000", "MOVED 1 asked:7000", "MOVED 1 ?:0", "MOVED 1 h:0"}) {
    const auto redirection = redirection_of(error(text), asked);
    ASSERT_TRUE(redirection) << text;
    EXPECT_EQ(SlotMap{}.redirect_target(*redirection, asked), Address{}) << text;
  }
}

TEST(SlotMap, KnowsNothingAtFirst) {
  SlotMap map;
  map.set_owner(0, {"a", 1});
  EXPECT_EQ(map.owner(0), Address{});
  EXPECT_TRUE(map.one_slot_per_master().empty());
}

TEST(SlotMap, IsReadFromTheAnswerOfAServer) {
  SlotMap map{array({array({integer(0), integer(5), server("a", 1), server("b", 2)}),
                     array({integer(7), integer(16383), server(Reply{}, 3), server("?", 4)})}),
              asked};
  EXPECT_EQ(map.owner(0), (Address{"a", 1}));
  EXPECT_EQ(map.owner(5), (Address{"a", 1}));
  EXPECT_EQ(map.owner(6), Address{});
  EXPECT_EQ(map.owner(7), (Address{"asked", 3}));
  EXPECT_EQ(map.owner(16383), (Address{"asked", 3}));
  EXPECT_THAT(map.servers(), ElementsAre(Address{"a", 1}, Address{"b", 2}, Address{"asked", 3},
                                         Address{"asked", 4}));
  EXPECT_THAT(map.one_slot_per_master(), ElementsAre(0, 7));
  map.set_owner(6, {"b", 2});
  map.set_owner(7, {"c", 5});
  EXPECT_EQ(map.owner(6), (Address{"b", 2}));
  EXPECT_EQ(map.owner(7), (Address{"c", 5}));
  EXPECT_EQ(map.owner(8), (Address{"asked", 3}));
  EXPECT_THAT(map.one_slot_per_master(), ::testing::UnorderedElementsAre(0, 6, 7, 8));
}

TEST(SlotMap, UsesTheIpAddressWithoutAHostName) {
  const auto owner = [](const char* host, std::vector<Reply> metadata) {
    const auto node = array({string(host), integer(1), string("id"), array(std::move(metadata))});
    return SlotMap{array({array({integer(0), integer(1), node})}), asked}.owner(0).host;
  };
  const auto ip = string("ip"), address = string("10.0.0.2");
  EXPECT_EQ(owner("?", {ip, address}), "10.0.0.2");
  EXPECT_EQ(owner("?", {string("port"), string("1"), ip, address}), "10.0.0.2");
  EXPECT_EQ(owner("?", {ip, string("")}), "asked");
  EXPECT_EQ(owner("?", {ip}), "asked");
  EXPECT_EQ(owner("", {ip, address}), "asked") << "the server wants to be reached there";
  EXPECT_EQ(owner("h", {ip, address}), "h");
}

TEST(SlotMap, OmitsServersWithoutAPort) {
  SlotMap map{array({array({integer(0), integer(1), server("a", 0), server("b", 2)}),
                     array({integer(2), integer(3), server("c", 3), server("?", 0)}),
                     array({integer(4), integer(5), server(Reply{}, 0)})}),
              asked};
  EXPECT_EQ(map.owner(0), Address{});
  EXPECT_EQ(map.owner(2), (Address{"c", 3}));
  EXPECT_EQ(map.owner(4), Address{});
  EXPECT_THAT(map.servers(), ElementsAre(Address{"b", 2}, Address{"c", 3}));
  EXPECT_THAT(map.one_slot_per_master(), ElementsAre(2));
  map.set_owner(2, {});
  EXPECT_EQ(map.owner(2), Address{});
}

TEST(SlotMap, RefusesMalformedReplies) {
  const auto good = server("a", 1);
  for (const auto& bad :
       {error("ERR no cluster"), integer(1), Reply{}, array({integer(1)}), array({array({})}),
        array({array({integer(0), integer(1)})}), array({array({integer(-1), integer(1), good})}),
        array({array({integer(0), integer(16384), good})}),
        array({array({string("0"), integer(1), good})}),
        array({array({integer(0), integer(1), server("a", -1)})}),
        array({array({integer(0), integer(1), server("a", 65536)})}),
        array({array({integer(0), integer(1), string("a")})}),
        array({array({integer(0), integer(1), array({string("a")})})})}) {
    EXPECT_THROW((SlotMap{bad, asked}), Failure);
  }
  EXPECT_EQ((SlotMap{array({array({integer(5), integer(4), good})}), asked}.owner(5)), Address{});
}

TEST(SlotMap, DistinguishesClustersByTheirIds) {
  const auto map = [](const char* host, const char* id) {
    return SlotMap{
        array({array({integer(0), integer(9), array({string(host), integer(1), string(id)})})}),
        asked};
  };
  const auto known = map("a", "1");
  EXPECT_EQ(known.id_of({"a", 1}), "1");
  EXPECT_EQ(known.id_of({"b", 1}), "");
  EXPECT_EQ(known.owned_slot_count(), 10U);
  EXPECT_TRUE(known.shares_node_with(map("b", "1")));
  EXPECT_FALSE(known.shares_node_with(map("a", "2")));
}

// What sentinels say.

const Address discovery_1{"one", 1}, discovery_2{"two", 2}, discovery_3{"three", 3};
const Address old_master{"old", 6379}, new_master{"new", 6379};

MasterReport report_of(const Address& master, long long epoch = 0) {
  return {SlotMap{master}, epoch};
}

class SentinelVotes : public ::testing::Test {
 protected:
  void ask(const std::vector<Address>& discovery_servers = {discovery_1, discovery_2,
                                                            discovery_3}) {
    votes.begin_round(discovery_servers);
    while (votes.next_to_query()) {
    }
  }
  [[nodiscard]] bool is_decided() const { return votes.is_decided(known, works); }
  [[nodiscard]] Address master(const std::vector<Address>& out_of_reach = {}) const {
    return votes.decide(known, works, out_of_reach).map.owner(0);
  }
  /// The master that the client uses.
  void know(const Address& master, long long epoch = 0) {
    known = report_of(master, epoch);
    works = true;
  }

  MasterVotes votes{{}};
  MasterReport known;
  bool works = false;
};

TEST(SentinelMessage, AnnouncesTheMasterOfItsGroup) {
  const auto announced = [](const char* channel, const char* text) {
    return announced_master(array({string("message"), string(channel), string(text)}), "jobs");
  };
  for (const auto& [channel, text] : std::vector<std::pair<const char*, const char*>>{
           {"+switch-master", "jobs old 6379 new 6379"},
           {"+promoted-slave", "slave new:6379 new 6379 @ jobs old 6379"},
           {"+monitor", "master jobs new 6379 quorum 2"}})
    EXPECT_EQ(announced(channel, text), new_master) << channel;
  for (const auto& [channel, text] : std::vector<std::pair<const char*, const char*>>{
           {"+switch-master", "others old 6379 new 6379"},
           {"+switch-master", "jobs old 6379 new"},
           {"+switch-master", "jobs old 6379 new x"},
           {"+switch-master", ""},
           {"+promoted-slave", "slave new:6379 new 6379 @ others old 6379"},
           {"+sdown", "master jobs old 6379"}})
    EXPECT_EQ(announced(channel, text), std::nullopt) << channel << ' ' << text;
  EXPECT_EQ(announced_master(array({string("subscribe"), string("+monitor"), integer(2)}), "jobs"),
            std::nullopt);
}

TEST_F(SentinelVotes, MajorityOutvotesTheFirstReply) {
  ask();
  for (int i = 0; i < 3; ++i) votes.on_report(discovery_1, report_of(old_master));
  EXPECT_FALSE(is_decided());
  votes.on_report(discovery_2, report_of(new_master));
  EXPECT_FALSE(is_decided());
  votes.on_report(discovery_3, report_of(new_master));
  EXPECT_TRUE(is_decided());
  EXPECT_EQ(master(), new_master);
}

TEST_F(SentinelVotes, OfALaterFailoverCountMore) {
  ask();
  votes.on_report(discovery_1, report_of(old_master, 1));
  votes.on_report(discovery_2, report_of(new_master, 2));
  EXPECT_TRUE(is_decided());
  EXPECT_EQ(master(), new_master);
  votes.on_report(discovery_3, report_of(old_master, 1));
  EXPECT_EQ(master(), new_master);
  ask();
  votes.on_report(discovery_1, report_of(old_master, 1));
  EXPECT_FALSE(is_decided()) << "the others have said that before";
  votes.on_report(discovery_3, report_of(old_master, 1));
  EXPECT_EQ(master(), new_master) << "the second guide has said so before";
  votes.on_report(discovery_3, report_of(old_master, 3));
  EXPECT_EQ(master(), old_master);
  votes.on_report(discovery_3, report_of(old_master, 1));
  votes.on_report(discovery_2, std::nullopt);
  EXPECT_EQ(master(), old_master);
}

TEST_F(SentinelVotes, SingleVoteDoesNotReplaceAWorkingMaster) {
  ask();
  votes.on_report(discovery_1, report_of(new_master, 1));
  votes.on_report(discovery_2, std::nullopt);
  EXPECT_FALSE(is_decided());
  votes.on_report(discovery_3, std::nullopt);
  EXPECT_TRUE(is_decided());
  EXPECT_EQ(master(), new_master) << "none was known";
  know(old_master, 1);
  EXPECT_EQ(master(), old_master);
  EXPECT_EQ(master({old_master}), new_master);
  know(old_master, 2);
  EXPECT_EQ(master({old_master}), old_master) << "the sentinel is behind";
}

TEST_F(SentinelVotes, UnreachableMasterIsSkippedUnlessAMajorityNamesIt) {
  ask();
  votes.on_report(discovery_1, report_of(old_master));
  votes.on_report(discovery_2, report_of(new_master));
  votes.on_report(discovery_3, std::nullopt);
  EXPECT_EQ(master(), old_master);
  EXPECT_EQ(master({old_master}), new_master);
  EXPECT_EQ(master({old_master, new_master}), old_master);
  votes.on_report(discovery_3, report_of(old_master));
  EXPECT_EQ(master({old_master}), old_master) << "it may restart";
}

TEST_F(SentinelVotes, AreNotAwaitedFromAnUnresponsiveOneIfOthersConfirm) {
  ask({discovery_1, discovery_2});
  votes.on_report(discovery_1, report_of(old_master));
  votes.on_report(discovery_2, std::nullopt);
  know(old_master);
  ask({discovery_1, discovery_2});
  votes.on_report(discovery_1, report_of(old_master));
  EXPECT_TRUE(is_decided());
  ask({discovery_1, discovery_2});
  votes.on_report(discovery_1, report_of(new_master));
  EXPECT_FALSE(is_decided());
}

TEST_F(SentinelVotes, OfOneThatIsNamedTwiceCountOnce) {
  votes.begin_round({discovery_1, discovery_1});
  EXPECT_EQ(votes.next_to_query(), discovery_1);
  EXPECT_EQ(votes.next_to_query(), std::nullopt);
  votes.on_report(discovery_1, report_of(old_master));
  EXPECT_TRUE(is_decided());
}

// What servers of a cluster say.

/// The reply to CLUSTER SLOTS of a cluster whose server has the first `slots`.
Reply reply_of_cluster(const std::string& id, long long slots = 16384) {
  return array(
      {array({integer(0), integer(slots - 1), array({string("a"), integer(1), string(id)})})});
}
SlotMap map_of_cluster(const std::string& id, long long slots = 16384) {
  return {reply_of_cluster(id, slots), asked};
}

TEST(ClusterVotes, MinorityDoesNotReplaceABetterSlotMap) {
  std::vector named{discovery_1, discovery_2, discovery_3};
  const auto decided = [&named](const std::vector<SlotMap>& maps) {
    MasterVotes votes{named};
    votes.begin_round({discovery_1, discovery_2, discovery_3});
    const std::vector servers{discovery_1, discovery_2, discovery_3};
    for (std::size_t i = 0; i < servers.size(); ++i) {
      votes.on_report(servers[i],
                      i < maps.size() ? std::optional{MasterReport{maps[i]}} : std::nullopt);
    }
    EXPECT_TRUE(votes.is_decided({}, false));
    return votes.decide({map_of_cluster("known", 16000)}, false, {}).map;
  };
  EXPECT_EQ(decided({map_of_cluster("known")}).owned_slot_count(), 16384U);
  EXPECT_EQ(decided({map_of_cluster("known", 5)}).owned_slot_count(), 16000U) << "partial";
  EXPECT_EQ(decided({map_of_cluster("other")}).owned_slot_count(), 16000U) << "another cluster";
  EXPECT_EQ(decided({map_of_cluster("other"), map_of_cluster("known", 16001)}).owned_slot_count(),
            16001U);
  EXPECT_EQ(decided({map_of_cluster("known", 5), map_of_cluster("known", 5)}).owned_slot_count(),
            5U)
      << "most say so";
  named = {discovery_1};
  EXPECT_EQ(decided({map_of_cluster("other")}).owned_slot_count(), 16384U) << "it was made anew";
  EXPECT_EQ(decided({map_of_cluster("other"), map_of_cluster("known", 5)}).owned_slot_count(),
            16000U);
}

TEST(ClusterVotes, OfOneServerUnderTwoNamesCountOnce) {
  MasterVotes votes{{discovery_1}};
  votes.begin_round({discovery_1, discovery_2, discovery_3});
  votes.on_report(discovery_1, MasterReport{map_of_cluster("x"), 0, "same"});
  votes.on_report(discovery_2, MasterReport{map_of_cluster("x"), 0, "same"});
  EXPECT_FALSE(votes.is_decided({}, false));
}

// Which server answers on a new connection.

TEST(AnIdentityCheck, OfAClusterNodeNeedsTheExpectedId) {
  const auto to_member = [] { return IdentityCheck::for_cluster_node({"a", 1}, "id"); };
  const auto refuses = [](IdentityCheck introduction, const Reply& reply) {
    const auto failure = failure_of_run([&] { introduction.on_replies({reply}); });
    EXPECT_TRUE(failure.is_transient()) << failure.what();
  };
  auto right = to_member();
  right.on_replies({string("id")});
  EXPECT_TRUE(right.next_commands().empty());
  refuses(to_member(), string("other"));
  for (const auto* const text : {"ERR This instance has cluster support disabled", "NOPERM"}) {
    auto silent = to_member();
    silent.on_replies({error(text)});
    ASSERT_FALSE(silent.next_commands().empty());
    refuses(silent, error(text));
    refuses(silent, array({}));
    refuses(silent, {reply_of_cluster("other")});
    silent.on_replies({reply_of_cluster("id")});
    EXPECT_TRUE(silent.next_commands().empty());
  }
}

TEST(AnIdentityCheck, ToAMasterRefusesAReplica) {
  auto introduction = IdentityCheck::for_master();
  introduction.on_replies({array({string("master")})});
  EXPECT_TRUE(introduction.next_commands().empty());
  EXPECT_TRUE(failure_of_run([] {
                IdentityCheck::for_master().on_replies({array({string("slave")})});
              }).is_transient());
}

}  // namespace
}  // namespace redis_lock_test
