"""Builds and runs the test programs of the planted copy."""

import contextlib
import json
import os
import re
import signal
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from plant import PROJECT, SITE_LIMIT

WORK = PROJECT / 'build/mistakes'
COPY = WORK / 'copy'
SWITCHES = 'tests/mistakes/switches.hpp'
FLAGS = ['-std=c++23', '-w', '-include', str(COPY / SWITCHES)]
PART_TIMEOUT = 600  # seconds, as in tests/CMakeLists.txt


class Test(NamedTuple):
    program: str
    name: str  # empty for a Catch2 program, which runs as a whole
    seconds: float = 0  # the duration without a mistake; 0 if it was not recorded
    sites: list[int] = []  # the sites that make a difference in this test

    def __str__(self) -> str:
        program = Path(self.program)
        return f'{program.parent.name}.{self.name or program.name}'


@dataclass
class Part:
    """A share of a test program, as CTest runs it in the stage `quick`."""

    name: str
    program: str
    variables: dict[str, str]

    def is_googletest(self) -> bool:
        return 'GTEST_SHARD_INDEX' in self.variables


@dataclass
class Failure:
    test: Test
    passed: list[Test]  # the tests of the same batch that ran before
    output: str


def run_tool(*command: str, copy: Path = COPY) -> None:
    if subprocess.run(command, cwd=copy).returncode != 0:
        raise SystemExit(f'Failed in {copy}: {" ".join(command)}')


def check_syntax(copy: Path) -> None:
    run_tool('g++', '-std=c++23', '-fsyntax-only', '-DREDIS_LOCK_SEPARATE_COMPILATION', '-Iinclude',
             '-w', '-include', str(PROJECT / SWITCHES), '-xc++', 'include/redis_lock/src.hpp',
             copy=copy)


def build(compilers: int) -> list[Part]:
    """Builds the stage `quick`, and returns its parts."""
    run_tool('cmake', '--preset=gcc', '--log-level=ERROR', '-DREDIS_LOCK_TEST_OPTIMISED=OFF',
             '-DCMAKE_CXX_FLAGS=' + subprocess.list2cmdline(FLAGS))
    run_tool('cmake', '--build', 'build/gcc', '--target=redis_lock_quick_tests', f'-j{compilers}')
    listing = subprocess.check_output(
        ['ctest', '-C', 'Parts', '-L', '^quick$', '--show-only=json-v1'], cwd=COPY / 'build/gcc')
    parts = []
    for test in json.loads(listing)['tests']:
        properties = {each['name']: each['value'] for each in test['properties']}
        variables = dict(each.split('=', 1) for each in properties.get('ENVIRONMENT', []))
        parts.append(Part(test['name'], test['command'][0], variables))
    return parts


def execute(command: list[str], variables: dict[str, str], timeout: float) -> tuple[int, str]:
    """Returns a program's status and output. The status is negative after a crash or a hang."""
    # A test that crashes leaves its servers and folders behind. So each program gets a process
    # group and a temporary folder of its own.
    with (tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
          tempfile.TemporaryFile() as output):
        child = subprocess.Popen(
            command, cwd=Path(command[0]).parent, env={**os.environ, **variables, 'TMPDIR': folder},
            process_group=0, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(timeout)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        status = child.wait()
        output.seek(0)
        return status, output.read().decode(errors='replace')


def list_tests(part: Part) -> list[Test]:
    """Returns all tests of the part's program, without running them."""
    if not part.is_googletest():
        return [Test(part.program, '')]
    output = subprocess.check_output([part.program, '--gtest_list_tests']).decode(errors='replace')
    return [Test(part.program, suite + name)
            for suite, lines in re.findall(r'^(\S+\.)(?: .*)?\n((?:  .*\n)+)', output, re.M)
            for name in re.findall(r'^  (\S+)', lines, re.M)]


def record(part: Part) -> list[Test]:
    """Returns the part's tests with their sites. Runs the part only once for each build."""
    saved = WORK / f'{part.name}.json'
    if saved.exists() and saved.stat().st_mtime > os.path.getmtime(part.program):
        return [Test(*fields) for fields in json.loads(saved.read_text())]
    with tempfile.NamedTemporaryFile() as flags:
        flags.truncate(SITE_LIMIT)
        began = time.monotonic()
        status, output = execute([part.program], {**part.variables, 'MISTAKE_RECORD': flags.name},
                                 PART_TIMEOUT)
        reached = [site for site, flag in enumerate(flags.read()) if flag]
    log = saved.with_suffix('.log')
    log.write_text(output)
    if status < 0:
        raise SystemExit(f'{part.name} crashes or hangs without a mistake: see {log}')
    if status > 0:
        print(f'warning: {part.name} fails without a mistake: see {log}', flush=True)
    if part.is_googletest():
        tests = [Test(part.program, name, int(ms) / 1000, list(map(int, sites.split())))
                 for name, ms, sites in re.findall(r'^REACHED (\S+) (\d+)(.*)', output, re.M)]
    else:
        tests = [Test(part.program, '', time.monotonic() - began, reached)]
    saved.write_text(json.dumps(tests))
    return tests


def first_failure(batch: list[Test], variables: dict[str, str], patience: float) -> Failure | None:
    """Runs tests of one program, and stops at the first failed expectation, crash or hang."""
    by_name = {test.name: test for test in batch}
    options = ['--gtest_break_on_failure', '--gtest_filter=' + ':'.join(by_name)]
    status, output = execute([batch[0].program, *(options if batch[0].name else ['--abort'])],
                             variables, patience + 3 * sum(test.seconds for test in batch))
    if status == 0:
        return None
    begun = [by_name[name] for name in re.findall(r'\[ RUN +\] (\S+)', output) if name in by_name]
    return Failure(begun[-1] if begun else batch[0], begun[:-1], output)
