#!/usr/bin/env python3
"""Measures what comparing replicas and taking erased data off the disks cost in write rate and p99, as ratios in one run.

Fills the stores of three nodes, and then writes to counters as fast as they answer: first without erasures, then with an erasure
every second until each node has copied its store, and then during a comparison as well. A node rests a hundred times as long as it has
copied, which no short run can wait for. So the last line weights the measured phases: it takes the nodes to copy at different times, and
the comparison never to rest. Ratios are to the erasures between copies, because an erasure has a cost without any background work: it
makes the store write the changes that it holds for that shard.

Takes under five minutes. Needs Linux, an idle machine, and seven times the store's size on the disk.
"""

import argparse
import itertools
import random
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import Command, add
from harness import Client, Cluster, Shape, add_programs_option, metric, until

PLAIN, ERASING, COPYING, COMPARING = "no erasures", "erasures, between copies", "erasures, during a copy", "erasures and comparison"
COMPARISON = "/v1/cluster/comparison"
COUNTERS = 10_000
DOCUMENT_BYTES = 30_000
FILL_SECONDS_MAX = 90
# A node looks once a minute whether a copy is due.
COPY_SECONDS_MAX = 130
# The share of the time in which one of three nodes copies.
COPYING_SHARE = 3 / 101
LOOK_SECONDS = 0.05


@dataclass
class Phase:
    seconds: float = 0
    latencies: list[float] = field(default_factory=list)


class Run:
    """Writes in one thread, and books each answer to the phase that the other thread has last seen."""

    def __init__(self, cluster: Cluster, documents: int) -> None:
        self.cluster, self.documents, self.erased = cluster, documents, 0
        self.phases: dict[str, Phase] = defaultdict(Phase)
        self.current, self.is_over = Phase(), False
        self.sent: dict[Command, float] = {}

    def commands(self) -> Iterator[Command]:
        draw = random.Random(1)
        for number in itertools.takewhile(lambda _: not self.is_over, itertools.count()):
            command = str(draw.randrange(COUNTERS)), f"load-{number}"
            self.sent[command] = time.monotonic()
            yield command

    def answered(self, command: Command, _: bytes) -> None:
        self.current.latencies.append(time.monotonic() - self.sent.pop(command))

    def observe(self, name: str, seconds: float, is_done: Callable[[], bool] = lambda: False) -> None:
        began = next_second = time.monotonic()
        while (now := time.monotonic()) < began + seconds:
            is_copying = any(Path(node.data, "next.store.redb").exists() for node in self.cluster.nodes)
            self.current = self.phases[COPYING if is_copying else name]
            if now >= next_second:
                if now > began + 1 and is_done():
                    return
                next_second += 1
                if name != PLAIN:
                    self.cluster.delete("document", str(self.erased % self.documents), erase=True)
                    self.erased += 1
            time.sleep(LOOK_SECONDS)
            self.current.seconds += time.monotonic() - now

    def all_phases(self, seconds: float) -> None:
        nodes, admin = self.cluster.nodes, Client(self.cluster.nodes[0].admin)

        def copies() -> list[int]:
            return [node.log().count("a copy has replaced the store's file") for node in nodes]

        def have_copied() -> bool:
            return all(now > then for now, then in zip(copies(), before, strict=True))

        # The counters are created and loaded first.
        time.sleep(seconds / 3)
        self.observe(PLAIN, seconds)
        before = copies()
        self.observe(ERASING, COPY_SECONDS_MAX, lambda: have_copied() and self.phases[ERASING].seconds >= seconds)
        print("Every node has copied its store." if have_copied() else f"Not every node has copied its store in {COPY_SECONDS_MAX} s.")
        status, answer = admin.call("POST", COMPARISON)
        assert status < 300, f"no comparison begins: {answer}"
        self.observe(COMPARING, seconds, lambda: not admin.get(COMPARISON)["running"])


def fill(cluster: Cluster, store_bytes: int) -> int:
    """Returns the number of documents."""
    store, body = Path(cluster.nodes[0].data, "store.redb"), {"value": random.Random(1).randbytes(DOCUMENT_BYTES // 2).hex()}
    count, deadline = 0, time.monotonic() + FILL_SECONDS_MAX
    with ThreadPoolExecutor(16) as pool:
        while max(store.stat().st_blocks * 512, count * DOCUMENT_BYTES) < store_bytes:
            assert time.monotonic() < deadline, f"the stores are not filled in {FILL_SECONDS_MAX} s; choose fewer --megabytes"
            list(pool.map(lambda number: cluster.command("document", str(number), "put", body), range(count, count + 128)))
            count += 128
    until("the documents are stored", lambda: not any(metric(node.admin, "berth_node_store_queued_bytes") for node in cluster.nodes))
    print(f"Each store has {count} documents in {store.stat().st_blocks * 512 / 1e6:.0f} MB.")
    return count


def rate_and_p99(*shares: tuple[Phase, float]) -> tuple[float, float]:
    """The figures of a run that spends these shares of its time in these phases."""
    weighted = sorted((latency, share / phase.seconds) for phase, share in shares for latency in phase.latencies)
    rates = list(itertools.accumulate(weight for _, weight in weighted))
    return rates[-1], next(latency for (latency, _), rate in zip(weighted, rates, strict=True) if rate >= 0.99 * rates[-1])


def report(phases: dict[str, Phase]) -> None:
    names = (PLAIN, ERASING, COPYING, COMPARING)
    if missing := [name for name in names if not phases[name].latencies]:
        sys.exit(f"no write was answered in the phases {missing}")
    rows = {f"{name} ({phases[name].seconds:.1f} s)": rate_and_p99((phases[name], 1)) for name in names}
    rows["weighted; the target is within 5 %"] = rate_and_p99((phases[COPYING], COPYING_SHARE), (phases[COMPARING], 1 - COPYING_SHARE))
    base_rate, base_p99 = rate_and_p99((phases[ERASING], 1))
    print(f"{'phase':40}{'writes/s':>10}{'ratio':>8}{'p99, ms':>10}{'ratio':>8}")
    for name, (rate, p99) in rows.items():
        print(f"{name:40}{rate:10.0f}{rate / base_rate:8.3f}{p99 * 1000:10.1f}{p99 / base_p99:8.3f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--megabytes", type=int, default=1000, help="the size of each store (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=27, help="the length of a phase (default: %(default)s)")
    parser.add_argument("--connections", type=int, default=64, help="writes at a time (default: %(default)s)")
    options = parser.parse_args()
    if options.megabytes < 5 or options.seconds <= 0 or options.connections < 1:
        parser.error("--megabytes must be at least 5, and the other numbers positive")
    with Cluster(Shape(options.programs)) as cluster, ThreadPoolExecutor(1) as pool:
        run = Run(cluster, fill(cluster, options.megabytes * 1_000_000))
        load = pool.submit(add, cluster, run.commands(), options.connections, run.answered)
        try:
            run.all_phases(options.seconds)
        finally:
            run.current, run.is_over = Phase(), True
        load.result()
    report(run.phases)


if __name__ == "__main__":
    main()
