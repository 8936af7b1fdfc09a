// Tests each rule of the checker on short histories, which story.hpp builds from a text.

#include <random>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "checker.hpp"
#include "story.hpp"

namespace redis_lock_test::campaign {
namespace {

using namespace std::chrono_literals;
using ::testing::UnorderedElementsAreArray;

/// Expects the violations and figures that `expected` lists, as in "overlap, faults that free
/// locks=1". The word "nothing" stands for no violation.
void expect(const Report& report, const std::string& expected) {
  std::vector<std::string> found, wanted;
  for (const auto& finding : report.findings) found.emplace_back(name_of(finding.violation));
  for (const auto& one : split(expected, ", ")) {
    if (const auto equals = one.find('='); equals != one.npos) {
      EXPECT_EQ(report.figure(one.substr(0, equals)), std::stoull(one.substr(equals + 1))) << one;
    } else if (one != "nothing") {
      wanted.push_back(one);
    }
  }
  EXPECT_THAT(found, UnorderedElementsAreArray(wanted));
}

/// Builds a history from steps that are separated by "; ". If a step is followed by " => ", checks
/// the history so far against the rest of that step. Alternatives such as "reset|flush-all" are
/// tried in separate histories.
void tell(const std::string& text) {
  if (const auto bar = text.find('|'); bar != text.npos) {
    const auto begin = text.find_last_of(" =", bar) + 1;
    const auto end = std::min(text.find_first_of(" ;", bar), text.size());
    for (const auto& word : split(text.substr(begin, end - begin), "|"))
      tell(text.substr(0, begin) + word + text.substr(end));
    return;
  }
  SCOPED_TRACE(text);
  Story story;
  for (const auto& part : split(text, "; ")) {
    const auto step = split(part, " => ");
    story.tell(Step{step.front()});
    if (step.size() > 1) expect(story.report(), step.back());
  }
}

struct Case {
  const char* name;
  const char* story;
};

class Checker : public ::testing::TestWithParam<Case> {};

TEST_P(Checker, Finds) { tell(GetParam().story); }

INSTANTIATE_TEST_SUITE_P(
    Campaign, Checker,
    ::testing::ValuesIn(std::vector<Case>{
        {"NoViolationInACorrectHistory",
         "1 acquires 0-10 token=1; 1 updates 20-30; 1 applied token=1; 1 unlocks 40-50; "
         "2 acquires 100-110 token=2; 2 updates 120-130; 2 applied token=2; 2 unlocks 140-150 => "
         "nothing, acquisitions=2, waits=2, guarded updates=2, tokens compared=2, undisturbed ms "
         "of a=150"},
        {"OverlapOfTwoCertainHoldsIsFound", "1 holds 0-100; 2 holds 50-150 => overlap"},
        {"OverlapWithAHoldNeverUnlockedIsFound",
         "1 acquires 0-10; holder-kill 20-30; 1 ends 25; 2 holds 900-950 => overlap"},
        // owns_lock() was true after the end of the lease.
        {"OverlapLastsAsLongAsOwnershipIsClaimed",
         "1 acquires 0-10; 1 claims 2000-1010; 2 holds 1500-1600 => overlap"},
        {"OverlapIsExcusedAndCountedAfterDataLoss",
         "1 holds 0-100; flush-all|server-empty|reset 20-30; "
         "2 holds 50-150 => nothing, overlaps excused=1, faults that free locks=1, faults that let "
         "two hold one lock=1"},
        // In the next cases, the hold of "b" shows that the second worker knew the old server.
        {"OverlapIsNotExcusedByARestartWithoutData",
         "2 holds 0-10 of=b; 1 holds 100-9000 lease=10000; server-empty 2000-2500 => nothing, "
         "holds "
         "that needed a stand-in=1; 2 holds|shares 2600-4000 => overlap"},
        {"OverlapAfterARestartIsFoundForReadersAndPermits",
         "2..3 shares 0-10 of=b; server-empty 2000-2500; 1 shares 100-9000 lease=10000; "
         "2 holds 3600-4000 => overlap; 4 holds 100-9000 lease=10000 permits=2 of=c; "
         "2..3 holds 5000-6000 permits=2 of=c => overlap, overlap"},
        {"OverlapAfterARestartIsExcusedIfNoThreadWatchesTheHolder",
         "2 holds 0-10 of=b; 1 holds 100-9000 lease=10000 form=borrowed|unrenewed; "
         "server-empty 2000-2500; 2 holds 3600-4000 => nothing, holds that needed a stand-in=0"},
        {"OverlapAfterARestartIsNotExcusedByTheFormOfTheSecondHolder",
         "2 holds 0-10 of=b; 1 holds 100-9000 lease=10000; server-empty 2000-2500; "
         "2 holds 3600-4000 form=borrowed|unrenewed => overlap"},
        {"OverlapAfterARestartIsNotExcusedByTheFormOfAReaderThatWaited",
         "1 holds 100-9000 lease=10000; server-empty 2000-2500; "
         "2 acquires 1000-3600 permits=any form=unrenewed lease=5000 until=6000 => overlap; "
         "waiter-stop 1500-3590 process=2 => nothing"},
        {"OverlapAfterARestartIsExcusedIfABorrowedLockCameFirst",
         "2..3 shares 0-10 of=b; 1 holds 100-9000 lease=10000; server-empty 2000-2500; "
         "2 holds 3600-4000 => overlap; 3 holds 2510-2520 form=borrowed => nothing"},
        {"OverlapAfterARestartIsExcusedIfANewClientCameFirst",
         "2 holds 0-10 of=b; 1 holds 100-9000 lease=10000; server-empty 2000-2500; "
         "2 holds 3600-4000 => overlap; 3 holds 2510-2520 => nothing"},
        {"OverlapAfterARestartIsNotExcusedIfANewClientFoundTheServerDown",
         "1 holds 100-9000 lease=10000; server-empty 2000-2500; 2 acquires 2100-2600 => overlap; "
         "descriptor-limit 2050-2550 process=2 => nothing"},
        {"OverlapAfterARestartIsNotExcusedIfANewClientCameLate",
         "1 holds 100-9000 lease=10000; server-empty 2000-2500; 2 holds 3600-4000 => overlap"},
        {"OverlapAfterARestartIsExcusedIfAFaultDelaysTheStandIn",
         "2 holds 0-10 of=b; 1 holds 100-9000 lease=10000; server-empty 2000-2500; "
         "2 holds 4600-4700; link-stall 500-1000; link-stall 3600-4500; "
         "link-stall 2400-3400 of=b; holder-stop 2400-3400 process=3 => overlap; "
         "link-stall|maxclients|disk-full|machine-stall 2400-3400 => nothing"},
        {"OverlapAfterARestartIsExcusedIfAFaultStopsTheRenewalsOfAStandIn",
         "2 holds 0-10 of=b; 1 holds 100-9000 lease=10000; server-empty 2000-2500; "
         "2 holds 7600-8000 => overlap; holder-stop 3600-7500 process=1 => nothing"},
        {"OverlapAfterARestartIsExcusedIfTheHolderHasCrashed",
         "2 holds 0-10 of=b; 1 acquires 100-110 lease=10000; server-empty 2000-2500; "
         "2 holds 7600-8000 => overlap; 1 ends 4000 => nothing"},
        {"OverlapAfterARestartIsExcusedOnceTheStandInHasExpired",
         "2 holds 0-10 of=b; 1 holds 100-40000 lease=300000; server-empty 2000-2500; "
         "2 holds 33000-33100 => nothing; 2 holds 31000-31100 => overlap"},
        {"OverlapIsNotExcusedIfASecondRestartErasesTheStandIn",
         "2 holds 0-10 of=b; 1 holds 100-9000 lease=10000; server-empty 2000-2500; "
         "server-empty 5000-5100; 2 holds 6200-6300 => overlap"},
        {"OverlapIsNotExcusedByARestartFromASnapshot",
         "2 holds 0-10 of=b; snapshot 500-2001; 1 holds 1000-9000 lease=10000; "
         "server-rollback 2000-2500 => nothing, holds that needed a stand-in=1; "
         "2 holds 5000-5100 => overlap; link-stall 2400-3400 => nothing"},
        {"HoldThatIsInTheSnapshotNeedsNoStandIn",
         "2 holds 0-10 of=b; 1 holds 100-9000 lease=10000; snapshot 500-2001; "
         "server-rollback 2000-2500 => nothing, holds that needed a stand-in=0; "
         "2 holds 5000-5100 => overlap"},
        {"StandInBesideAnotherIdIsCounted",
         "2 holds 400-600 id=old00000 lease=10000; snapshot 500-2001; server-rollback 2000-2500; "
         "1 holds 1000-9000 lease=10000 id=own00000; 1 seen 1000-5000 id=own00000|own151de => "
         "nothing, stand-ins beside another id=0; "
         "2 seen 2600-9000 id=old00000 => nothing, stand-ins beside another id=1"},
        {"LeftBehindIsNotAStandInUntilItsHolderUnlocks",
         "1 acquires 0-10 lease=300000 id=own00000; 1 unlocks 9000-9010 outcome=lease_lost; "
         "1 seen 1200-9000 id=own151de; flush-all 900-910 => left behind; "
         "server-empty|server-rollback|server-kill|handover 1000-1100 => nothing; "
         "1 seen 12000-12000 id=own151de => left behind"},
        {"LeftBehindIsAnUnknownIdThatIsNotTheStandInOfTheHolder",
         "1 acquires 0-10 lease=300000 id=own00000; 1 unlocks 9000-9010 outcome=lease_lost; "
         "server-empty 1000-1100; 1 seen 1200-9000 id=own10000|old151de|51de => left behind"},
        {"LeftBehindIsAnIdFromASnapshotOnlyAfterItsLease",
         "1 holds 400-600 id=old00000 lease=20000; server-rollback 2000-2500; "
         "1 seen 400-20000 id=old00000 => left behind; snapshot 500-2001 => nothing; "
         "1 seen 23000-23000 id=old00000 => left behind"},
        {"LeftBehindIsNotAnIdWhoseReleaseAFaultHasDelayedBeyondASnapshot",
         "1 holds 400-600 id=old00000 lease=300000; snapshot 6000-7001; server-rollback 7000-7500; "
         "disk-full 3000-5900; 1 seen 400-20000 id=old00000 => left behind; "
         "disk-full 500-1500 => nothing"},
        {"LeftBehindIsNotAnIdThatAStandInKeeps",
         "1 holds 400-600 id=old00000 lease=6000; snapshot 500-2001; server-rollback 2000-2500; "
         "1 seen 400-24000 id=old00000 => left behind; "
         "2 holds 1000-20000 id=own00000 lease=6000 => nothing; "
         "1 seen 27000-27000 id=old00000 => left behind"},
        {"LeftBehindIsAnIdThatNoStandInCanKeep",
         "1 holds 400-600 id=old00000 lease=6000; snapshot 500-2001; server-rollback 2000-2500; "
         "1 seen 400-20000 id=old00000; "
         "2 holds 1000-20000 lease=6000 form=unrenewed|borrowed => left behind; "
         "3 holds 8000-20000 lease=6000 => left behind"},
        {"LostWakeupIsExcusedForThePauseOfAnIdleClient",
         "1 holds 0-10; 1 acquires 9000-10500 => lost wakeup; server-kill|server-empty 100-200 => "
         "nothing; 1 holds 5000-5010 => lost wakeup"},
        {"LostWakeupIsNotExcusedByAPauseThatTheLibraryOmits",
         "1 holds 0-10; handover|migration 100-200; 1 acquires 9000-10500 => lost wakeup; "
         "1 unlocks 10600-10610; server-kill 11000-11100; "
         "2 holds 19000-19010 of=b; 2 acquires 20000-21500 => lost wakeup, lost wakeup"},
        {"OverlapIsNotExcusedByOtherFaults",
         "1 holds 0-100; "
         "server-kill|script-flush|master-kill|migration|handover 20-30; "
         "2 holds 50-150 => overlap"},
        {"OverlapIsNotExcusedByAnotherLocksLoss",
         "1 holds 0-100; reset 20-30 of=aa,b; 2 holds 50-150 => overlap"},
        {"OverlapIsExcusedIfAPromotionForgotTheHold",
         "1 acquires 0-10; 1 unlocks 200-210; promotion 5-50; "
         "2 holds 100-150 => nothing, overlaps excused=1, faults that free locks=1"},
        {"OverlapIsExcusedIfTheOldMasterStillGranted",
         "1 acquires 0-10; promotion 500-700; 2 holds 550-650 => nothing"},
        // The claim repeats the expiry of the grant, which the new master had received.
        {"OverlapIsNotExcusedByAPromotionInBetween",
         "1 acquires 0-10; 1 claims 20-1010; promotion 500-600; 2 holds 700-750 => overlap"},
        {"NoOverlapAfterTheHolderHasShortenedItsLease",
         "1 acquires 0-10; 1 extends 100-600 lease=50; 2 holds 200-250 => nothing"},
        {"OverlapIsFoundWithinAShortenedLease",
         "1 acquires 0-10; 1 extends 100-600 lease=300; 2 holds 200-250 => overlap"},
        {"OverlapIsFoundIfAnotherThreadStillOwnsAShortenedLease",
         "1 acquires 0-10; 1 extends 100-600 lease=50; 2 holds 200-250; "
         "1 claims 110-1010 => nothing; 1 claims 300-1010 => overlap"},
        {"OverlapIsFoundIfTheOldExpiryIsClaimedAfterTheShortening",
         "1 acquires 0-10; 1 extends 100-110 lease=50; 1 claims 120-1010; "
         "2 holds 200-250 => overlap"},
        {"OverlapIsExcusedByALossInTheFamilyOfTheName",
         "1 holds 0-100 of=order/1; 2 holds 50-150 of=order/1; reset 20-30 of=order/2 => overlap; "
         "reset 20-30 of=order => nothing"},
        {"SecondRunOfAJobIsFound",
         "1 runs 0-100; 2 runs 200-300 of=b => nothing, jobs=2; 2 runs 400-500 => second run"},
        {"SecondRunIsNotExcusedByRefusedWrites",
         "disk-full|memory-full|replicas-missing 50-3000; 1 runs 0-100 outcome=refused; "
         "2 runs 3100-3200 => second run, jobs that ended while writes were refused=1"},
        {"SecondRunIsExcusedByACrash",
         "1 runs 0; 2 runs 400-500 => second run; 1 ends 50 => nothing, second runs excused=1"},
        {"SecondRunIsNotExcusedByACrashAfterTheCall",
         "1 runs 0-100; 1 ends 150; 2 runs 400-500 => second run"},
        {"SecondRunIsExcusedByAPauseBeyondTheLease",
         "1 runs 0-10500 outcome=lease_lost; 2 runs 10100-10200; "
         "holder-stop 50-3000 => second run, not renewed; holder-stop 50-10400 => nothing"},
        {"SecondRunIsNotExcusedByAPauseOfAnotherWorker",
         "1 runs 0-6000 outcome=timed_out; 2 runs 6200-6300; holder-stop 0-11000 process=2|3 => "
         "second run"},
        {"SecondRunIsNotExcusedIfTheMarkerWasStored",
         "1 runs 0-7000; memory-full 100-6900; 2 runs 7100-7200 => second run"},
        {"SecondRunIsExcusedByAPauseBeforeTheJob",
         "2 runs 0-11500 job=11010 outcome=lease_lost; "
         "1 runs 10100-10200 => second run, not renewed; "
         "waiter-stop 10-11000 process=2 => nothing"},
        {"SecondRunIsNotExcusedByAFaultAfterTheFirstRun",
         "1 runs 0-100; server-stop 300-6000; "
         "2 runs 200-7000 job=6500 outcome=timed_out => second run"},
        {"SecondRunIsNotExcusedByAFaultThatSparesRenewals",
         "memory-full 50-10000; 1 runs 0-6100 outcome=refused; 2 runs 10200-10300 => second run; "
         "maxclients 50-10000 => second run; disk-full 50-10000 => nothing"},
        {"SecondRunIsNotExcusedByAFaultBeforeTheRenewalIsDue",
         "disk-full 50-6000; 1 runs 0-6100 outcome=refused; 2 runs 10200-10300 => second run"},
        {"SecondRunIsExcusedByALossOfData",
         "1 runs 1000-1100; 2 runs 1400-1500; flush-all 0-10 => second run; "
         "flush-all|server-empty|promotion 1200-1210 => nothing"},
        // The waiter's own attempt may have taken the lock during the fault, so only the surveys
        // show that the lock was free.
        {"StuckWaiterIsFoundDespiteALongLease",
         "1 holds 0-100 lease=300000; server-stop 90-200; "
         "2 calls 50-20000 what=try_lock_for outcome=busy; surveys 1000-14000 => nothing; "
         "surveys 15000-15000 => stuck waiter, waits hit before a probe=1"},
        {"NoStuckWaiterIfTheLockIsTakenOrUnobserved",
         "1 holds 0-100 lease=300000; server-stop 90-200; "
         "2 calls 50-30000 what=try_lock_for outcome=busy; surveys 1000-11000; "
         "surveys 12000-12000 taken=b,a; surveys 13000-20000; surveys 24000-29000 => nothing"},
        {"StuckWaiterIsNotHiddenByALongerSpanThatAFaultExcuses",
         "1 holds 0-100 lease=300000; client-kill 90-91; 2 calls 50-40000 what=try_lock_for "
         "outcome=busy; "
         "surveys 5000-18000; surveys 19000-19000 taken=a; surveys 20000-39000; server-stop "
         "24000-34000 => stuck waiter"},
        {"StuckWaiterIsNotExcusedByAMinorityOfAQuorum",
         "1 holds 0-100 lease=300000; node-freeze 90-19000; "
         "2 calls 50-20000 what=try_lock_for outcome=busy; surveys 1000-19000 => nothing; "
         "quorum => stuck waiter; waiter-stop 5000-10000 process=1 => stuck waiter; "
         "waiter-stop 5000-10000 process=2 => nothing"},
        {"StuckWaiterIsExcusedIfAReplicaStartedDuringTheWaitAndWasPromoted",
         "1 holds 0-5000 lease=300000; promotion|handover 4900-5100; "
         "2 calls 3000-60000 what=try_lock_for outcome=busy; surveys 6000-48000 => stuck waiter; "
         "replacement|master-kill|replica-kill|start 1000-2000 => nothing; "
         "surveys 49000-49000 => stuck waiter"},
        {"StuckWaiterIsNotExcusedByANewReplicaThatHasTheHoldersKey",
         "1 holds 0-12000 lease=300000; replica-kill 1000-2000; promotion|handover 4900-5100; "
         "2 calls 3000-60000 what=try_lock_for outcome=busy; surveys 13000-38000 => stuck waiter; "
         "link-refuse 6000-11000 => nothing"},
        {"StuckWaiterIsNotExcusedByAReplicaThatStartedEarlierOrLater",
         "1 holds 0-5000 lease=300000; promotion 4900-5100; "
         "2 calls 3000-60000 what=try_lock_for outcome=busy; surveys 6000-30000; "
         "replacement 0-900; master-kill 4910-6000 => stuck waiter"},
        {"StuckWaiterIsNotExcusedByARestartWithAnAof",
         "1 holds 0-5000 lease=300000; start 0-2000; server-empty 4900-5100; "
         "2 calls 3000-60000 what=try_lock_for outcome=busy; surveys 6000-30000 => stuck waiter"},
        {"LostWakeupOfAReaderIsExcusedForOneLeaseAfterThePromotionOfANewReplica",
         "1 holds 0-5000 lease=10000; handover 4900-5100; "
         "2 calls 3000-19000 what=try_lock_for outcome=busy permits=any => lost wakeup; "
         "replacement 3500-4500 => nothing; "
         "3 calls 3000-20000 what=try_lock_for outcome=busy permits=any => lost wakeup"},
        {"LeftBehindIsNotExcusedByMovingSlots",
         "1 acquires 0-1 lease=300000; 1 unlocks 100-101 what=deferred_unlock; "
         "reshard|rebalance 50-5000; 1 seen 1-3000 => left behind"},
        {"LeftBehindIsNotExcusedByAFaultOfAnotherWorker",
         "1 holds 0-100 lease=300000; 1 seen 1-3000; holder-stop 50-1000 process=2 => left behind; "
         "holder-stop 50-1000 process=1 => nothing"},
        {"LeftBehindIsFoundOnceAPausedWorkerHasResumed",
         "1 acquires 0-1 lease=300000; 1 unlocks 100-101 what=deferred_unlock; "
         "holder-stop 50-10050 process=1; 1 seen 1-15000 => nothing; "
         "1 seen 1-60000 => left behind"},
        {"LeftBehindIsNotALaterKeyOfAQuorumsHolder",
         "1 calls 0-10 what=lock id=a0000; 1 seen 100-9000 id=a0001 => left behind; "
         "quorum => nothing; 1 seen 100-9000 id=b0000 => left behind"},
        {"LeftBehindIsNotTheEarlierIdOfAWriterIfTwoFaultsOverlap",
         "2 acquires 0-1 lease=60000 permits=any; 1 calls 10-9000 what=lock id=other; "
         "1 seen 100-8000; holder-stop 5-8500 process=2; server-stop 8100-8200 => nothing"},
        {"LeftBehindMayBeAnAbandonedIdWhoseReleaseAPromotionLost",
         "2 holds 0-2 lease=300000; 1 calls 100-2000 what=try_lock id=other; 1 seen 1500-20000; "
         "promotion 5-50 => left behind; promotion 90-2100 => nothing"},
        {"LeftBehindMayBeAnIdThatAKilledMasterReportedAsGone",
         "sentinels; 1 acquires 100-101 lease=300000; 1 unlocks 5000-5001 outcome=lease_lost; "
         "1 seen 101-30000; master-kill 5-50; promotion 1000-4900; "
         "master-kill 6000-6100 => left behind; master-kill 1000-3000 => nothing; "
         "1 claims 4000-4900 => left behind"},
        {"LeftBehindIsExcusedByAKilledMasterOnlyWithSentinels",
         "1 acquires 100-101 lease=300000; 1 unlocks 5000-5001 outcome=lease_lost; "
         "1 seen 101-30000; promotion 1000-4900; master-kill 1000-3000 => left behind; "
         "sentinels => nothing"},
        {"LeftBehindIsNotExcusedByAKilledMasterIfTheHolderKeepsItsLock",
         "sentinels; 1 acquires 100-101 lease=300000; promotion 1000-4900; master-kill 1000-3000; "
         "1 unlocks 5000-5001; 1 seen 101-30000 => left behind"},
        {"LeftBehindIsNotExcusedByAPromotionDuringAnEarlierAcquisition",
         "promotion 90-2100; 1 acquires 100-2000 lease=300000 id=other; 1 unlocks 2200-2210; "
         "1 holds 9000-9100 id=id; 1 seen 9050-60000 => left behind"},
        {"LeftBehindIsNotExcusedByTheErrorOfAnEarlierAcquisition",
         "1 calls 100-500 what=try_lock outcome=timed_out; 1 holds 1000-1100 lease=300000 id=id; "
         "1 seen 1050-60000 => left behind"},
        {"LeftBehindMayBeTheAbandonedIdOfAReader",
         "promotion 90-1000; 1 shares 100-1100 lease=10000; 1 seen 200-10100 permits=any => "
         "nothing; "
         "1 seen 200-10100 id=writer => left behind"},
        {"LeftBehindIsFoundAfterAnOrderlyExit",
         "1 holds 0-100 lease=300000; 1 seen 1-60000; 1 ends 200 outcome=finished => left behind; "
         "server-stop 90-150 => nothing; 2 holds 20000-20100 of=b; 2 seen 20001-60000 of=b; "
         "2 ends 20200 outcome=finished => left behind; quorum => nothing"},
        {"LeftBehindMayBeTheIdOfAKilledWorker",
         "1 holds 0-100 lease=300000; 1 seen 1-60000; 1 ends 200 => nothing"},
        {"LeftBehindMayStayForALongerLeaseOfItsHolder",
         "1 acquires 0-1; 1 unlocks 100-101 outcome=timed_out form=borrowed; "
         "1 seen 1-5000 => left behind; 1 extends 10-20 lease=5000 => nothing"},
        {"OverLimitIsMoreThanThreeConnectionsForEachThread",
         "server-stop 0-100; 1 uses 10 count=9 => nothing, most connections of a worker=9; "
         "1 uses 20 count=10 => over limit; quorum => nothing; 1 uses 30 count=12 => over limit"},
        {"OverLimitCountsDescriptorsFromTheStart",
         "1 uses 0 what=descriptors count=5 outcome=start; "
         "1 uses 10 what=descriptors count=20 => nothing; "
         "1 uses 20 what=descriptors count=21 => over limit"},
        {"OverLimitCountsThreadsFromTheStart",
         "1 uses 0 what=threads count=2 outcome=start; 1 uses 10 what=threads count=13 => nothing; "
         "1 uses 20 what=threads count=14 => over limit"},
        // The fault excuses extra connections until 3900 ms.
        {"LeakIsUsageThatStaysHighAfterAFault",
         "server-stop 0-100; 1 uses 10 count=9; 1 uses 5000 count=8; 2 holds 0-6900 => nothing; "
         "3 holds 6900-6901 => leak"},
        {"NoLeakIfUsageComesBackDown",
         "server-stop 0-100; 1 uses 10 count=9; 1 uses 5000 count=7; 2 holds 0-20000 => nothing"},
        {"LeakIsAResourceThatOutlivesTheClients",
         "1..2 uses 0 what=threads count=2 outcome=start; "
         "1 uses 10 what=threads count=2 outcome=end => nothing; "
         "2 uses 10 what=threads count=3 outcome=end => leak"},
        {"ErrorAboutRefusedWritesNeedsSuchAFault",
         "1 unlocks 0-10 outcome=refused; server-stop 5-20 => unexpected error; "
         "disk-full|memory-full|replicas-missing 5-20 => nothing"},
        {"ErrorAboutRefusedWritesIsRepeatedOnlyByTheUnlockOfOneServer",
         "replicas-missing 0-10; 1 unlocks 100-110 outcome=refused => nothing; "
         "2 calls 100-110 what=try_lock outcome=refused => unexpected error; "
         "quorum => unexpected error, unexpected error"},
        {"ErrorThatIsNotRetriedIsNotRepeated",
         "disk-full|memory-full 0-10; 1 unlocks 100-110 outcome=refused => unexpected error"},
        {"ErrorAboutMaxclientsNeedsSuchAFault",
         "1 unlocks 0-10 outcome=maxclients; server-stop 5-20 => unexpected error; "
         "maxclients 5-20 => nothing"},
        {"ErrorAboutMaxclientsIsRepeatedOnlyByTheUnlockOfOneServer",
         "maxclients 0-10; 1 unlocks 100-110 outcome=maxclients => nothing; "
         "2 calls 100-110 what=try_lock outcome=maxclients => unexpected error; "
         "quorum => unexpected error, unexpected error"},
        {"ErrorOfAQuorumMayRepeatARefusalIfTheNewLeaseExpires",
         "disk-full 0-10; 1 acquires 4900-4910; 1 extends 5000-5025 lease=20 outcome=refused => "
         "unexpected error; "
         "quorum => nothing"},
        {"ErrorOfAQuorumMayRepeatARefusalIfTheOldLeaseExpires",
         "quorum; disk-full 0-10; 1 acquires 4000-4010; 1 extends 4970-5010 lease=0|800 "
         "outcome=refused => nothing"},
        {"ErrorOfAQuorumRepeatsNoRefusalWhileTheLeaseIsGood",
         "quorum; disk-full 0-10; 1 acquires 4900-4910; 1 extends 5000-5600 lease=1000 "
         "outcome=refused => unexpected error; "
         "2 acquires 9900-9910; 2 extends 10000-10005 lease=20 outcome=refused => unexpected "
         "error, unexpected error"},
        {"ReadersMayOverlap", "1..9 shares 0-500 => nothing, acquisitions of read locks=9"},
        {"SharedOverlapIsNotExcusedIfAReaderCameAfterTheLoss",
         "1 shares 0-100; reset 20-30; 2 shares 35-90; 3 holds 50-60 => overlap"},
        {"PermitsMayOverlapUpToTheCapacity",
         "1..3 shares 0-100 permits=3; 4 shares 99-200 permits=3 => nothing, acquisitions of "
         "permits=4"},
        {"TokenThatIsNotGreaterIsFound",
         "1 holds 0-100 token=3; 2 holds 200-300 token=5; "
         "3 holds 400-500 token=4|5 => token not increasing"},
        {"TokenOfConcurrentAcquisitionsNeedOnlyBeUnique",
         "1 acquires 0-300 token=6; 1 unlocks 301-302; 2 acquires 10-200 token=5; "
         "2 unlocks 201-202 => nothing; 3 acquires 20-100 token=5; "
         "3 unlocks 101-102 => token not increasing"},
        {"TokenMustBeGreaterThanAllBefore",
         "1 acquires 0-10 token=7; 1 unlocks 11-12; 2 acquires 5-20 token=5; 2 unlocks 21-22; "
         "3 holds 30-40 token=6 => token not increasing"},
        {"TokenMustIncreaseAcrossEachRestartAndFailover",
         "1 holds 0-100 token=9980000000007; "
         "flush-all|server-empty|server-rollback|server-kill|promotion|reset 200-300; "
         "2 holds 400-500 token=9980000000008 => nothing, tokens compared=2; "
         "3 holds 250-260 token=1 => token not increasing"},
        {"TokenThatRedisHasForgottenCountsToo",
         "1 holds 0-100 token=6; 2 holds 150-250 token=8; snapshot|promotion 140-300; "
         "3 holds 400-500 token=7|8 => token not increasing"},
        {"TokenMayFallOnlyIfTheCounterIsLostWhileTheClockIsBehind",
         "1 holds 0-100 token=7; server-back 200-1000; flush-all 1400-1410; "
         "2 holds 2000-2100 token=6 => token not increasing; "
         "flush-all|server-empty 1010-1020 => nothing; "
         "3 holds 2200-2300 token=5 => token not increasing"},
        {"EarlyLossIsFoundUnlessDataWasLost",
         "1 acquires 0-10; 1 unlocks 500-510 outcome=lease_lost => lost early; "
         "flush-all 100-110 => nothing"},
        {"NoEarlyLossJustBeforeTheLeaseEnds",
         "1 acquires 0-10 form=unrenewed|borrowed; "
         "1 unlocks 900-920 outcome=lease_lost => nothing"},
        {"LossOfARenewedLockNeedsAFault",
         "1 acquires 0-10; 1 unlocks 5000-5010 outcome=lease_lost => not renewed; "
         "holder-stop 100-2000 process=2 => not renewed; "
         "server-stop|disk-full|machine-stall 100-2000 => nothing"},
        {"LossIsNotExcusedByAFaultThatSparesRenewals",
         "1 acquires 0-10; 1 unlocks 5000-5010 outcome=lease_lost; "
         "memory-full|script-flush|reshard|maxclients|descriptor-limit|replica-kill|replica-stop|"
         "sentinel-stop 100-2000 => not renewed"},
        {"LossIsNotExcusedByAFaultLongBeforeTheLastRenewal",
         "1 acquires 0-10; server-stop 100-200; 1 claims 9000-9900; "
         "1 unlocks 11000-11010 outcome=lease_lost => not renewed"},
        {"LossAtMaxclientsIsExcusedIfAConnectionWasClosed",
         "maxclients 0-9000; 1 acquires 5000-5010; "
         "1 unlocks 7000-7010 outcome=lease_lost => not renewed; client-kill 10-20 => nothing"},
        {"LossIsNotExcusedByABriefFault",
         "1 acquires 0-10 lease=9000; 1 unlocks 9500-9510 outcome=lease_lost; "
         "server-stop 3000-7500 => not renewed; server-stop 7500-7610 => nothing"},
        {"LossIsNotExcusedByAFaultBeforeTheRenewalIsDue",
         "1 acquires 0-10 lease=9000; 1 unlocks 9500-9510 outcome=lease_lost; "
         "server-stop 20-7609 => not renewed; server-stop 7609-7610 => nothing"},
        {"LossOfAJobsLockIsNotExcusedByAFaultBeforeTheRenewalIsDue",
         "1 runs 0-10500 outcome=lease_lost; server-stop 10-7000 => not renewed"},
        {"LossOfAJobsLockIsNotExcusedByABriefFault",
         "1 runs 0-10500 job=9000 outcome=lease_lost; client-kill 3000-3001 => not renewed"},
        {"LossOfAJobsLockIsNotExcusedByAFaultLongBeforeTheJob",
         "1 runs 0-21000 job=20000 outcome=lease_lost; server-stop 1000-8000 => not renewed"},
        {"LossIsExcusedByABriefFaultThatFreesTheLock",
         "1 acquires 0-10 lease=9000; 1 unlocks 9500-9510 outcome=lease_lost; "
         "reset|flush-all|promotion 8000-8001 => nothing"},
        {"LossOnAQuorumIsNotExcusedByAMinorityOfItsNodes",
         "quorum; 1 acquires 0-10; 1 unlocks 5000-5010 outcome=lease_lost; node-stop 100-2000; "
         "maxclients 100-2000 => not renewed; node-kill 2100-3000 => nothing"},
        {"LossOnAQuorumNeedsANodeThatStopsRenewing",
         "quorum; 1 acquires 0-10; 1 unlocks 5000-5010 outcome=lease_lost; memory-full 0-100; "
         "memory-full 0-200; memory-full 300-400 => not renewed; node-stop 500-3000 => nothing"},
        {"LossOnAQuorumIsExcusedByOneNodeAndTheKeysOfAKilledRival",
         "quorum; waiter-kill 5-100 process=2; 1 acquires 20-30; "
         "1 unlocks 5000-5010 outcome=lease_lost => not renewed; node-stop 40-5000 => nothing"},
        {"LossOnAQuorumIsExcusedByALimitOfDescriptors",
         "quorum; descriptor-limit 100-2000 process=1; 1 acquires 0-10; "
         "1 unlocks 5000-5010 outcome=lease_lost => nothing"},
        {"LossIsExcusedIfTheLeaseWasTooShortToRenew",
         "1 acquires 0-10; 1 unlocks 5000-5010 outcome=lease_lost; "
         "1 extends 20-30 lease=950 => not renewed; 1 extends 40-50 lease=20 => nothing"},
        {"LossIsNotExcusedByAShortLeaseThatWasRenewed",
         "1 acquires 0-10; 1 extends 40-50 lease=20; 1 claims 60-1050; "
         "1 unlocks 5000-5010 outcome=lease_lost => not renewed"},
        {"ExtensionMustGiveTheRequestedTime",
         "1 acquires 0-10; 1 extends 100-110 lease=10000 until=9898 => nothing; "
         "1 extends 200-210 lease=10000 until=9997 => short extension"},
        {"ExtensionWithoutAnArgumentMustGiveTheUsualLease",
         "1 acquires 0-10; 1 extends 500-510 lease=0 until=1010 => short extension"},
        {"ExtensionIsNotCappedByAnUnansweredRenewal",
         "1 acquires 0-10; server-stop 300-750; "
         "1 extends 800-810 lease=10000 until=1700 => short extension"},
        {"ExtensionIsCappedByAnUnansweredExtension",
         "1 acquires 0-10; 1 extends 100-110 lease=2000 outcome=timed_out; "
         "1 extends 200-210 lease=10000 until=2100 => nothing; "
         "1 extends 300-310 lease=10000 until=1300 => short extension"},
        {"ExtensionIsCappedByARetriedExtension",
         "1 acquires 0-10; 1 extends 100-110 lease=2000; "
         "1 extends 200-210 lease=10000 until=2100; script-flush 50-51 => short extension; "
         "link-drop 105-106 => nothing"},
        {"ExtensionIsNotCappedByARefusedExtension",
         "1 acquires 0-10; disk-full 90-120; 1 extends 100-110 lease=2000 outcome=refused; "
         "1 extends 200-210 lease=10000 until=2100 => short extension"},
        {"ExtensionOfAQuorumIsCappedByAnEarlierOneOnlyIfItsNodesHaveLittleTime",
         "quorum; 1 acquires 0-10 lease=3000; 1 extends 100-110 lease=2000; "
         "1 extends 200-210 lease=3000 until=2100 => nothing; "
         "2 acquires 0-10 lease=9000 of=b; 2 extends 100-110 lease=2000 of=b; "
         "2 extends 200-210 lease=9000 until=2100 of=b => short extension"},
        {"ExtensionMustLastUntilTheNextExtension",
         "1 acquires 0-10; 1 extends 100-110 lease=10000 until=10000; "
         "1 claims 3000-3900 => short extension; 1 extends 2900-2910 lease=1000 => nothing"},
        {"ExtensionOfAQuorumIsCappedOnlyByALeaseShorterThanAClaim",
         "quorum; 1 acquires 0-10 lease=3000; 1 extends 20-30 lease=9000 until=2900 => nothing; "
         "2 acquires 0-10 lease=4500 of=b; "
         "2 extends 20-30 lease=9000 until=4400 of=b => short extension"},
        {"ExtensionMustLastInRedis",
         "1 acquires 0-10; 1 extends 100-110 lease=10000 until=10000; 2 holds 5000-5100; "
         "1 unlocks 6000-6010 outcome=lease_lost => overlap, lost early"},
        {"BusyIsFalseForAFreeLock",
         "1 holds 0-10; 2 calls 5000-5010 what=try_lock outcome=busy => false busy; "
         "3 holds 4000-5005 => nothing"},
        {"BusyIsFalseAfterAShortWaitForAFreeLock",
         "1 holds 0-10; 2 calls 5000-5500 what=try_lock_for outcome=busy => false busy"},
        {"BusyIsExcusedByAFaultOnlyOnAQuorum",
         "2 calls 5000-5010 what=try_lock outcome=busy; "
         "client-kill 4000-4001 => false busy; quorum => nothing"},
        {"BusyIsTrueWhileAnotherCallerIsAcquiring",
         "1..2 calls 5000-5010 what=try_lock outcome=busy => nothing"},
        {"BusyIsFalseWhileAPermitIsFree",
         "1 shares 0-500 permits=2; "
         "2 calls 100-110 what=try_lock outcome=busy permits=2 => false busy; "
         "3 shares 0-500 permits=2 => nothing"},
        {"BusyIsFalseForAReaderUnlessAWriterWaits",
         "1 shares 0-500; 2 calls 100-110 what=try_lock outcome=busy permits=any => false busy; "
         "3 acquires 50-510 => nothing"},
        {"BusyIsFalseBeforeTheDeadline",
         "1 holds 0-500; "
         "3 calls 10-20 what=try_lock_for patience=3000 outcome=cancelled => nothing; "
         "2 calls 10-20 what=try_lock_for patience=3000 outcome=busy => false busy"},
        {"UpdateThatWasAcknowledgedIsThereOnce",
         "1 acquires 0-10 token=1; 1 updates 20-30; 1 unlocks 1020-1030 => lost update; "
         "1 applied => nothing; 1 applied => doubled update"},
        {"UpdateThatIsInDoubtAppearsAtMostOnce",
         "1 acquires 0-10 token=1; 1 updates 20-30 outcome=connection_failed|timed_out; "
         "1 unlocks 1020-1030 => nothing; 1 applied => nothing; 1 applied => doubled update"},
        {"UpdateThatWasRefusedIsNotThere",
         "master-kill 300-1010; 1 acquires 0-10 token=1; "
         "1 updates 1020-1030 outcome=lease_lost|loading|no-master => nothing, guarded updates "
         "refused=1; "
         "1 applied token=1 => refused update applied"},
        {"UpdateAfterThatOfALaterHolderIsFound",
         "1 acquires 0-10 token=1; 2 acquires 1020-1030 token=2; 2 updates 1040-1050; "
         "1 updates 1045-1060; 2 applied token=2; 1 applied token=1 => stale update"},
        {"UpdateThatNoWorkerSentIsFound",
         "1 holds 0-10; 1 applied token=1 update=77 => unknown update"},
        {"UpdateMayBeLostWithAnUnreadLedger",
         "1 updates 10-50; server-empty 40-60 => nothing, guarded updates lost with data=1; "
         "1 updates 70-80 => lost update"},
        // The second update ended before the promotion began, so the new master must have it.
        {"UpdateMayBeForgottenByAPromotion",
         "promotion 40-60; 1 updates 10-50 => nothing, guarded updates lost with data=1; "
         "1 updates 10-39 => lost update"},
        {"LostWakeupIsAFreeLockAndAWaiter",
         "1 holds 0-100; 2 acquires 50-2900; 2 unlocks 2910-2920 => lost wakeup"},
        {"LostWakeupIsFoundIfAWaiterNeverReturns",
         "1 holds 0-100; 2 calls 50 what=try_lock_for patience=3000; "
         "2 ends 4000 outcome=finished => lost wakeup"},
        {"NoLostWakeupAfterAFailedReleaseOverABorrowedContext",
         "1 acquires 0-10 lease=4000; 1 unlocks 20-30 outcome=timed_out form=borrowed; "
         "2 acquires 50-4100 => nothing"},
        {"LostWakeupIsFoundAfterAFailedReleaseThatAClientResends",
         "1 acquires 0-10 lease=4000; 1 unlocks 20-30 outcome=timed_out; "
         "2 acquires 50-4100 => lost wakeup"},
        {"LostWakeupIsFoundAfterADeferredUnlock",
         "1 acquires 0-10 lease=10000; 1 unlocks 20-30 what=deferred_unlock; 3 holds 100-200; "
         "2 acquires 150-9000; 2 unlocks 9010-9020 => lost wakeup"},
        {"NoLostWakeupIfADeferredReleaseEndsWithItsWorker",
         "1 acquires 0-10 lease=10000; 1 unlocks 20-30 what=deferred_unlock; "
         "2 acquires 150-9000; 1 ends 40 => nothing"},
        {"LostWakeupIsFoundOnlyOneProbeAfterAnExpiry",
         "1 acquires 0-10 lease=400; 1 extends 20-70 lease=30 outcome=lease_lost; "
         "1 unlocks 80-90 outcome=lease_lost; 2 calls 5-3100 what=try_lock_for outcome=busy => "
         "nothing; 3 acquires 5-5000 => lost wakeup"},
        {"BusyIsTrueDuringTheClaimOfAKilledWaiter",
         "1 holds 0-100 lease=400; 2 calls 50 what=lock patience=0; 2 ends 110; "
         "3 calls 4400-4410 what=try_lock outcome=busy => nothing; "
         "3 calls 6000-6010 what=try_lock outcome=busy => false busy"},
        {"NoLostWakeupIfADeferredReleaseFindsTheKeyExpired",
         "1 acquires 0-10 lease=10000; 1 unlocks 20-30 what=deferred_unlock; 2 acquires 5-3000; "
         "1 extends 11-12 lease=5 => nothing"},
        // The lock has been free since 1020 ms.
        {"LostWakeupIsFoundAfterACrashedHoldersLease",
         "1 acquires 0-10; holder-kill 20-30 of=b; 1 ends 20; 2 acquires 50-2300; "
         "2 unlocks 2310-2320 => nothing; 3 acquires 2315-3700; 3 unlocks 3710-3720 => lost "
         "wakeup"},
        // The fault excuses delays until 4000 ms.
        {"NoLostWakeupWhileFormerWaitersMayHoldIt",
         "1 holds 0-100; link-stall 90-200; 2 acquires 4010-5500 => lost wakeup; "
         "3 calls 120-3920 what=try_lock_for outcome=busy => nothing"},
        {"NoLostWakeupIfPromotionMayForgetTheRelease",
         "1 acquires 0-10 lease=8000; promotion 80-200; 1 unlocks 90-100; 2 acquires 4100-7900; "
         "2 unlocks 7910-7920 => nothing"},
        {"LostWakeupIsFoundIfAReaderWaitsForReaders",
         "1..2 acquires 0-1 lease=4000 permits=any; 1..2 unlocks 3000-3001; "
         "9 acquires 10-2900 lease=-3000 permits=any; 9 unlocks 2910-2920 => lost wakeup"},
        {"NoLostWakeupIfTheReaderIsPaused",
         "9 acquires 10-2900 permits=any; 9 unlocks 2910-2920 => lost wakeup; "
         "waiter-stop 20-2890 process=9 => nothing"},
        {"NoLostWakeupIfAReaderWaitsForAWriter",
         "1..1 acquires 0-1 lease=4000 permits=1; 1..1 unlocks 3000-3001; "
         "9 acquires 10-2900 lease=-3000 permits=any; 9 unlocks 2910-2920 => nothing"},
        {"HangIsAnOperationThatTakesTooLong",
         "1 calls 1-8802 what=try_lock|unlock|guarded_eval outcome=timed_out => hang"},
        {"NoHangJustWithinTheTimeLimit",
         "1 calls 1-8801 what=try_lock outcome=timed_out => nothing"},
        {"HangIsAWaitThatOutlastsItsTimeLimit",
         "1 calls 1-6801 what=try_lock_for patience=1000 outcome=timed_out => nothing; "
         "2 calls 1-6802 what=try_lock_for patience=1000 outcome=timed_out => hang"},
        {"HangDoesNotCountTheTimeOfAFault",
         "waiter-stop 5-1005; 1 calls 1-9801 what=try_lock outcome=timed_out => nothing; "
         "2 calls 1-9802 what=try_lock outcome=timed_out => hang"},
        {"LeftBehindIsAnIdThatOutlivesACancelledWait",
         "1 calls 0-100 what=lock_until_stop outcome=busy; 1 seen 50-2100 => nothing, ids seen=1; "
         "1 seen 50-2101 => left behind"},
        {"LeftBehindIsNotHiddenByALaterWait",
         "1 calls 0-100 what=lock_until_stop outcome=busy; "
         "1 calls 200-9000 what=lock_until_stop outcome=busy; "
         "1 seen 150-9000 => lost wakeup, left behind"},
        {"LeftBehindIsNotHiddenByAHoldUnderAnotherId",
         "1 calls 0-9000 what=lock id=other; 1 seen 100-9000 => lost wakeup, left behind"},
        {"LeftBehindIsNotHiddenByReadersIfItKeepsWritersOut",
         "1 acquires 0-1 lease=60000 permits=any; 1 seen 10-9000 id=reader permits=any => nothing; "
         "1 seen 10-9000 id=writer => left behind"},
        {"LeftBehindIsNotTheEarlierIdOfAWriterAfterAFault",
         "2 acquires 0-1 lease=60000 permits=any; 1 calls 10-9000 what=lock id=other; "
         "1 seen 100-8000 => left behind; server-stop 8100-8200 => nothing"},
        {"LeftBehindMayStayForItsLeaseAfterAnErrorOfABorrowedContext",
         "2 holds 0-2 lease=10000; 1 calls 10-100 what=lock outcome=timed_out form=borrowed; "
         "1 seen 50-12100 => nothing; 1 seen 50-13000 => left behind; "
         "server-stop|server-back 20-1020 => nothing"},
        {"LeftBehindIsAFailedReleaseThatIsNotResent",
         "1 acquires 0-1 lease=300000; disk-full 50-500; 1 unlocks 100-101 outcome=refused; "
         "1 seen 1-6000 => nothing; 1 seen 1-290000 => left behind"},
        {"LeftBehindUnderAnUnknownIdIsNotExcusedByAnEarlierError",
         "2 holds 0-2 lease=300000; 1 calls 100-500 what=try_lock outcome=timed_out; "
         "1 calls 2000-2100 what=lock_until_stop outcome=busy; 1 seen 2050-290000 => left behind"},
        {"LeftBehindMayComeBackWithAPromotion",
         "1 acquires 0-1 lease=10000; 1 unlocks 999-1000; 1 seen 1-9000; "
         "promotion 900-1100 => nothing"},
        {"LeftBehindIsADeferredReleaseAfterALongFault",
         "1 acquires 0-1 lease=300000; 1 unlocks 100-101 what=deferred_unlock; "
         "server-stop 50-2300; 1 seen 1-8000 => nothing; 1 seen 1-290000 => left behind"},
        {"LeftBehindIsADeferredReleaseAfterAShortFault",
         "1 acquires 0-1 lease=20000; 1 unlocks 100-101 what=deferred_unlock; server-stop 50-2050; "
         "1 seen 1-10000 => left behind"},
        {"HangIsFoundWhereAnOperationNeverReturns", "1 calls 1 what=extend; 1 ends 9000 => hang"},
        {"ProcessThatDoesNotFinishIsAHang", "1 ends 100 outcome=unfinished => hang"},
        {"ProcessThatEndsByItselfIsACrash",
         "1 ends 100 outcome=signal-13; 2 ends 100 outcome=exit-1 => crash, crash"},
        {"ErrorThatNoFaultExplainsIsFound",
         "1 unlocks 0-10 outcome=server_error|protocol_error|not_owned|exception => unexpected "
         "error, errors=1"},
        {"ErrorAboutAMissingMasterNeedsAFault",
         "1 unlocks 0-10 outcome=no-master => unexpected error; "
         "master-stop 5-20 of=b => unexpected error; master-stop 5-20 => nothing"},
        {"ErrorAboutAMissingMasterIsExplainedByTheFailoverOfAnotherMaster",
         "1 unlocks 0-10 outcome=no-master; promotion 5-20 of=b => nothing"}}),
    [](const auto& one) { return std::string{one.param.name}; });

TEST(CheckerOfHarmlessFaults, AcceptsThemAsAnExcuseInNoRule) {
  const auto expect_no_excuse = [](const std::string& story, const std::string& time,
                                   const std::string& violation) {
    tell(story + "; script-flush|replica-stop|replica-kill|sentinel-stop|client-clock " + time +
         " => " + violation + ", faults=1; server-stop " + time + " => nothing");
  };
  expect_no_excuse("1 holds 0-10000 lease=20000; 2 acquires 50-12900", "100-101", "lost wakeup");
  expect_no_excuse(
      "1 acquires 0-1 lease=300000; 2 calls 50-20000 what=try_lock_for outcome=busy; "
      "surveys 1000-13000",
      "2000-2001", "stuck waiter");
  expect_no_excuse("quorum; 1 calls 500-510 what=try_lock outcome=busy", "0-1", "false busy");
  expect_no_excuse("1 holds 0-100 lease=300000; 1 seen 1-3000", "50-51", "left behind");
  expect_no_excuse("1 calls 1-9000 what=try_lock outcome=timed_out", "5-1005", "hang");
  expect_no_excuse("1 uses 10 count=9; 2 holds 0-5000", "0-1", "leak");
  expect_no_excuse("1 unlocks 0-10 outcome=no-master", "5-6", "unexpected error");
}

// Process 2 overtakes the waiter at 5 s and crashes, and its lease ends at 9 s. The long BLPOP is
// sent by 8 s, and so ends by 24 s.
TEST(CheckerOfBorrowedWaits, ExcusesTwiceTheWaitSoFarAfterAnExpiry) {
  const std::string story =
      "1 holds 0-4990; 2 acquires 4999-5000 lease=4000; 2 ends 5000; surveys 9000-40000; ";
  tell(story + "3 acquires 0-25000 form=borrowed => nothing");
  tell(story + "3 acquires 0-25400 form=borrowed => lost wakeup");
  tell(story + "3 acquires 0-35000 form=borrowed => lost wakeup, stuck waiter");
  tell(story + "waiter-stop 7000-10000 process=3; 3 acquires 0-31000 form=borrowed => nothing");
}

TEST(CheckerOfBorrowedWaits, ExcusesOnlyAnOvertakenWaitWithoutAStopToken) {
  const std::string story = "1 holds 0-4990; 2 acquires 4999-5000 lease=4000; 2 ends 5000; ";
  tell(story + "3 acquires 0-12000 form=renewed => lost wakeup");
  tell(story + "3 acquires 5001-12000 form=borrowed => lost wakeup");
  tell(story + "3 calls 0-12000 what=lock_until_stop outcome=busy form=borrowed => lost wakeup");
}

TEST(CheckerOfBorrowedWaits, ExcusesAMissedSignalOnlyAfterAFailure) {
  const std::string story =
      "1 holds 0-4990; 2 holds 5000-5500; 3 acquires 0-15000 form=borrowed => lost wakeup; ";
  tell(story + "client-kill 5500-5501 => nothing");
  tell(story + "4 calls 5400-5900 what=lock outcome=timed_out form=borrowed => nothing");
}

// The waiter has seen the long lease of process 1. The short lease of process 2 then expires.
TEST(CheckerOfBorrowedWaits, ExcusesUpTo30SecondsOfAnEarlierHoldersLease) {
  const auto story = [](const std::string& lease) {
    return "1 acquires 0-1; 1 extends 2-3 lease=" + lease +
           "; 1 unlocks 99-100; 2 acquires 5-101; 2 ends 110; ";
  };
  tell(story("8000") + "3 calls 10-9100 what=try_lock_for form=borrowed => nothing");
  tell(story("8000") + "3 calls 10-9500 what=try_lock_for form=borrowed => lost wakeup");
  tell(story("50000") + "3 acquires 0-31100 form=borrowed => nothing");
  tell(story("50000") + "3 acquires 0-31500 form=borrowed => lost wakeup");
}

// A short timed wait learns only at 4 s that it was overtaken, and any other wait by 3.1 s.
TEST(CheckerOfBorrowedWaits, AllowsForTheLongerFirstBlpopOfAShortTimedWait) {
  const std::string story =
      "1 holds 0-90; 2 acquires 5-100 lease=4000; 2 ends 110; "
      "3 calls 0-12000 what=try_lock_for form=borrowed ";
  tell(story + "patience=12000 => nothing");
  tell(story + "patience=12001 => lost wakeup");
}

Verdict verdict_of(const std::string& text) {
  Story story;
  for (const auto& step : split(text, "; ")) story.tell(Step{step});
  return story.report().verdict();
}

TEST(CheckerVerdict, IsInconclusiveIfAStallHidesALostWakeup) {
  const std::string story = "1 holds 0-100; 2 acquires 50-2900; 2 unlocks 2910-2920";
  EXPECT_EQ(verdict_of(story), Verdict::failed);
  EXPECT_EQ(verdict_of(story + "; machine-stall 0-3000"), Verdict::inconclusive);
}

TEST(CheckerVerdict, IsPassedOnlyIfAWaiterWasWokenInCalmTime) {
  const std::string story = "1 holds 0-9000 lease=10000; 2 acquires 50-9001";
  EXPECT_EQ(verdict_of(story), Verdict::passed);
  EXPECT_EQ(verdict_of(story + "; script-flush 100-101"), Verdict::passed);
  EXPECT_EQ(verdict_of(story + "; client-kill 100-101"), Verdict::inconclusive);
  EXPECT_EQ(verdict_of(story + "; client-kill 9500-9501"), Verdict::inconclusive);
  EXPECT_EQ(verdict_of("1 holds 0-100; 2 holds 60000-60100"), Verdict::inconclusive);
}

TEST(CheckerVerdict, IsFailedIfNoHoldNeededAStandInAndNoStallExplainsThat) {
  const std::string story =
      "stand-ins; 1 holds 0-9000 lease=10000; 2 acquires 50-9001; 2 unlocks 9002-9003";
  const auto restart = story + "; server-empty 22000-22500";
  const auto hold = restart + "; 1 holds 21000-29000 lease=10000";
  EXPECT_EQ(verdict_of(story), Verdict::failed);
  EXPECT_EQ(verdict_of(restart), Verdict::failed);
  EXPECT_EQ(verdict_of(hold), Verdict::passed);
  EXPECT_EQ(verdict_of(hold + "; link-stall 22400-23400"), Verdict::failed);
  EXPECT_EQ(verdict_of(hold + "; machine-stall 22400-23400"), Verdict::inconclusive);
  EXPECT_EQ(verdict_of(restart + "; machine-stall 25000-26000"), Verdict::failed);
}

// Two workers take turns with the timing of the lock "slow". After some releases, the waiter sleeps
// until a probe wakes it.
TEST(CheckerOfALongHistory, FindsEveryPlantedLostWakeup) {
  std::mt19937 random{1};
  Story story;
  std::size_t planted = 0;
  std::uint64_t called = 0, granted = 1;
  for (int turn = 0; turn < 740; ++turn) {
    const auto add = [&](const char* verb, std::uint64_t from, std::uint64_t to,
                         const char* option) {
      std::ostringstream step;
      step << 1 + turn % 2 << ' ' << verb << ' ' << from << '-' << to << ' ' << option;
      story.tell(Step{step.str()});
    };
    const auto released = granted + 200 + random() % 300;
    add("acquires", called, granted, "lease=10000");
    add("unlocks", released, released + 1, random() % 10 < 3 ? "what=deferred_unlock" : "");
    const bool loses_wakeup = turn % 10 == 5;
    if (loses_wakeup) ++planted;
    called = granted + 5;
    granted = loses_wakeup ? called + 3000 : released + 2;
  }
  const auto findings = story.report().findings;
  EXPECT_EQ(findings.size(), planted);
  for (const auto& finding : findings) EXPECT_EQ(finding.violation, Violation::lost_wakeup);
}

}  // namespace
}  // namespace redis_lock_test::campaign
