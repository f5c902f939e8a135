#!/usr/bin/env python3
"""Measures whether the store's one flusher limits the rate of writes, and how long a start takes after a kill at the largest buffer.

Writes to many counters, and reads how long each node's flusher was at work. The commands for each second of that work are the most
that a node can apply, however many cores it has. Then writes on until the nodes hold as many changes in memory as they ever did,
kills them all, and waits until every shard takes a write. Fails if that takes over 10 s. Needs Linux, and an idle machine.
"""

import argparse
import itertools
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import Command, add
from harness import Cluster, Node, Shape, add_programs_option, until
from harness.client import metric
from harness.speed import missed_target

START_SECONDS_MAX = 10
# A flusher that is at work for more of the time makes writers wait.
BUSY_SHARE_MAX = 0.9
CONNECTIONS = 256
# Held changes are written a second after the load has ended, and are durable after four more.
AFTERMATH_SECONDS = 6
MIB = 1 << 20


class Load:
    """Commands to random counters, each with a key of its own."""

    def __init__(self, cluster: Cluster, entities: int) -> None:
        self.cluster, self.entities, self.random = cluster, entities, random.Random(1)
        self.sent, self.queued, self.queued_max = 0, 0.0, 0.0

    def run(self, is_over: Callable[[], bool]) -> None:
        add(self.cluster, self.commands(is_over), CONNECTIONS)

    def commands(self, is_over: Callable[[], bool]) -> Iterator[Command]:
        while not is_over():
            for _ in range(500):
                self.sent += 1
                yield str(self.random.randrange(self.entities)), f"load-{self.sent}"
            self.queued = max(queued_bytes(node) for node in self.cluster.nodes)
            self.queued_max = max(self.queued_max, self.queued)


def queued_bytes(node: Node) -> float:
    return metric(node.admin, "berth_node_store_queued_bytes")


def busy_seconds(node: Node) -> float:
    return metric(node.admin, "berth_node_store_busy_seconds_total")


def written_bytes(cluster: Cluster) -> float:
    """NaN without a block device. The counts of processes can be many times too high, because they have whole folios."""
    device = os.stat(cluster.place).st_dev
    counts = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counts.read_text().split()[6]) * 512 if counts.exists() else float("nan")


def settle(cluster: Cluster) -> None:
    until("all changes are in the stores", lambda: not any(queued_bytes(node) for node in cluster.nodes))
    time.sleep(AFTERMATH_SECONDS)


def measure_flushing(cluster: Cluster, load: Load, seconds: float) -> None:
    def totals() -> list[float]:
        return [sum(map(busy_seconds, cluster.nodes)), written_bytes(cluster), sum(map(Node.processor_seconds, cluster.nodes))]

    before, began = totals(), time.monotonic()
    load.run(lambda: time.monotonic() > began + seconds)
    took = time.monotonic() - began
    settle(cluster)
    busy, written, processor = (after - earlier for after, earlier in zip(totals(), before, strict=True))
    busy /= len(cluster.nodes)
    print(f"{load.sent / took:.0f} commands a second, each {processor / load.sent * 1e6:.0f} µs on the nodes", end=" ")
    print(f"and {written / load.sent:.0f} bytes on their disks")
    verdict = "is" if busy / took > BUSY_SHARE_MAX else "is not"
    print(f"a flusher is at work for {busy / took:.0%} of the time, so it {verdict} the limit; it allows {load.sent / busy:.0f} a second")
    memory = max(node.memory_mib("VmHWM") for node in cluster.nodes)
    print(f"a node has queued {load.queued_max / MIB:.0f} MiB at most, in {memory:.0f} MiB of memory", flush=True)


def measure_start(cluster: Cluster, load: Load, seconds: float) -> float:
    probes: dict[int, str] = {}
    for name in (f"probe-{number}" for number in itertools.count()):
        probes.setdefault(cluster.view(f"/v1/cluster/explain/counter/{name}")["shard"], name)
        if len(probes) == cluster.shape.shards:
            break
    deadline = time.monotonic() + seconds
    load.run(lambda: load.queued >= 0.95 * load.queued_max or time.monotonic() > deadline)
    for node in cluster.nodes:
        node.kill()
    began = time.monotonic()
    cluster.start_all()
    for name in probes.values():
        until("a shard serves", lambda: cluster.send("POST", f"/v1/entities/counter/{name}/add", {"by": 1}).status == 200)
    took = time.monotonic() - began
    print(f"killed with {load.queued / MIB:.0f} MiB queued, all shards serve again after {took:.1f} s")
    return took


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--entities", type=int, default=300_000, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=180, help="of load; default: %(default)s")
    parser.add_argument("--nodes", type=int, default=3, help="which share this machine; default: %(default)s")
    parser.add_argument("--without-holding", action="store_true", help="flush every second, for comparison")
    options = parser.parse_args()
    if min(options.entities, options.seconds, options.nodes) < 1:
        parser.error("--entities, --seconds and --nodes must be at least 1")
    settings = {"BERTH_STORE__FLUSH_INTERVAL": "1s"} if options.without_holding else {}
    with Cluster(Shape(options.programs, nodes=options.nodes, node_settings=settings)) as cluster:
        add(cluster, ((str(number), "fill") for number in range(options.entities)), CONNECTIONS)
        settle(cluster)
        load = Load(cluster, options.entities)
        measure_flushing(cluster, load, options.seconds)
        if measure_start(cluster, load, options.seconds) > START_SECONDS_MAX:
            missed_target(f"that is over {START_SECONDS_MAX} s")


if __name__ == "__main__":
    main()
