"""Tests the repetition of rounds, without a cluster."""

from types import SimpleNamespace

import pytest

from harness.faults import FaultMissed, repeat_until_met


class Rounds:
    """Each round meets the next of the given faults, and takes a minute on a simulated clock."""

    def __init__(self, monkeypatch, *met):
        self.met, self.asked = iter(met), []
        monkeypatch.setattr("harness.faults.time", SimpleNamespace(monotonic=lambda: 60 * len(self.asked)))

    def run(self, unmet):
        self.asked.append(unmet)
        return next(self.met)


def test_rounds_repeat_only_unmet_faults(monkeypatch):
    rounds = Rounds(monkeypatch, ["kill"], [], ["split"])
    repeat_until_met(["kill", "split"], rounds.run)
    assert rounds.asked == [["kill", "split"], ["split"], ["split"]]


def test_unmet_faults_fail_at_the_deadline(monkeypatch):
    monkeypatch.setenv("LOADTESTS_ANY_SPEED", "1")
    rounds = Rounds(monkeypatch, ["kill"], [], [], ["split"])
    with pytest.raises(FaultMissed, match="by round 3: split$"):
        repeat_until_met(["kill", "split"], rounds.run, seconds=100)


def test_slow_machines_get_a_second_round(monkeypatch):
    rounds = Rounds(monkeypatch, [], ["kill"])
    repeat_until_met(["kill"], rounds.run, seconds=1)
    assert len(rounds.asked) == 2


def test_wrong_results_are_never_repeated():
    def run_round(unmet):
        yield from unmet
        raise AssertionError("a write is lost")

    with pytest.raises(AssertionError, match="^a write is lost$"):
        repeat_until_met(["kill"], run_round, seconds=1)
