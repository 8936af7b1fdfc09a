#!/usr/bin/env python3
"""Checks which results of the trials make run.py fail, with scripted trials."""
import argparse
import contextlib
import io
import subprocess
import sys
import threading
import time
import unittest
import unittest.mock

sys.dont_write_bytecode = True
import run  # noqa: E402

END = 'this machine was up to 0 ms late\n'


def search_of(kind='short', minutes=10, at_once=1):
    return run.Search(argparse.Namespace(program='trial', kind=kind, minutes=minutes, at_once=at_once, share=1, sanitized=[]))


def outcome(*outputs, first_status=0, build='trial', **options):
    """Runs a search of one trial, whose runs print `outputs` in turn, and then no more faults.
    Returns whether the search passes, and what it prints."""
    rest, statuses = iter(outputs), iter([first_status])
    with unittest.mock.patch('tables.plan', return_value=[dict(run.USUAL)]), unittest.mock.patch(
            'subprocess.run', lambda words, **_: subprocess.CompletedProcess(words, next(statuses, 0), next(rest, END), '')), \
            unittest.mock.patch('run.Search.build_for', return_value=build), contextlib.redirect_stdout(io.StringIO()) as printed:
        return search_of(**options).search(seed=1), printed.getvalue()


def passes(*outputs, **options):
    return outcome(*outputs, **options)[0]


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

    def test_fails_for_a_fault_that_does_not_recur_only_if_it_is_long(self):
        self.assertTrue(passes(kind='long'))
        for times in 1, 2:
            for kind in 'short', 'long':
                with self.subTest(times=times, kind=kind):
                    has_passed, printed = outcome(*[fault('key left')] * times, kind=kind)
                    self.assertIn('once:  key left: text\n      trial seed=10000', printed)
                    self.assertEqual(has_passed, kind == 'short')

    def test_prints_a_fault_that_only_the_repetition_shows(self):
        self.assertIn('once:  key left: text', outcome(fault('late end'), fault('key left'))[1])

    def test_prints_the_faults_that_it_ignores_under_a_sanitizer(self):
        has_passed, printed = outcome(fault('key left'), build='asan', kind='long')
        self.assertIn('ignored:  key left: text\n      asan seed=10000', printed)
        self.assertTrue(has_passed)
        self.assertFalse(passes(fault('two holders'), build='asan'))

    def test_prints_the_faults_that_a_trial_excuses(self):
        has_passed, printed = outcome(f'EXCUSED lost: text\n{END}', kind='long')
        self.assertIn('ignored:  lost: text\n      trial seed=10000', printed)
        self.assertTrue(has_passed)

    def test_runs_one_trial_with_1500_waits_for_each_cpu_also_in_a_reduction(self):
        running, counts = set(), []

        def trial(words, **_):
            if 'many=1500' in words:
                running.add(threading.get_ident())
                counts.append(len(running))
                time.sleep(0.02)
                running.remove(threading.get_ident())
            return subprocess.CompletedProcess(words, 0, END, '')
        with unittest.mock.patch('os.cpu_count', return_value=1), unittest.mock.patch('subprocess.run', trial):
            search_of(at_once=14).reduce('lost', dict(run.USUAL, wait='asio', many='1500', far='20', rival='behind'), 1, 'trial')
        self.assertEqual(max(counts), 1)


unittest.main(buffer=True)
