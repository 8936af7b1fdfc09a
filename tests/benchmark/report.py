#!/usr/bin/env python3
"""report.py <results folder> [--publish <root of the repository>]

Reads the samples of the benchmarks (*.jsonl), and prints the tables of docs/performance.md. A figure without samples
is shown as "not measured". With --publish, it also writes the tables into that page, draws the page's plot, and
writes the README's figures. If a figure is missing, it changes no file, and exits with status 1.
"""

import argparse
import json
import os
import pathlib
import re
import statistics
import subprocess
import sys

import plot

# The samples of each measurement. The key is the figure and the case, as the benchmark programs report them.
Results = dict[tuple[str, str], list[float]]
# A cell of a table is either a text, or the key of the samples that it shows. The first row is the heading.
Cell = str | tuple[str, str]
Table = list[list[Cell]]

TRANSPORTS = ("unix", "tcp")
PAUSES_MS = (0, 2)
NOT_MEASURED = "not measured"
MIN_SAMPLES_FOR_QUARTILES = 10  # docs/performance.md states this value
RED_MUTEX_VERSION = ("version", "redis-plus-plus")  # its three samples are the parts of the version number


def load(folder: pathlib.Path) -> Results:
    results: Results = {}
    for path in sorted(folder.glob("*.jsonl")):
        for line in path.read_text().splitlines():
            entry = json.loads(line)
            results.setdefault((entry["figure"], entry["case"]), []).append(entry["sample"])
    return results


def measured_with(results: Results) -> str:
    """Returns the versions and the hardware, as a part of a sentence."""

    def run(*command: str) -> str:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    header = (pathlib.Path(__file__).resolve().parents[2] / "include/redis_lock/version.hpp").read_text()
    version = ".".join(re.search(rf"define REDIS_LOCK_VERSION_{part} (\d+)", header).group(1)
                       for part in ("MAJOR", "MINOR", "PATCH"))
    model = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    redis = re.search(r"v=(\S+)", run("redis-server", "--version")).group(1)
    software = [f"redis_lock {version}", f"Redis {redis}", f"g++ {run('g++', '-dumpfullversion').strip()}"]
    if RED_MUTEX_VERSION in results:
        software.append("redis-plus-plus " + ".".join(map(str, results[RED_MUTEX_VERSION])))
    processor = model.group(1).strip() if model else os.uname().machine
    return f"{', '.join(software)}, on Linux with {os.cpu_count()} cores ({processor})"


def uncontended_table(with_red_mutex: bool) -> Table:
    locks = [("Raw lock that polls, and wakes nobody", "polling 1 ms"),
             ("Raw lock that pushes a signal (the floor)", "floor"),
             ("redis_lock: `lock()` and `unlock()`", "redis_lock"),
             ("redis_lock with `deferred_unlock`", "deferred_unlock"),
             ("redis_lock over your own hiredis connection", "borrowed")]
    if with_red_mutex:
        locks += [("`RedMutex` under `std::lock_guard`", "RedMutex lock_guard"),
                  ("`RedMutex`: `try_lock()` and `unlock()`", "RedMutex try_lock")]

    def cells(name: str, transport: str) -> list[Cell]:
        case = f"{name}, {transport}"
        return ["1" if name == "floor" else ("cycle_over_floor", case), ("cycle_us", case)]

    return [
        ["acquire and release a free lock", "Unix socket: time ratio", "Unix socket: µs", "TCP: time ratio", "TCP: µs"],
        *([title, *cells(name, "unix"), *cells(name, "tcp")] for title, name in locks),
    ]


def contending_locks(with_red_mutex: bool) -> list[tuple[str, str]]:
    """Returns the title of each lock, and its name in the samples."""
    locks = [("Raw lock that polls every 1 ms", "polling 1 ms"),
             ("Raw lock that polls every 10 ms", "polling 10 ms"),
             ("Raw lock that pushes a signal", "floor"),
             ("redis_lock", "redis_lock"),
             ("redis_lock over your own hiredis connection", "borrowed")]
    if with_red_mutex:
        locks.append(("`RedMutex`", "RedMutex"))
    return locks


def contended_table(with_red_mutex: bool) -> Table:
    figures = ("turns_per_second", "longest_wait_ms", "commands_per_turn")
    return [
        ["lock", "pause in ms", "turns per second", "longest wait in ms", "server commands per turn"],
        *([title if pause_ms == 0 else "", str(pause_ms),
           *((figure, f"{name}, pause {pause_ms} ms") for figure in figures)]
          for title, name in contending_locks(with_red_mutex) for pause_ms in PAUSES_MS),
    ]


def requests_table(with_red_mutex: bool) -> Table:
    locks = [("redis_lock with a `Client`", "redis_lock"), ("redis_lock over your own hiredis connection", "borrowed")]
    if with_red_mutex:
        locks.append(("`RedMutex`", "RedMutex"))
    requests = [("A new `Lock` and name for each request", "request_over_floor"),
                ("A failing `try_lock()`", "failed_try_over_floor")]
    return [
        ["what is measured", "lock", "Unix socket: time ratio", "TCP: time ratio"],
        *([request if index == 0 else "", title, *((figure, f"{name}, {transport}") for transport in TRANSPORTS)]
          for request, figure in requests for index, (title, name) in enumerate(locks)),
    ]


def operations_table() -> Table:
    def row(title: str, baseline: str, figure: str, unit: str = "time ratio") -> list[Cell]:
        return [title, baseline, unit, *((figure, transport) for transport in TRANSPORTS)]

    raw = "the same commands with raw hiredis"
    return [
        ["what is measured", "relative to", "unit", "Unix socket", "TCP"],
        row("`SharedLock`: acquire and release as a reader", raw, "reader_over_raw"),
        row("`Semaphore`: acquire and release a permit", raw, "permit_over_raw"),
        row("`QuorumLock` on 3 servers: acquire and release", "raw commands that wait for 2 servers",
            "quorum_over_raw"),
        row("`async_lock()` of a free lock, until the callback runs", "`lock()`", "callback_over_lock"),
        row("Hand-off, from `unlock()` until the `lock()` of another process returns",
            "a raw `LPUSH` that wakes a `BLPOP`", "handoff_over_wake_up"),
        row("Hand-off to the callback of a waiting `async_lock()`", "a hand-off to a waiting `lock()`",
            "callback_handoff_over_thread"),
        row("8 threads that share one `Lock` object, with `local_handoffs = 64`", "`local_handoffs = 0`",
            "local_64_over_0", unit="throughput ratio"),
    ]


def queue_table() -> Table:
    return [
        ["what is measured", "unit", "result"],
        ["99th percentile of the waits of 8 callers that work 2 ms, relative to the ideal wait", "time ratio",
         ("p99_wait", "8 x 2 ms")],
        ["Longest wait of 6 callers that work 985 ms, relative to the ideal wait", "time ratio",
         ("longest_wait", "6 x 985 ms")],
        ["Longest wait of 200 callers that work 50 ms, relative to the ideal wait", "time ratio",
         ("longest_wait", "200 x 50 ms")],
        ["Load on the server with 2 waiters", "commands per turn", ("commands", "2 waiters")],
        ["Load on the server with 1,000 waiters", "commands per turn", ("commands", "1000 waiters")],
    ]


def transfers_table() -> Table:
    return [
        ["what is measured", "unit", "`std::scoped_lock`", "`MultiLock`"],
        *([title, "throughput ratio", ("transfers_scoped_lock", case), ("transfers_multi_lock", case)]
          for title, case in [("Transfers on a local server", "0 ms"),
                              ("Transfers with a round trip of 10 ms", "10 ms")]),
    ]


def delays_table() -> Table:
    return [
        ["what is measured", "unit", "result"],
        ["From the deadline of `try_lock_for()` until it returns false (99th percentile)", "ms",
         ("lateness_p99_ms", "timeout")],
        ["From the expiry of a crashed holder's lease until a waiter has the lock (99th percentile)", "ms",
         ("lateness_p99_ms", "crash")],
        ["From the promotion of a new master by Sentinel until the next acquisition", "ms",
         ("failover_gap_ms", "Sentinel")],
        ["From the promotion of a new master in a Cluster until the next acquisition", "ms",
         ("failover_gap_ms", "Cluster")],
    ]


def many_locks_table() -> Table:
    return [
        ["what is measured", "unit", "result"],
        ["CPU that a process uses to renew 10,000 held locks", "% of one core",
         ("renewal_cpu_percent", "10,000 locks")],
        ["CPU that a process uses when a node of its 1,000 `QuorumLock`s restarts without its data", "ms",
         ("rejoin_cpu_ms", "1,000 locks")],
        ["The same with 10,000 locks, relative to 1,000", "time ratio", ("rejoin_cpu_growth", "10,000 over 1,000")],
        ["From a restart without data until 10,000 stand-ins are in place, with a round trip of 1 ms", "ms",
         ("stand_ins_ms", "10,000 locks")],
        ["CPU that the process uses for those stand-ins", "ms", ("stand_ins_cpu_ms", "10,000 locks")],
        ["The same with 1,000 stand-ins", "ms", ("stand_ins_cpu_ms", "1,000 locks")],
        ["CPU that the server uses in its first 3 s, if 10,000 stand-ins meet other ids from a snapshot", "ms",
         ("other_ids_first_cpu_ms", "10,000 locks")],
        ["The same with 1,000 stand-ins", "ms", ("other_ids_first_cpu_ms", "1,000 locks")],
        ["CPU that the server uses afterwards, to keep the 10,000 ids", "% of one core",
         ("other_ids_cpu_percent", "10,000 locks")],
        ["The same with 1,000 ids", "% of one core", ("other_ids_cpu_percent", "1,000 locks")],
        ["Acquiring 1,500 free locks at once with `async_lock()` and a round trip of 100 ms, relative to 1,500 raw "
         "connections", "time ratio", ("burst_over_raw", "1500 locks")],
        ["Longest time from a crashed holder's expiry to the grant, for 1,000 locks that expire within a second, with "
         "a round trip of 30 ms", "ms", ("longest_takeover_ms", "1000 locks")],
    ]


def tls_table() -> Table:
    case = "redis_lock, tls"
    return [
        ["what is measured", "time ratio", "result"],
        ["Acquire and release a free lock, in µs", ("cycle_over_floor", case), ("cycle_us", case)],
        ["1,000 waiting threads reconnect, in ms", ("reconnect_over_floor", case), ("reconnect_ms", case)],
        ["Memory for each waiting thread, in KB", "", ("waiter_kb", "tls")],
    ]


def compile_table() -> Table:
    files = [("Header-only: a file that constructs the `Client`", "file, header-only"),
             ("Header-only: a file that gets a `Client&`", "further file, redis_lock.hpp"),
             ("Header-only: a file that gets a `Client&`, and includes only `lock.hpp`", "further file, lock.hpp"),
             ("Header-only: a file that gets a `redisContext*`, and includes only `lock.hpp`", "file, borrowed"),
             ("With the compiled library: a file that constructs the `Client`", "file, compiled library"),
             ("The compiled library itself, once", "library")]
    return [["what is compiled", "CPU seconds"], *([title, ("compile_seconds", case)] for title, case in files)]


def all_tables(with_red_mutex: bool) -> dict[str, Table]:
    """Returns the tables, each under the name of its block in the page."""
    return {
        "uncontended": uncontended_table(with_red_mutex),
        "contended": contended_table(with_red_mutex),
        "requests": requests_table(with_red_mutex),
        "operations": operations_table(),
        "queues": queue_table(),
        "transfers": transfers_table(),
        "delays": delays_table(),
        "many locks": many_locks_table(),
        "tls": tls_table(),
        "compile time": compile_table(),
    }


def number(value: float) -> str:
    """Formats a value with three significant digits, or as a whole number from 100 on."""
    return f"{value:,.0f}" if abs(value) >= 99.95 else f"{value:#.3g}"


def spread(samples: list[float]) -> tuple[float, float]:
    """Returns the lower and the upper quartile. If there are too few samples, returns the minimum and the maximum."""
    if len(samples) < MIN_SAMPLES_FOR_QUARTILES:
        return min(samples), max(samples)
    lower, _, upper = statistics.quantiles(samples)
    return lower, upper


def summary(samples: list[float]) -> str:
    """Returns the median, followed by the spread in parentheses unless its ends are equal."""
    median = number(statistics.median(samples))
    lower, upper = map(number, spread(samples))
    return median if lower == upper else f"{median} ({lower}–{upper})"


def markdown(table: Table, results: Results) -> str:
    def text_of(cell: Cell) -> str:
        if isinstance(cell, str):
            return cell
        return summary(results[cell]) if cell in results else NOT_MEASURED

    heading, *body = table
    return "\n".join("| " + " | ".join(map(text_of, row)) + " |" for row in [heading, ["---"] * len(heading), *body])


def readme_figures(results: Results) -> str:
    """Returns the README's figures. They omit the throughput, whose ranking changes from run to run."""

    def row(title: str, figure: str, case: str, unit: str) -> list[Cell]:
        medians = (statistics.median(results[figure, f"{name}, {case}"]) for name in ("redis_lock", "polling 1 ms"))
        return [title, *(f"{median:,.0f} {unit}" for median in medians)]

    table: Table = [
        ["on a Unix socket", "redis_lock", "minimal hiredis lock that polls every 1 ms"],
        row("acquire and release a free lock", "cycle_us", "unix", "µs"),
        row("longest wait of 8 contenders that hold it for 2 ms, and lock again at once",
            "longest_wait_ms", "pause 0 ms", "ms"),
    ]
    return markdown(table, results)


def draw_longest_waits(path: pathlib.Path, results: Results) -> None:
    def bar(title: str, name: str, pause_ms: int) -> plot.Bar:
        samples = results["longest_wait_ms", f"{name}, pause {pause_ms} ms"]
        median = statistics.median(samples)
        return plot.Bar(title.replace("`", ""), median, spread(samples), f"{number(median)} ms",
                        is_highlighted=title.startswith("redis_lock"))

    locks = contending_locks(with_red_mutex=RED_MUTEX_VERSION in results)
    groups = {f"Pause of {pause_ms} ms between turns": [bar(title, name, pause_ms) for title, name in locks]
              for pause_ms in PAUSES_MS}
    plot.draw(path, "Longest wait among 8 contenders (shorter is better)", groups)


def replace_block(text: str, name: str, content: str) -> str:
    """Replaces the part of a page between the two comments that have this name."""
    block = f"<!-- {name}: written by tests/benchmark/run.sh --publish -->\n\n{content}\n\n<!-- end of {name} -->"
    text, count = re.subn(rf"<!-- {name}: .*?<!-- end of {name} -->", lambda _: block, text, flags=re.DOTALL)
    if count != 1:
        sys.exit(f'The page must have exactly one block "{name}".')
    return text


def write_blocks(page: pathlib.Path, blocks: dict[str, str]) -> None:
    text = page.read_text(encoding="utf-8")
    for name, content in blocks.items():
        text = replace_block(text, name, content)
    page.write_text(text, encoding="utf-8")


def publish(root: pathlib.Path, blocks: dict[str, str], results: Results) -> None:
    if missing := sum(content.count(NOT_MEASURED) for content in blocks.values()):
        sys.exit(f'Nothing was published, because {missing} figures are "{NOT_MEASURED}".')
    write_blocks(root / "docs/performance.md", blocks)
    write_blocks(root / "README.md", {"figures": readme_figures(results)})
    draw_longest_waits(root / "docs/diagrams/waits.svg", results)


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--publish", type=pathlib.Path, metavar="root")
    arguments = parser.parse_args()

    results = load(arguments.folder)
    blocks = {"setup": f"Measured by `tests/benchmark/run.sh --publish` with {measured_with(results)}."}
    for name, table in all_tables(with_red_mutex=RED_MUTEX_VERSION in results).items():
        blocks[name] = markdown(table, results)
    for name, content in blocks.items():
        print(f"{name}:\n{content}\n")
    if arguments.publish:
        publish(arguments.publish, blocks, results)


main()
