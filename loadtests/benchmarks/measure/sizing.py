#!/usr/bin/env python3
"""Measures the traffic, connections, memory and archive requests of a node in clusters of real processes: idle, and at 100 commands
a second. Also measures the bytes that a gateway gets for one status. Needs `ss` from iproute2.

With --simulator, fails unless traffic and connections are within 20 % of what `berth-simulate --count` finds for the same sizes.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from statistics import mean

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import Command, add
from harness import Cluster, Shape, add_programs_option, metric

SHARDS_PER_NODE = 2
COMMANDS_PER_SECOND = 100
WRITERS = 20
IDLE, LOADED = "idle", f"{COMMANDS_PER_SECOND} commands a second"
# Nodes repeat their pushes, comparisons and uploads every 5 s, and list the archive every 15 s while they are busy.
SECONDS = {IDLE: 10, LOADED: 15}
WARM_UP_SECONDS = 6
STATUSES = 20
DEVIATION_MAX = 0.2


@dataclass
class Figures:
    """Means over the nodes."""

    kilobytes_per_second: float
    connections: float
    memory_mib: float
    cores: float
    archive_requests_per_second: float


def sockets(pids: set[int], counter: str) -> dict[str, int]:
    """A counter of each TCP connection of these processes, by its two addresses. The counters leave out the headers of TCP and IP."""
    lines = subprocess.run(["ss", "-HOtinp", "state", "established"], capture_output=True, text=True, check=True).stdout.splitlines()
    ours = (line for line in lines if (pid := re.search(r"pid=(\d+)", line)) and int(pid[1]) in pids)
    return {" ".join(line.split()[2:4]): int(found[1]) if (found := re.search(rf"\b{counter}:(\d+)", line)) else 0 for line in ours}


def counted(pids: set[int], counter: str, work: Callable[[], object]) -> tuple[int, int, float]:
    """The increase of a counter during `work`, the connections at its end, and the seconds."""
    before, begun = sockets(pids, counter), time.monotonic()
    work()
    after = sockets(pids, counter)
    return sum(value - before.get(ends, 0) for ends, value in after.items()), len(after), time.monotonic() - begun


def measure(cluster: Cluster, seconds: float) -> Figures:
    nodes = cluster.nodes

    def totals() -> tuple[float, float]:
        requests = (metric(node.admin, "berth_node_archive_requests_total") for node in nodes)
        return sum(node.processor_seconds() for node in nodes), sum(requests)

    before = totals()
    sent, connections, lasted = counted({node.pid for node in nodes}, "bytes_acked", lambda: time.sleep(seconds))
    cores, requests = ((end - start) / lasted / len(nodes) for start, end in zip(before, totals(), strict=True))
    return Figures(sent / 1000 / lasted / len(nodes), connections / len(nodes), mean(node.memory_mib() for node in nodes), cores, requests)


def measure_under_load(cluster: Cluster) -> Figures:
    stop = threading.Event()

    def paced(writer: int) -> Iterator[Command]:
        begun, number = time.monotonic(), writer
        while not stop.wait(max(0, begun + number / COMMANDS_PER_SECOND - time.monotonic())):
            yield f"c{number % 1000}", f"key-{number}"
            number += WRITERS

    writers = [threading.Thread(target=add, args=(cluster, paced(writer), 1)) for writer in range(WRITERS)]
    for writer in writers:
        writer.start()
    try:
        time.sleep(WARM_UP_SECONDS)
        figures = measure(cluster, SECONDS[LOADED])
        assert all(writer.is_alive() for writer in writers), "a command has failed"
        return figures
    finally:
        stop.set()
        for writer in writers:
            writer.join()


def status_kilobytes(cluster: Cluster) -> float:
    """What the gateway gets from the nodes for one status, beyond its idle traffic."""
    pids = {cluster.gateway.pid}
    idle, _, idle_seconds = counted(pids, "bytes_received", lambda: time.sleep(5))
    received, _, seconds = counted(pids, "bytes_received", lambda: [cluster.view("/v1/cluster") for _ in range(STATUSES)])
    return (received - idle * seconds / idle_seconds) / STATUSES / 1000


def run(programs: str, nodes: int) -> dict[str, Figures]:
    with tempfile.TemporaryDirectory() as archive:
        cluster = Cluster(Shape(programs, nodes=nodes, shards=SHARDS_PER_NODE * nodes, node_settings={"BERTH_ARCHIVE__URL": archive}))
        for number, node in enumerate(cluster.nodes):
            node.settings["BERTH_ZONE"] = f"zone-{number % 3 + 1}"
        with cluster:
            time.sleep(WARM_UP_SECONDS)
            idle, status = measure(cluster, SECONDS[IDLE]), status_kilobytes(cluster)
            phases = {IDLE: idle, LOADED: measure_under_load(cluster)}
    print(f"{nodes} nodes: one status takes {status:.1f} kB")
    for name, it in phases.items():
        print(
            f"{nodes} nodes, {name}: each sends {it.kilobytes_per_second:.1f} kB/s, and has {it.connections:.1f} connections, "
            f"{it.memory_mib:.0f} MiB and {it.cores:.3f} cores"
        )
    # An idle archive slows down only after minutes.
    print(f"{nodes} nodes, {LOADED}: each makes {phases[LOADED].archive_requests_per_second:.2f} archive requests a second", flush=True)
    return phases


def agrees(simulator: str, nodes: int, phases: dict[str, Figures]) -> bool:
    words = [simulator, "--count", f"{nodes}:{SHARDS_PER_NODE * nodes}"]
    table, deviations = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True).stdout, []
    for name, real in phases.items():
        found = re.search(rf"^\| {name} for .*? connections \| (\d+) .*?^\| \| all \| ([\d.]+) kB/s", table, re.DOTALL | re.MULTILINE)
        assert found, f"the simulator's table lacks the phase {name}:\n{table}"
        for what, measured, simulated in (("connections", real.connections, found[1]), ("kB/s", real.kilobytes_per_second, found[2])):
            deviations.append(measured / float(simulated) - 1)
            print(f"{nodes} nodes, {name}: {measured:.1f} {what} measured, {simulated} simulated, {deviations[-1]:+.0%}")
    return all(abs(deviation) <= DEVIATION_MAX for deviation in deviations)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 12], help="the sizes of the clusters (default: 3 12)")
    parser.add_argument("--simulator", type=os.path.abspath, metavar="PROGRAM", help="the path of berth-simulate")
    options = parser.parse_args()
    results = [(nodes, run(options.programs, nodes)) for nodes in options.nodes]
    if options.simulator and False in [agrees(options.simulator, nodes, phases) for nodes, phases in results]:
        sys.exit(f"the simulation is off by more than {DEVIATION_MAX:.0%}")


if __name__ == "__main__":
    main()
