#!/usr/bin/env python3
"""Tests the checkers of the feed and the indexes with planted flaws.

    python3 loadtests/chaos/test_feed.py
"""

import os
import sys
import unittest

sys.path[0] = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

from chaos import feed_checks  # noqa: E402


def event(version, kind_of_event, **data):
    return {"version": version, "type": kind_of_event, "time": f"2026-01-01T00:00:0{version}Z", "data": data}


HISTORIES = {
    ("account", "a"): [event(1, "opened"), event(2, "deposited", amountCents=100), event(3, "withdrawn", amountCents=30)],
    ("account", "b"): [event(1, "opened"), event(2, "deposited", amountCents=30)],
    ("account", "never-opened"): [],
    ("transfer", "a"): [event(1, "started", amountCents=30)],
}
FEED = [{"kind": kind, "id": name, **one} for (kind, name), events in HISTORIES.items() for one in events]


def checks(violations):
    return [violation.check for violation in violations]


def found(delivered):
    return checks(feed_checks.check_feed(delivered, HISTORIES))


class Feed(unittest.TestCase):
    def test_entities_may_interleave(self):
        self.assertEqual(found(FEED) + found(sorted(FEED, key=lambda one: one["version"])), [])

    def test_every_lost_event_is_found(self):
        for place in range(len(FEED)):
            self.assertEqual(found(FEED[:place] + FEED[place + 1 :]), ["feed-missing"], place)
        self.assertEqual(found([]), ["feed-missing"] * 3)

    def test_every_repeated_event_is_found(self):
        for one in FEED:
            self.assertEqual(found([*FEED, one]), ["feed-twice"], one)

    def test_swapped_events_are_found(self):
        self.assertEqual(found([FEED[0], FEED[2], FEED[1], *FEED[3:]]), ["feed-order"])

    def test_altered_events_are_found(self):
        for change in ({"data": {"amountCents": 1}}, {"type": "closed"}, {"time": "2026-01-01T00:00:09Z"}, {"principal": "key:x"}):
            self.assertEqual(found([FEED[0], FEED[1] | change, *FEED[2:]]), ["feed-altered"], change)

    def test_events_may_name_a_recovered_history(self):
        self.assertEqual(found([FEED[0], FEED[1] | {"history": "0e7b9dbb"}, *FEED[2:]]), [])

    def test_events_without_a_history_are_found(self):
        for change in ({"version": 4}, {"id": "c"}, {"kind": "cart"}, {"id": "never-opened"}):
            self.assertEqual(found([*FEED, FEED[0] | change]), ["feed-foreign"], change)


class Totals(unittest.TestCase):
    RIGHT = {"key": {}, "count": 2, "sum": {"balanceCents": 100}, "min": {"balanceCents": 30}, "max": {"balanceCents": 70}}

    def test_right_totals_pass(self):
        self.assertEqual(feed_checks.check_totals({"groups": [self.RIGHT]}, HISTORIES), [])

    def test_each_wrong_number_is_found(self):
        wrong = [[self.RIGHT | {name: {"balanceCents": 31}}] for name in ("sum", "min", "max")]
        for groups in (*wrong, [self.RIGHT | {"count": 3}], [], [self.RIGHT, self.RIGHT]):
            self.assertEqual(checks(feed_checks.check_totals({"groups": groups}, HISTORIES)), ["totals"], groups)


def rows(*entities):
    return [{"id": name, "version": version, "fields": {"balanceCents": cents}} for name, version, cents in entities]


class Rows(unittest.TestCase):
    A, B = ("a", 3, 70), ("b", 2, 30)

    def test_right_rows_pass(self):
        self.assertEqual(feed_checks.check_rows(rows(self.B, self.A), HISTORIES), [])

    def test_missing_repeated_foreign_and_unsorted_rows_are_found(self):
        for wrong in ([self.B], [self.B, self.A, ("a", 2, 100)], [("c", 1, 0), self.B, self.A], [self.A, self.B]):
            self.assertEqual(checks(feed_checks.check_ranking(rows(*wrong), ["a", "b"])), ["index"], wrong)

    def test_outdated_rows_are_found(self):
        for outdated in (("a", 2, 100), ("a", 2, 70), ("a", 3, 100)):
            self.assertEqual(checks(feed_checks.check_rows(rows(self.B, outdated), HISTORIES)), ["index"], outdated)


if __name__ == "__main__":
    unittest.main()
