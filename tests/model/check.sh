#!/usr/bin/env bash
# Runs SPIN on the models in this folder. The first comment of each model explains its tests.
#   check.sh --names               prints the names of all tests
#   check.sh <name> [directory]    runs one test
# The directory is emptied first, and keeps SPIN's output. By default, a temporary one is used. The
# exit status is 0 if SPIN has found what the test expects: no error in the whole state space, or
# the one expected error.
set -euo pipefail

models=$(cd "$(dirname "$0")" && pwd)

# Sets of macros that select the faults, for lock.pml. family.pml explains each macro.
signals="-DSIGNALS_ONLY -DTURNS"
any_time="-DTURNS -DSIGNAL_MAY_END"
expiry="$any_time -DEXPIRY -DENDINGS=ANY_NUMBER"
crash="-DEXPIRY -DENDINGS=ANY_NUMBER -DCRASHES=1"
doubt="$any_time -DLOSSES=2"
late="$expiry -DLATE"
late_2="$late -DN=2 -DLOSSES=3 -DCRASHES=1"

# Further sets, for shared_lock.pml and semaphore.pml.
writers="-DWRITERS=2"
four="-DN=4 -DWRITERS=2"
in_order="-DSIGNALS_ONLY"
ended="-DEXPIRY"
frozen="$expiry"
late_1="-DLATE -DIDS=3 -DLOSSES=1"
in_order_late="$in_order $late_1"
ended_late="$ended $late_1"
frozen_late="$frozen $late_1"
frozen_late_2="$frozen -DRENEWAL -DLATE -DN=2 -DIDS=6 -DLOSSES=2 -DCRASHES=1"

# Further sets, for restart.pml.
snapshot="-DSTAND_INS -DSNAPSHOT"
undoing="-DSTAND_INS -DUNDOING"

# The errors that a test can expect, as SPIN's checker, pan, prints them.
deadlock="invalid end state"
not_served="acceptance cycle"
not_alone="assertion violated alone"
not_permitted="assertion violated permitted"
not_honest="assertion violated honest"
not_owned="assertion violated surely_owned"
left_behind="assertion violated all_free"
broken="assertion violated unbroken"
two_signals="assertion violated (signals<=1)"
two_drains="assertion violated (drains<=1)"
three_signals="assertion violated (signals<=2)"
in_vain="assertion violated  !("
vain=no_wait_in_vain # the LTL property that fails with $in_vain

# Each row below is a test, with five columns: its name, its model, its searches, the expected
# result, and the macros. A search is "safe", which checks the assertions and deadlock, or the name
# of an LTL property. The expected result is "holds", or one of the errors above.
#
# The largest searches have a few million states, and need up to about 600 MB and 20 s of CPU time.
# CMakeLists.txt lists the slow tests.
tests="
signals              | lock | safe served | holds        | $signals
expiry               | lock | safe served | holds        | $expiry
crash                | lock | safe served | holds        | $crash
crash-turns          | lock | safe served | holds        | $expiry -DCRASHES=1
claims               | lock | safe served | holds        | $crash -DCLAIMS
doubt                | lock | safe served | holds        | $doubt
late                 | lock | served      | holds        | $late -DLOSSES=1 -DCRASHES=1
late-2               | lock | served      | holds        | $late_2
late-safe            | lock | safe        | holds        | $late -DLOSSES=2
late-safe-2          | lock | safe        | holds        | $late -DN=2 -DLOSSES=ANY_NUMBER -DCRASHES=1
no-signal            | lock | safe        | $deadlock    | $signals -DNO_SIGNAL
reused-id            | lock | safe        | $not_alone   | $late_2 -DREUSED_ID
same-id              | lock | safe        | $not_alone   | $late_2 -DSAME_ID
lease-from-reply     | lock | safe        | $not_alone   | $expiry -DLEASE_FROM_REPLY
believe-expired      | lock | safe        | $not_owned   | $expiry -DBELIEVE_EXPIRED
release-any-id       | lock | safe        | $not_honest  | $expiry -DRELEASE_ANY_ID
signals-pile-up      | lock | safe        | $two_signals | $signals -DSIGNALS_PILE_UP
spent-id-kept        | lock | served      | $not_served  | $doubt -DSPENT_ID_KEPT
keep-on-giving-up    | lock | served      | $not_served  | $doubt -DKEEP_ON_GIVING_UP
claim-not-extended   | lock | safe        | $not_alone   | $expiry -DCLAIMS -DCLAIM_NOT_EXTENDED
no-probe             | lock | safe        | $deadlock    | $crash -DNO_PROBE
limit-late-signal    | lock | safe        | $deadlock    | $signals -DSIGNAL_MAY_END
limit-turns          | lock | safe        | $deadlock    | $signals -DLOSSES=1

shared-signals              | shared_lock | safe writer reader $vain | holds        | $in_order $four
shared-turns                | shared_lock | safe served              | holds        | $signals $four
shared-timeouts             | shared_lock | safe writer              | holds        | $any_time
shared-expiry               | shared_lock | safe                     | holds        | $frozen -DRENEWAL $four
shared-expiry-served        | shared_lock | served                   | holds        | $frozen $writers
shared-claims               | shared_lock | safe                     | holds        | $frozen -DCLAIMS
shared-crash                | shared_lock | safe writer reader       | holds        | $ended -DCRASHES=1
shared-crash-writers        | shared_lock | safe writer reader       | holds        | $ended -DCRASHES=1 $writers
shared-crash-4              | shared_lock | safe writer reader       | holds        | $ended -DCRASHES=1 $four
shared-frozen               | shared_lock | safe writer reader       | holds        | $ended -DENDINGS=2
shared-frozen-writers       | shared_lock | safe writer reader       | holds        | $ended -DENDINGS=2 $writers
shared-frozen-crash         | shared_lock | writer reader            | holds        | $ended -DENDINGS=2 -DCRASHES=1
shared-doubt                | shared_lock | safe writer reader       | holds        | $in_order -DLOSSES=2
shared-doubt-writers        | shared_lock | safe writer reader       | holds        | $in_order -DLOSSES=2 $writers
shared-late                 | shared_lock | safe writer reader       | holds        | $ended_late
shared-late-writers         | shared_lock | safe writer reader       | holds        | $ended_late $writers
shared-late-2               | shared_lock | served                   | holds        | $any_time -DEXPIRY -DLATE -DN=2 -DIDS=6 -DLOSSES=2 -DCRASHES=1
shared-late-safe            | shared_lock | safe                     | holds        | $frozen_late
shared-late-safe-writers    | shared_lock | safe                     | holds        | $frozen_late $writers
shared-late-safe-2          | shared_lock | safe                     | holds        | $frozen_late_2
shared-doubt-late           | shared_lock | $vain                    | holds        | $in_order_late
shared-no-signal            | shared_lock | safe                     | $deadlock    | $in_order -DNO_SIGNAL
shared-no-chain             | shared_lock | safe                     | $deadlock    | $in_order -DNO_CHAIN
shared-no-drained           | shared_lock | safe                     | $deadlock    | $in_order -DNO_DRAINED
shared-not-pipelined        | shared_lock | writer                   | $not_served  | $in_order $four -DNOT_PIPELINED
shared-stale-signal         | shared_lock | reader                   | $not_served  | $in_order -DSTALE_SIGNAL
shared-ignore-gate          | shared_lock | safe                     | $not_alone   | $in_order -DIGNORE_GATE
shared-ignore-readers       | shared_lock | safe                     | $not_alone   | $in_order -DIGNORE_READERS
shared-gate-not-kept        | shared_lock | writer                   | $not_served  | $any_time -DGATE_NOT_KEPT
shared-gate-not-renewed     | shared_lock | writer                   | $not_served  | $ended -DGATE_NOT_RENEWED
shared-count-the-dead       | shared_lock | writer                   | $not_served  | $ended -DCRASHES=1 -DCOUNT_THE_DEAD
shared-client-clock         | shared_lock | safe                     | $not_alone   | $in_order -DCLIENT_CLOCK
shared-one-end-for-all      | shared_lock | safe                     | $not_alone   | $frozen -DONE_END_FOR_ALL
shared-leave-without-purge  | shared_lock | safe                     | $not_honest  | $frozen -DLEAVE_WITHOUT_PURGE
shared-try-enters           | shared_lock | safe                     | $deadlock    | $in_order -DIDS=2 -DTRY_ENTERS
shared-keep-on-giving-up    | shared_lock | safe                     | $deadlock    | $in_order -DIDS=2 -DKEEP_ON_GIVING_UP
shared-give-up-silently     | shared_lock | safe                     | $deadlock    | $in_order -DGIVE_UP_SILENTLY
shared-spent-id-kept        | shared_lock | served                   | $not_served  | $doubt -DIDS=3 -DSPENT_ID_KEPT
shared-lease-from-reply     | shared_lock | safe                     | $not_alone   | $frozen -DLEASE_FROM_REPLY
shared-old-lease-for-new    | shared_lock | safe                     | $not_alone   | $frozen -DOLD_LEASE_FOR_NEW
shared-believe-expired      | shared_lock | safe                     | $not_owned   | $frozen -DBELIEVE_EXPIRED
shared-claim-not-extended   | shared_lock | safe                     | $not_alone   | $frozen -DCLAIMS -DCLAIM_NOT_EXTENDED
shared-reused-id            | shared_lock | safe                     | $not_alone   | $in_order_late -DREUSED_ID
shared-same-id              | shared_lock | safe                     | $not_alone   | $frozen_late -DN=2 -DSAME_ID
shared-signals-pile-up      | shared_lock | safe                     | $two_signals | $any_time -DSIGNALS_PILE_UP
shared-drains-pile-up       | shared_lock | safe                     | $two_drains  | $in_order -DDRAINS_PILE_UP
shared-no-probe             | shared_lock | safe                     | $deadlock    | $ended -DCRASHES=1 -DNO_PROBE
shared-limit-expiry         | shared_lock | reader                   | $not_served  | $ended -DENDINGS=ANY_NUMBER
shared-limit-turns          | shared_lock | reader                   | $not_served  | $signals
shared-limit-late-signal    | shared_lock | safe                     | $deadlock    | $in_order -DSIGNAL_MAY_END

semaphore-signals              | semaphore | safe acquirer $vain | holds          | $in_order -DN=4 -DSTAYS
semaphore-signals-3            | semaphore | safe acquirer $vain | holds          | $in_order -DN=4 -DSTAYS -DPERMITS=3
semaphore-turns                | semaphore | safe served         | holds          | $signals -DN=4 -DSTAYS
semaphore-expiry               | semaphore | safe                | holds          | $frozen -DRENEWAL -DN=4
semaphore-expiry-served        | semaphore | served              | holds          | $frozen
semaphore-claims               | semaphore | safe                | holds          | $frozen -DCLAIMS
semaphore-crash                | semaphore | safe acquirer       | holds          | $ended -DCRASHES=1 -DN=4
semaphore-frozen               | semaphore | safe acquirer       | holds          | $ended -DENDINGS=2
semaphore-frozen-4             | semaphore | safe acquirer       | holds          | $ended -DENDINGS=2 -DN=4
semaphore-doubt                | semaphore | safe acquirer $vain | holds          | $in_order -DLOSSES=2
semaphore-doubt-late           | semaphore | $vain               | holds          | $in_order_late -DN=4
semaphore-late                 | semaphore | safe acquirer       | holds          | $ended_late -DCRASHES=1
semaphore-late-served          | semaphore | served              | holds          | $any_time -DEXPIRY -DCRASHES=1 $late_1
semaphore-late-safe            | semaphore | safe                | holds          | $frozen_late
semaphore-late-safe-2          | semaphore | safe                | holds          | $frozen_late_2 -DPERMITS=1
semaphore-no-signal            | semaphore | safe                | $deadlock      | $in_order -DSTAYS -DNO_SIGNAL
semaphore-one-signal           | semaphore | safe                | $deadlock      | $in_order -DSTAYS -DN=4 -DONE_SIGNAL
semaphore-signals-pile-up      | semaphore | safe                | $three_signals | $in_order -DSIGNALS_PILE_UP
semaphore-second-signal        | semaphore | $vain               | $in_vain       | $in_order -DLOSSES=1 -DSECOND_SIGNAL
semaphore-count-the-dead       | semaphore | served              | $not_served    | $ended -DCRASHES=2 -DCOUNT_THE_DEAD
semaphore-client-clock         | semaphore | safe                | $not_permitted | $in_order -DCLIENT_CLOCK
semaphore-one-end-for-all      | semaphore | safe                | $not_permitted | $frozen -DONE_END_FOR_ALL
semaphore-leave-without-purge  | semaphore | safe                | $not_honest    | $frozen -DLEAVE_WITHOUT_PURGE
semaphore-keep-on-giving-up    | semaphore | served              | $not_served    | $doubt -DIDS=3 -DKEEP_ON_GIVING_UP
semaphore-spent-id-kept        | semaphore | served              | $not_served    | $doubt -DIDS=3 -DSPENT_ID_KEPT
semaphore-lease-from-reply     | semaphore | safe                | $not_permitted | $frozen -DLEASE_FROM_REPLY
semaphore-believe-expired      | semaphore | safe                | $not_owned     | $frozen -DBELIEVE_EXPIRED
semaphore-claim-not-extended   | semaphore | safe                | $not_permitted | $frozen -DCLAIMS -DCLAIM_NOT_EXTENDED
semaphore-reused-id            | semaphore | safe                | $not_permitted | $in_order_late -DREUSED_ID
semaphore-same-id              | semaphore | safe                | $not_permitted | $frozen_late -DN=2 -DPERMITS=1 -DSAME_ID
semaphore-no-probe             | semaphore | safe                | $deadlock      | $ended -DCRASHES=2 -DNO_PROBE
semaphore-limit-expiry         | semaphore | acquirer            | $not_served    | $ended -DENDINGS=ANY_NUMBER
semaphore-limit-turns          | semaphore | acquirer            | $not_served    | $signals
semaphore-limit-late-signal    | semaphore | safe                | $deadlock      | $in_order -DSTAYS -DSIGNAL_MAY_END

quorum-joining        | quorum_joining | safe | holds        |
quorum-joins-early    | quorum_joining | safe | $broken      | -DJOINS_EARLY
quorum-joins-itself   | quorum_joining | safe | $broken      | -DJOINS_ITSELF
quorum-joins-again    | quorum_joining | safe | $broken      | -DJOINS_AGAIN
quorum-joins-for-good | quorum_joining | safe | $left_behind | -DJOINS_FOR_GOOD

restart                  | restart | safe served | holds      | -DCRASHES=1
restart-drop             | restart | safe served | holds      | -DCRASHES=1 -DDROPS=1
restart-signals          | restart | safe served | holds      | -DSIGNALS_ONLY
restart-no-check         | restart | safe        | $not_alone | -DNO_CHECK
restart-abandoned-wakes  | restart | safe        | $not_alone | -DABANDONED_WAKES
restart-probed           | restart | safe        | $not_alone | -DPROBED
restart-no-wake-up       | restart | safe        | $deadlock  | -DSIGNALS_ONLY -DNO_WAKE_UP
restart-no-timeout       | restart | safe        | $deadlock  | -DCRASHES=1 -DNO_TIMEOUT
restart-limit-new-caller | restart | safe        | $not_alone | -DCOUNT_NEW_CALLER
restart-limit-resend     | restart | safe        | $not_alone | -DCOUNT_RESEND

restart-stand-in         | restart | safe served | holds       | -DSTAND_INS -DCRASHES=1
restart-stand-in-signals | restart | safe served | holds       | -DSTAND_INS -DSIGNALS_ONLY
restart-stand-in-others  | restart | safe        | holds       | -DSTAND_INS -DNEW_CLIENTS -DRESETS=1
restart-no-stand-in      | restart | safe        | $not_alone  | -DSTAND_INS -DNO_STAND_IN
restart-no-pause         | restart | safe        | $not_alone  | -DSTAND_INS -DNO_PAUSE
restart-early-blpop      | restart | safe        | $not_alone  | -DSTAND_INS -DEARLY_BLPOP
restart-replaces         | restart | safe        | $not_alone  | -DSTAND_INS -DNEW_CLIENTS -DREPLACES
restart-same-server      | restart | safe        | $not_honest | -DSTAND_INS -DRESETS=1 -DSAME_SERVER
restart-silent-release   | restart | safe        | $deadlock   | -DSTAND_INS -DSIGNALS_ONLY -DSILENT_RELEASE
restart-overtaken        | restart | safe        | $deadlock   | -DSTAND_INS -DSIGNALS_ONLY -DOVERTAKEN
restart-limit-new-client | restart | safe        | $not_alone  | -DSTAND_INS -DNEW_CLIENTS -DCOUNT_NEW_CALLER
restart-limit-late       | restart | safe        | $not_alone  | -DSTAND_INS -DLATE_STAND_IN
restart-limit-told       | restart | safe        | $not_alone  | -DSTAND_INS -DCOUNT_TOLD
restart-limit-reset      | restart | safe        | $not_honest | -DSTAND_INS -DRESETS=1 -DCOUNT_RESET

restart-snapshot           | restart | safe served | holds       | $snapshot -DCRASHES=1
restart-snapshot-others    | restart | safe        | holds       | $snapshot -DNEW_CLIENTS -DRESETS=1
restart-undoing            | restart | safe        | holds       | $snapshot -DUNDOING -DCRASHES=1
restart-undoing-signals    | restart | safe served | holds       | $undoing -DSIGNALS_ONLY
restart-gives-up           | restart | safe        | $not_alone  | $snapshot -DGIVES_UP
restart-not-prolonged      | restart | safe        | $not_alone  | $snapshot -DNOT_PROLONGED
restart-kept-for-ever      | restart | safe        | $deadlock   | $snapshot -DKEPT_FOR_EVER
restart-deletes-kept       | restart | safe        | $not_alone  | -DSTAND_INS -DNEW_CLIENTS -DDELETES_KEPT
restart-takes-late         | restart | safe        | $not_honest | $snapshot -DRESETS=1 -DTAKES_LATE
restart-keeps-late         | restart | safe        | $not_honest | $snapshot -DRESETS=1 -DKEEPS_LATE
restart-no-undoing         | restart | safe        | $not_alone  | $undoing -DNO_UNDOING
restart-no-retry           | restart | safe        | $not_alone  | $undoing -DNO_RETRY
restart-limit-next-caller  | restart | safe        | $not_alone  | -DSTAND_INS -DNEW_CLIENTS -DCOUNT_NEXT_CALLER
restart-limit-late-undoing | restart | safe        | $not_alone  | $undoing -DLATE_UNDOING
restart-limit-late-release | restart | safe        | $not_alone  | $snapshot -DLATE_RELEASE
restart-limit-early-reset  | restart | safe        | $not_honest | $snapshot -DRESETS=1 -DCOUNT_EARLY_RESET
"

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

if [[ ${1-} == --names ]]; then
  awk '{ if (NF) print $1 }' <<<"$tests"
  exit
fi
[[ $# == 1 || $# == 2 ]] || fail "usage: check.sh --names | <name> [directory]"
name=$1
line=$(awk -v name="$name" '$1 == name' <<<"$tests")
[[ $name && $line ]] || fail "there is no test \"$name\""
IFS='|' read -r _ model searches expected macros <<<"$line"
read -r model <<<"$model"
read -ra searches <<<"$searches"
read -r expected <<<"$expected"
read -ra macros <<<"$macros"

if [[ $# == 2 ]]; then
  rm -rf -- "$2"
  mkdir -p -- "$2"
  cd -- "$2"
else
  directory=$(mktemp -d)
  trap 'rm -rf -- "$directory"' EXIT
  cd -- "$directory"
fi
cp -- "$models"/*.pml .

if ! "${SPIN:-spin}" "${macros[@]}" -a "$model.pml" >spin.log 2>&1 || grep -qi 'error\|warning' spin.log; then
  cat spin.log
  fail "spin does not accept the model"
fi

# A short search takes less time than a run of gcc, or than clearing the memory for millions of
# states. So only the long searches get gcc and a large table.
compiler=("$(command -v tcc || echo "${CC:-gcc}")")
room=(-m300000 -w20)
case $expected:$name in
  holds:*late* | holds:*-expiry | holds:*frozen* | holds:*crash-4 | holds:claims | holds:quorum-joining)
    compiler=("${CC:-gcc}" -O1)
    room=(-m1500000 -w22)
    ;;
esac

# compile <checker> <options of gcc>
compile() {
  local checker=$1
  shift
  "${compiler[@]}" -w -DMEMLIM=900 "$@" -o "$checker" pan.c || fail "pan.c does not compile"
}

# search <what>: explores all states, for "safe" or for the LTL property of that name. pan exits
# with status 0 whatever it finds, and only prints a warning if its search was incomplete. So its
# output decides.
search() {
  local what=$1 log=$1.log checker=./pan-progress options=(-a -f -N "$1")
  if [[ $what == safe ]]; then
    checker=./pan-safe options=()
    compile $checker -DSAFETY -DNOCLAIM
  elif [[ ! -x $checker ]]; then
    compile $checker -DNFAIR=3
  fi
  "$checker" "${room[@]}" "${options[@]}" >"$log" 2>&1 || fail "pan ended with status $?: $(cat "$log")"
  cat "$log"

  grep -q '^Full statespace search for:' "$log" || fail "not an exhaustive search"
  grep -qE '^\s+assertion violations\s+\+' "$log" || fail "assertions were not checked"
  if [[ $what == safe ]]; then
    grep -qE '^\s+invalid end states\s+\+' "$log" || fail "deadlock was not checked"
  else
    grep -qE "^\s+never claim\s+\+ \($what\)" "$log" || fail "the claim was not checked"
    grep -qE '^\s+acceptance\s+cycles\s+\+ \(fairness enabled\)' "$log" || fail "progress was not checked"
  fi
  if [[ $expected == holds ]]; then
    if grep -v '^pan: elapsed time\|^pan: rate\|^pan: ltl formula' "$log" |
      grep -qiE '^pan:|max search depth|not completed|out of memory|memory limit|truncat'; then
      fail "it does not hold, or not all of the states were looked at"
    fi
    grep -q ', errors: 0$' "$log" || fail "it does not hold"
  else
    local found
    found=$(grep '^pan:1: ' "$log") || fail "expected \"$expected\", found nothing"
    [[ $found == "pan:1: $expected "* ]] || fail "expected \"$expected\", found \"$found\""
    grep -q ', errors: 1$' "$log" || fail "expected one error"
  fi
}

for what in "${searches[@]}"; do
  search "$what"
done
if [[ $expected == holds ]]; then
  echo "PASSED: $name holds"
else
  echo "PASSED: $name fails as expected: $expected"
fi
