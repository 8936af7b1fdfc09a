/* A model of how a further node joins a QuorumLock that is already held, for the model checker
 * SPIN. SPIN explores every interleaving of the holder, a rival and three servers. The acquisition
 * itself, and all that depends on durations, is tested by tests/unit/quorum_simulation.hpp.
 *
 *   tests/model/check.sh quorum-<name>   runs one of the tests below
 *
 * WHAT IS MODELLED
 *
 * Holder   The holder starts with its key on two servers, because the third was unreachable. It
 *          extends all keys repeatedly. Each server runs an extension at a time of its own, or does
 *          not reply. The lock is still held if the keys that count were found on a majority of the
 *          servers.
 * Joining  After a successful extension, the holder sends SET NX to each server that lacks its key,
 *          with at most one SET in flight per server. The server may run that SET at any later
 *          time. The new key counts once an extension has found it, and a later extension has found
 *          it again and has reached a majority without it.
 * Rival    The rival sets its key on any server that is free, and has the lock if that gives a
 *          majority. It then releases its keys, and tries again.
 * Lease    The holder's key may expire on any server at any time, as if the server's clock were
 *          wrong or its data lost.
 * Release  When the holder unlocks or loses the lock, it also releases the keys that it has only
 *          asked for. Each release is pipelined after its SET.
 *
 * WHAT IS LEFT OUT
 *
 * The model has no durations. A real holder also knows from its own clock when a lease has expired.
 *
 * WHAT IS CHECKED
 *
 * assert(unbroken)  If an extension finds the lock held, the rival has not had the lock between the
 *                   holder's acquisition and the sending of that extension.
 * assert(all_free)  When all processes have stopped, no server still has a key.
 * No deadlock       If no step is possible, each process has stopped.
 *
 * TEST THAT HOLDS
 *
 * quorum-joining  Up to two keys expire, at any time.
 *
 * MUTATIONS
 *
 * Each mutation is a deliberate mistake. Its test passes if SPIN finds the error in brackets.
 *
 * quorum-joins-early     A new key counts as soon as one extension has found it. [unbroken]
 * quorum-joins-itself    A new key counts when a later extension reaches a majority that includes
 *                        that key. [unbroken]
 * quorum-joins-again     The holder sends a further SET because an extension has missed the key,
 *                        although an earlier SET was still in flight when that extension was sent.
 *                        [unbroken]
 * quorum-joins-for-good  The holder releases only the keys that count. [all_free]
 */

#define SERVERS 3
#define MAJORITY 2
#define ROUNDS 6 /* the largest number of extensions */

mtype:Id = { none, holder, rival };
mtype:Id lock[SERVERS] = none;

/* The state of the holder's key on each server, as far as the holder knows. */
mtype:Standing = { missing, requested, joined, counts };
mtype:Standing standing[SERVERS] = counts;
mtype:Answer = { unheard, found, gone };
mtype:Answer answer[SERVERS];
byte under_way[SERVERS];    /* the number of SETs that the server has not run yet */
bool is_released[SERVERS];  /* a release is pipelined after those SETs */
bool was_idle[SERVERS];     /* no SET was in flight when the current extension was sent */
bool is_asked[SERVERS];     /* the current extension has a result for this server */
bool has_begun;
bool is_held = true;        /* the holder believes that it has the lock */
bool is_broken;             /* the rival has had the lock since the holder acquired it */
bool was_broken;            /* the value of is_broken when the current extension was sent */
byte rounds;
byte endings = 2;           /* how many more leases may expire early */
byte visits = 2;            /* how many more attempts the rival makes */
hidden byte s, unbroken, all_free, votes, others;

#define counted(at) (standing[at] == counts && answer[at] == found)
#define known(at) (answer[at] == found && standing[at] != missing && standing[at] != requested)
#define has_majority (counted(0) + counted(1) + counted(2) >= MAJORITY)
#define has_majority_with_joined (known(0) + known(1) + known(2) >= MAJORITY)
#ifdef JOINS_ITSELF
#define is_confirmed has_majority_with_joined
#else
#define is_confirmed has_majority
#endif
#ifdef JOINS_AGAIN
#define may_ask(at) (under_way[at] == 0)
#else
#define may_ask(at) was_idle[at]
#endif

/* Applies the results of an extension. If the lock is still held, sends SET NX to the servers that
 * lack the holder's key. */
inline learn() {
  unbroken = !(is_confirmed && was_broken);
  assert(unbroken);
  votes = is_confirmed;
  for (s : 0 .. SERVERS - 1) {
    if
    :: answer[s] == found && standing[s] == joined && votes -> standing[s] = counts
#ifdef JOINS_EARLY
    :: answer[s] == found && standing[s] != joined && standing[s] != counts -> standing[s] = counts
#else
    :: answer[s] == found && standing[s] != joined && standing[s] != counts -> standing[s] = joined
#endif
    :: answer[s] == gone ->
       if
       :: votes && may_ask(s) -> under_way[s]++; standing[s] = requested
       :: else -> standing[s] = (standing[s] == requested -> requested : missing)
       fi
    :: else
    fi;
    answer[s] = unheard;
    is_asked[s] = false
  }
  is_held = votes;
  rounds++;
  s = 0 /* SPIN allows no d_step that ends with a loop */
}

/* Sends a release to the servers, after an unlock or a loss. */
inline leave() {
  for (s : 0 .. SERVERS - 1) {
#ifdef JOINS_FOR_GOOD
    if
    :: standing[s] == counts -> is_released[s] = true
    :: else
    fi
#else
    is_released[s] = true
#endif
  }
  s = 0
}

#define reads(at) \
  d_step { !is_asked[at] -> is_asked[at] = true; answer[at] = (lock[at] == holder -> found : gone) } \
  :: d_step { !is_asked[at] -> is_asked[at] = true; answer[at] = unheard }

active proctype Holder() {
  d_step { lock[0] = holder; lock[1] = holder; standing[2] = missing; has_begun = true }
  do
  :: d_step {
       is_held && rounds < ROUNDS ->
       was_broken = is_broken;
       was_idle[0] = (under_way[0] == 0);
       was_idle[1] = (under_way[1] == 0);
       was_idle[2] = (under_way[2] == 0)
     }
     do
     :: reads(0)
     :: reads(1)
     :: reads(2)
     :: d_step { is_asked[0] && is_asked[1] && is_asked[2] -> learn() } break
     od
  :: d_step { leave() } break
  od
}

active proctype Rival() {
  has_begun;
  do
  :: d_step { visits > 0 && lock[0] == none -> lock[0] = rival }
  :: d_step { visits > 0 && lock[1] == none -> lock[1] = rival }
  :: d_step { visits > 0 && lock[2] == none -> lock[2] = rival }
  :: d_step {
       others = (lock[0] == rival) + (lock[1] == rival) + (lock[2] == rival);
       is_broken = is_broken || others >= MAJORITY;
       lock[0] = (lock[0] == rival -> none : lock[0]);
       lock[1] = (lock[1] == rival -> none : lock[1]);
       lock[2] = (lock[2] == rival -> none : lock[2]);
       visits = (visits > 0 -> visits - 1 : 0)
     }
     if
     :: visits == 0 -> break
     :: else
     fi
  od
}

/* A server runs the holder's pending SETs, and then its release. The holder's key may also
 * expire. */
active [SERVERS] proctype Server() {
end:
  do
  :: d_step {
       under_way[_pid - 2] > 0 ->
       under_way[_pid - 2]--;
       lock[_pid - 2] = (lock[_pid - 2] == none -> holder : lock[_pid - 2])
     }
  :: d_step {
       is_released[_pid - 2] && under_way[_pid - 2] == 0 ->
       is_released[_pid - 2] = false;
       lock[_pid - 2] = (lock[_pid - 2] == holder -> none : lock[_pid - 2])
     }
  :: d_step { endings > 0 && lock[_pid - 2] == holder -> endings--; lock[_pid - 2] = none }
  od
}

active proctype Leftovers() {
end:
  do
  :: timeout ->
     all_free = (lock[0] == none && lock[1] == none && lock[2] == none);
     assert(all_free);
     break
  od
}
