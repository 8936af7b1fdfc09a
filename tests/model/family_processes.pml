/* The processes of lock.pml, shared_lock.pml and semaphore.pml: the clients, the server's own
 * steps, the probe, and the expiry of leases. */

/* ---- A process ---- */

/* take_id() chooses the id of the next acquisition, which is one that is not in use. */
#define in_use(value) (gate == value || is_member(value) || connection[OLD].id == value)
inline take_id() {
  id[_pid] = first_id(_pid);
#ifndef REUSED_ID
  do
  :: in_use(id[_pid]) -> id[_pid]++
  :: else -> break
  od;
  assert(process_of_id(id[_pid]) == _pid)
#endif
}

#ifdef SECOND_SIGNAL
#define may_have_a_signal false
#else
#define may_have_a_signal true /* the lost attempt may have taken one */
#endif

inline forget_reply() {
  forget(OWN);
  granted[_pid] = false;
  entered[_pid] = false;
#ifdef CLAIMS
  claims[_pid] = false;
#endif
  good[_pid] = false
}

/* Releases the current id after a lost reply, and takes a new one. The server may have run an
 * attempt with the current id, or may still run it. */
inline replace_id() {
#ifndef SPENT_ID_KEPT
  free_spent(id[_pid]);
#endif
#ifndef SAME_ID
  take_id();
#endif
  skip
}

/* Replaces the current connection by the old one in the queue `line`, at the same position. */
inline join_queue(line) {
  n = len(line);
  do
  :: n > 0 ->
     line ? x;
     if
     :: x == OWN -> line ! OLD
     :: else -> line ! x
     fi;
     n--
  :: else -> break
  od
}

/* leave_connection() breaks the current connection. The server may still run `sent_last`, which is
 * the command that was sent last, or none if the server has already run that command. */
#define is_within_blpop (connection[OWN].stage == blocked || connection[OWN].stage == woken)
#define has_no_old_connection (connection[OLD].stage == quiet)
#define blpop_of_own (entered[_pid] -> drain : wait)
inline leave_connection(sent_last) {
  if
  :: sent_last == none
  :: else ->
     connection[OLD].id = id[_pid];
     connection[OLD].command = sent_last;
     if
     :: is_within_blpop -> connection[OLD].stage = connection[OWN].stage
     :: else -> connection[OLD].stage = sent
     fi;
     join_queue(queue);
#ifdef WRITERS
     join_queue(entered_queue)
#endif
  fi;
  forget_reply()
}

/* The server notices that an old connection has broken, and discards its pending commands. */
inline drop(a) {
  if
  :: connection[a].stage == blocked -> leave_queue(a)
  :: else
  fi;
  forget(a)
}

inline lose_connection(sent_last) {
#if LOSSES != ANY_NUMBER
  losses_left--;
#endif
  leave_connection(sent_last);
#ifndef LATE
  drop(OLD);
#endif
  skip
}
#define may_lose (losses_left > 0 && has_no_old_connection)

inline end_acquisition() {
  acquiring[_pid] = false;
  id[_pid] = 0;
  forget_reply()
}

inline crash(sent_last) {
  crashes_left--;
  leave_connection(sent_last);
  end_acquisition();
  holds[_pid] = false
}
#define may_crash (crashes_left > 0 && has_no_old_connection)

inline enter() {
  check_entry();
  holds[_pid] = true;
  acquiring[_pid] = false;
  forget(OWN)
}

#define is_on_its_way(p) (connection[p].stage == answered && !granted[p])
/* The BLPOP of a writer that waits for the readers can time out at any time. So can every BLPOP of
 * process 1, which stands for a caller that has a deadline or is not monitored. */
#define may_time_out(a) (connection[a].stage == blocked && (connection[a].command == drain || process_of(a) == 1))

#ifdef CLAIM_NOT_EXTENDED
#define must_extend false
#else
#define must_extend has_claim(_pid)
#endif

active [N] proctype Client() {
newcomer:
  if
  :: d_step { take_id(); acquiring[_pid] = true }
  :: goto stopped
  fi;

first_attempt: /* does not wait */
  if
  :: d_step { run_script(OWN, false); serve_waiters() }
#ifdef TRY_ENTERS
  :: d_step { is_writer(_pid) -> run_script(OWN, false); serve_waiters() }
     if
     :: d_step { !granted[_pid] -> end_acquisition() } goto newcomer
     :: granted[_pid]
     fi
#endif
  :: d_step { may_lose -> lose_connection(attempt) } goto lost
  :: d_step { may_crash -> crash(attempt) } goto stopped
  fi;

reply:
  if
#ifdef BELIEVE_EXPIRED
  :: d_step { granted[_pid] -> enter() } goto holder
#else
#ifdef CLAIMS
  :: must_extend -> goto extend_claim
#endif
  :: d_step { granted[_pid] && good[_pid] && !must_extend -> enter() } goto holder
  :: granted[_pid] && !good[_pid] && !must_extend -> goto return_grant
#if ENDINGS
  :: granted[_pid] && good[_pid] -> goto return_grant /* expired by its own clock only */
#endif
#endif
  :: !granted[_pid] -> goto waiter
  :: d_step { !granted[_pid] && !entered[_pid] -> end_acquisition() } goto newcomer /* the caller's deadline */
  :: entered[_pid] -> goto give_up
  :: d_step { may_lose -> lose_connection(none) } goto lost
  :: d_step { may_crash -> crash(none) } goto stopped
  fi;

waiter:
  if
#ifdef CLAIMS
  :: d_step { claims[_pid] = true; run_blpop(OWN, blpop_of_own) }
  :: d_step { claims[_pid] = false; run_blpop(OWN, blpop_of_own) }
#else
  :: d_step { run_blpop(OWN, blpop_of_own) }
#endif
  :: d_step { may_lose -> lose_connection(blpop_of_own) } goto lost
  :: d_step { may_crash -> crash(blpop_of_own) } goto stopped
  fi;

waiting:
  if
#ifdef NOT_PIPELINED
  :: connection[OWN].stage == answered -> goto first_attempt
#else
  :: connection[OWN].stage == answered -> goto reply
#endif
  :: d_step { connection[OWN].stage == woken -> run_script(OWN, true); serve_waiters() } goto reply
#ifndef SIGNALS_ONLY
  :: d_step { may_time_out(OWN) -> leave_queue(OWN); unblock(OWN); serve_waiters() } goto waiting
#endif
  :: d_step { is_within_blpop && may_lose -> lose_connection(blpop_of_own) } goto lost
  :: d_step { is_within_blpop && may_crash -> crash(blpop_of_own) } goto stopped
  fi;

#ifdef CLAIMS
extend_claim:
  if
  :: d_step { run_extend(id[_pid]); claims[_pid] = false; granted[_pid] = extended; good[_pid] = extended } goto extension
  :: d_step { may_lose -> lose_connection(none) } goto lost
  :: d_step { may_crash -> crash(none) } goto stopped
  fi;

extension:
  if
  :: granted[_pid] -> goto reply
  :: d_step { !granted[_pid] -> forget_reply() } goto first_attempt
  fi;
#endif

lost: /* the first attempt on a new connection does not wait */
  if
  :: d_step { replace_id(); run_script(OWN, may_have_a_signal); serve_waiters() } goto reply
  :: d_step { may_lose -> lose_connection(attempt) } goto lost
  :: d_step { may_crash -> crash(attempt) } goto stopped
  :: goto give_up
  fi;

return_grant:
  if
  :: d_step { run_release(OWN, id[_pid]); serve_waiters(); forget_reply() } goto waiter
  :: d_step { run_release(OWN, id[_pid]); serve_waiters(); end_acquisition() } goto newcomer
  :: d_step { may_lose -> run_release(OWN, id[_pid]); serve_waiters(); lose_connection(none) } goto lost
  :: d_step { may_lose -> lose_connection(release) } goto lost
  :: d_step { may_crash -> crash(release) } goto stopped
  fi;

holder:
  if
  :: d_step { holds[_pid] = false } goto release_hold
#ifdef RENEWAL
  :: good[_pid] -> goto renewal
#endif
#ifdef STAYS
  :: d_step { stays_left > 0 -> stays_left-- } goto stopped
#endif
  :: d_step { may_crash -> crash(none) } goto stopped
  fi;

#ifdef RENEWAL
renewal: /* sent while the lease was certain; the server may run it later */
  if
  :: d_step {
       run_extend(id[_pid]);
       good[_pid] = good[_pid] && extended; /* a reply after the expiry does not count */
       if
       :: good[_pid] -> holds[_pid] = false; check_entry(); holds[_pid] = true
       :: else
       fi
     } goto holder
  fi;
#endif

give_up: /* releases an id that may have been granted the lock, or that has the writer gate */
#if defined(KEEP_ON_GIVING_UP)
  if
  :: d_step { end_acquisition() } goto newcomer
  fi;
#elif defined(GIVE_UP_SILENTLY)
  if
  :: d_step { gate == id[_pid] -> gate = 0; end_acquisition() } goto newcomer
  :: gate != id[_pid] -> goto release_hold
  fi;
#endif

release_hold:
  if
  :: d_step {
       run_release(OWN, id[_pid]);
#if LOSSES == 0
       honest = !(granted[_pid] && released && !good[_pid]);
       assert(honest);
#endif
       serve_waiters();
       end_acquisition()
     } goto newcomer
  /* If the reply is lost, the release is resent. "Not held" then counts as success. */
  :: d_step { may_lose -> run_release(OWN, id[_pid]); serve_waiters(); lose_connection(none) } goto release_hold
  :: d_step { may_lose -> lose_connection(release) } goto release_hold
#ifdef EXPIRY
  /* Or the process stops resending, and lets the lease expire. */
  :: d_step { may_lose -> lose_connection(release); end_acquisition() } goto newcomer
#endif
  :: d_step { may_crash -> crash(release) } goto stopped
  fi;

stopped:
  skip
}

/* ---- The server's own steps, and the commands that are left on old connections ---- */

#define is_sent(a) (connection[a].stage == sent)
#define is_woken(a) (connection[a].stage == woken)
#define is_blocked(a) (connection[a].stage == blocked)
#define is_open(a) (connection[a].stage != quiet)
#ifdef SIGNAL_MAY_END
#define signal_may_end true
#else
#define signal_may_end (!any_process(is_on_its_way))
#endif

active proctype Server() {
  byte c;
end:
  do
#if LOSSES || CRASHES
  :: atomic {
       pick_old(c, is_sent);
       d_step {
         if
         :: connection[c].command == attempt -> run_script(c, false); serve_waiters()
         :: connection[c].command == release ->
            run_release(c, connection[c].id);
            forget(c);
            serve_waiters()
         :: else -> run_blpop(c, connection[c].command)
         fi;
         c = 0
       }
     }
  :: atomic { pick_old(c, is_open); d_step { drop(c); c = 0 } }
#ifdef TURNS
  :: atomic { pick_old(c, is_woken); d_step { run_script(c, true); serve_waiters(); c = 0 } }
#endif
#ifndef SIGNALS_ONLY
  :: atomic { pick_old(c, is_blocked); d_step { leave_queue(c); unblock(c); serve_waiters(); c = 0 } }
#endif
#endif
  :: d_step { signals > 0 && signal_may_end -> signals = 0 }
#ifdef WRITERS
  :: d_step { drains > 0 && signal_may_end -> drains = 0 }
#endif
  od
}

#define was_just_woken(p) (is_woken(p) || is_woken(N + p))
#if !defined(SIGNALS_ONLY) && !defined(NO_PROBE)
active proctype Probe() {
end:
  do
  /* The probe has found the lock free twice. So no hand-off is in progress, and a lease has
   * expired. */
  :: d_step { len(queue) > 0 && is_free && !any_process(was_just_woken) -> signal_room(); serve_waiters() }
#ifdef CLAIMS
  :: d_step {
       len(queue) > 0 && !is_free && purges_left > 0 ->
       purges_left--;
       do
       :: len(queue) > 0 -> queue ? w; unblock(w)
       :: else -> break
       od;
       w = 0
     }
#endif
  od
}
#endif

#define waits_in_vain(p) (connection[p].stage == blocked && connection[p].command == wait && is_free)

#ifdef EXPIRY
#define is_leased(value) (gate == value || (is_member(value) && !is_over(value)))
#define is_left_behind(value) (id[process_of_id(value)] != value)
#ifdef GATE_NOT_RENEWED
#define is_not_renewed(value) (!good[process_of_id(value)])
#else
#define is_not_renewed(value) (!good[process_of_id(value)] && !entered[process_of_id(value)])
#endif
#if defined(LEASE_FROM_REPLY)
#define is_taken_for_longer(p) (!holds[p])
#elif defined(CLAIM_NOT_EXTENDED)
#define is_taken_for_longer(p) has_claim(p)
#elif defined(OLD_LEASE_FOR_NEW)
#define is_taken_for_longer(p) (overrated[p])
#else
#define is_taken_for_longer(p) false
#endif
#define lease_may_end(value) \
  ((value) <= LAST_ID && is_leased(value) && (is_left_behind(value) || is_not_renewed(value) || endings_left > 0))

#define pick_lease(v) \
  if :: lease_may_end(1) -> v = 1 :: lease_may_end(2) -> v = 2 :: lease_may_end(3) -> v = 3 \
     :: lease_may_end(4) -> v = 4 :: lease_may_end(5) -> v = 5 :: lease_may_end(6) -> v = 6 \
     :: lease_may_end(7) -> v = 7 :: lease_may_end(8) -> v = 8 :: lease_may_end(9) -> v = 9 \
     :: lease_may_end(10) -> v = 10 :: lease_may_end(11) -> v = 11 :: lease_may_end(12) -> v = 12 fi

active proctype Lease() {
  byte v;
end:
  do
  :: atomic {
       pick_lease(v);
       d_step {
         n = process_of_id(v);
#if ENDINGS != ANY_NUMBER
         if
         :: !is_left_behind(v) && !is_not_renewed(v) -> endings_left--
         :: else
         fi;
#endif
         if
         :: v == id[n] && !is_taken_for_longer(n) -> good[n] = false
         :: else
         fi;
#ifdef WRITERS
         if
         :: gate == v -> gate = 0
         :: else -> over = over | bit(v)
         fi;
#else
         over = over | bit(v);
#endif
#ifdef ONE_END_FOR_ALL
         if
         :: gate == 0 || gate != v -> over = members
         :: else
         fi;
#endif
         n = 0;
         v = 0
       }
     }
  od
}
#endif
