/* A model of the wire protocol of redis_lock::SharedLock, for the model checker SPIN. SPIN explores
 * every interleaving of two to four processes that read or write under one lock. Read lock.pml
 * first, because much is the same.
 *
 *   tests/model/check.sh shared-<name>   runs one of the tests below
 *
 * WHAT IS MODELLED
 *
 * Server        A script is one step. A BLPOP that finds no element puts its connection at the end
 *               of a queue, and the script that is pipelined after it runs when the BLPOP ends.
 *               There are two lists, each with a queue. Readers and writers queue together on
 *               `signal`. A writer that has closed the writer gate waits on `drained`.
 * Readers       The readers are a set of ids, each with the end of its lease. Each script first
 *               removes the expired ids. A reader that joins after a wait pushes a signal, so that
 *               the next waiter can join too.
 * Writer gate   The writer gate holds the id of a writer, and has a lease. A writer that closes it
 *               and finds readers waits on `drained`, which the last reader signals when it leaves.
 *               The writer then runs its script again, which also renews the writer gate. The
 *               script that closes the writer gate deletes the signal.
 * Process       The number of a process decides whether it reads or writes. It makes any number of
 *               acquisitions, and may stop after each. It first tries without waiting, and then
 *               waits, enters, renews and releases. It may give up. A writer that gives up opens
 *               the writer gate, and pushes a signal. A paused process takes no step for a while.
 * Lease         Redis may expire a lease at any time, and pushes no signal then. The holder counts
 *               the lease from before it sent its request, so it never believes in a lease that has
 *               expired. Until then, the lease is certain.
 * Lost replies  A connection breaks before or after the server has run the latest command. The
 *               process either gives up, or releases the old id and runs its script again, under a
 *               new id on a new connection. The server may run the rest of the old connection's
 *               commands at any later time, or never.
 * Crash         The process takes no further step. Its id stays in the set or in the writer gate
 *               until its lease expires.
 *
 * WHAT IS LEFT OUT
 *
 * The model has no durations, like lock.pml. So it does not detect a wait that is too long, but
 * ends. It also leaves out fencing, reset(), deferred releases, failovers, and min_hold, which it
 * treats as a longer hold. No connection breaks during a renewal. An id may be reused once it is in
 * no key and on no connection.
 *
 * WHAT IS CHECKED
 *
 * assert(surely_owned)  No process enters on a lease that has expired.
 * assert(alone)         No writer enters while any other holder's lease is certain. No reader
 *                       enters while a writer's lease is certain.
 * assert(honest)        No release reports success after the lease has expired.
 * assert(signals <= 1)  The signal list has at most one element.
 * assert(drains <= 1)   The drained list has at most one element.
 * No deadlock           If no step is possible, each process has stopped or crashed.
 * ltl writer            Process 0, which is a writer, does not starve.
 * ltl reader            The last process, which is a reader, does not starve.
 * ltl served            As long as any process wants the lock, some process keeps getting it.
 * ltl no_wait_in_vain   No process is blocked on `signal` while the writer gate is open.
 *
 * LTL properties assume weak fairness: a process that can always take a step eventually does.
 *
 * TESTS THAT HOLD
 *
 * Unless a test says otherwise, it has one writer and two readers. A variant with the suffix
 * -writers has two writers and one reader. A process may stop before its first acquisition.
 * "Safety" means the assertions and deadlock, and "progress" means LTL properties.
 *
 * shared-signals              2 writers and 2 readers, without faults or timeouts of BLPOP. The
 *                             signals alone wake every waiter.
 * shared-turns                Like shared-signals, on a server that works in turns: see TURNS in
 *                             family.pml.
 * shared-timeouts             No faults, but BLPOPs time out. The writer gets the lock although
 *                             readers keep arriving.
 * shared-expiry               2 writers and 2 readers that pause and renew. Leases expire at any
 *                             time. Checks safety.
 * shared-expiry-served        2 writers and 1 reader. Leases expire at any time. Checks progress.
 * shared-claims               Waiters ask for claims, and leases expire at any time. Checks safety.
 * shared-crash, -writers, -4  One process crashes. The variant -4 has 2 writers and 2 readers.
 * shared-frozen, -writers     Two leases of live processes expire.
 * shared-frozen-crash         Two leases of live processes expire, and one process crashes.
 * shared-doubt, -writers      2 lost replies, without expiry. The server notices a closed
 *                             connection immediately.
 * shared-doubt-late           1 lost reply, without expiry. The server runs the commands of old
 *                             connections late.
 * shared-late, -writers       Like shared-doubt-late, but the leases of abandoned ids expire.
 * shared-late-2               2 processes, 1 crash and 2 lost replies. BLPOPs time out.
 * shared-late-safe, -writers  1 lost reply, and leases expire at any time. Checks safety.
 * shared-late-safe-2          Like shared-late-safe, with 2 processes that renew, 1 crash and 2
 *                             lost replies.
 *
 * MUTATIONS
 *
 * Each mutation is a deliberate mistake. Its test passes if SPIN finds the error in brackets.
 *
 * shared-no-signal            Opening the writer gate pushes no signal. [deadlock]
 * shared-no-chain             A woken reader does not pass the signal on. [deadlock]
 * shared-no-drained           The last reader does not wake the waiting writer. [deadlock]
 * shared-not-pipelined        The script is sent only after the reply to BLPOP, so others overtake
 *                             the woken waiter. [writer]
 * shared-stale-signal         A writer that closes the writer gate leaves an old signal. A reader's
 *                             BLPOP then returns immediately, so the reader never queues while the
 *                             writer acquires again and again. [reader]
 * shared-ignore-gate          A reader does not check the writer gate. [alone]
 * shared-ignore-readers       A writer does not check for readers. [alone]
 * shared-gate-not-kept        The writer gate stays open while the writer waits for the readers.
 *                             [writer]
 * shared-gate-not-renewed     The writer gate expires while the writer waits for the readers.
 *                             [writer]
 * shared-count-the-dead       No script removes expired ids, so a crashed reader counts forever.
 *                             [writer]
 * shared-client-clock         Process 0 removes ids by its own clock, which is fast. [alone]
 * shared-one-end-for-all      The set has one expiry instead of one for each id, so a short lease
 *                             ends the others. [alone]
 * shared-leave-without-purge  A release does not remove expired ids first, and so takes an expired
 *                             id for a valid one. [honest]
 * shared-try-enters           try_lock() closes the writer gate, although it does not wait.
 *                             [deadlock]
 * shared-keep-on-giving-up    A writer that gives up leaves the writer gate closed. [deadlock]
 * shared-give-up-silently     A writer that gives up opens the writer gate without a signal.
 *                             [deadlock]
 * shared-no-probe             No probe checks the lock for its waiters. [deadlock]
 * shared-spent-id-kept        A reader does not release its abandoned id after a lost reply. It
 *                             then waits for a writer that waits for that id. [served]
 * shared-lease-from-reply     A lease is counted from the arrival of the reply. [alone]
 * shared-old-lease-for-new    A writer does not renew the writer gate that it closed earlier, but
 *                             relies on a full lease. [alone]
 * shared-believe-expired      A process uses a grant whose lease has expired. [surely_owned]
 * shared-claim-not-extended   A waiter enters on its claim, but relies on the full lease. [alone]
 * shared-reused-id            A process uses one id for all acquisitions, so a delayed release
 *                             frees a later acquisition. [alone]
 * shared-same-id              An acquisition keeps its id after a lost reply. [alone]
 * shared-signals-pile-up      The old signal is not deleted before a new one is pushed. [signals <=
 *                             1]
 * shared-drains-pile-up       The old element of `drained` is not deleted before a new one is
 *                             pushed. [drains <= 1]
 *
 * LIMITS
 *
 * These tests show what the protocol does not promise. Each passes if SPIN finds the error in
 * brackets.
 *
 * shared-limit-expiry       Leases keep expiring without a release. Each time, a new caller may
 *                           find the lock free before the probe does, and overtake a waiter.
 *                           [reader]
 * shared-limit-turns        If the server reads a new caller's script in the same turn as a
 *                           release, that caller overtakes the woken waiter. In theory, that can
 *                           happen every time. [reader]
 * shared-limit-late-signal  More than signal_expire passes between a waiter's refused script and
 *                           its BLPOP, and there is no probe. [deadlock]
 */

#ifndef WRITERS
#define WRITERS 1 /* the number of writers, which are the first processes; the others read */
#endif
#define is_writer(p) ((p) < WRITERS)
#include "family.pml"

#define is_certain_writer(p) (is_writer(p) && is_certain(p))
inline check_entry() {
  surely_owned = good[_pid];
  if
  :: is_writer(_pid) -> alone = !any_process(is_certain)
  :: else -> alone = !any_process(is_certain_writer)
  fi;
  assert(surely_owned);
  assert(alone)
}

/* ---- The scripts ---- */

#ifdef IGNORE_READERS
#define readers_are_gone true
#else
#define readers_are_gone (members == 0)
#endif

/* Models write_lock_script, which closes the writer gate. */
inline run_enter(a) {
  x = id_on(a);
  purge(a);
  if
  :: gate == 0 || gate == x ->
#ifdef OLD_LEASE_FOR_NEW
     overrated[process_of(a)] = (gate == x);
#endif
     if
     :: readers_are_gone -> gate = x; answer(a, true, false)
     :: else ->
#ifndef GATE_NOT_KEPT
        gate = x;
#endif
        answer(a, false, true)
     fi;
#ifndef STALE_SIGNAL
     signals = 0
#endif
  :: else -> answer(a, false, false)
  fi
}

inline run_script(a, waited) {
  if
  :: is_writer(process_of(a)) -> run_enter(a)
  :: else -> run_join(a, waited)
  fi
}

/* What set_acquire_script does with the signals after it has added the id. */
inline signal_arrival(waited) {
  if
#ifndef NO_CHAIN
  :: waited -> push_signal() /* the next waiter may be a reader too */
#endif
  :: else
  fi
}

inline push_drained() {
#ifndef DRAINS_PILE_UP
  drains = 0;
#endif
#ifndef NO_DRAINED
  drains++;
#endif
  assert(drains <= 1)
}

/* What set_release_script does with the signals after it has removed the id. */
inline signal_departure() {
  if
  :: gate != 0 && members == 0 -> push_drained()
  :: else
  fi
}

inline run_release(a, value) {
  if
  :: is_writer(process_of(a)) -> run_unlock(value)
  :: else -> run_leave(a, value)
  fi
}

inline free_spent(value) {
  if
  :: gate == value -> gate = 0
  :: !is_writer(_pid) -> run_leave(OWN, value)
  :: else
  fi
}

inline run_extend(value) {
  if
  :: is_writer(_pid) -> extended = (gate == value)
  :: else -> extended = (is_member(value) && !is_over(value))
  fi
}

#include "family_processes.pml"

ltl served { [] <> (!any_process(is_acquiring) || any_process(is_granted)) }
ltl writer { [] <> (!is_acquiring(0) || is_granted(0)) }
ltl reader { [] <> (!is_acquiring(N - 1) || is_granted(N - 1)) }
ltl no_wait_in_vain { [] !any_process(waits_in_vain) }
