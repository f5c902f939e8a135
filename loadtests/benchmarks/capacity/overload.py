"""Scenarios that offer more than the nodes or a gateway can serve."""

import contextlib
import time
from collections.abc import Iterator, Sequence

from benchmarks.capacity import outcomes
from benchmarks.capacity.bench import CALM_SECONDS, Bench
from benchmarks.capacity.cgroups import PERIOD_MICROS
from benchmarks.capacity.load import Load
from benchmarks.capacity.meter import measure, print_findings
from benchmarks.capacity.outcomes import NO_ANSWER, OK, REFUSED, TIMED_OUT
from benchmarks.capacity.rig import Rig, Setup
from harness import Gateway, ask

RETRIES = 3
# A slight overload needs this long until requests wait in vain, and the refusals have drained the queue.
ONSET_SECONDS = 25
RECOVERY_SECONDS_MAX = 10
GROWTH_SECONDS_MAX = 60
# An overload has ended once all commands of this many seconds have succeeded, and half of them within the default latency_target.
ENDED_SECONDS, ENDED_MEDIAN_MS = 4, 500


def nodes(bench: Bench) -> None:
    """Nodes get 1.5 times their capacity, through two gateways and through four."""
    report, goodputs = bench.report, []
    for count in (2, 4):
        rig, capacity = bench.shared(bench.size.slow_nodes, measures_anew=True)
        with audited_load(bench, rig, rig.gateways[:count]) as load:
            load.offer(rate=1.5 * capacity)
            time.sleep(ONSET_SECONDS)
            measured = measure(rig, load, bench.seconds(10))
            print(f"  {1.5 * capacity:.0f}/s through {count} gateways: {measured}")
            report.step(gateways=count, capacity=capacity, findings=print_findings(rig, "nodes"), **measured.figures())

        window, through = measured.window, f"through {count} gateways"
        goodputs.append(window.served / capacity)
        report.require(f"served ÷ offered {through}, which shows the overload", goodputs[-1] / 1.5, "below", 0.95)
        report.expect(f"served ÷ capacity {through}", goodputs[-1], "above", 0.85)
        report.expect(f"median success in ms {through}", window.latency_ms(), "below", 1000)
        report.expect(f"median 429 in ms {through}", window.latency_ms(status=REFUSED), "below", 100)
        report.expect(f"share with 504 or no answer {through}", window.share(TIMED_OUT, NO_ANSWER), "below", 0.01)
    report.ratio("served ÷ capacity, with nodes at 1.5 times theirs", min(goodputs), 0.9)


def gateway(bench: Bench) -> None:
    """A gateway gets twice its capacity, over up to 6,000 connections."""
    rig, capacity = bench.shared(bench.size.slow_gateway, measures_anew=True)
    probes: list[tuple[int, float]] = []

    def probe_readiness(seconds: float) -> None:
        end = time.monotonic() + seconds
        while (start := time.monotonic()) < end:
            probes.append((ask(rig.gateway.admin, "GET", "/readyz").status, time.monotonic() - start))
            time.sleep(0.5)

    with audited_load(bench, rig) as load:
        load.offer(rate=2 * capacity)
        probe_readiness(bench.seconds(15))
        measured = measure(rig, load, bench.seconds(10), probe_readiness)
        connections = max(command.connections for command in load.commands())
        print(f"  {2 * capacity:.0f}/s over {connections} connections: {measured}")
        bench.report.step(capacity=capacity, connections=connections, findings=print_findings(rig, "gateways"), **measured.figures())

    bench.report.require("served ÷ offered, which shows the overload", measured.window.served / (2 * capacity), "below", 0.95)
    bench.report.expect("probes of /readyz that fail", sum(status != OK for status, _ in probes), "at most", 0)
    bench.report.expect("slowest /readyz in seconds", max(seconds for _, seconds in probes), "at most", 2)
    bench.report.ratio("served ÷ capacity, with a gateway at twice its own", measured.window.served / capacity, 0.6)


def node_curve(bench: Bench) -> None:
    """Served against offered load, with the nodes as the limit."""
    curve(bench, bench.size.slow_nodes)


def gateway_curve(bench: Bench) -> None:
    """Served against offered load, with a gateway as the limit."""
    curve(bench, bench.size.slow_gateway)


def recovery(bench: Bench) -> None:
    """Clients that retry offer five times the capacity, and then half of it again."""
    rig, capacity = bench.shared(bench.size.slow_nodes)
    owners = rig.owners()
    with audited_load(bench, rig, retries=RETRIES) as load:
        load.offer(rate=capacity / 2)
        before = load.watch(bench.seconds(5))
        print(f"  before: {before}")

        load.offer(rate=5 * capacity)
        print(f"  at {5 * capacity:.0f}/s: {measure(rig, load, bench.seconds(10))}")
        findings = print_findings(rig, "nodes")

        load.offer(rate=capacity / 2)
        start, watched = time.monotonic(), RECOVERY_SECONDS_MAX + ENDED_SECONDS
        time.sleep(watched + 0.1)

    # A command may also wait for the next period of a quota.
    normal_ms = 2 * (before.latency_ms() or 0) + PERIOD_MICROS / 1000
    seconds = outcomes.seconds_until_normal(load.commands(), start, start + watched + 0.01, normal_ms)
    print(f"  finally: {outcomes.arrived_between(load.commands(), start + RECOVERY_SECONDS_MAX, start + watched)}")
    bench.report.step(capacity=capacity, normal_ms=normal_ms, seconds=seconds, findings=findings)
    bench.report.expect(f"seconds until nothing is retried, and the median is {normal_ms:.0f} ms", seconds, "at most", RECOVERY_SECONDS_MAX)
    bench.report.expect("shards whose owner or term has changed", len(rig.owners().items() - owners.items()), "at most", 0)


def growth(bench: Bench) -> None:
    """Three nodes get 1.3 times their capacity, and three more join them."""
    rig, capacity = bench.shared(bench.size.slow_nodes, measures_anew=True)
    with audited_load(bench, rig) as load:
        load.offer(rate=1.3 * capacity)
        time.sleep(bench.seconds(5))
        before = measure(rig, load, bench.seconds(4))
        print(f"  {1.3 * capacity:.0f}/s on three nodes: {before}")
        findings = print_findings(rig, "nodes")

        for _ in range(3):
            rig.add_node()
        rig.apply_quotas()
        rig.start_all()
        start, seconds = time.monotonic(), None
        while seconds is None and time.monotonic() < start + GROWTH_SECONDS_MAX:
            last = load.watch(ENDED_SECONDS)
            if last.is_served_within(ENDED_MEDIAN_MS) and rig.is_placed():
                seconds = round(time.monotonic() - start - ENDED_SECONDS)
        print(f"  on six nodes, which own {sorted(rig.owned().values())} shards: {last}")

    since = outcomes.ended_between(load.commands(), start, time.monotonic())
    print(f"  since the nodes were started: {since}")
    report = bench.report
    report.step(capacity=capacity, seconds=seconds, failures=since.failures(), findings=findings)
    report.require("served ÷ offered before, which shows the overload", before.window.served / (1.3 * capacity), "below", 0.95)
    report.expect("seconds until the overload has ended", seconds, "at most", GROWTH_SECONDS_MAX)
    report.expect("admitted commands that fail", since.failed - since.count(REFUSED), "at most", 0)
    bench.discard_shared()


def curve(bench: Bench, setup: Setup) -> None:
    """The load only rises, so each step warms up the next."""
    rig, capacity = bench.shared(setup, measures_anew=True)
    with rig.load(gateways=rig.gateways[:2]) as load:
        for factor in bench.size.curve:
            load.offer(rate=factor * capacity)
            time.sleep(bench.seconds(5 if factor > 1 else 1))
            measured = measure(rig, load, bench.seconds(5))
            print(f"  {factor:g} times the capacity: {measured}")
            bench.report.step(capacity=capacity, offered=factor * capacity, **measured.figures())


@contextlib.contextmanager
def audited_load(bench: Bench, rig: Rig, gateways: Sequence[Gateway] | None = None, retries: int = 0) -> Iterator[Load]:
    """A load on new entities, whose counters are finally compared with the answers."""
    prefix = rig.machine.unique("audited")
    with rig.load(rig.paths(prefix), gateways, retries) as load:
        yield load

    time.sleep(CALM_SECONDS)
    lost, surplus = outcomes.audit(load.commands(), rig.counters(prefix))
    bench.report.require("acknowledged writes that are lost", lost, "at most", 0)
    bench.report.require("writes that are applied twice, or despite a refusal", surplus, "at most", 0)
