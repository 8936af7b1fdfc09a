/* A model of the wire protocol of redis_lock::Lock, for the model checker SPIN
 * (https://spinroot.com). SPIN explores every interleaving of two or three processes that contend
 * for one lock.
 *
 *   tests/model/check.sh <name>     runs one of the tests below, in seconds
 *   ctest -L model                  runs the tests of all models, except the longest
 *
 * To add a test, give it a row in check.sh. To add a mutation, also put its mistake under a new
 * macro.
 *
 * WHAT IS MODELLED
 *
 * Server        A command or a script is one step. A BLPOP that finds no signal puts its connection
 *               at the end of a queue. The commands that are pipelined after it (SET NX PX, PTTL)
 *               run when the BLPOP ends: by a signal, which goes to the first waiter, or by a
 *               timeout.
 * Probe         The probe checks the lock while it has waiters. If a lease has expired without a
 *               release, the probe finds the lock free twice, and wakes the first waiter. With
 *               CLAIMS, it may also purge the queue, which wakes all waiters while the lock is
 *               held.
 * Claim         With CLAIMS, a waiter asks for a claim or, as on a hot lock, for the full lease.
 *               The waiter cannot know when a claim was granted, so it extends the claim before it
 *               enters. If the claim has expired, it tries again.
 * Process       A process makes any number of acquisitions, and may stop after each. It first tries
 *               without waiting. It then waits, enters its critical section, and releases. It may
 *               also give up when it finds the lock held, as at a deadline. A paused process is one
 *               that takes no step for a while.
 * Lease         Redis may expire a lease at any time, and pushes no signal then. The holder counts
 *               the lease from before it sent the SET, so it never believes in a lease that has
 *               expired.
 * Lost replies  A connection breaks before or after the server has run the latest command. The
 *               process either gives up, or continues on a new connection under a new id, and
 *               releases the old id before its SET. Until the server notices that the old
 *               connection is closed, it may still run what was sent there: a release, a SET, or a
 *               BLPOP, which queues and consumes a signal.
 * Crash         The connection breaks in the same way, and the process takes no further step. That
 *               can happen to a holder, to a waiter, or to a waiter that has just been granted the
 *               lock.
 *
 * WHAT IS LEFT OUT
 *
 * The model has no durations. A lease, a wait and a signal may end at any time, within the order
 * that the design guarantees. So the model says nothing about the length of a wait, about fairness,
 * or about clocks that run at different rates. It also leaves out:
 *
 *   - a new caller that yields to a woken waiter;
 *   - releases of an abandoned id on other connections: such an id expires instead;
 *   - the threads of a process, and their gate;
 *   - renewals and extend(), which the model treats as a longer lease;
 *   - WAIT for replicas, which only makes fewer grants usable;
 *   - a restart of the server, which restart.pml models;
 *   - reset(), fencing, and a server's failover or eviction.
 *
 * A deferred release is treated like any other. A process has at most one broken connection at a
 * time. It has three ids, and may reuse an id that is in no key and on no connection.
 *
 * WHAT IS CHECKED
 *
 * assert(surely_owned)  No process enters on a lease that has expired.
 * assert(alone)         No process enters while another holds the lock with a certain lease. That
 *                       is mutual exclusion.
 * assert(honest)        No release reports success after the lease has expired.
 * assert(signals <= 1)  The signal list has at most one element.
 * No deadlock           If no step is possible, each process has stopped or crashed.
 * ltl served            As long as any process waits, live processes keep getting the lock. So no
 *                       wake-up is lost, and a lock that is free, or whose holder has crashed, is
 *                       eventually acquired.
 *
 * LTL properties assume weak fairness: a process that can always take a step eventually does.
 *
 * TESTS THAT HOLD
 *
 * A process may stop before its first acquisition, so a test with three processes also covers two.
 *
 * signals      3 processes, without faults, expiry or timeouts of BLPOP. The signal alone wakes
 *              every waiter.
 * expiry       3 processes. Processes pause and leases expire at any time.
 * crash        3 processes, of which one crashes.
 * crash-turns  Like crash, on a server that works in turns: see TURNS in family.pml.
 * claims       3 processes that ask for claims, of which one crashes. Leases and claims expire at
 *              any time.
 * doubt        3 processes and 2 lost replies, without expiry. The server notices a closed
 *              connection immediately.
 * late         3 processes, 1 crash and 1 lost reply. The server runs the commands of old
 *              connections late. Checks progress only.
 * late-2       Like late, with 2 processes, 1 crash and 3 lost replies.
 * late-safe    Like late, with 2 lost replies and no crash. Checks the assertions and deadlock
 *              only.
 * late-safe-2  Like late-safe, with 2 processes, 1 crash and any number of lost replies.
 *
 * MUTATIONS
 *
 * Each mutation is a deliberate mistake. Its test passes if SPIN finds the error in brackets.
 *
 * no-signal           A release pushes no signal. [deadlock]
 * reused-id           A process uses one id for all acquisitions, so a delayed release frees a
 *                     later acquisition. [alone]
 * same-id             An acquisition keeps its id after a lost reply. If it has released an expired
 *                     grant, that release may arrive late, and free the next grant. [alone]
 * lease-from-reply    A lease is counted from the arrival of the reply. [alone]
 * believe-expired     A process uses a grant whose lease has expired. [surely_owned]
 * release-any-id      A release does not compare the id. [honest]
 * signals-pile-up     A release does not delete the old signal. [signals <= 1]
 * spent-id-kept       After a lost reply, the abandoned id is not released, although it may hold
 *                     the lock. [served]
 * keep-on-giving-up   A process that gives up while its attempt is in doubt does not release its
 *                     id. [served]
 * claim-not-extended  A waiter enters on its claim, but relies on the full lease. [alone]
 * no-probe            There is no probe, so a waiter waits forever after the holder has crashed.
 *                     [deadlock]
 *
 * LIMITS
 *
 * These tests show further cases in which only the probe prevents a deadlock. They have no probe,
 * and pass if SPIN finds the deadlock.
 *
 * limit-late-signal  More than signal_expire passes between a waiter's refused SET and its BLPOP.
 * limit-turns        A waiter's connection closes in the same turn of the server in which the
 *                    waiter gets the signal.
 */

#define WRITERS N /* there are no readers */
#define is_writer(p) true
#ifndef IDS
#define IDS 3
#endif
#include "family.pml"

inline check_entry() {
  surely_owned = good[_pid];
  alone = !any_process(is_certain);
  assert(surely_owned);
  assert(alone)
}

/* Models an attempt: SET lock id NX PX, and PTTL lock. */
inline run_script(a, waited) {
  if
  :: gate == 0 -> gate = id_on(a); answer(a, true, false)
  :: else -> answer(a, false, false)
  fi
}

inline run_release(a, value) {
  run_unlock(value)
}

inline free_spent(value) {
  if
  :: gate == value -> gate = 0
  :: else
  fi
}

inline run_extend(value) {
  extended = (gate == value)
}

#include "family_processes.pml"

#define is_good(p) (good[p])
ltl served { [] <> (!any_process(is_acquiring) || any_process(is_good)) }
