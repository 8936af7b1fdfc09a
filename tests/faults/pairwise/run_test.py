#!/usr/bin/env python3
"""Checks which results of the trials make run.py fail, with scripted trials."""
import argparse
import subprocess
import sys
import unittest
import unittest.mock

sys.dont_write_bytecode = True
import run  # noqa: E402

END = 'this machine was up to 0 ms late\n'


def passes(*outputs, minutes=10, first_status=0):
    """Runs a search of one trial, whose runs print `outputs` in turn, and then no more faults."""
    rest, statuses = iter(outputs), iter([first_status])
    options = argparse.Namespace(program='trial', kind='short', minutes=minutes, at_once=1, share=1, sanitized=[])
    with unittest.mock.patch('tables.plan', return_value=[dict(run.USUAL)]), unittest.mock.patch(
            'subprocess.run', lambda words, **_: subprocess.CompletedProcess(words, next(statuses, 0), next(rest, END), '')):
        return run.Search(options).search(seed=1)


def fault(kind):
    return f'FAULT {kind}: text\n{END}'


class Search(unittest.TestCase):
    def test_forgives_a_delay_only_if_it_does_not_recur(self):
        self.assertTrue(passes(fault('late end')))
        self.assertFalse(passes(*[fault('late end')] * 3))

    def test_fails_the_first_time_for_what_a_busy_machine_cannot_cause(self):
        for kind in 'two holders', 'crash', 'sanitizer':
            self.assertFalse(passes(fault(kind)))

    def test_fails_the_first_time_if_the_supervisor_crashes(self):
        self.assertFalse(passes('', first_status=-11))

    def test_fails_for_such_a_fault_in_a_repetition(self):
        self.assertFalse(passes(fault('late end'), fault('two holders')))
        self.assertFalse(passes(fault('late end'), fault('late end'), fault('crash')))

    def test_fails_if_a_trial_is_left_out(self):
        self.assertFalse(passes(minutes=0))


unittest.main(buffer=True)
