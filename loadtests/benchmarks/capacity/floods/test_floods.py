"""Tests that the table of floods covers the public API, and how a row is judged. Needs neither Go nor a cluster."""

from dataclasses import replace

import pytest

from benchmarks.capacity.floods import figures, summary
from benchmarks.capacity.floods.figures import Figures
from benchmarks.capacity.floods.operations import mistakes, public_operations
from benchmarks.capacity.floods.request import batch, command, read
from benchmarks.capacity.floods.rows import EXEMPTIONS, ROWS, Exemption
from benchmarks.capacity.outcomes import NOT_SENT, OK, REFUSED, TIMED_OUT, Command, Window
from benchmarks.capacity.report import Report

HEALTHY = Figures(
    capacity=100, sent=200, served=90, goodput=0.9, quiet_share=1, unknown_share=0, owner_changes=0, node_mib=100, gateway_mib=100
)


def record(status, number=0, line=0):
    return Command(0, 1, number, line, status, attempts=1, unknown_attempts=int(status == TIMED_OUT), connections=0)


def test_operations_have_rows_or_reasons():
    found = mistakes(public_operations(), ROWS, EXEMPTIONS)
    assert not found, "\n".join(["correct ROWS or EXEMPTIONS in loadtests/benchmarks/capacity/floods/rows.py:", *found])


def test_operations_need_both_forms():
    found = mistakes({"rest readBatch"}, {"read-batches": ROWS["read-batches"]}, [])
    assert found == ["rest readBatch (cheap) has neither a row nor a reason"]


def test_outdated_reasons_are_reported():
    exemptions = [Exemption(("cheap", "expensive"), ["rest readBatch"], "Some reason."), Exemption(("cheap",), ["rest gone"], "Another.")]
    assert mistakes({"rest readBatch"}, {"read-batches": ROWS["read-batches"]}, exemptions) == [
        "rest readBatch (expensive) has both a row and a reason",
        "rest gone (cheap) is not in the public API",
    ]


def test_batches_count_their_served_share():
    window = Window([record(OK), record(REFUSED), record(NOT_SENT, number=1), record(NOT_SENT, number=1)], seconds=1)
    assert figures.served_rates(window, [batch([read("counter/a")] * 2)]) == [0.5]
    assert figures.sent_rate(window) == 1


def test_capacity_includes_accepting_the_work():
    # Accepting takes 10 ms, and the work 40 ms.
    assert figures.sustained_rate(accepted=60, finished=10, drained=25) == pytest.approx(20)
    assert figures.sustained_rate(accepted=10, finished=10, drained=0) == 10


def test_cheap_requests_hide_no_starvation():
    assert figures.goodput([50, 50], capacity=100) == 1
    assert figures.goodput([100, 0], capacity=100) == 0.5


def test_unknown_outcomes_count_only_sent_commands():
    window = Window([record(OK), record(TIMED_OUT), record(NOT_SENT), *[record(TIMED_OUT, line=1)] * 2], seconds=1)
    assert figures.unknown_share(figures.sent_commands(window, [command("counter/a/add", {}), read("counter/a")])) == 0.5


@pytest.mark.parametrize(
    ("change", "verdict"),
    [
        ({}, "passes"),
        ({"goodput": 0.49}, "**fails**"),
        ({"owner_changes": 1}, "**fails**"),
        ({"probe_seconds": 11}, "**fails**"),
        ({"sent": 180}, "**fails**"),
        ({"goodput": 0.5}, "misses a target"),
        ({"quiet_share": 0.98}, "misses a target"),
        ({"unknown_share": 0.01}, "misses a target"),
        ({"node_mib": 2000}, "misses a target"),
        ({"gateway_mib": 2000}, "misses a target"),
        ({"served": 200}, "misses a target"),
    ],
)
def test_collapses_and_weak_floods_fail(tmp_path, monkeypatch, change, verdict):
    monkeypatch.delenv("LOADTESTS_ANY_SPEED", raising=False)
    report, measured = Report(tmp_path / "results.json", {}), replace(HEALTHY, **change)
    report.begin("pages")
    measured.judge(report)

    assert report.summarize() == (verdict != "**fails**")
    assert summary.results({"pages": measured}, report.checks).endswith(f"| {verdict} |\n")
