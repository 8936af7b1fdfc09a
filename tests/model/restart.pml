/* A model of a restart for redis_lock::Lock, for the model checker SPIN: the rule for waiters, the
 * stand-in and the pause. SPIN explores every interleaving of three processes and a server that
 * restarts once, empty or from an old snapshot. lock.pml models the rest of the protocol.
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
 * By default, no thread watches a holder, so only the rule for waiters protects it. STAND_INS adds:
 *
 * Stand-in A holder's Client checks the key. If the key is gone or has another id, and another
 *          server process replies than the one that last confirmed the lease, a second command sets
 *          the stand-in if the key is free. The unlock releases the stand-in. If the unlock has
 *          overtaken that second command, the Client releases the stand-in afterwards. A stand-in
 *          may expire once its holder has crashed, or no longer relies on the erased lease.
 * Kept id  If that second command finds another id, the stand-in keeps that id from expiring. In
 *          its first second, the stand-in retries: it takes a free key, or keeps whichever id it
 *          finds. Afterwards, a free key or a further id ends the stand-in. The holder's unlock
 *          leaves the kept id to expire.
 * Pause    After the restart, no process makes an attempt until the pause has ended. A waiter that
 *          would begin with the BLPOP of the rule checks again after the pause.
 * Newcomer With NEW_CLIENTS, an acquisition may use a new Client, which does not pause.
 * Reset    With RESETS, an operator may free the lock of a working holder, its stand-in, or the id
 *          that its stand-in keeps.
 * Snapshot With SNAPSHOT, the server may also return with an old signal, or with the id of an
 *          earlier holder. That id may expire at any time unless a stand-in keeps it. The earlier
 *          holder may also resend a release whose reply was lost, which deletes the id.
 * Undoing  With UNDOING, a Client may learn of the restart only from the reply to an attempt. If
 *          that attempt was granted, the process releases the lock. In any case, it then pauses.
 *
 * WHAT IS LEFT OUT
 *
 * The model has no durations, so it assumes that no holder's lease is longer than a waiter's lease,
 * or than 30 s. A signal never expires, and no wait has a deadline or is cancelled. The server has
 * no AOF. A holder's lease ends only after a crash or the restart. A waiter knows exactly whether
 * the server has restarted; tests/unit/restart_rule_test.cpp tests how it infers that from INFO.
 * A snapshot never has the id of the present holder, whose lease would simply continue. Fencing
 * tokens, readers and permits are left out too: the fault campaign tests them across restarts.
 *
 * The model also makes these assumptions, each of which has a test under LIMITS:
 * - The pause outlasts the commands with which a holder's Client sets its stand-in, or keeps an id.
 * - A grant is undone, and a release is resent, within the pause and the stand-in's first second.
 * - A holder's Client has noticed a reset before the server restarts.
 *
 * WHAT IS CHECKED
 *
 * assert(alone)    No waiter that has found the lock held enters while the erased holder works with
 *                  a good lease. The rule promises nothing once a new caller has got the lock, or
 *                  once the unlock of an earlier holder has woken a waiter: see the limits below.
 *                  With STAND_INS, no caller at all enters while that holder works, unless a new
 *                  Client has got the lock during the pause. Nobody ever enters while a holder
 *                  works whose key neither the restart nor a reset has removed.
 * assert(honest)   No stand-in undoes a reset, or keeps an id after a reset. A reset of a kept id
 *                  counts only after the stand-in's first second.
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
 * restart-stand-in          Like restart, with stand-ins and the pause.
 * restart-stand-in-signals  Like restart-signals, with stand-ins and the pause.
 * restart-stand-in-others   Stand-ins and the pause, with new Clients and one reset.
 * restart-snapshot          Like restart-stand-in, with a snapshot.
 * restart-snapshot-others   Like restart-stand-in-others, with a snapshot.
 * restart-undoing           Like restart-stand-in, with a snapshot and undone grants.
 * restart-undoing-signals   Like restart-stand-in-signals, with undone grants.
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
 * restart-no-stand-in      Callers pause, but no Client sets a stand-in. [alone]
 * restart-no-pause         Clients set stand-ins, but no caller pauses. [alone]
 * restart-early-blpop      The BLPOP of the rule begins during the pause. [alone]
 * restart-replaces         A stand-in replaces the id of a new Client's holder. [alone]
 * restart-same-server      A stand-in is set although the same server process replies. [honest]
 * restart-silent-release   The release of a stand-in pushes no signal. [deadlock]
 * restart-overtaken        A stand-in that is set after the unlock is not released. [deadlock]
 * restart-gives-up         A stand-in ends when it finds the id of an earlier holder. [alone]
 * restart-not-prolonged    The id that a stand-in keeps expires nevertheless. [alone]
 * restart-kept-for-ever    A stand-in keeps an id after its holder has unlocked. [deadlock]
 * restart-deletes-kept     The holder's unlock deletes the kept id of a working newcomer. [alone]
 * restart-takes-late       A stand-in takes a free key after its first second. [honest]
 * restart-keeps-late       A stand-in keeps a further id after its first second. [honest]
 * restart-no-undoing       A process keeps a grant from which it learns of the restart. [alone]
 * restart-no-retry         A stand-in that has met an undone grant does not retry. [alone]
 *
 * LIMITS
 *
 * These tests remove one exception or assumption, and pass if SPIN then finds an error.
 *
 * restart-limit-new-caller  A new caller takes the erased lock, and its release wakes a waiter.
 * restart-limit-resend      The restart loses the reply to the previous holder's release. The
 *                           resent release finds the key gone, and wakes a waiter.
 *
 * These limits remain with stand-ins and the pause:
 *
 * restart-limit-new-client    A new Client takes the erased lock before the stand-in is set.
 * restart-limit-next-caller   That newcomer unlocks, and the next caller enters too.
 * restart-limit-late          The pause ends before the stand-in is set.
 * restart-limit-late-undoing  A grant is undone only after the stand-in's first second.
 * restart-limit-late-release  An earlier holder resends its release only after that second.
 * restart-limit-told          A holder that knows of its loss works until its stand-in has expired.
 * restart-limit-reset         The server restarts right after a reset, which a stand-in undoes.
 * restart-limit-early-reset   A stand-in undoes a reset that comes in its first second.
 */

#define N 3
#define NOBODY N
#ifndef CRASHES
#define CRASHES 0
#endif
#ifndef DROPS
#define DROPS 0
#endif
#ifndef RESETS
#define RESETS 0
#endif
#define stand_in_of(p) (NOBODY + 1 + p)
#define EARLIER_HOLDER stand_in_of(N) /* an id from a snapshot, under which nobody works */
#define has_stand_in (lock > NOBODY && lock != EARLIER_HOLDER)

/* The server. */
byte lock = NOBODY; /* the process whose id is in the key, its stand-in, or EARLIER_HOLDER */
bool has_signal;
byte queue[N] = NOBODY; /* the blocked processes, with the first waiter at index 0 */
bool has_restarted;

/* The connection of each process. */
mtype = { idle, blocked, granted, refused, released, gone, broken };
mtype = { granted_in_pause }; /* a grant whose reply also shows the restart */
mtype link[N] = idle;

/* What each process knows. */
bool is_acquiring[N];
bool saw_holder[N];    /* this acquisition has found the lock held */
bool saw_restart[N];   /* it has last done so on the restarted server */
bool follows_rule[N];  /* its BLPOP is the one that the rule has chosen */
bool is_good[N];       /* the process works, and relies on its lease */
bool has_crashed[N];

#ifdef STAND_INS
/* What the Client of each process knows. */
bool is_watched[N];        /* it holds a lease or a stand-in, which it has not found lost */
bool knows_new_server[N];  /* the restarted server has confirmed that lease or stand-in */
mtype = { unsent, sent, overtaken };
mtype request[N] = unsent; /* the command that sets the stand-in */
bool is_pausing;
bool knows_of_pause[N]; /* the reply to an attempt has shown the restart */

/* The stand-in that has found another id. The restart erases only one holder, so there is one. */
byte keeper = NOBODY; /* the process whose stand-in that is */
bool is_first_second; /* the stand-in still retries */
bool has_kept_id;     /* the key still has the id that the stand-in has last found */

bool was_reset[N]; /* only for the checks: a reset has ended the present hold of the process */
byte resets = RESETS;
hidden byte honest;
#endif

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
#if defined(STAND_INS) && !defined(NO_PAUSE)
#define may_attempt (!is_pausing)
#else
#define may_attempt true
#endif
#define works(p) (is_good[p] && !has_crashed[p])
#define is_sure(p) (is_good[p] && erased != p)

/* Deletes the lock's key. Each acquisition has its own id, so a kept id never returns. */
inline delete_key() {
#ifdef STAND_INS
  has_kept_id = false;
#endif
  lock = NOBODY
}

/* Runs SET NX for the process p. */
inline run_set(p) {
  if
  :: lock == NOBODY ->
     lock = p;
     link[p] = granted;
#if defined(COUNT_NEXT_CALLER)
     is_excused = (erased != NOBODY && is_pausing)
#elif defined(NEW_CLIENTS) && !defined(COUNT_NEW_CALLER)
     is_excused = is_excused || (erased != NOBODY && is_pausing)
#elif !defined(STAND_INS) && !defined(COUNT_NEW_CALLER)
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
  :: lock == _pid -> delete_key(); link[_pid] = released; push_signal()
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

#ifdef STAND_INS
inline stop_keeping() {
  keeper = NOBODY;
  is_first_second = false;
#ifndef KEPT_FOR_EVER
  has_kept_id = false
#endif
}

inline stop_watching(p) {
  if
  :: keeper == p -> stop_keeping()
  :: else
  fi;
  is_watched[p] = false;
  knows_new_server[p] = false;
  was_reset[p] = false;
  request[p] = (request[p] == sent -> overtaken : request[p])
}

inline release_stand_in() {
  delete_key();
#ifndef SILENT_RELEASE
  push_signal()
#endif
}

inline unlock() {
#ifdef DELETES_KEPT
  if
  :: keeper == _pid && has_kept_id -> release_stand_in()
  :: else
  fi;
#endif
  stop_watching(_pid);
  if
  :: lock == stand_in_of(_pid) -> link[_pid] = released; release_stand_in()
  :: else -> run_release()
  fi
}
#define may_enter (erased == NOBODY || has_crashed[erased] || is_excused)
#else
#define stop_watching(p) skip
#define unlock() run_release()
#define may_enter (!saw_holder[_pid] || erased == NOBODY || is_excused)
#endif

#ifdef NO_CHECK
#define shows_erased_holder false
#else
#define shows_erased_holder \
  (saw_holder[_pid] && has_restarted && !saw_restart[_pid] && lock == NOBODY && !has_signal)
#endif

active [N] proctype Process() {
start:
  if
  :: d_step { may_attempt -> is_acquiring[_pid] = true; run_set(_pid) }
#ifdef NEW_CLIENTS
  :: d_step { !may_attempt -> is_acquiring[_pid] = true; run_set(_pid) }
#endif
#ifdef UNDOING
  :: d_step {
       !may_attempt && !knows_of_pause[_pid] ->
       is_acquiring[_pid] = true;
       knows_of_pause[_pid] = true;
       run_set(_pid);
#ifndef NO_UNDOING
       link[_pid] = (link[_pid] == granted -> granted_in_pause : idle)
#endif
     }
#endif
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
       alone = (may_enter && !is_sure(0) && !is_sure(1) && !is_sure(2));
       assert(alone);
#ifdef STAND_INS
       is_watched[_pid] = true;
       knows_new_server[_pid] = has_restarted;
#endif
       is_good[_pid] = true;
       is_acquiring[_pid] = false;
       saw_holder[_pid] = false;
       saw_restart[_pid] = false;
       link[_pid] = idle
     }
     break
  :: d_step { link[_pid] == granted_in_pause -> run_release(); link[_pid] = idle }
  :: d_step { /* the restart check */
#ifdef EARLY_BLPOP
       link[_pid] == broken ->
#else
       link[_pid] == broken && (may_attempt || !shows_erased_holder) ->
#endif
       follows_rule[_pid] = shows_erased_holder;
       link[_pid] = idle
     }
  :: d_step { /* the first attempt on a new connection */
       link[_pid] == idle && (may_attempt || follows_rule[_pid]) ->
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
  :: d_step { crashes > 0 -> crashes--; has_crashed[_pid] = true; stop_watching(_pid) } goto stop
  :: d_step { end_hold(_pid); unlock() }
  fi;

  do
  :: d_step { link[_pid] == broken -> run_release() }
  :: d_step { link[_pid] == released -> link[_pid] = idle } break
  :: d_step {
       link[_pid] == gone ->
#if !defined(STAND_INS) && !defined(COUNT_RESEND)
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

#if defined(STAND_INS) && !defined(COUNT_RESET)
#define has_unnoticed_reset any_process(was_reset)
#else
#define has_unnoticed_reset false
#endif

#ifdef SIGNALS_ONLY
#define may_restart (!has_restarted && lock != NOBODY && is_good[lock])
#else
#define may_restart (!has_restarted && !has_unnoticed_reset)
#endif

/* Restarts the server, which then has `id` in the lock's key, and a signal if `signal` is true. */
inline restart(id, signal) {
  d_step {
    may_restart ->
    erased = (lock != NOBODY && is_good[lock] -> lock : NOBODY);
    for (i : 0 .. N - 1) {
      queue[i] = NOBODY;
      link[i] = (link[i] == idle && !is_acquiring[i] -> idle : broken);
      follows_rule[i] = false
    }
    lock = id;
    has_signal = signal;
#ifdef STAND_INS
    is_pausing = true;
#endif
    has_restarted = true
  }
}

#ifdef COUNT_EARLY_RESET
#define counts_reset_of_kept_id true
#else
#define counts_reset_of_kept_id (!is_first_second)
#endif
#ifdef LATE_RELEASE
#define may_resend_release true
#else
#define may_resend_release (is_pausing && (keeper == NOBODY || is_first_second))
#endif

/* The faults, which need not happen. */
active proctype Faults() {
  do
  :: restart(NOBODY, false)
#ifdef SNAPSHOT
  :: restart(NOBODY, true)
  :: restart(EARLIER_HOLDER, false)
  :: d_step { lock == EARLIER_HOLDER && may_resend_release -> delete_key(); push_signal() }
#endif
#ifdef STAND_INS
  :: d_step { /* a reset */
       resets > 0 && (lock > NOBODY || (lock < NOBODY && is_good[lock])) ->
       resets--;
       if
       :: lock != EARLIER_HOLDER ->
          woken = (has_stand_in -> lock - stand_in_of(0) : lock);
          was_reset[woken] = is_watched[woken];
          end_hold(woken)
       :: else
       fi;
       if
       :: has_kept_id ->
          was_reset[keeper] = counts_reset_of_kept_id;
          end_hold(keeper)
       :: else
       fi;
       delete_key();
       push_signal()
     }
#endif
#define drop(p) \
  d_step { drops > 0 && is_acquiring[p] -> drops--; leave_queue(p); link[p] = broken }
  :: drop(0)
  :: drop(1)
  :: drop(2)
  :: break
  od
}

#ifdef STAND_INS
#ifdef REPLACES
#define may_set true
#else
#define may_set (lock == NOBODY)
#endif
#if defined(TAKES_LATE)
#define may_retry (keeper == NOBODY || is_first_second || lock == NOBODY)
#elif defined(KEEPS_LATE)
#define may_retry (keeper == NOBODY || is_first_second || lock != NOBODY)
#else
#define may_retry (keeper == NOBODY || is_first_second)
#endif
#if defined(NO_STAND_IN)
#define is_other_server(p) false
#elif defined(SAME_SERVER)
#define is_other_server(p) true
#else
#define is_other_server(p) (knows_new_server[p] != has_restarted)
#endif

/* Checks the key of the holder p, and finds it gone or taken. If the stand-in of p keeps an id,
 * decides on its next command instead. A command that finds the kept id changes no state here. */
inline find_loss(p) {
  d_step {
    is_watched[p] && request[p] == unsent && lock != p && lock != stand_in_of(p) &&
    !(keeper == p && has_kept_id) ->
    if
    :: is_other_server(p) && may_retry -> request[p] = sent
    :: else -> stop_watching(p)
    fi
  }
}

/* Lets the stand-in of the process p keep the id that the key has. */
inline keep_id(p) {
#ifdef GIVES_UP
  stop_watching(p)
#else
#ifndef NO_RETRY
  is_first_second = is_first_second || keeper == NOBODY;
#endif
  keeper = p;
  has_kept_id = true
#endif
}

/* Runs the command that sets the stand-in of the process p, and handles its reply. */
inline set_stand_in(p) {
  d_step {
    request[p] != unsent ->
    if
    :: request[p] == sent ->
       honest = !was_reset[p];
       assert(honest);
       request[p] = unsent;
       if
       :: may_set -> stop_keeping(); lock = stand_in_of(p); knows_new_server[p] = has_restarted
       :: else -> keep_id(p)
       fi
    :: may_set && request[p] == overtaken ->
       lock = stand_in_of(p);
#ifndef OVERTAKEN
       release_stand_in()
#endif
    :: else
    fi;
    request[p] = unsent
  }
}

#ifdef LATE_UNDOING
#define keeps_lasting_id has_kept_id
#else
#define keeps_lasting_id (has_kept_id && !(lock < NOBODY && link[lock] == granted_in_pause))
#endif
#ifdef LATE_STAND_IN
#define awaits_stand_in(p) false
#else
#define awaits_stand_in(p) \
  (is_watched[p] && !knows_new_server[p] && !(keeper == p && keeps_lasting_id))
#endif

/* The background threads of the Clients, the end of a stand-in's first second, and the end of the
 * pause. That second ends with a retry, so the key then has the kept id. */
active proctype Clients() {
end:
  do
  :: find_loss(0)
  :: find_loss(1)
  :: find_loss(2)
  :: set_stand_in(0)
  :: set_stand_in(1)
  :: set_stand_in(2)
  :: d_step { is_first_second && keeps_lasting_id -> is_first_second = false }
  :: d_step {
       is_pausing && !awaits_stand_in(0) && !awaits_stand_in(1) && !awaits_stand_in(2) ->
       for (i : 0 .. N - 1) {
         knows_of_pause[i] = false
       }
       is_pausing = false
     }
  od
}
#endif

#if defined(STAND_INS) && !defined(NOT_PROLONGED)
#define may_expire (!has_kept_id)
#else
#define may_expire true
#endif

#ifndef SIGNALS_ONLY
/* The ends of leases, and the probe. */
active proctype Timers() {
end:
  do
  :: d_step { erased != NOBODY -> woken = erased; end_hold(woken) }
  :: d_step { lock < NOBODY && has_crashed[lock] && may_expire -> end_hold(lock); delete_key() }
#ifdef STAND_INS
  :: d_step { lock == EARLIER_HOLDER && may_expire -> delete_key() }
  :: d_step { keeper != NOBODY && keeper != erased -> woken = keeper; stop_watching(woken) }
  :: d_step { /* a stand-in expires */
#ifdef COUNT_TOLD
       has_stand_in ->
#else
       has_stand_in && lock != stand_in_of(erased) ->
#endif
       woken = lock - stand_in_of(0);
       stop_watching(woken);
       delete_key()
     }
#endif
  :: d_step { lock == NOBODY && has_probe -> push_signal() }
  od
}
#endif

ltl served { [] <> (!any_process(is_acquiring) || works(0) || works(1) || works(2)) }
