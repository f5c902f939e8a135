#!/usr/bin/env python3
"""Tests the choice of rows and the verdicts of `gray`, without a cluster.

python3 loadtests/chaos/test_gray.py
"""

import os
import sys
import unittest
from dataclasses import replace

sys.path[0] = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

from chaos import gray_rows  # noqa: E402
from chaos.gray_rows import EXCEPTIONS, Harm  # noqa: E402
from chaos.scene import ROWS  # noqa: E402

# Remove a name here when it leaves the list. Never add one.
EXCEPTED_SO_FAR = {"flapping-link", "lossy-link", "messy-link", "slow-link", "slow-disk", "stutter", "crash-loop"}
HEALED = {"blocked-port", "little-time", "one-link", "gateway-from-owner", "endless-decision", "stack-overflow"}
HEALED |= gray_rows.JUDGED_BY_RESULTS
KILLED = Harm(0.5, 0, 50, {"node-silent"})


def failed(name="node-alone", **changes):
    return [check for check, _ in gray_rows.excesses(name, replace(KILLED, **changes), KILLED)]


class Gray(unittest.TestCase):
    def test_exceptions_only_shrink(self):
        self.assertEqual(set(EXCEPTIONS), EXCEPTED_SO_FAR)
        self.assertFalse(HEALED & set(EXCEPTIONS))

    def test_lists_name_compared_rows(self):
        compared = {row.name for row in gray_rows.compared()}
        listed = [HEALED, EXCEPTIONS, gray_rows.CAUSES, gray_rows.PULSES, gray_rows.PASSING, gray_rows.ALSO]
        self.assertLessEqual(set().union(*listed), compared)
        self.assertLessEqual(gray_rows.OF_SEVERAL, set(ROWS) - compared)

    def test_harm_beyond_each_margin_fails(self):
        self.assertEqual(failed(failed_percent=1.5, unfinished_percent=1, p99_ms=200), [])
        self.assertEqual(failed(failed_percent=1.6), ["worse"])
        self.assertEqual(failed("narrow-link", failed_percent=1.1), ["worse"])
        self.assertEqual(failed(unfinished_percent=1.1), ["worse"])
        self.assertEqual(failed(p99_ms=201), ["too-slow"])

    def test_findings_must_name_the_cause(self):
        self.assertEqual(failed("blocked-port"), ["unnamed"])
        self.assertEqual(failed("one-link", findings={"link-broken"}), [])
        self.assertEqual(failed("one-link", findings={"link-broken", "node-gives-way"}), ["gave-way"])


if __name__ == "__main__":
    unittest.main()
