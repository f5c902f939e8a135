"""Scenarios that grow a cluster, and offer the same rate per node at each size. The planner alone decides whether shards split."""

import statistics
import time
from collections import defaultdict
from dataclasses import replace
from typing import Any, NamedTuple

from benchmarks.capacity.bench import Bench
from benchmarks.capacity.load import Load
from benchmarks.capacity.meter import Measurement, measure, measure_usage
from benchmarks.capacity.rig import START_CORES, Rig, Setup
from harness import Stuck, until

RUST_CLIENTS_PER_NODE, SCRIPT_CLIENTS_PER_NODE = 48, 32
SPLIT_AFTER_SECONDS = 3
# Only waits differ from the defaults. A node that is away must not be replaced during its measurement.
SETTINGS = {"BERTH_CLUSTER__SPLIT_AFTER": f"{SPLIT_AFTER_SECONDS}s", "BERTH_CLUSTER__REPLACE_AFTER": "10min"}
# The planner has decided once it has changed nothing for this long.
DECIDED_SECONDS = 2 * SPLIT_AFTER_SECONDS
PLANNING_SECONDS_MAX = 180
# Time for the gateway's windows to follow a new rate or new owners.
ADAPTING_SECONDS = 5


class Stage(NamedTuple):
    nodes: int
    away: int = 0

    def __str__(self) -> str:
        return f"{self.nodes} nodes" + (f" with {self.away} away" if self.away else "")


# Against the capacity of three nodes.
RUST_TARGETS = {Stage(9): 2.3}
SCRIPT_TARGETS = {Stage(4): 1.25, Stage(6): 1.8, Stage(6, away=1): 1.3}


def rust(bench: Bench) -> None:
    """Writes to the counter in Rust, while three nodes grow to four, six and nine. One of the six is away for a while."""
    gains = median_gains(bench, bench.size.rust, RUST_CLIENTS_PER_NODE)
    first, *_, last = bench.size.scaling_nodes
    bench.report.expect(f"efficiency of {last} nodes", gains[Stage(last)] * first / last, "at least", 0.75)
    judge(bench, "writes in Rust", gains, RUST_TARGETS)


def typescript(bench: Bench) -> None:
    """The same with a costly command in TypeScript."""
    judge(bench, "commands in TypeScript", median_gains(bench, bench.size.typescript, SCRIPT_CLIENTS_PER_NODE), SCRIPT_TARGETS)


def judge(bench: Bench, what: str, gains: dict[Stage, float], targets: dict[Stage, float]) -> None:
    for stage, gain in gains.items():
        if stage in targets:
            bench.report.ratio(f"{what} of {stage} ÷ three", gain, targets[stage])
        else:
            print(f"  {what} of {stage} ÷ three: {gain:.2f}")


def median_gains(bench: Bench, setup: Setup, clients_per_node: int) -> dict[Stage, float]:
    """The rate that each stage serves, divided by the capacity of the first. Each run grows a new cluster through all stages.

    Only that capacity comes from waiting clients. They gather at the slowest node and enlarge its batches, so a larger cluster with more
    of them would seem to grow faster than its nodes.
    """
    sizes = bench.size.scaling_nodes
    gains: dict[Stage, list[float]] = defaultdict(list)
    for run in range(1, bench.size.runs + 1):
        with bench.cluster(replace(setup, nodes=sizes[0], node_settings=SETTINGS)) as rig:
            capacity = measure_capacity(bench, rig, sizes[0] * clients_per_node)
            for nodes in sizes:
                served = measure_size(bench, rig, run, nodes, nodes * capacity / sizes[0])
                gains[Stage(nodes)].append(served / capacity)
                if nodes == bench.size.absence_nodes:
                    gains[Stage(nodes, away=1)].append(measure_absence(bench, rig, run, (nodes - 1) * capacity / sizes[0]) / capacity)

            print(f"  run {run}: " + ", ".join(f"{of_runs[-1]:.2f} for {stage}" for stage, of_runs in gains.items()))
            if run == bench.size.runs:
                measure_machine(bench, rig, sizes[-1] * clients_per_node, served)
    return {stage: statistics.median(of_runs) for stage, of_runs in gains.items()}


def measure_capacity(bench: Bench, rig: Rig, clients: int) -> float:
    rig.warm_up()
    with rig.load() as load:
        load.offer(clients=clients)
        measured = measure_once_adapted(bench, rig, load)
    print(f"  capacity with {clients} waiting clients: {measured}")
    assert measured.window.served, "the cluster serves nothing"
    return measured.window.served


def measure_size(bench: Bench, rig: Rig, run: int, nodes: int, rate: float) -> float:
    grow(rig, nodes)
    rig.warm_up()
    with rig.load() as load:
        load.offer(rate=rate)
        measured = measure_once_adapted(bench, rig, load)
    owned = sorted(rig.owned().values())
    print(f"  run {run}, {nodes} nodes that own {owned} shards and get {rate:.0f}/s: {measured}")

    figures: dict[str, Any] = measured.figures()
    if run == 1:
        # The quietest second, because nodes go on writing their stores for a while.
        figures["idling"] = min(statistics.mean(measure_usage(rig, 1).nodes) for _ in range(3))
        print(f"    idling takes {figures['idling']:.0%} of a node's quota")
    bench.report.step(run=run, nodes=nodes, offered=rate, owned=owned, node_cores=rig.setup.node_cores, **figures)
    return measured.window.served


def measure_absence(bench: Bench, rig: Rig, run: int, rate: float) -> float:
    """Kills a node that owns the most shards, measures the others, and starts it again."""
    before = rig.owned()
    rig.by_id()[max(before, key=before.__getitem__)].kill()
    until("the other nodes own all shards", lambda: sum(rig.owned().values()) == sum(before.values()))
    with rig.load() as load:
        load.offer(rate=rate)
        measured = measure_once_adapted(bench, rig, load)

    owned = sorted(rig.owned().values())
    print(f"  run {run}, one node away, while the others own {owned} shards and get {rate:.0f}/s: {measured}")
    bench.report.step(name="one away", run=run, nodes=len(rig.nodes), rate=rate, owned=owned, **measured.figures())
    grow(rig, len(rig.nodes))
    return measured.window.served


def grow(rig: Rig, nodes: int) -> None:
    """Adds nodes, and waits for their splits and moves. That happens without load and with large quotas, which only saves time."""
    rig.limit(rig.nodes, START_CORES)
    while len(rig.nodes) < nodes:
        rig.add_node()
    rig.start()

    deadline, last, since = time.monotonic() + PLANNING_SECONDS_MAX, None, 0.0
    while (now := time.monotonic()) < deadline:
        if (current := layout(rig)) is None or current != last:
            last, since = current, now
        elif now - since >= DECIDED_SECONDS:
            return
        time.sleep(0.5)
    raise Stuck(f"shards are still moving or splitting after {PLANNING_SECONDS_MAX} s: {rig.view('/v1/cluster')['splits']}")


def measure_once_adapted(bench: Bench, rig: Rig, load: Load) -> Measurement:
    time.sleep(bench.seconds(ADAPTING_SECONDS))
    return measure(rig, load, bench.seconds(8))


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
