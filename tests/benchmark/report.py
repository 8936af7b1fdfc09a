#!/usr/bin/env python3
"""report.py <results folder> [--publish <docs folder>]

Reads the output of the benchmarks (*.jsonl), prints all figures with their goals, and writes results.json into the
results folder. With --publish, it also writes the tables of performance.md in the docs folder. A published figure
that is missing is written as "not measured", and the exit status is then 1.
"""

import json
import math
import os
import pathlib
import re
import subprocess
import sys

AT_MOST, AT_LEAST = "at most", "at least"
# For each figure: its title, and its goal as a bound and a value. A figure without a goal is only for information.
FIGURES = {
    "cycle_us": ("lock+unlock, µs", None, None),
    "turns_per_second": ("8 contenders that work 2 ms: turns per second", None, None),
    "longest_wait_ms": ("the same: longest wait, ms", None, None),
    "commands_per_turn": ("the same: server commands per turn", None, None),
    "uncontended": ("lock+unlock, relative to raw SET+EVALSHA", AT_MOST, 1.05),
    "uncontended_same_commands": ("the same, relative to raw SET,PTTL+EVALSHA", None, None),
    "deferred": ("lock+unlock with deferred_unlock, relative to raw SET+EVALSHA", AT_MOST, 0.65),
    "uncontended_cpu": ("lock+unlock, relative to raw SET+EVALSHA: CPU of the client", None, None),
    "deferred_raw": ("raw SET+EVALSHA whose answer is read later, relative to raw SET+EVALSHA", None, None),
    "deferred_spaced": ("deferred_unlock as above, with 100 µs between the uses", None, None),
    "stats": ("lock+unlock, relative to the same without the counting for Client::stats()", AT_MOST, 1.01),
    "borrowed": ("lock+unlock with a borrowed context, relative to raw SET+EVALSHA", None, None),
    "try_lock_busy": ("try_lock of a held lock, relative to raw SET", None, None),
    "extend": ("extend, relative to raw EVALSHA", None, None),
    "guarded_set": ("guarded_set, relative to its raw EVAL", None, None),
    "handoff_over_wake_up": ("hand-off, relative to LPUSH→BLPOP", AT_MOST, 1.6),
    "handoff_over_raw": ("hand-off, relative to raw BLPOP,SET,PTTL+EVALSHA", AT_MOST, 1.1),
    "p99_wait": ("8 threads: 99th percentile of the waits, relative to 7 × (section + hand-off)", AT_MOST, 1.3),
    "p99_wait_deferred": ("8 threads with deferred_unlock: 99th percentile of the waits, relative to 7 × (section + hand-off)", AT_MOST, 1.3),
    "p99_wait_raw": ("the same of raw BLPOP,SET,PTTL+EVALSHA", None, None),
    "longest_wait": ("a long queue: longest wait, relative to strict order", None, None),
    "first_to_finish": ("8 threads: first to finish, relative to total time", AT_LEAST, 0.9),
    "transfers_scoped_lock": ("4 callers, 2 locks: transfers with std::scoped_lock, relative to locking in order by hand", AT_LEAST, 0.9),
    "transfers_multi_lock": ("the same with MultiLock", AT_LEAST, 0.9),
    "transfers_wait_by_hand_s": ("64 threads, 10 accounts: longest wait with locking in order by hand, s", None, None),
    "transfers_wait_scoped_lock": ("the same with std::scoped_lock, relative to that", AT_MOST, 1.3),
    "transfers_wait_multi_lock": ("the same with MultiLock, relative to that", AT_MOST, 1.3),
    "reading_over_raw": ("lock_shared+unlock_shared, relative to raw EVALSHA+EVALSHA of the same scripts", AT_MOST, 1.15),
    "permit_over_raw": ("acquire+release of a Semaphore, relative to raw EVALSHA+EVALSHA of the same scripts", AT_MOST, 1.15),
    "entry_over_wake_ups": ("a writer leaves: until the last of k readers has entered, relative to k × LPUSH→BLPOP", AT_MOST, 1.0),
    "entry_in_scripts": ("the same: time of the server in their scripts, relative to k × LPUSH→BLPOP", None, None),
    "entry_us": ("the same, µs", None, None),
    "readers_over_lock": ("8 threads, 90 % readers, sections of 1 ms: acquisitions each second, relative to a Lock", AT_LEAST, 3),
    "p99_wait_of_writers": ("the same: 99th percentile of the waits of writers, relative to strict order", AT_MOST, 1.5),
    "permits_over_locks": ("Semaphore with 4 permits, 16 threads, 2 ms: acquisitions each second, relative to 4 × a Lock", AT_LEAST, 0.9),
    "p99_wait_of_permits": ("the same: 99th percentile of the waits, relative to strict order", AT_MOST, 1.4),
    "p99_wait_of_permits_raw": ("the same of 4 × raw BLPOP,SET,PTTL+EVALSHA", None, None),
    "deadline_late_median_ms": ("try_lock_for() of a held lock, idle server: median of the lateness, ms", None, None),
    "deadline_late_p99_ms": ("the same: 99th percentile", AT_MOST, 10),
    "crash_late_median_ms": ("acquired after the lease of a crashed holder: median of the lateness, ms", None, None),
    "crash_late_p99_ms": ("the same: 99th percentile", AT_MOST, 15),
    "commands": ("server commands for each contended acquisition", AT_MOST, 13),
    "commands_growth": ("the same, largest relative to smallest", AT_MOST, 1.05),
    "commands_shared": ("server commands for each contended acquisition of a SharedLock", AT_MOST, 26),
    "commands_shared_growth": ("the same, largest relative to smallest", AT_MOST, 1.05),
    "commands_permit": ("server commands for each contended acquisition of a Semaphore", AT_MOST, 26),
    "commands_permit_growth": ("the same, largest relative to smallest", AT_MOST, 1.05),
    "idle_wake_ups": ("wake-ups of an idle waiter for each slice", AT_MOST, 1),
    "burst_over_raw": ("async_lock for all at once, with a password: until all are held, relative to raw SETs", AT_MOST, 3),
    "callback_over_lock": ("async_lock until its callback has the lock, relative to lock", AT_MOST, 2),
    "callback_handoff_over_thread": ("hand-off to a callback, relative to that to a blocked thread", AT_MOST, 1.3),
    "waiting_released_in_turn_ms": ("1000 names are released in turn: until all waiters had theirs, ms", None, None),
    "waiting_memory_kib": ("the same: memory of the client for each wait, KiB", None, None),
    "waiting_threads": ("the same: threads of the Client", AT_MOST, 2),
    "waiting_switches_per_second": ("the same, while nothing is released: context switches a second", None, None),
    "waiting_cpu_percent": ("the same: % of a core of the client", None, None),
    "local_64_over_0": ("8 threads, one Lock: local_handoffs=64, relative to 0", AT_LEAST, 20),
    "local_4096_over_mutex": ("8 threads, one Lock: local_handoffs=4096, relative to std::timed_mutex", AT_LEAST, 0.3),
    "renewal_cpu_percent": ("10,000 under renewal: % of a core, client", AT_MOST, 2),
    "renewal_threads": ("the same: threads", AT_MOST, 1),
    "renewal_connections": ("the same: connections", AT_MOST, 2),
    "failover_ms": ("the failover of the servers themselves, ms", None, None),
    "failover_gap_ms": ("from a new master to the next acquisition, ms", AT_MOST, 1500),
    "failover_gap_of_waiter_ms": ("the same for a caller that waited in lock() before, ms", None, None),
    "quorum_3_over_lock": ("QuorumLock, lock+unlock on 3 local servers, relative to Lock on one", AT_MOST, 1.6),
    "quorum_5_over_lock": ("QuorumLock, lock+unlock on 5 local servers, relative to Lock on one", AT_MOST, 2.2),
    "quorum_raw_3_over_lock": ("raw SET+EVALSHA to 3 at once, the answers of 2 awaited, relative to Lock on one", None, None),
    "quorum_raw_5_over_lock": ("the same to 5, of 3", None, None),
    "quorum_3_over_raw": ("QuorumLock on 3, relative to raw on 3", None, None),
    "quorum_5_over_raw": ("QuorumLock on 5, relative to raw on 5", None, None),
    "quorum_one_frozen": ("QuorumLock on 5, one of them frozen, relative to none frozen", AT_MOST, 1.3),
    "quorum_median_wait": ("QuorumLock on 5, 8 threads: median of the waits, relative to 7 × section", None, None),
    "quorum_p99_wait": ("the same: 99th percentile", None, None),
    "compile_seconds": ("compiling, CPU seconds", None, None),
    "compile_time": ("compiling a file that locks, relative to its std headers", AT_MOST, 1.5),
    "compile_time_header_only": ("the same, header-only", None, None),
    "instructions_over_ceiling": ("client instructions for one lock+unlock, relative to the ceiling", AT_MOST, 1),
}


def quantile(samples, q):
    ordered = sorted(samples)
    return ordered[min(len(ordered) - 1, int(q * len(ordered)))]


def add_growth(results, figure, where, prefix, least_waiters=0):
    """Adds the largest median divided by the smallest, among the cases whose names start with `prefix`."""
    medians = [quantile(samples, 0.5) for (name, case), samples in results.items()
               if name == figure and case.startswith(prefix) and int(case[len(prefix):].split()[0]) >= least_waiters]
    if medians:
        results[f"{figure}_growth", where] = [max(medians) / min(medians)]


def load(folder):
    """Returns {(figure, case): samples} for all benchmarks, including the figures that are derived from others."""
    results = {}
    for path in sorted(folder.glob("*.jsonl")):
        for line in path.read_text().splitlines():
            entry = json.loads(line)
            results.setdefault((entry["figure"], entry["case"]), []).extend(entry["samples"])
    add_growth(results, "commands", "2 to 1000 waiters", "")
    add_growth(results, "commands_shared", "writers, 2 to 256 waiters", "writers, ")
    # With fewer waiters, some acquisitions need not wait.
    add_growth(results, "commands_shared", "readers and writers, 8 to 256 waiters", "readers and writers, ", 8)
    add_growth(results, "commands_permit", "4 permits, 8 to 256 waiters", "4 permits, ", 8)
    if ("instructions", "library") in results:
        ceiling_file = pathlib.Path(__file__).with_name("instruction_ceiling.txt").read_text()
        ceiling = float(next(line for line in ceiling_file.splitlines() if not line.startswith("#")))
        count = results["instructions", "library"][0]
        results["instructions_over_ceiling", "unix"] = [count / ceiling]
    return results


def number(value):
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def rows(results):
    """Yields one row for each figure and case, in the order of FIGURES."""
    for figure, (title, bound, goal) in FIGURES.items():
        for (name, case), samples in results.items():
            if name != figure:
                continue
            row = {"figure": figure, "title": title, "case": case, "samples": len(samples)}
            row.update(median=quantile(samples, 0.5), q1=quantile(samples, 0.25), q3=quantile(samples, 0.75))
            row["goal"] = f"{bound} {goal}" if bound else ""
            if bound:
                rounded = float(f"{row['median']:.3g}")
                row["bound"], row["limit"] = bound, goal
                row["reached"] = rounded <= goal if bound == AT_MOST else rounded >= goal
            yield row


def table(all_rows):
    lines = ["| figure | case | goal | median | quartiles | reached |", "| --- | --- | --- | --- | --- | --- |"]
    title = None
    for row in all_rows:
        shown = row["title"] if row["title"] != title else ""
        title = row["title"]
        spread = f"{number(row['q1'])} – {number(row['q3'])}" if row["samples"] > 1 else ""
        reached = {True: "yes", False: "**no**", None: ""}[row.get("reached")]
        lines.append(f"| {shown} | {row['case']} | {row['goal']} | {number(row['median'])} | {spread} | {reached} |")
    return lines


def padded(lines):
    cells = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    widths = [max(len(row[i]) for row in cells if row[i] != "---") for i in range(len(cells[0]))]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip()
            for row in cells if row[0] != "---"]


def profile_table(results):
    """Returns the table that shows where the time of one lock and unlock goes."""
    kinds = ["baseline", "library", "deferred"]

    def of(kind, part):
        return quantile(results.get(("profile", f"{kind}: {part}"), [math.nan]), 0.5)

    lines = ["| one lock+unlock, Unix socket | raw SET+EVALSHA | lock+unlock | with deferred_unlock |",
             "| --- | --- | --- | --- |"]
    for part, title in [("wall", "elapsed, µs"), ("client, CPU", "CPU of the client, µs"),
                        ("server, CPU", "CPU of the server, µs"),
                        ("server, in set", "— of the server, SET, µs"), ("server, in pttl", "— PTTL, µs"),
                        ("server, in evalsha", "— EVALSHA, µs"),
                        ("client, voluntary switches", "times the client went to sleep")]:
        lines.append(f"| {title} | " + " | ".join(f"{of(kind, part):.2f}" for kind in kinds) + " |")
    names = sorted({case.split(": ")[1] for figure, case in results if figure == "syscalls"})
    for name in names:
        counts = [results.get(("syscalls", f"{kind}: {name}"), [0])[0] for kind in kinds]
        lines.append(f"| calls of `{name}` | " + " | ".join(f"{count:.2f}" for count in counts) + " |")
    instructions = [results.get(("instructions", kind), [math.nan])[0] for kind in kinds]
    lines.append("| instructions of the client | " + " | ".join(f"{count:.0f}" for count in instructions) + " |")
    return lines


def measured_with(results):
    """Returns the versions and the hardware, as a part of a sentence."""

    def run(*command):
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    header = (pathlib.Path(__file__).resolve().parents[2] / "include/redis_lock/version.hpp").read_text()
    version = ".".join(re.search(rf"define REDIS_LOCK_VERSION_{part} (\d+)", header).group(1)
                       for part in ("MAJOR", "MINOR", "PATCH"))
    model = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    redis = re.search(r"v=(\S+)", run("redis-server", "--version")).group(1)
    software = [f"redis_lock {version}", f"Redis {redis}", f"g++ {run('g++', '-dumpfullversion').strip()}"]
    if ("version", "redis-plus-plus") in results:
        numbers = results["version", "redis-plus-plus"][:3]  # each pass reports them again
        software.append("redis-plus-plus " + ".".join(map(str, numbers)))
    processor = model.group(1).strip() if model else os.uname().machine
    return f"{', '.join(software)}, on Linux with {os.cpu_count()} cores ({processor})"


# The tables of performance.md. A row is a list of cells. A cell is either a text, or a tuple (figure, case) that
# stands for the median of these samples.
TRANSPORTS = ("unix", "tcp")
NOT_MEASURED = "not measured"


def uncontended_table(with_red_mutex):
    locks = [("Raw hiredis: `SET NX PX`, then the release script", "raw"),
             ("redis_lock: `lock()` and `unlock()`", "redis_lock")]
    if with_red_mutex:
        locks += [("`RedMutex`: `try_lock()` and `unlock()`", "RedMutex try_lock"),
                  ("`RedMutex`: `lock()`, which sleeps first, and `unlock()`", "RedMutex")]
    yield ["acquire and release a free lock", "unit", "Unix socket", "TCP"]
    for title, name in locks:
        yield [title, "µs", *(("cycle_us", f"{name}, {transport}") for transport in TRANSPORTS)]


def contended_table(with_red_mutex, pause_ms):
    locks = [("redis_lock", "redis_lock"), ("`SET` every 1 ms", "polling 1 ms"), ("`SET` every 10 ms", "polling 10 ms")]
    if with_red_mutex:
        locks.append(("`RedMutex`", "RedMutex"))
    yield ["figure", "unit", *(title for title, _ in locks)]
    for title, unit, figure in [("Throughput of all contenders together", "turns per second", "turns_per_second"),
                                ("Longest wait for the lock", "ms", "longest_wait_ms"),
                                ("Load on the server", "commands per turn", "commands_per_turn")]:
        yield [title, unit, *((figure, f"{name}, pause {pause_ms} ms") for _, name in locks)]


def operations_table():
    def row(title, reference, figure, unit="time ratio", suffix=""):
        return [title, reference, unit, *((figure, transport + suffix) for transport in TRANSPORTS)]

    raw = "the same commands with raw hiredis"
    return [
        ["what is measured", "relative to", "unit", "Unix socket", "TCP"],
        row("`Lock`: acquire and release", "`SET NX PX` and the release script with raw hiredis", "uncontended"),
        row("`Lock` with `deferred_unlock`: acquire and release", "raw hiredis that waits for both replies", "deferred"),
        row("`SharedLock`: acquire and release as a reader", raw, "reading_over_raw"),
        row("`Semaphore`: acquire and release a permit", raw, "permit_over_raw"),
        row("`QuorumLock` on 3 servers: acquire and release", "raw commands that wait for 2 servers", "quorum_3_over_raw"),
        row("`QuorumLock` on 5 servers: acquire and release", "raw commands that wait for 3 servers", "quorum_5_over_raw"),
        row("`async_lock()` of a free lock, until the callback runs", "`lock()`", "callback_over_lock"),
        row("Hand-off, from `unlock()` until the `lock()` of another process returns", "a raw `LPUSH` that wakes a `BLPOP`",
            "handoff_over_wake_up", suffix=", 2 processes"),
        row("Hand-off to the callback of a waiting `async_lock()`", "a hand-off to a waiting `lock()`",
            "callback_handoff_over_thread"),
        row("8 threads that share one `Lock` object, with `local_handoffs = 64`", "`local_handoffs = 0`",
            "local_64_over_0", unit="throughput ratio"),
    ]


def queue_table():
    return [
        ["what is measured", "unit", "result"],
        ["99th percentile of the waits of 8 callers that work 2 ms, relative to the ideal wait", "time ratio",
         ("p99_wait", "unix, 2000 us")],
        ["Longest wait of 200 callers that work 50 ms, relative to the ideal wait", "time ratio",
         ("longest_wait", "200 x 50 ms, leases from 1000 ms")],
        ["Longest wait of 6 callers that work 985 ms, relative to the ideal wait", "time ratio",
         ("longest_wait", "6 x 985 ms, leases from 1000 ms")],
        ["Longest wait of 200 callers that work 50 ms, with leases of 0.3 s instead of 1 s, relative to the ideal wait",
         "time ratio", ("longest_wait", "200 x 50 ms, leases from 300 ms")],
        ["Load on the server with 2 waiters", "commands per turn", ("commands", "2 waiters")],
        ["Load on the server with 1,000 waiters", "commands per turn", ("commands", "1000 waiters")],
    ]


def transfers_table():
    yield ["what is measured", "unit", "`std::scoped_lock`", "`MultiLock`"]
    for title, case in [("local server", "0 ms"), ("round trip of 2 ms", "2 ms"), ("round trip of 10 ms", "10 ms")]:
        yield [f"Transfers of 4 callers, {title}", "throughput ratio",
               ("transfers_scoped_lock", case), ("transfers_multi_lock", case)]
    yield ["Longest wait of 64 threads on 10 accounts, local server", "time ratio",
           ("transfers_wait_scoped_lock", "0 ms"), ("transfers_wait_multi_lock", "0 ms")]


def delays_table():
    return [
        ["what is measured", "unit", "result"],
        ["From the deadline of `try_lock_for()` until it returns false (99th percentile)", "ms",
         ("deadline_late_p99_ms", "unix, 1000 ms")],
        ["From the expiry of a crashed holder's lease until a waiter has the lock (99th percentile)", "ms",
         ("crash_late_p99_ms", "unix")],
        ["From the promotion of a new master by Sentinel until the next acquisition", "ms",
         ("failover_gap_ms", "Sentinel, master killed")],
        ["From the promotion of a new master in a Cluster until the next acquisition", "ms",
         ("failover_gap_ms", "Cluster, master killed")],
    ]


def many_locks_table():
    return [
        ["what is measured", "unit", "result"],
        ["CPU that a process uses to renew 10,000 held locks", "% of one core", ("renewal_cpu_percent", "10,000 locks")],
        ["Acquiring 1,500 free locks at once with `async_lock()` and a round trip of 100 ms, relative to 1,500 raw "
         "connections", "time ratio", ("burst_over_raw", "1500 names, 100 ms away")],
    ]


def compile_table():
    return [
        ["what is compiled", "unit", "result"],
        ["Header-only: a file that constructs the `Client`", "CPU seconds", ("compile_seconds", "file, header-only")],
        ["Header-only: a file that gets a `Client&`", "CPU seconds", ("compile_seconds", "further file, redis_lock.hpp")],
        ["Header-only: a file that gets a `Client&`, and includes only `lock.hpp`", "CPU seconds",
         ("compile_seconds", "further file, lock.hpp")],
        ["With the compiled library: a file that constructs the `Client`", "CPU seconds", ("compile_seconds", "file, compiled library")],
        ["The compiled library itself, once", "CPU seconds", ("compile_seconds", "library")],
    ]


def markdown(rows_of_table, results):
    """Returns the lines of a table whose first row is the heading."""

    def text_of(cell):
        if isinstance(cell, str):
            return cell
        return number(quantile(results[cell], 0.5)) if cell in results else NOT_MEASURED

    heading, *body = rows_of_table
    return ["| " + " | ".join(map(text_of, row)) + " |" for row in [heading, ["---"] * len(heading), *body]]


def replace_block(text, name, lines):
    """Replaces the part of a page between the two comments that have this name."""
    block = "\n".join([f"<!-- {name}: written by tests/benchmark/run.sh --publish -->", "", *lines, "", f"<!-- end of {name} -->"])
    text, count = re.subn(rf"<!-- {name}: .*?<!-- end of {name} -->", lambda _: block, text, flags=re.DOTALL)
    if count != 1:
        sys.exit(f'performance.md must have exactly one block "{name}"')
    return text


def publish(page, results):
    """Writes the generated blocks of the page. Returns the number of figures that are missing."""
    with_red_mutex = ("version", "redis-plus-plus") in results
    tables = {
        "uncontended": uncontended_table(with_red_mutex),
        "contended": contended_table(with_red_mutex, pause_ms=0),
        "contended with pauses": contended_table(with_red_mutex, pause_ms=2),
        "operations": operations_table(),
        "queues": queue_table(),
        "transfers": transfers_table(),
        "delays": delays_table(),
        "many locks": many_locks_table(),
        "compile time": compile_table(),
    }
    setup = f"Measured by `tests/benchmark/run.sh --publish` with {measured_with(results)}."
    text = replace_block(page.read_text(encoding="utf-8"), "setup", [setup])
    for name, rows_of_table in tables.items():
        text = replace_block(text, name, markdown(rows_of_table, results))
    page.write_text(text, encoding="utf-8")
    return text.count(f"| {NOT_MEASURED} ")


def main():
    folder = pathlib.Path(sys.argv[1])
    results = load(folder)
    all_rows = list(rows(results))
    print("\n".join(padded(table(all_rows))))
    if any(figure == "profile" for figure, _ in results):
        print()
        print("\n".join(padded(profile_table(results))))
    raw = [{"figure": figure, "case": case, "samples": samples} for (figure, case), samples in results.items()]
    everything = {"measured": measured_with(results), "figures": all_rows, "results": raw}
    (folder / "results.json").write_text(json.dumps(everything, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")

    if "--publish" in sys.argv:
        page = pathlib.Path(sys.argv[sys.argv.index("--publish") + 1]) / "performance.md"
        missing = publish(page, results)
        if missing:
            sys.exit(f'{missing} figures of {page} are "{NOT_MEASURED}".')


main()
