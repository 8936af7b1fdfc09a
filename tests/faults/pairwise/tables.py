"""The factors of a trial, their impossible combinations, and the choice of trials to run.

To add a value or a factor, list it in FACTORS, read it in TrialConfig (trial_config.hpp), and act
on it in program.hpp or world.hpp. List the combinations that make no sense in IMPOSSIBLE."""
import itertools
import pathlib
import random

FACTORS = {  # The first value of each factor is its usual one.
    'servers': ['one', 'quorum', 'sentinel', 'cluster'],
    # tls: the library, the servers and the sentinels use TLS for all their connections.
    'transport': ['plain', 'tls'],
    # The round-trip time to the servers in ms, and whether it grows at random by up to a half.
    'far': ['0', '20', '100', '200'],
    'jitter': ['no', 'yes'],
    # How several servers differ. one_stale: the nearest has outdated knowledge of the others.
    'near': ['alike', 'one_near', 'one_far', 'one_stale'],
    # The setup of each new connection: nothing, CLIENT SETNAME, or AUTH.
    'fresh_connection': ['none', 'name', 'password'],
    # Whether the servers have the scripts in their caches at the start.
    'scripts': ['known', 'unknown'],
    # reading: the read lock of a SharedLock.
    'class': ['Lock', 'SharedLock', 'reading', 'Semaphore', 'Cache', 'call_once', 'Leader'],
    # How the program waits. The first three block: plainly, with a time limit, or with a stop
    # token. asio is a handler, awaitable an Asio coroutine, and coroutine a plain one.
    'wait': ['lock', 'for', 'stop', 'callback', 'callback_for', 'asio', 'awaitable', 'coroutine'],
    # The number of simultaneous waits.
    'many': ['1', '40', '1500'],
    # Whether each wait has its own lock, all share one lock name, or all share one lock object.
    'names': ['own', 'one', 'object'],
    # long: the waits queue one after another, and the last one waits for more than 3 s.
    'line': ['short', 'long'],
    # Whether another process holds the locks before the program, or waits for them after it.
    'rival': ['none', 'before', 'behind'],
    # holds: the program holds a further lock throughout.
    'also': ['nothing', 'holds'],
    'option': ['none', 'id', 'fencing', 'deferred', 'min_hold', 'handoffs', 'no_renewal', 'short_lease', 'short_timeout'],
    # What the user code does: return at once, work for long, take a second lock, throw, wait again,
    # cancel another wait, destroy its lock, or drop the last reference to another lock object.
    'code': ['returns', 'long', 'nested', 'throws', 'again', 'cancels', 'destroys', 'drops'],
    # Whether the user code runs when the wait ends, or in on_event(released).
    'hook': ['done', 'event'],
    # Whether the code that receives the guard unlocks, or hands the guard to the main thread.
    'guard': ['kept', 'handed'],
    # Whether the callbacks of Options are set.
    'told': ['all', 'nothing'],
    # Where the locks and Clients live: in a scope, on the heap, or in a global variable.
    'home': ['scope', 'heap', 'global'],
    # wait: only the callbacks, handlers, coroutines or threads of its waits own a lock object.
    'owner': ['program', 'wait'],
    # What is destroyed first. beside: the locks, while another thread runs the event loop.
    'order': ['locks', 'clients', 'loop', 'beside'],
    # each_step: the program forks children, which check what they inherit, take a lock, and exit.
    'forks': ['never', 'each_step'],
    # How the program ends. rest: it finishes its waits, and stays idle for a while. cancel,
    # destroy, stop: it cancels its waits, destroys their locks, or stops the event loop. exit,
    # return: it ends right after its last unlock(). fork: a child destroys its locks and Clients.
    'end': ['rest', 'cancel', 'destroy', 'stop', 'exit', 'return', 'fork'],
    # The fault that World::plan_harm() injects.
    #   flush      SCRIPT FLUSH
    #   drop       A server closes its connections.
    #   pause      CLIENT PAUSE
    #   frozen     A server gets SIGSTOP.
    #   restart    A server restarts, with its data.
    #   empty      A server restarts, without its data unless it is in a cluster.
    #   away       A server is down for 8 s.
    #   failover   A master crashes, and its replica takes over.
    #   moved      The same, and an unrelated server then gets the old master's address.
    #   migration  Slots of the cluster are being migrated.
    #   taken      A node or a sentinel is removed permanently.
    #   stopped    The program gets SIGSTOP.
    #   threads    The library cannot start a thread.
    #   files      The program runs out of descriptors.
    'trouble': ['none', 'flush', 'drop', 'pause', 'frozen', 'restart', 'empty', 'away', 'failover', 'moved', 'migration', 'taken',
                'stopped', 'threads', 'files'],
}
USUAL = {name: values[0] for name, values in FACTORS.items()}
# Slow, so chosen only to cover a new combination.
SLOW = ('line', 'long'), ('many', '1500'), ('end', 'stop')
THREADS, LOOPS, CALLS = 'wait=lock,for,stop', 'wait=asio,awaitable,coroutine', 'class=Cache,call_once,Leader'

# Which class accepts which option is read from the table in docs/options.md, which tests/docs/options_table_test.cpp compares
# with the library. These are the rows and the columns of that table that the trials use.
OPTIONS_PAGE = pathlib.Path(__file__).resolve().parents[3] / 'docs' / 'options.md'
OPTION_ROWS = {'id': 'id', 'fencing': 'fencing', 'deferred': 'deferred_unlock', 'min_hold': 'min_hold',
               'handoffs': 'local_handoffs', 'no_renewal': 'auto_renewal off'}
CLASS_COLUMNS = {'class=Lock servers=one,sentinel,cluster': 'Lock', 'servers=quorum': 'QuorumLock',
                 'class=SharedLock,reading': 'SharedLock', 'class=Semaphore': 'Semaphore',
                 'class=Cache': 'Cache', 'class=call_once': 'call_once', 'class=Leader': 'Leader'}

# Each line is a combination that no trial has. Do not list here what a class refuses: see _refused_options().
IMPOSSIBLE = f'''
servers=one near=one_near,one_far,one_stale
servers=quorum near=one_stale
servers=quorum class=SharedLock,reading,Semaphore,Cache,call_once,Leader
servers=one,quorum trouble=failover,moved
servers=one trouble=taken
servers=one,quorum,sentinel trouble=migration
servers=cluster near=one_stale trouble=taken,failover,moved
far=0 near=one_near,one_far
far=0 jitter=yes
class=reading {LOOPS},callback,callback_for       # a read lock belongs to a thread
class=reading guard=handed
class=reading code=nested,drops
{CALLS} {LOOPS},callback,callback_for,stop
{CALLS} guard=handed
{CALLS} code=again,destroys,drops,throws
{CALLS} end=cancel
class=call_once,Leader wait=for
class=Leader names=object
{THREADS} end=destroy,stop                        # forbidden while a thread waits
{THREADS} many=1500                               # so many threads would overload the machine
{THREADS} code=drops
wait=lock,for code=cancels
wait=callback,callback_for end=stop
wait=coroutine end=cancel
wait=coroutine code=cancels
wait=awaitable,coroutine code=throws
many=1500 names=one,object                        # taking turns would last too long
many=1500 code=long,nested,drops
many=1500 option=short_timeout                    # the machine is too slow for it
many=1500 servers=quorum,sentinel,cluster
many=1500 trouble=files,threads
{LOOPS} code=long,nested                          # the program would block its own loop
names=object code=destroys                        # other waits use the object
names=object end=destroy order=locks,clients,beside
names=one,object code=drops
told=nothing hook=event
code=drops end=fork
end=stop trouble=stopped,threads,files
end=stop many=1500 trouble=pause,frozen,restart,empty,away  # when the last grant comes depends on the machine
line=long names=own,object
line=long many=1,1500
line=long rival=before,behind                     # the waiters are counted at the servers
line=long class=reading,Cache,call_once           # these callers do not take turns
line=long end=stop
owner=wait end=stop
owner=wait end=destroy order=locks,clients,beside # the program can only destroy their owners
owner=wait code=again,destroys,drops
owner=wait guard=handed
order=loop,beside {THREADS},callback,callback_for
order=loop,beside end=rest,cancel,stop,exit,return,fork
order=beside wait=awaitable                       # the wait begins only when the loop runs it
order=loop code=again
forks=each_step many=1500
'''


def _refused_options():
    """Returns the options that the classes refuse, as lines in the form of IMPOSSIBLE."""
    page = OPTIONS_PAGE.read_text(encoding='utf-8').replace('`', '')
    table = page[page.index('| option |'):].split('\n\n')[0]
    heading, _, *rows = ([cell.strip() for cell in line.strip('|').split('|')] for line in table.splitlines())
    accepts = {row[0]: dict(zip(heading, row)) for row in rows}
    return [f'{values} option={option}'
            for option, row in OPTION_ROWS.items()
            for values, column in CLASS_COLUMNS.items()
            if accepts[row][column] == 'no']


def _read_impossible():
    bad = {}
    for line in IMPOSSIBLE.strip().splitlines() + _refused_options():
        words = [word.split('=') for word in line.split('#')[0].split()]
        groups = [[(name, value) for value in values.split(',')] for name, values in words]
        for group in itertools.product(*groups):
            for one in group:
                bad.setdefault(one, []).append([other for other in group if other != one])
    return bad


_BAD = _read_impossible()


def may_have(trial, name, value):
    """Returns whether the value can be combined with those that the trial already has."""
    return not any(all(trial.get(f) == v for f, v in others) for others in _BAD.get((name, value), ()))


def is_possible(trial):
    return all(may_have(trial, name, value) for name, value in trial.items())


def cover(factors, strength, dice):
    """Returns trials that together contain every possible combination of `strength` values.

    Each trial starts from a combination that is not yet covered. Each other factor gets its usual
    value half of the time, and otherwise the value that covers most new combinations. Some faults
    need four or five particular values together, and plain trials are easier to read."""
    names = list(factors)
    order = {name: i for i, name in enumerate(names)}
    left = {group
            for some in itertools.combinations(names, strength)
            for group in itertools.product(*([(name, value) for value in factors[name]] for name in some))
            if is_possible(dict(group))}
    waiting = sorted(left)
    dice.shuffle(waiting)
    trials = []
    for group in waiting:
        if group not in left:
            continue
        for _ in range(20):
            trial = dict(group)
            for name in dice.sample(names, len(names)):
                if name in trial:
                    continue
                have = sorted(trial.items(), key=lambda pair: order[pair[0]])
                values = [value for value in factors[name] if may_have(trial, name, value)]
                if not values:
                    break

                def gain(value):
                    new = ((name, value), )
                    return sum(tuple(sorted(some + new, key=lambda pair: order[pair[0]])) in left
                               for some in itertools.combinations(have, strength - 1)), new[0] not in SLOW, dice.random()
                trial[name] = values[0] if dice.random() < 0.5 else max(values, key=gain)
            if len(trial) == len(names):
                trials.append(trial)
                left.difference_update(itertools.combinations(sorted(trial.items(), key=lambda pair: order[pair[0]]), strength))
                break
    return trials


def plan(kind, seed):
    """Returns the trials of a run. A short run covers all pairs once without trouble, and once with
    trouble. A long run covers all triples without trouble, and all pairs with trouble."""
    dice = random.Random(seed)
    calm = cover(dict(FACTORS, trouble=['none']), 3 if kind == 'long' else 2, dice)
    trials = calm + cover(dict(FACTORS, trouble=FACTORS['trouble'][1:]), 2, dice)
    dice.shuffle(trials)
    return trials
