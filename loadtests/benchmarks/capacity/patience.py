"""Scenarios in which commands wait, although the cluster is not overloaded. None may be refused, or fail in another way."""

import time
from dataclasses import replace

from benchmarks.capacity.bench import CALM_SECONDS, Bench
from benchmarks.capacity.cgroups import CORES_MIN
from benchmarks.capacity.load import Load
from benchmarks.capacity.rig import SYNC_SECONDS, Rig
from chaos.distance import Regions

WAITING_CLIENTS, WAITING_RATE = 128, 400
BURST_SECONDS = 2
SLOW_SYNC_SECONDS = 0.25
ROUND_TRIP_MS = 300


def waiting(bench: Bench) -> None:
    """128 clients wait for their answers from a cluster that serves at most about 400 commands a second."""
    rig, capacity = bench.shared(bench.size.slow_nodes)
    assert rig.setup.node_cores
    time.sleep(CALM_SECONDS)

    # On a fast machine, the clients would otherwise hardly wait.
    rig.limit(rig.nodes, max(CORES_MIN, rig.setup.node_cores * min(1, WAITING_RATE / capacity)))
    with rig.load(gateways=rig.gateways[:2]) as load:
        load.offer(clients=WAITING_CLIENTS)
        time.sleep(bench.seconds(10))
    rig.apply_quotas()
    expect_no_failure(bench, load)


def burst(bench: Bench) -> None:
    """The work of two seconds arrives at once."""
    rig, capacity = bench.shared(bench.size.slow_nodes)
    with rig.load(gateways=rig.gateways[:2]) as load:
        load.offer(burst=round(BURST_SECONDS * capacity))
    expect_no_failure(bench, load)


def slow_disk(bench: Bench) -> None:
    """Half the capacity, while every fsync takes 250 ms."""
    rig, capacity = bench.shared(bench.size.slow_nodes)
    rig.set_sync_seconds(SLOW_SYNC_SECONDS)
    load = offer_half(bench, rig, capacity)
    rig.set_sync_seconds(SYNC_SECONDS)
    expect_no_failure(bench, load, delay_ms=1000 * SLOW_SYNC_SECONDS)


def distance(bench: Bench) -> None:
    """Half the capacity, in three regions with round trips of 300 ms."""
    setup = replace(bench.size.slow_nodes, gateways=2, node_settings={"BERTH_CLUSTER__ROUND_TRIP": f"{ROUND_TRIP_MS}ms"})
    regions = Regions()
    try:
        bench.machine.group("delay", None).adopt(regions.line.pid)
        with bench.cluster(setup, regions=regions) as rig:
            # Over long links, waiting clients would measure the distance instead.
            capacity = bench.capacity(rig, "nodes")
            regions.set_round_trip(ROUND_TRIP_MS / 1000)
            time.sleep(CALM_SECONDS)
            expect_no_failure(bench, offer_half(bench, rig, capacity), delay_ms=ROUND_TRIP_MS)
    finally:
        regions.close()


def offer_half(bench: Bench, rig: Rig, capacity: float) -> Load:
    with rig.load(gateways=rig.gateways[:2]) as load:
        load.offer(rate=capacity / 2)
        time.sleep(bench.seconds(12))
    return load


def expect_no_failure(bench: Bench, load: Load, delay_ms: float = 0) -> None:
    total = load.total()
    print(f"  {len(total.commands)} commands: {total}")
    bench.report.step(commands=len(total.commands), served=total.served, median_ms=total.latency_ms(), failures=total.failures())
    if delay_ms:
        bench.report.require("median latency in ms, which shows that the delay is in force", total.latency_ms(), "at least", delay_ms)
    bench.report.expect("commands that are refused or fail", total.failed, "at most", 0)
