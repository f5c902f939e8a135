"""Runs one row on a new cluster: creates its data, measures its capacity, and floods it."""

import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from benchmarks.capacity.bench import Bench
from benchmarks.capacity.floods import background, data, figures
from benchmarks.capacity.floods.figures import FLOOD_FACTOR, Figures
from benchmarks.capacity.floods.operations import PROTO, operation_of
from benchmarks.capacity.floods.request import Request
from benchmarks.capacity.floods.rows import QUIET_CALLER, Row
from benchmarks.capacity.load import Load
from benchmarks.capacity.meter import FINDINGS, measure_usage, print_findings
from benchmarks.capacity.outcomes import OK, arrived_between, ended_between
from benchmarks.capacity.rig import Rig
from harness import metric, until

QUIET_REQUESTS_PER_SECOND = 30
WARM_UP_SECONDS = 1
CAPACITY_SETTLING_SECONDS, CAPACITY_SECONDS = 1, 3
# At twice the capacity, a queue that nothing bounds needs ten seconds until its oldest request has reached the deadline.
FLOOD_SETTLING_SECONDS, FLOOD_SECONDS = 10, 8


@dataclass(frozen=True)
class Span:
    start: float
    end: float
    served: list[float]  # per second, for each of the row's requests
    accepted: float  # requests per second, whether their work is finished or not


class Flood:
    def __init__(self, bench: Bench, rig: Rig, row: Row, generator: Path) -> None:
        self.bench, self.rig, self.row, self.generator = bench, rig, row, generator
        self._values: dict[str, Any] = {}

    def run(self) -> Figures:
        self._create_data()
        with self._load(self.row.requests) as load, self._load(QUIET_CALLER) as quiet:
            quiet.offer(rate=QUIET_REQUESTS_PER_SECOND)
            terms_before = self._terms_led()
            self._warm_up(load)
            capacity = self._capacity(load)
            assert capacity, "the cluster serves nothing"

            start = time.monotonic()
            load.offer(rate=FLOOD_FACTOR * capacity)
            time.sleep(self.bench.seconds(FLOOD_SETTLING_SECONDS))
            span = self._measure(f"flood of {FLOOD_FACTOR * capacity:.0f}/s", load, FLOOD_SECONDS)
            probe_seconds = background.probe_seconds(self.rig) if self.row.count_finished else None
            # A backlog is named only while it lasts.
            named = set(print_findings(self.rig)) & {self.row.finding} if self.row.finding else set()
            load.offer()

        # A lost owner counts only once its shard has the next one.
        self.rig.limit(self.rig.processes, None)
        until("all shards have owners", lambda: all(shard["owner"] for shard in self.rig.shards()))
        self.bench.report.require("nodes that have given way", len(self.rig.gave_way()), "at most", 0)
        named = named or set(print_findings(self.rig)) & set(FINDINGS.values())
        self.bench.report.aim("findings that name the overload", len(named), "at least", 1)

        flooded, beside = arrived_between(load.commands(), start, span.end), arrived_between(quiet.commands(), start, span.end)
        commands = figures.sent_commands(flooded, self.row.requests) + figures.sent_commands(beside, QUIET_CALLER)
        print(f"  quiet caller: {beside}\n    {describe(QUIET_CALLER, figures.served_rates(beside, QUIET_CALLER))}")
        return Figures(
            capacity=capacity,
            sent=figures.sent_rate(arrived_between(flooded.commands, span.start, span.end)),
            served=sum(span.served),
            goodput=figures.goodput(span.served, capacity),
            quiet_share=beside.share(OK),
            unknown_share=figures.unknown_share(commands),
            owner_changes=self._terms_led() - terms_before,
            node_mib=max(node.memory_mib("VmHWM") for node in self.rig.nodes),
            gateway_mib=self.rig.gateway.memory_mib("VmHWM"),
            probe_seconds=probe_seconds,
        )

    def _create_data(self) -> None:
        self.rig.limit(self.rig.processes, None)
        for create in (data.quiet_entities, *self.row.needs):
            self._values |= create(self.rig) or {}

    def _warm_up(self, load: Load) -> None:
        """Opens the connections and fills the caches before the quotas apply."""
        load.offer(clients=self.row.clients[0])
        time.sleep(WARM_UP_SECONDS)
        self.rig.apply_quotas()

    def _capacity(self, load: Load) -> float:
        best = max((self._span_with(load, clients) for clients in self.row.clients), key=lambda span: sum(span.served))
        if not self.row.count_finished:
            return sum(best.served)
        return figures.sustained_rate(best.accepted, sum(best.served), drained=sum(self._span_with(load, 0).served))

    def _span_with(self, load: Load, clients: int) -> Span:
        load.offer(clients=clients)
        time.sleep(self.bench.seconds(CAPACITY_SETTLING_SECONDS))
        return self._measure(f"{clients} waiting clients", load, CAPACITY_SECONDS)

    def _measure(self, name: str, load: Load, seconds: float) -> Span:
        requests, count_finished = self.row.requests, self.row.count_finished
        finished_before = count_finished(self.rig) if count_finished else 0
        start = time.monotonic()
        usage = measure_usage(self.rig, self.bench.seconds(seconds))
        finished = count_finished(self.rig) - finished_before if count_finished else None
        end = time.monotonic()

        window = ended_between(load.commands(), start, end)
        if finished is None:
            served = figures.served_rates(window, requests)
        else:
            served = [finished / window.seconds / len(requests)] * len(requests)

        print(f"  {name}, in items: {window}\n    {describe(requests, served)}\n    {usage}")
        self.bench.report.step(name=name, served=served, failures=window.failures(), usage=asdict(usage))
        return Span(start, end, served, sum(figures.served_rates(window, requests)))

    def _load(self, requests: list[Request]) -> Load:
        words = [*self.rig.generators.launcher(), str(self.generator), str(PROTO)]
        folder = Path(self.rig.place, self.rig.machine.unique("load"))
        return Load(words, folder, [request.line(self._values) for request in requests], [self.rig.gateway.public])

    def _terms_led(self) -> int:
        return round(sum(metric(node.admin, "berth_node_terms_led") for node in self.rig.nodes))


def describe(requests: list[Request], rates: list[float]) -> str:
    return ", ".join(f"{operation_of(request)} {rate:.1f}/s" for request, rate in zip(requests, rates, strict=True))
