"""Compares the table of "When Redis is unreachable" with what the program of measure.cpp measures.

Usage: compare.py <errors.md> <program>
The rules come from the page. Each is checked against the seconds beside it, and against the
measurements for each Case. Exits with status 1 if any of them differ.
"""

import os
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple, Optional

# The calls of measure.cpp, by the first cell of their row.
CALLS = {
    "`lock()`, `try_lock()`": ["lock", "try_lock"],
    "`try_lock_for(0s)`": ["try_0s"],
    "`try_lock_for(L)`": ["try_for"],
    "`lock()` that already waits": ["waiting"],
    "a timed call that already waits": ["waiting_for"],
    "`extend()`, `guarded_once()`": ["extend", "guarded_once"],
    "`guarded_set()`, `guarded_eval()`": ["guarded_set", "guarded_eval"],
    "`unlock()`, `~Lock()` of a held lock": ["unlock", "~Lock"],
    "`~Client()` after a failed call": ["~Client"],
}
ENDINGS = {"throws": "throws {}", "calls `on_error`": "on_error {}", "returns": "returns"}
DOWN, FROZEN, FROZEN_WITH_RETRIES, FROZEN_BORROWED = range(2, 6)  # the indexes of the columns

WAITED = 1  # the seconds from the start of the waits until the outage: see measure.cpp
LATE = 0.5  # the seconds by which the page allows a call to exceed its rule
NOISE = 0.4  # the seconds by which a busy machine may move a measurement


class Case(NamedTuple):
    """The servers and the settings of one measurement. Times are in seconds."""

    servers: str
    retry_for: Optional[float] = None  # None for the library's default
    timeout: Optional[float] = None  # command_timeout, or that of the borrowed connection
    lease: float = 30
    limit: float = 3

    def letters(self, until_check: float = 3 - WAITED) -> dict[str, float]:
        """Returns the value of each letter in the page's rules."""
        return {"R": 5 if self.retry_for is None else self.retry_for, "C": self.timeout or 1,
                "T": self.timeout or 5, "M": self.timeout or 1,
                "L": self.limit, "E": self.lease - WAITED, "W": until_check}

    def column(self, outage: str) -> int:
        if outage == "down":
            return DOWN
        if self.servers == "borrowed":
            return FROZEN_BORROWED
        retries = self.servers != "single" or self.letters()["R"] > 5
        return FROZEN_WITH_RETRIES if retries else FROZEN


CASES = [
    Case("single", retry_for=12, timeout=4, limit=7),
    Case("single", retry_for=6, timeout=8, limit=10),
    Case("single", retry_for=15, lease=6, limit=9),
    Case("single", retry_for=0, timeout=3, limit=5),
    Case("single", retry_for=5.001),
    Case("single", retry_for=2, timeout=0.3, limit=0.05),
    Case("single"),
    Case("borrowed"),
    Case("borrowed", timeout=2, limit=7),
    Case("borrowed", limit=8),
    Case("sentinel"),
    Case("sentinel", retry_for=1, timeout=3, limit=9),
    Case("sentinel", retry_for=8, timeout=2),
    Case("cluster"),
    Case("cluster", retry_for=1, timeout=3, limit=9),
    Case("cluster", retry_for=8, timeout=2),
]


def read_table(page: Path, heading: str) -> list[list[str]]:
    """Returns the cells of each row of the first table after `heading`."""
    section = page.read_text(encoding="utf-8").split(heading + "\n")[1]
    table = next(block for block in section.split("\n\n") if block.startswith("|"))
    return [[cell.strip() for cell in row.split("|")[1:-1]] for row in table.splitlines()[2:]]


def apply_rule(cell: str, letters: dict[str, float]) -> float:
    return float(eval(cell.split("`")[1], {"__builtins__": {"min": min, "max": max}}, letters))


def check_defaults(rows: list[list[str]]) -> list[str]:
    """Returns a complaint for each cell whose seconds are not its rule with the defaults."""
    complaints = []
    for row in rows:
        for cell in filter(None, row[DOWN:]):
            stated = {float(number) for number in re.findall(r"[\d.]+", cell.split("<br>")[0])}
            if stated != {apply_rule(cell, Case("single").letters(until)) for until in (0, 3)}:
                complaints.append(f"{row[0]}: the seconds contradict the rule: {cell}")
    return complaints


def output_of(command: list[str]) -> list[str]:
    """Runs a program that starts servers, and returns the lines that it prints."""
    with tempfile.TemporaryDirectory() as folder:  # for the files that the servers leave behind
        return subprocess.check_output(command, env={**os.environ, "TMPDIR": folder}, text=True,
                                       timeout=180).splitlines()


def measure(program: str, case: Case, outage: str) -> dict[str, tuple[float, str]]:
    """Returns the seconds and the ending of each call."""
    settings = {"retry_for": case.retry_for, "command_timeout": case.timeout}
    parameters = "&".join(f"{name}={round(seconds * 1000)}ms"
                          for name, seconds in settings.items() if seconds is not None)
    times = [str(round(seconds * 1000)) for seconds in (case.lease, case.limit)]
    output = output_of([program, case.servers, outage, parameters, *times])
    lines = (line.split(" ", 2) for line in output)
    return {call: (float(seconds), ending) for call, seconds, ending in lines}


def check_case(rows: list[list[str]], program: str, case: Case, outage: str) -> list[str]:
    """Prints the measured seconds, and returns a complaint for each call that defies the page."""
    measured = measure(program, case, outage)
    print(f"{outage}, {case}\n   ",
          ", ".join(f"{call} {seconds:.1f}" for call, (seconds, _) in sorted(measured.items())))
    fails_immediately = case.servers == "borrowed" and outage == "down"
    complaints = []
    for row in rows:
        cell = row[case.column(outage)]
        if not cell:
            continue
        expected = 0 if fails_immediately else apply_rule(cell, case.letters())
        ending = ENDINGS[row[1]].format("connection_failed" if outage == "down" else "timed_out")
        for call in CALLS[row[0]]:
            seconds, actual_ending = measured[call]
            if not -NOISE <= seconds - expected <= LATE + NOISE or actual_ending != ending:
                complaints.append(f"{call}, {outage}, {case}: the page says {expected:g} s, "
                                  f"{ending}; measured {seconds} s, {actual_ending}")
    return complaints


def main(page: str, program: str) -> int:
    rows = read_table(Path(page), "## When Redis is unreachable")
    complaints = check_defaults(rows)
    if [row[0] for row in rows] != list(CALLS):
        sys.exit("The rows of the table are not those of CALLS.")
    with ThreadPoolExecutor(8) as pool:
        checks = [pool.submit(check_case, rows, program, case, outage)
                  for case in CASES for outage in ("frozen", "down")]
    for check in checks:
        complaints += check.result()
    print("\n".join(complaints) or "The page agrees with all measurements.")
    return 1 if complaints else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
