"""Compares the table of "How long a call blocks" with what measure_quorum.cpp measures.

Usage: compare_quorum.py <quorum.md> <program>
The bounds come from the page. Exits with status 1 if a call exceeds its bound, or if the seconds
beside a bound are not those of the default settings.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from compare import LATE, NOISE, apply_rule, output_of, read_table

# The calls of measure_quorum.cpp, by the first cell of their row.
CALLS = {
    "`try_lock_for(L)`": ["try_for"],
    "`lock()`, `try_lock()`": ["lock", "try_lock"],
    "`unlock()`": ["unlock"],
    "`extend()`": ["extend"],
    "`owner()`, `locked()`, `reset()`": ["owner"],
}
DEFAULTS = {"R": 5, "C": 1, "L": 0.2}
SETTINGS = [DEFAULTS, {"R": 8, "C": 1, "L": 3}, {"R": 1, "C": 1.5, "L": 0}]
# Callers arrive for longer than any bound, and during the first renewal of the default lease.
OUTAGE_MS = 18_000


def check_case(rows: list[list[str]], program: str, nodes: int, outage: str,
               letters: dict[str, float]) -> list[str]:
    """Prints the measured seconds, and returns a complaint for each call that exceeds its bound."""
    ms = {letter: round(seconds * 1000) for letter, seconds in letters.items()}
    parameters = "retry_for={R}ms&connect_timeout={C}ms&command_timeout={C}ms".format(**ms)
    lines = output_of([program, str(nodes), outage, parameters, str(ms["L"]), str(OUTAGE_MS)])
    case = f"{nodes} nodes, {outage}, {letters}"
    print(f"{case}\n    {', '.join(lines)}")
    measured = dict(line.split() for line in lines)
    return [f"{call}, {case}: the page says {rule}; measured {measured[call]} s"
            for calls, rule, _ in rows for call in CALLS[calls]
            if float(measured[call]) > apply_rule(rule, letters) + LATE + NOISE]


def main(page: str, program: str) -> int:
    rows = read_table(Path(page), "### How long a call blocks")
    if [row[0] for row in rows] != list(CALLS):
        sys.exit("The rows of the table are not those of CALLS.")
    complaints = [f"{calls}: the seconds contradict the rule" for calls, rule, seconds in rows
                  if float(seconds.split()[0]) != apply_rule(rule, DEFAULTS)]
    with ThreadPoolExecutor(6) as pool:
        checks = [pool.submit(check_case, rows, program, nodes, outage, letters)
                  for letters in SETTINGS for nodes in (3, 5)
                  for outage in ("down", "frozen", "disconnected")]
    for check in checks:
        complaints += check.result()
    print("\n".join(complaints) or "No call has exceeded its bound.")
    return 1 if complaints else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
