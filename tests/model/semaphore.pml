/* A model of the wire protocol of redis_lock::Semaphore, for the model checker SPIN. SPIN explores
 * every interleaving of two to four processes that contend for one or more permits.
 *
 *   tests/model/check.sh semaphore-<name>   runs one of the tests below
 *
 * WHAT IS MODELLED
 *
 * The server, the processes, leases, lost replies and crashes are as in shared_lock.pml. These
 * parts differ:
 *
 * Permits  The holders are a set of at most PERMITS ids, each with the end of its lease.
 * Signal   There is one list, with a signal for each free permit. A release adds a signal. A new
 *          holder removes one, usually by its BLPOP. If it has not waited, its script removes the
 *          signal, except after a lost reply, because the lost attempt may have removed one
 *          already. The holder that takes the last permit deletes all signals. A permit that is
 *          freed by expiry has no signal until a probe pushes one.
 *
 * WHAT IS LEFT OUT
 *
 * The model leaves out what shared_lock.pml leaves out, and also holders that disagree on the
 * number of permits.
 *
 * WHAT IS CHECKED
 *
 * assert(surely_owned)    No process enters on a lease that has expired.
 * assert(permitted)       No process enters while all permits have holders with certain leases.
 * assert(honest)          No release reports success after the lease has expired.
 * assert(signals <= ...)  Signals do not pile up: see MOST_SIGNALS.
 * No deadlock             If no step is possible, each process has stopped or crashed. With STAYS,
 *                         one holder never releases, so a waiter must not depend on that permit
 *                         while another is free.
 * ltl acquirer            The last process does not starve.
 * ltl served              As long as any process wants a permit, some process keeps getting one.
 * ltl no_wait_in_vain     No process is blocked in the queue while a permit is free.
 *
 * TESTS THAT HOLD
 *
 * Unless a test says otherwise, it has three processes and two permits.
 *
 * semaphore-signals, -3    4 processes, of which one keeps its permit, without faults or timeouts
 *                          of BLPOP. The variant -3 has 3 permits.
 * semaphore-turns          Like semaphore-signals, on a server that works in turns: see TURNS in
 *                          family.pml.
 * semaphore-expiry         4 processes that pause and renew. Leases expire at any time. Checks
 *                          safety.
 * semaphore-expiry-served  Leases expire at any time. Checks progress.
 * semaphore-claims         Waiters ask for claims, and leases expire at any time. Checks safety.
 * semaphore-crash          4 processes, of which one crashes.
 * semaphore-frozen, -4     Two leases of live processes expire. The variant -4 has 4 processes.
 * semaphore-doubt          2 lost replies, without expiry. The server notices a closed connection
 *                          immediately.
 * semaphore-doubt-late     4 processes and 1 lost reply, without expiry. The server runs the
 *                          commands of old connections late.
 * semaphore-late           1 crash and 1 lost reply. The server runs the commands of old
 *                          connections late.
 * semaphore-late-served    Like semaphore-late, on a server that works in turns.
 * semaphore-late-safe      1 lost reply, and leases expire at any time. Checks safety.
 * semaphore-late-safe-2    Like semaphore-late-safe, with 2 processes that renew, 1 permit, 1 crash
 *                          and 2 lost replies.
 *
 * MUTATIONS
 *
 * Each mutation is a deliberate mistake. Its test passes if SPIN finds the error in brackets.
 *
 * semaphore-one-signal       A release deletes the signal of another release. After two releases,
 *                            one permit is then free without a woken waiter. [deadlock]
 * semaphore-signals-pile-up  A new holder's script removes no signal. [signals <= 2]
 * semaphore-second-signal    After a lost reply, the script removes a second signal.
 *                            [no_wait_in_vain]
 *
 * The following mutations, each with the prefix "semaphore-", are explained in shared_lock.pml:
 *
 * [deadlock]      no-signal, no-probe
 * [served]        count-the-dead, keep-on-giving-up, spent-id-kept
 * [honest]        leave-without-purge
 * [permitted]     client-clock, one-end-for-all, lease-from-reply, reused-id, same-id,
 *                 claim-not-extended
 * [surely_owned]  believe-expired
 *
 * LIMITS
 *
 * The limits are those of shared_lock.pml: semaphore-limit-expiry [acquirer], semaphore-limit-turns
 * [acquirer] and semaphore-limit-late-signal [deadlock].
 */

#ifndef PERMITS
#define PERMITS 2
#endif
#define is_writer(p) false
#include "family.pml"

/* The largest permitted number of signals. Usually each free permit has one. A signal is left over
 * if a BLPOP times out in the same turn as a release, or if an attempt follows a lost reply. Then
 * there may be one signal for each connection. */
#if defined(TURNS) || LOSSES
#define MOST_SIGNALS CONNECTIONS
#else
#define MOST_SIGNALS PERMITS
#endif

#if N == 4
#define certain_holders (is_certain(0) + is_certain(1) + is_certain(2) + is_certain(3))
#elif N == 3
#define certain_holders (is_certain(0) + is_certain(1) + is_certain(2))
#else
#define certain_holders (is_certain(0) + is_certain(1))
#endif
inline check_entry() {
  surely_owned = good[_pid];
  permitted = (certain_holders < PERMITS);
  assert(surely_owned);
  assert(permitted)
}

/* ---- The scripts ---- */

inline run_script(a, waited) {
  run_join(a, waited)
}

/* What set_acquire_script does with the signals after it has added the id. */
inline signal_arrival(waited) {
  if
#ifndef SIGNALS_PILE_UP
  :: room == 0 -> signals = 0
  :: room > 0 && !waited && signals > 0 -> signals--
#endif
  :: else
  fi;
  assert(signals <= MOST_SIGNALS)
}

/* What set_release_script does with the signals after it has removed the id. */
inline signal_departure() {
#ifdef ONE_SIGNAL
  signals = 1;
#elif !defined(NO_SIGNAL)
  signals++;
#endif
  assert(signals <= MOST_SIGNALS)
}

inline run_release(a, value) {
  run_leave(a, value)
}

inline free_spent(value) {
  members = members & ~bit(value);
  over = over & ~bit(value)
}

inline signal_room() {
  purge(OWN);
  measure_room();
  signals = room
}

inline run_extend(value) {
  extended = (is_member(value) && !is_over(value))
}

#define has(value) (((members & ~over) >> (value)) & 1)
#define taken \
  (has(0) + has(1) + has(2) + has(3) + has(4) + has(5) + has(6) + has(7) + has(8) + has(9) + has(10) + has(11))
#define is_free (taken < PERMITS)
#include "family_processes.pml"

ltl served { [] <> (!any_process(is_acquiring) || any_process(is_granted)) }
ltl acquirer { [] <> (!is_acquiring(N - 1) || is_granted(N - 1)) }
ltl no_wait_in_vain { [] !any_process(waits_in_vain) }
