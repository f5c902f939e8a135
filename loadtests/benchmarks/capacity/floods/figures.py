"""Computes a row's figures from the generator's records, and judges them. Touches no cluster."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

from benchmarks.capacity.floods.request import Request
from benchmarks.capacity.outcomes import NOT_SENT, OK, Command, Window
from benchmarks.capacity.report import Report

FLOOD_FACTOR = 2

# shared/manual/operate/sizing.md gives these for the default settings: caches and buffers, the program, held changes, and two workers.
NODE_MIB_MAX = 656 + 300 + 64 + 2 * 96
# No setting states a gateway's memory, so this is its limit in the chart.
GATEWAY_MIB_MAX = 1024


@dataclass(frozen=True)
class Figures:
    """Rates are in requests per second."""

    capacity: float
    sent: float
    served: float
    goodput: float
    quiet_share: float | None
    unknown_share: float | None
    owner_changes: int
    node_mib: float
    gateway_mib: float
    probe_seconds: float | None = None  # only beside messages, timers and calls

    def judge(self, report: Report) -> None:
        report.require("share of the flood that was sent", self.sent / (FLOOD_FACTOR * self.capacity), "at least", 0.95)
        report.require("served ÷ capacity, against a collapse", self.goodput, "at least", 0.5)
        report.require("changes of owner", self.owner_changes, "at most", 0)
        if self.probe_seconds is not None:
            report.require("seconds for a quiet kind's messages, timers and calls", self.probe_seconds, "at most", 10)

        report.aim("served ÷ capacity", self.goodput, "at least", 0.8)
        report.aim("share of the quiet caller's requests that succeed", self.quiet_share, "at least", 0.99)
        report.aim("share of the commands with an unknown outcome", self.unknown_share, "below", 0.01)
        report.aim("peak memory of a node in MiB", self.node_mib, "at most", NODE_MIB_MAX)
        report.aim("peak memory of the gateway in MiB", self.gateway_mib, "at most", GATEWAY_MIB_MAX)
        report.aim("served ÷ offered, which shows the overload", self.served / (FLOOD_FACTOR * self.capacity), "below", 0.95)


def served_rates(window: Window, requests: Sequence[Request]) -> list[float]:
    """The rate of each request. One that is partly served counts with that share of its items."""
    items = Counter(record.path for record in window.commands if record.status == OK)
    return [items[line] / request.items / window.seconds for line, request in enumerate(requests)]


def sent_rate(window: Window) -> float:
    return len({record.number for record in window.commands if record.status != NOT_SENT}) / window.seconds


def sustained_rate(accepted: float, finished: float, drained: float) -> float:
    """The rate at which requests can be both accepted and finished, if their work goes on after the answer.

    Waiting clients get more accepted than finished, and take time from the work. Without them, the backlog drains faster than any lasting
    load could be served. The difference tells the cost of accepting a request.
    """
    if min(accepted, drained) <= finished:
        return finished
    seconds_to_accept = (1 - finished / drained) / accepted
    return 1 / (seconds_to_accept + 1 / drained)


def goodput(rates: Sequence[float], capacity: float) -> float:
    """Served ÷ capacity. No request counts beyond its part of the capacity, so the cheaper ones cannot make up for others that starve."""
    return fmean(min(1, rate * len(rates) / capacity) for rate in rates)


def sent_commands(window: Window, requests: Sequence[Request]) -> list[Command]:
    return [record for record in window.commands if requests[record.path].is_command and record.status != NOT_SENT]


def unknown_share(commands: Sequence[Command]) -> float | None:
    return fmean(record.unknown_attempts for record in commands) if commands else None
