"""Scenarios in which one node should give way to the others, and similar ones in which none may."""

import time

from benchmarks.capacity.bench import Bench
from benchmarks.capacity.load import Load
from benchmarks.capacity.meter import print_findings
from benchmarks.capacity.outcomes import OK
from benchmarks.capacity.overload import audited_load
from benchmarks.capacity.rig import Rig
from benchmarks.capacity.tenants import entity
from harness import Node, ask, metric, until

# A cause must last ten seconds, at any size of this benchmark. This leaves time to measure it, and to move the shards.
DECIDED_SECONDS = 25
LOAD_SHARE = 0.35
# This leaves a node one millisecond in each period, which is the least that the kernel accepts.
STARVED_SHARE = 0.25
# Each failure of a script with one of these causes earns a penalty.
PENALIZED_CAUSES = ("time", "memory", "crash")


def starved(bench: Bench) -> None:
    """One node gets a quarter of its processor time, at 35 % of the capacity."""
    rig, capacity = bench.shared(bench.size.slow_nodes, measures_anew=True)
    slow = rig.nodes[-1]
    with audited_load(bench, rig) as load:
        load.offer(rate=LOAD_SHARE * capacity)
        starve(rig, [slow], STARVED_SHARE)
        time.sleep(DECIDED_SECONDS + 5)
        window = load.watch(5)
        print(f"  with a starved node: {window}")
        findings, owned = print_findings(rig), rig.owned()

    report = bench.report
    report.step(capacity=capacity, p90_ms=window.latency_ms(0.9), failures=window.failures(), findings=findings)
    report.require("other nodes that have given way", len(set(rig.gave_way()) - {slow}), "at most", 0)
    report.expect("findings that name the cause", findings.count("node-gives-way"), "at least", 1)
    report.expect("findings that blame a link", findings.count("slow-link"), "at most", 0)
    kept = sum(owned[name] for name, node in rig.by_id().items() if node is slow)
    report.expect("shards that the starved node owns", kept, "at most", 0)
    report.expect("share of the commands that fail", window.failed / len(window.commands), "at most", 0.01)
    report.expect("p90 in ms", window.latency_ms(0.9), "below", 500)
    bench.discard_shared()


def all_starved(bench: Bench) -> None:
    """All nodes get half of their processor time, at their former capacity. With less, debug builds would elect nobody."""
    rig, capacity = bench.shared(bench.size.slow_nodes)
    with rig.load() as load:
        starve(rig, rig.nodes, 0.5)
        expect_no_change(bench, rig, load, capacity)
        rig.apply_quotas()


def hot_entity(bench: Bench) -> None:
    """One entity gets 1.5 times the cluster's capacity, beside a light load on all others."""
    rig, capacity = bench.shared(bench.size.slow_nodes)
    with rig.load() as light, rig.load(entity(rig, "hot")) as load:
        light.offer(rate=0.1 * capacity)
        expect_no_change(bench, rig, load, 1.5 * capacity)


def twice(bench: Bench) -> None:
    """The nodes get twice their capacity, for longer than a node takes to give way."""
    rig, capacity = bench.shared(bench.size.slow_nodes)
    with audited_load(bench, rig) as load:
        expect_no_change(bench, rig, load, 2 * capacity)


def starve(rig: Rig, nodes: list[Node], share: float) -> None:
    assert rig.setup.node_cores
    rig.limit(nodes, share * rig.setup.node_cores)


def script_penalties(node: Node) -> float:
    """An overloaded node may answer late."""

    def counts() -> list[float]:
        return [metric(node.admin, "berth_node_script_failures_total", cause=cause) for cause in PENALIZED_CAUSES]

    return sum(until(f"{node.name} shows the failures of its scripts", counts))


def expect_no_change(bench: Bench, rig: Rig, load: Load, rate: float) -> None:
    load.offer(rate=rate)
    window = load.watch(DECIDED_SECONDS)
    print(f"  at {rate:.0f}/s: {window}")
    findings = print_findings(rig)

    report = bench.report
    report.step(offered=rate, failures=window.failures(), findings=findings)
    report.require("served ÷ offered, which shows the overload", window.served / rate, "below", 0.9)
    report.require("nodes that have given way", len(rig.gave_way()), "at most", 0)
    report.require("penalties in force", len(until("they are listed", lambda: rig.view("/v1/penalties"))["penalties"]), "at most", 0)
    report.require("nodes that have logged a penalty", len(rig.penalized()), "at most", 0)
    report.require("penalties of scripts since the start", sum(map(script_penalties, rig.nodes)), "at most", 0)
    unready = sum(ask(gateway.admin, "GET", "/readyz").status != OK for gateway in rig.gateways)
    report.expect("gateways that are not ready", unready, "at most", 0)
    report.expect("findings that blame a link", findings.count("slow-link"), "at most", 0)
