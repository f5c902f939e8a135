#!/usr/bin/env python3
"""Tests the checkers of transfers and timers with planted flaws.

    python3 loadtests/chaos/test_messages.py
"""

import os
import sys
import unittest

sys.path[0] = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

from chaos import timers, transfers  # noqa: E402


def found(phase, payer, payee, acknowledged=True, to="b"):
    """Checks a transfer of 10 cents, after which the two balances have changed by so much."""
    balances = {"a": transfers.PAID_IN_CENTS + payer, "b": transfers.PAID_IN_CENTS + payee}
    made = [transfers.Transfer("t", "a", to, 10, acknowledged, phase)]
    return {violation.check for violation in transfers.check(made, balances)}


class Money(unittest.TestCase):
    def test_right_balances_pass(self):
        self.assertEqual(found("completed", -10, 10) | found("refused", 0, 0), set())

    def test_lost_and_repeated_effects_are_found(self):
        for changes in ((-10, 0), (0, 10), (-20, 10), (-10, 20), (-20, 20), (0, 0)):
            self.assertEqual(found("completed", *changes), {"money"}, changes)
        self.assertEqual(found("refused", -10, 0), {"money"})
        self.assertEqual(found("completed", -10, 0, to="nobody"), {"money"})

    def test_transfers_must_end(self):
        self.assertEqual(found("depositing", -10, 0), {"pending"})

    def test_money_may_be_under_way_while_a_transfer_is_pending(self):
        for changes in ((0, 0), (-10, 0), (-10, 10)):
            self.assertEqual(found("withdrawing", *changes), {"pending"})
        self.assertEqual(found("withdrawing", -20, 0), {"pending", "money"})

    def test_acknowledged_transfers_must_exist(self):
        self.assertEqual(found(None, 0, 0), {"pending", "lost"})
        self.assertEqual(found(None, 0, 0, acknowledged=False), {"pending"})


class Timers(unittest.TestCase):
    def test_only_one_ring_in_time_passes(self):
        rang = {"type": "rang", "data": {"rangAt": "1970-01-01T00:00:05.000000Z"}}
        self.assertIsNone(timers.check(1, 5, [rang]))
        self.assertEqual(timers.check(1, 5.000001, [rang]).check, "early")
        self.assertEqual(timers.check(1, 5, []).check, "lost")
        self.assertEqual(timers.check(1, 5, [rang, rang]).check, "twice")


if __name__ == "__main__":
    unittest.main()
