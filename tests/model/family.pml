/* The state and the server's commands that lock.pml, shared_lock.pml and semaphore.pml share: a set
 * of leases, a writer gate with a lease of its own, and a queue of waiters. A Lock is modelled as a
 * writer gate without readers. The first comments of those models explain the protocol, and
 * family_processes.pml has the processes.
 *
 * Before it includes this file, a model defines:
 *
 * is_writer(p)  Whether process p takes the writer gate, instead of joining the set.
 *
 * After it has included this file, a model defines:
 *
 * run_script(a, waited)  Runs an attempt on connection `a`. `waited` is true after a BLPOP or a
 *                        lost reply.
 * run_release(a, value)  Releases the id `value` on connection `a`, and sets `released`.
 * free_spent(value)      Releases an abandoned id after a lost reply, without waking a queued
 *                        waiter.
 * run_extend(value)      Extends the lease of an id, and sets `extended`.
 * check_entry()          Asserts what must hold when a process enters its critical section.
 *
 * A model that uses the set also defines:
 *
 * signal_arrival(waited)  Updates the signals at the end of run_join().
 * signal_departure()      Updates the signals at the end of run_leave().
 *
 * A model without a writer gate also defines these two, which this file otherwise provides:
 *
 * is_free        Whether a waiter could get the lock now, so that none should stay blocked.
 * signal_room()  Pushes the signals with which a probe wakes waiters for what is free.
 */

#ifndef N
#define N 3 /* the number of processes */
#endif
#ifndef CRASHES
#define CRASHES 0 /* how many processes may crash */
#endif
#define ANY_NUMBER 255
#ifndef LOSSES
#define LOSSES 0 /* how often a connection may break, or ANY_NUMBER */
#endif
#ifndef IDS
#define IDS 1 /* ids per process; needs more than 1 if an old id can stay in Redis */
#endif
#ifndef ENDINGS
#define ENDINGS 0 /* with EXPIRY: how many leases of live processes may expire, or ANY_NUMBER */
#endif
/* The following macros enable further behaviour.
 *
 * EXPIRY          Leases expire. The lease of a crashed process or of an abandoned id may expire at
 *                 any time. ENDINGS limits the expiries of the others.
 * CLAIMS          A waiter may ask for a claim, which it extends before it enters. The probe may
 *                 purge the queue once.
 * RENEWAL         Holders renew their leases. Otherwise, a renewed lease is treated as a longer
 *                 one.
 * STAYS           One holder may keep its lock forever.
 * LATE            The server notices a broken connection at any later time. Otherwise, it notices
 *                 immediately.
 * SIGNAL_MAY_END  A signal may expire between a waiter's refused attempt and its BLPOP. Otherwise,
 *                 signal_expire is assumed to be longer than that interval.
 * SIGNALS_ONLY    Only a signal ends a BLPOP. There are no timeouts and no probe.
 * TURNS           The server works in turns, as Redis does. In each turn it reads all connections
 *                 that have sent something, and only then runs the commands that are pipelined
 *                 after an ended BLPOP. So other commands may run in between. If the connection
 *                 turns out to be closed in that turn, its pipelined commands are discarded.
 *                 Without TURNS, they run immediately.
 */

#if N == 2
#define any_process(property) (property(0) || property(1))
#elif N == 3
#define any_process(property) (property(0) || property(1) || property(2))
#else
#define any_process(property) (property(0) || property(1) || property(2) || property(3))
#endif

#if N == 2
#define pick_old(c, property) \
  if :: property(2) -> c = 2 :: property(3) -> c = 3 fi
#elif N == 3
#define pick_old(c, property) \
  if :: property(3) -> c = 3 :: property(4) -> c = 4 :: property(5) -> c = 5 fi
#else
#define pick_old(c, property) \
  if :: property(4) -> c = 4 :: property(5) -> c = 5 :: property(6) -> c = 6 :: property(7) -> c = 7 fi
#endif

/* Each process has two connections. OWN is the current one, on which it reads the replies. OLD is
 * one that has broken, and on which the server may still run commands. */
#define CONNECTIONS (2 * N)
#define OWN (_pid)
#define OLD (N + _pid)
#define process_of(c) ((c) % N)

/* In the model, an id also identifies its process. A set of ids is a number with one bit per id. */
#define LAST_ID (N * IDS)
#define first_id(p) (IDS * (p) + 1)
#define process_of_id(value) (((value) - 1) / IDS)
#define bit(value) (1 << ((value) - 1))

mtype:Command = { none, attempt, wait, drain, release };
/* On a current connection, a command is sent and run in one step of the process. So only an old
 * connection can be in the stage "sent". */
mtype:Stage = { quiet, sent, blocked, woken, answered };

typedef Connection {
  mtype:Stage stage = quiet;
  mtype:Command command = none; /* the BLPOP that blocks, or the command sent on an old one */
  byte id;                      /* on an old connection, the id that its command names */
}
Connection connection[CONNECTIONS];

/* The state of the server. */
short members;                          /* the ids in the set */
short over;                             /* the members that have expired; purge() removes them */
byte signals;                           /* the length of the signal list */
chan queue = [CONNECTIONS] of { byte }; /* the connections blocked in BLPOP, in order of arrival */
#ifdef WRITERS
byte gate;                              /* the id in the writer gate, or 0 if it is open */
byte drains;                            /* the length of the drained list */
chan entered_queue = [CONNECTIONS] of { byte }; /* the writers that wait for the readers to leave */
#else
#define gate 0
#endif

/* The state of each process. */
byte id[N];          /* the id of its current acquisition */
bool acquiring[N];   /* it wants the lock */
bool granted[N];     /* the latest reply has granted it the lock */
bool entered[N];     /* the latest reply says that it has the writer gate, but readers remain */
bool good[N];        /* it has a grant whose lease it believes to be certain */
bool holds[N];       /* it is in its critical section */
byte crashes_left = CRASHES;
byte losses_left = LOSSES;
byte endings_left = ENDINGS;
#ifdef OLD_LEASE_FOR_NEW
bool overrated[N];
#endif
#ifdef CLAIMS
bool claims[N];      /* its latest attempt has asked for a claim */
byte purges_left = 1;
#define has_claim(p) (granted[p] && claims[p])
#else
#define has_claim(p) false
#endif
#ifdef STAYS
byte stays_left = 1;
#endif

/* Temporary variables, which are used only within one step. */
hidden byte w, n, x;
hidden short room;
hidden byte released, extended;
hidden byte surely_owned, alone, permitted, honest;

/* ---- The server's commands ---- */

inline forget(a) {
  connection[a].stage = quiet;
  connection[a].command = none;
  connection[a].id = 0
}

#define id_on(a) ((a) < N -> id[(a) % N] : connection[a].id)
#define is_member(value) ((members & bit(value)) != 0)
#define is_over(value) ((over & bit(value)) != 0)

/* Removes the expired ids from the set, as each script does first with ZREMRANGEBYSCORE. `a` is the
 * connection of that script. This is not the purge of a queue that a probe performs. */
inline purge(a) {
#ifdef CLIENT_CLOCK
  if
  :: process_of(a) == 0 -> over = members & ~bit(first_id(0)) /* process 0 has a fast clock */
  :: else
  fi;
#endif
#ifdef COUNT_THE_DEAD
  skip
#else
  members = members & ~over;
  over = 0
#endif
}

/* Sets `room` to the number of free permits. For readers, `room` is always 1. */
inline measure_room() {
#ifdef PERMITS
  room = PERMITS;
  n = 1;
  do
  :: n <= LAST_ID ->
     if
     :: is_member(n) -> room--
     :: else
     fi;
     n++
  :: else -> n = 0; break
  od
#else
  room = 1
#endif
}

/* run_join() models set_acquire_script, which acquires a read lock or a permit. */
#ifdef IGNORE_GATE
#define gate_is_shut false
#else
#define gate_is_shut (gate != 0)
#endif
inline run_join(a, waited) {
  x = id_on(a);
  purge(a);
  measure_room();
  if
  :: !gate_is_shut && room > 0 ->
     members = members | bit(x);
     over = over & ~bit(x);
     measure_room();
     signal_arrival(waited);
     answer(a, true, false)
  :: else -> answer(a, false, false)
  fi
}

/* Delivers the reply of a script on connection `a`. On an old connection, the reply is lost. */
inline answer(a, is_granted, is_entered) {
  if
  :: a < N ->
     granted[a] = is_granted;
     entered[a] = is_entered;
     good[a] = is_granted;
     connection[a].stage = answered;
     connection[a].command = none
  :: else -> forget(a)
  fi
}

/* Models set_release_script, which releases a read lock or a permit. */
inline run_leave(a, value) {
#ifndef LEAVE_WITHOUT_PURGE
  purge(a);
#endif
  released = is_member(value);
  members = members & ~bit(value);
  over = over & ~bit(value);
  if
  :: released -> signal_departure()
  :: else
  fi
}

#ifdef WRITERS
inline push_signal() {
#ifndef SIGNALS_PILE_UP
  signals = 0;
#endif
#ifndef NO_SIGNAL
  signals++;
#endif
  assert(signals <= 1)
}

#define is_free (gate == 0)
inline signal_room() {
  if
  :: is_free -> push_signal()
  :: else -> signals = 0
  fi
}

/* Models release_script, which releases a Lock or a writer gate. */
inline run_unlock(value) {
#ifdef RELEASE_ANY_ID
  released = (gate != 0);
#else
  released = (gate == value);
#endif
  if
  :: released -> push_signal(); gate = 0
  :: else
  fi
}
#endif

/* Ends the BLPOP of connection `a`, after a signal or a timeout. The script that is pipelined after
 * the BLPOP then runs. */
inline unblock(a) {
#if defined(NOT_PIPELINED)
  if
  :: a < N -> connection[a].stage = answered
  :: else -> forget(a)
  fi
#elif defined(TURNS)
  connection[a].stage = woken
#else
  run_script(a, true)
#endif
}

/* After a script has ended, gives the signals that it has pushed to the blocked connections, in
 * order of arrival. Their scripts may push further signals. */
inline serve_waiters() {
  do
  :: signals > 0 && len(queue) > 0 -> signals--; queue ? w; unblock(w)
#ifdef WRITERS
  :: !(signals > 0 && len(queue) > 0) && drains > 0 && len(entered_queue) > 0 ->
     drains--;
     entered_queue ? w;
     unblock(w)
#endif
  :: else -> break
  od;
  w = 0
}

/* Runs a BLPOP on the signal list if `which` is wait, or on the drained list if it is drain. */
inline run_blpop(a, which) {
  connection[a].command = which;
  if
#ifdef WRITERS
  :: which == drain && drains > 0 -> drains--; unblock(a)
  :: which == drain && drains == 0 -> connection[a].stage = blocked; entered_queue ! a
#endif
  :: which == wait && signals > 0 -> signals--; unblock(a)
  :: which == wait && signals == 0 -> connection[a].stage = blocked; queue ! a
  fi;
  serve_waiters()
}

inline leave_queue(a) {
#ifdef WRITERS
  if
  :: connection[a].command == drain -> entered_queue ?? eval(a)
  :: else -> queue ?? eval(a)
  fi
#else
  queue ?? eval(a)
#endif
}

/* ---- The processes' view ---- */

#define is_acquiring(p) (acquiring[p])
#define is_granted(p) (acquiring[p] && good[p])
#define is_certain(p) (holds[p] && good[p])
