/* A model of the restart rule of redis_lock::Lock, for the model checker SPIN. SPIN explores every
 * interleaving of three processes and a server that restarts once without its keys. lock.pml models
 * the rest of the protocol.
 *
 *   tests/model/check.sh <name>   runs one of the tests below
 *
 * WHAT IS MODELLED
 *
 * Server   A command or a script is one step. A BLPOP that finds no signal queues, and the SET that
 *          is pipelined after it runs when the BLPOP ends.
 * Restart  A restart erases the lock, the signal and the queue. It breaks every connection, so a
 *          reply that has not been read is lost.
 * Process  A process makes any number of acquisitions, and may stop after each. It first tries
 *          without waiting. After a broken connection, it releases its abandoned id, and continues.
 * Rule     A waiter that has found the lock held checks its new connection. If the server has
 *          restarted, and has neither a holder nor a signal, the waiter begins with a BLPOP. No
 *          probe monitors that BLPOP. It times out only after the erased holder's lease has ended.
 * Unlock   If a holder's release finds the key gone, a second script pushes a signal, unless the
 *          lock has a holder by then. A release without a reply is sent again.
 * Crash    With CRASHES, a holder may crash. Its lease then ends without a signal, and the probe
 *          wakes the first waiter if that waiter is monitored.
 * Drop     With DROPS, the connection of a waiter may break although the server keeps running.
 *
 * WHAT IS LEFT OUT
 *
 * The model has no durations, so it assumes that no holder's lease is longer than a waiter's lease,
 * or than 30 s. A signal never expires, and no wait has a deadline or is cancelled. The server has
 * no AOF. A holder's lease ends only after a crash or the restart. A waiter knows exactly whether
 * the server has restarted; tests/unit/restart_rule_test.cpp tests how it infers that from INFO.
 *
 * WHAT IS CHECKED
 *
 * assert(alone)    No waiter that has found the lock held enters while the erased holder works with
 *                  a good lease. The rule promises nothing once a new caller has got the lock, or
 *                  once the unlock of an earlier holder has woken a waiter: see the limits below.
 * No deadlock      If no step is possible, each process has stopped or crashed.
 * ltl served       As long as any process waits, live processes keep getting the lock.
 *
 * TESTS THAT HOLD
 *
 * restart          Leases end, and the BLPOP of the rule times out. One holder may crash.
 * restart-drop     Like restart, and one connection may break.
 * restart-signals  The server restarts while a holder works. No lease ends, and no BLPOP times out.
 *                  So the holder's unlock alone wakes the waiters.
 *
 * MUTATIONS
 *
 * Each mutation is a deliberate mistake. Its test passes if SPIN finds the error in brackets.
 *
 * restart-no-check         A waiter does not check its new connection. [alone]
 * restart-abandoned-wakes  The release of an abandoned id also wakes a waiter. [alone]
 * restart-probed           The probe monitors the BLPOP of the rule. [alone]
 * restart-no-wake-up       An unlock that finds the key gone wakes no waiter. [deadlock]
 * restart-no-timeout       The BLPOP of the rule has no timeout, and no holder wakes it. [deadlock]
 *
 * LIMITS
 *
 * These tests remove one exception from assert(alone), and pass if SPIN then finds the error.
 *
 * restart-limit-new-caller  A new caller takes the erased lock, and its release wakes a waiter.
 * restart-limit-resend      The restart loses the reply to the previous holder's release. The
 *                           resent release finds the key gone, and wakes a waiter.
 */

#define N 3
#define NOBODY N
#ifndef CRASHES
#define CRASHES 0
#endif
#ifndef DROPS
#define DROPS 0
#endif

/* The server. */
byte lock = NOBODY; /* the process whose id is in the lock's key */
bool has_signal;
byte queue[N] = NOBODY; /* the blocked processes, with the first waiter at index 0 */
bool has_restarted;

/* The connection of each process. */
mtype = { idle, blocked, granted, refused, released, gone, broken };
mtype link[N] = idle;

/* What each process knows. */
bool is_acquiring[N];
bool saw_holder[N];    /* this acquisition has found the lock held */
bool saw_restart[N];   /* it has last done so on the restarted server */
bool follows_rule[N];  /* its BLPOP is the one that the rule has chosen */
bool is_good[N];       /* the process works, and relies on its lease */
bool has_crashed[N];

/* What only the checks know. */
byte erased = NOBODY; /* the holder whose key the restart has erased, while its lease is good */
bool is_excused;      /* one of the limits has let a caller in beside that holder */
byte crashes = CRASHES, drops = DROPS;
hidden byte i, j, woken, alone;

#define any_process(array) (array[0] || array[1] || array[2])
#define is_monitored(p) (link[p] == blocked && !follows_rule[p])
#ifdef PROBED
#define has_probe (queue[0] != NOBODY)
#else
#define has_probe (is_monitored(0) || is_monitored(1) || is_monitored(2))
#endif

/* Runs SET NX for the process p. */
inline run_set(p) {
  if
  :: lock == NOBODY ->
     lock = p;
     link[p] = granted;
#ifndef COUNT_NEW_CALLER
     is_excused = is_excused || (erased != NOBODY && !saw_holder[p])
#endif
  :: else -> link[p] = refused
  fi;
  follows_rule[p] = false
}

inline leave_queue(p) {
  j = 0;
  for (i : 0 .. N - 1) {
    if
    :: queue[i] != p -> queue[j] = queue[i]; j++
    :: else
    fi
  }
  queue[N - 1] = (j < N -> NOBODY : queue[N - 1])
}

/* Runs LPUSH. The first waiter takes the signal, and its SET runs. */
inline push_signal() {
  if
  :: queue[0] == NOBODY -> has_signal = true
  :: else -> woken = queue[0]; leave_queue(woken); run_set(woken)
  fi
}

/* Runs BLPOP for this process, with a SET pipelined after it. */
inline run_blpop() {
  if
  :: has_signal -> has_signal = false; run_set(_pid)
  :: else ->
     link[_pid] = blocked;
     queue[(queue[0] != NOBODY) + (queue[1] != NOBODY)] = _pid
  fi
}

/* Runs the script that wakes one waiter if the lock has no holder. */
inline run_wake_up() {
  if
  :: lock == NOBODY -> push_signal()
  :: else
  fi
}

/* Runs the release script for this process. */
inline run_release() {
  if
  :: lock == _pid -> lock = NOBODY; link[_pid] = released; push_signal()
  :: else -> link[_pid] = gone
  fi
}

inline release_abandoned_id() {
  run_release();
#ifdef ABANDONED_WAKES
  if
  :: link[_pid] == gone -> run_wake_up()
  :: else
  fi;
#endif
  link[_pid] = idle
}

inline end_hold(p) {
  is_good[p] = false;
  is_excused = is_excused && erased != p;
  erased = (erased == p -> NOBODY : erased)
}

#ifdef NO_CHECK
#define shows_erased_holder false
#else
#define shows_erased_holder \
  (saw_holder[_pid] && has_restarted && !saw_restart[_pid] && lock == NOBODY && !has_signal)
#endif

active [N] proctype Process() {
start:
  if
  :: d_step { is_acquiring[_pid] = true; run_set(_pid) }
  :: goto stop
  fi;

  do
  :: d_step {
       link[_pid] == refused ->
       saw_holder[_pid] = true;
       saw_restart[_pid] = has_restarted;
       run_blpop()
     }
  :: d_step {
       link[_pid] == granted ->
       alone = (!saw_holder[_pid] || erased == NOBODY || is_excused);
       assert(alone);
       is_good[_pid] = true;
       is_acquiring[_pid] = false;
       saw_holder[_pid] = false;
       saw_restart[_pid] = false;
       link[_pid] = idle
     }
     break
  :: d_step { /* the restart check */
       link[_pid] == broken ->
       follows_rule[_pid] = shows_erased_holder;
       link[_pid] = idle
     }
  :: d_step { /* the first attempt on a new connection */
       link[_pid] == idle ->
       release_abandoned_id();
       if
       :: follows_rule[_pid] -> run_blpop()
       :: else -> run_set(_pid)
       fi
     }
#if !defined(SIGNALS_ONLY) && !defined(NO_TIMEOUT)
  :: d_step {
       link[_pid] == blocked && follows_rule[_pid] && erased == NOBODY ->
       leave_queue(_pid);
       run_set(_pid)
     }
#endif
  od;

  if
  :: d_step { crashes > 0 -> crashes--; has_crashed[_pid] = true } goto stop
  :: d_step { end_hold(_pid); run_release() }
  fi;

  do
  :: d_step { link[_pid] == broken -> run_release() }
  :: d_step { link[_pid] == released -> link[_pid] = idle } break
  :: d_step {
       link[_pid] == gone ->
#ifndef COUNT_RESEND
       is_excused = is_excused || erased != NOBODY;
#endif
#ifndef NO_WAKE_UP
       run_wake_up();
#endif
       link[_pid] = idle
     }
     break
  od;
  goto start;

stop:
  skip
}

/* The faults, which need not happen. */
active proctype Faults() {
  do
  :: d_step {
#ifdef SIGNALS_ONLY
       !has_restarted && lock != NOBODY && is_good[lock] ->
#else
       !has_restarted ->
#endif
       erased = (lock != NOBODY && is_good[lock] -> lock : NOBODY);
       for (i : 0 .. N - 1) {
         queue[i] = NOBODY;
         link[i] = (link[i] == idle && !is_acquiring[i] -> idle : broken);
         follows_rule[i] = false
       }
       lock = NOBODY;
       has_signal = false;
       has_restarted = true
     }
#define drop(p) \
  d_step { drops > 0 && is_acquiring[p] -> drops--; leave_queue(p); link[p] = broken }
  :: drop(0)
  :: drop(1)
  :: drop(2)
  :: break
  od
}

#ifndef SIGNALS_ONLY
/* The ends of leases, and the probe. */
active proctype Timers() {
end:
  do
  :: d_step { erased != NOBODY -> woken = erased; end_hold(woken) }
  :: d_step { lock != NOBODY && has_crashed[lock] -> end_hold(lock); lock = NOBODY }
  :: d_step { lock == NOBODY && has_probe -> push_signal() }
  od
}
#endif

#define works(p) (is_good[p] && !has_crashed[p])
ltl served { [] <> (!any_process(is_acquiring) || works(0) || works(1) || works(2)) }
