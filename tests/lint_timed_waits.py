#!/usr/bin/env python3
"""Refuses timed waits that may go by the wall clock.

Usage: lint_timed_waits.py <C++ file>...    with paths from the root of the project

Some builds of the standard library time a wait by the wall clock, even if they are given a steady
time. If that clock is set back, the wait lasts too long.
"""
import pathlib
import re
import sys

# A condition variable takes a guard and then a time. std::future takes only a time, and the
# library's own classes take a time and then a Cancellation.
WAIT_WITH_GUARD = (r'(\.|->)\s*wait_(for|until)\s*\(\s*[\w.>*-]+\s*,'
                   r'(?!\s*&?\w*(cancellation|nullptr)\w*\s*\))')
ANY_TIMED_WAIT = '|'.join([
    WAIT_WITH_GUARD,
    r'(\.|->)\s*wait_for\s*\(',
    r'\bstd::condition_variable(_any)?\b',
    r'\b(recursive_|shared_)?timed_mutex\b',
    r'\b(counting|binary)_semaphore\b',
    r'\bthis_thread::sleep_until\b',
    r'\b(pthread|sem|cnd|mtx)_\w*timed\w+',
])
REFUSED_BY_FOLDER = {'include': ANY_TIMED_WAIT, 'tools': ANY_TIMED_WAIT, 'tests': WAIT_WITH_GUARD}
EXEMPT_FILES = {
    'include/redis_lock/detail/base/system_condition.hpp',  # names a monotonic clock
    'tests/conformance/conformance_test.cpp',  # tests std::condition_variable_any with our locks
}
COMMENT_OR_STRING = r'''//.*|/\*[\s\S]*?\*/|'\\?"'|"(\\.|[^"\\\n])*"'''


def findings_in(path):
    """Yields one message for each refused wait in the file."""
    refused = REFUSED_BY_FOLDER.get(path.split('/')[0])
    if not refused or path in EXEMPT_FILES:
        return
    text = pathlib.Path(path).read_text(encoding='utf-8')
    code = re.sub(COMMENT_OR_STRING, lambda found: '\n' * found[0].count('\n'), text)
    for found in re.finditer(refused, code):
        line = code.count('\n', 0, found.start()) + 1
        yield (f'{path}:{line}: "{found[0]}" may wait by the wall clock. '
               'Use detail::ConditionVariable with detail::wait_until(), or detail::sleep_until().')


findings = [finding for path in sys.argv[1:] for finding in findings_in(path)]
for finding in findings:
    print(finding)
sys.exit(bool(findings))
