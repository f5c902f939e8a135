"""Scenarios that grow a cluster, and offer the same rate per node at each size. The planner alone decides whether shards split."""

import statistics
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from capacity.bench import Bench
from capacity.load import Load
from capacity.meter import Measurement, measure, measure_usage
from capacity.rig import START_CORES, Rig, Setup
from harness import Stuck, until

RUST_CLIENTS_PER_NODE, SCRIPT_CLIENTS_PER_NODE = 48, 32
SPLIT_AFTER_SECONDS, BALANCE_AFTER_SECONDS = 3, 6
# The planner has decided once it has changed nothing for this long under load.
DECIDED_SECONDS = SPLIT_AFTER_SECONDS + BALANCE_AFTER_SECONDS + 3
PLANNING_SECONDS_MAX = 120
# The default of cluster.balance_cpu_percent, which is scaled down with the quota.
BALANCE_PERCENT = 25


def rust(bench: Bench) -> None:
    """Writes to the counter in Rust on three, six and nine nodes."""
    first, *_, last = sizes = bench.size.rust_nodes
    ratio = median_gain(bench, bench.size.rust, sizes, RUST_CLIENTS_PER_NODE)
    bench.report.expect(f"efficiency of {last} nodes", ratio * first / last, "at least", 0.75)
    if (first, last) == (3, 9):
        bench.report.ratio("writes of nine nodes ÷ three, with the default splits", ratio, 2.3)


def typescript(bench: Bench) -> None:
    """Commands in TypeScript on three and four nodes."""
    ratio = median_gain(bench, bench.size.typescript, (3, 4), SCRIPT_CLIENTS_PER_NODE)
    bench.report.ratio("commands in TypeScript of four nodes ÷ three", ratio, 1.15)


def median_gain(bench: Bench, setup: Setup, sizes: Sequence[int], clients_per_node: int) -> float:
    """The rate that the last size serves, divided by the capacity of the first. Each run has a new cluster.

    Only that capacity comes from waiting clients. They gather at the slowest node and enlarge its batches, so a larger cluster with more
    of them would seem to grow faster than its nodes.
    """
    assert setup.node_cores
    settings = {
        "BERTH_CLUSTER__SPLIT_AFTER": f"{SPLIT_AFTER_SECONDS}s",
        "BERTH_CLUSTER__BALANCE_AFTER": f"{BALANCE_AFTER_SECONDS}s",
        "BERTH_CLUSTER__BALANCE_CPU_PERCENT": str(max(1, round(BALANCE_PERCENT * setup.node_cores))),
    }
    gains = []
    for run in range(1, bench.size.runs + 1):
        with bench.cluster(replace(setup, nodes=sizes[0], node_settings=settings)) as rig:
            capacity = measure_capacity(bench, rig, sizes[0] * clients_per_node)
            rates = [measure_size(bench, rig, run, nodes, nodes * capacity / sizes[0]) for nodes in sizes]
            gains.append(rates[-1] / capacity)
            print(f"  run {run}: {sizes[-1]} nodes serve {gains[-1]:.2f} times as much as {sizes[0]}")
            if run == bench.size.runs:
                measure_machine(bench, rig, sizes[-1] * clients_per_node, rates[-1])
    return statistics.median(gains)


def measure_capacity(bench: Bench, rig: Rig, clients: int) -> float:
    rig.warm_up()
    with rig.load() as load:
        load.offer(clients=clients)
        measured = measure_once_decided(bench, rig, load)
    print(f"  capacity with {clients} waiting clients: {measured}")
    assert measured.window.served, "the cluster serves nothing"
    return measured.window.served


def measure_size(bench: Bench, rig: Rig, run: int, nodes: int, rate: float) -> float:
    grow(rig, nodes)
    rig.warm_up()
    with rig.load() as load:
        load.offer(rate=rate)
        measured = measure_once_decided(bench, rig, load)
    owned = sorted(rig.owned().values())
    print(f"  run {run}, {nodes} nodes that own {owned} shards and get {rate:.0f}/s: {measured}")

    figures: dict[str, Any] = measured.figures()
    if run == 1:
        # The quietest second, because nodes go on writing their stores for a while.
        figures["idling"] = min(statistics.mean(measure_usage(rig, 1).nodes) for _ in range(3))
        print(f"    idling takes {figures['idling']:.0%} of a node's quota")
    bench.report.step(run=run, nodes=nodes, offered=rate, owned=owned, node_cores=rig.setup.node_cores, **figures)
    return measured.window.served


def grow(rig: Rig, nodes: int) -> None:
    """Adds nodes without load and with large quotas, which only saves time."""
    rig.limit(rig.nodes, START_CORES)
    while len(rig.nodes) < nodes:
        rig.add_node()
    rig.start()
    until(f"the shards are placed on {nodes} nodes", rig.is_placed)


def measure_once_decided(bench: Bench, rig: Rig, load: Load) -> Measurement:
    """Measures at the end of the first period in which the planner changes nothing. It needs the load to decide."""
    seconds, deadline = bench.seconds(8), time.monotonic() + PLANNING_SECONDS_MAX
    while time.monotonic() < deadline:
        before = layout(rig)
        time.sleep(DECIDED_SECONDS - seconds if before else 1)
        if before and layout(rig) == before:
            measured = measure(rig, load, seconds)
            if layout(rig) == before:
                return measured
    raise Stuck(f"shards are still moving or splitting after {PLANNING_SECONDS_MAX} s: {rig.view('/v1/cluster')['splits']}")


def layout(rig: Rig) -> object:
    """A value that changes with every plan. None while a plan is being carried out, or the planner is about to split."""
    view = rig.view("/v1/cluster")
    splits = view.get("splits")
    is_at_rest = splits and splits["shards"] == splits["planned"] and not splits["policy"] and rig.is_placed()
    return view["planEpoch"] if is_at_rest else None


def measure_machine(bench: Bench, rig: Rig, clients: int, with_quotas: float) -> None:
    """Lifts all quotas. A capacity near this rate says more about the machine than about the cluster."""
    rig.limit(rig.processes, None)
    with rig.load() as load:
        load.offer(clients=clients)
        time.sleep(bench.seconds(1))
        served = load.watch(bench.seconds(3)).served
    print(f"  the machine's own limit, without quotas: {served:.0f}/s, or {served / max(with_quotas, 1):.1f} times as much")
    bench.report.step(name="machine", served=served)
