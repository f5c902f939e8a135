#!/usr/bin/env python3
"""Checks that a split pauses a shard briefly, however many entities it has.

Fills three nodes with counters, and splits their 6 shards into 12 and 24. Further rounds repeat that on a copy of the same data.
Meanwhile, one client for each of the 24 shards writes every 20 ms. The pause of a split is the longest time between two answers to
any client of that shard, so it is up to 20 ms too high. All this is done with a tenth of the entities too.

Passes if no request fails, the pause is at most 300 ms at p99, and the median pause of each doubling is at most 1.5 times that with
a tenth of the entities.
"""

import argparse
import asyncio
import contextlib
import itertools
import os
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import add, split
from chaos import clients, wire
from chaos.trial import percentile
from harness import Cluster, Shape, Stuck, add_programs_option, ask, metric
from harness.speed import missed_target

FOUNDED, COUNTS = 6, (12, 24)
PAUSE_MILLIS_MAX = 300
RATIO_MAX = 1.5
WRITE_INTERVAL_SECONDS = 0.02
# Clients write for this long before and after each doubling.
MARGIN_SECONDS = 0.5
METRIC = "berth_node_split_pause_seconds"
BUCKET = re.compile(METRIC + r'_bucket\{.*\ble="(?P<bound>[^"]+)".*\} (?P<pauses>\d+)')


@dataclass
class Pauses:
    """The measurements for one number of entities."""

    # Number of shards after a doubling → the milliseconds of each of its splits, as clients saw them.
    seen: dict[int, list[float]] = field(default_factory=lambda: defaultdict(list))
    # The nodes' histogram: upper bound in seconds → pauses up to that bound.
    buckets: Counter[float] = field(default_factory=Counter)
    seconds: float = 0

    def all_seen(self) -> list[float]:
        return [pause for pauses in self.seen.values() for pause in pauses]

    def add_metrics(self, cluster: Cluster) -> None:
        for node in cluster.nodes:
            for line in ask(node.admin, "GET", "/metrics").body.decode().splitlines():
                if bucket := BUCKET.fullmatch(line):
                    self.buckets[float(bucket["bound"])] += int(bucket["pauses"])
            self.seconds += metric(node.admin, f"{METRIC}_sum")

    def report(self, entities: int) -> None:
        seen, attempts = self.all_seen(), self.buckets[float("inf")]
        if not attempts:
            sys.exit(f"the nodes have counted no pause in {METRIC}")
        bound = min(bound for bound, pauses in self.buckets.items() if pauses >= 0.99 * attempts)
        print(f"{entities:,} entities:")
        print(f"  clients: p50 {percentile(seen, 50):.0f}, p99 {percentile(seen, 99):.0f}, max {max(seen):.0f} ms, in {len(seen)} splits")
        print(f"  nodes:   mean {1000 * self.seconds / attempts:.0f}, p99 at most {1000 * bound:.0f} ms, in {attempts} pauses", flush=True)


def find_counters(options: argparse.Namespace) -> dict[int, str]:
    """Returns the id of a counter for each of the final shards, from the session tokens of an empty cluster that has split."""
    counters: dict[int, str] = {}
    with Cluster(Shape(options.programs, shards=FOUNDED)) as cluster:
        split(cluster, COUNTS[-1])
        for name in (f"probe-{number}" for number in range(100 * COUNTS[-1])):
            status, body, headers = ask(cluster.address, "POST", f"/v1/entities/counter/{name}/add", {"by": 1})
            if status != 200:
                raise Stuck(f"a write after the splits was answered {status}: {body!r}")
            counters.setdefault(clients.read_token(headers["berth-session"])[1], name)
            if len(counters) == COUNTS[-1]:
                return counters
        raise Stuck(f"the writes have reached only the shards {sorted(counters)}")


async def keep_writing(pool: wire.Pool, counter: str, is_over: Callable[[], bool]) -> list[float]:
    """Returns the time of each answer."""
    times = []
    while not is_over():
        answer = await pool.request("POST", f"/v1/entities/counter/{counter}/add", {"by": 1})
        if answer.status != 200:
            raise Stuck(f"a write during the splits was answered {answer.status}: {answer.raw.decode()}")
        times.append(time.monotonic())
        await asyncio.sleep(WRITE_INTERVAL_SECONDS)
    return times


async def double(cluster: Cluster, count: int, counters: dict[int, str]) -> list[float]:
    """Doubles the shards to `count`, and returns the pause of each split in milliseconds."""

    async def split_with_margins() -> None:
        await asyncio.sleep(MARGIN_SECONDS)
        await asyncio.to_thread(split, cluster, count)
        await asyncio.sleep(MARGIN_SECONDS)

    splitting = asyncio.create_task(split_with_margins())
    with contextlib.closing(wire.Pool(*cluster.address)) as pool:
        answers = await asyncio.gather(*(keep_writing(pool, counter, splitting.done) for counter in counters.values()))
    await splitting
    pauses = [0.0] * (count // 2)
    for shard, times in zip(counters, answers, strict=True):
        parent = shard % len(pauses)
        pauses[parent] = max(pauses[parent], *(1000 * (later - earlier) for earlier, later in itertools.pairwise(times)))
    return pauses


def copy_disks(cluster: Cluster, source: str, target: str) -> None:
    """Replaces the nodes' folders in `target`. The copies are synced, so that writing them back does not slow a measurement."""
    os.makedirs(target, exist_ok=True)
    for node in cluster.nodes:
        shutil.rmtree(f"{target}/{node.name}", ignore_errors=True)
        subprocess.run(["cp", "-a", f"{source}/{node.name}", target], check=True)
        subprocess.run(["sync", *Path(target, node.name).rglob("*")], check=True)


def fill(cluster: Cluster, entities: int, saved: str) -> None:
    """Writes the entities, and copies the nodes' folders to `saved`."""
    began = time.monotonic()
    add(cluster, ((f"{number:07}", "fill") for number in range(entities)), 256)
    print(f"{entities:,} entities were written in {time.monotonic() - began:.0f} s", flush=True)
    # Frozen and not killed, so that the first round finds the entities in memory.
    for node in cluster.nodes:
        node.pause()
    copy_disks(cluster, cluster.place, f"{saved}.partial")
    os.rename(f"{saved}.partial", saved)
    for node in cluster.nodes:
        node.resume()


def measure(options: argparse.Namespace, entities: int, counters: dict[int, str]) -> Pauses:
    pauses = Pauses()
    with Cluster(Shape(options.programs, shards=FOUNDED)) as cluster:
        saved = f"{options.data or cluster.place}/saved-{entities}"
        is_kept = os.path.isdir(saved)
        if not is_kept:
            fill(cluster, entities, saved)
        for number in range(1, options.rounds + 1):
            if number > 1 or is_kept:
                cluster.kill_all()
                copy_disks(cluster, saved, cluster.place)
                cluster.start()
            for counter in counters.values():
                cluster.command("counter", counter, "add", {"by": 1})
            cluster.start()
            for count in COUNTS:
                seen = asyncio.run(double(cluster, count, counters))
                pauses.seen[count] += seen
                print(f"  round {number}, to {count} shards: {' '.join(f'{pause:.0f}' for pause in seen)} ms", flush=True)
            pauses.add_metrics(cluster)
    pauses.report(entities)
    return pauses


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--entities", type=int, default=1_000_000, help="the larger number (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=6, help="each has 18 splits (default: %(default)s)")
    parser.add_argument("--data", help="folder that keeps the filled disks for later runs")
    options = parser.parse_args()
    if options.entities < 10 or options.rounds < 1:
        parser.error("--entities must be at least 10, and --rounds at least 1")
    try:
        counters = find_counters(options)
        few, many = (measure(options, entities, counters) for entities in (options.entities // 10, options.entities))
    except (Stuck, OSError) as error:
        sys.exit(str(error))
    ratios = [statistics.median(many.seen[count]) / statistics.median(few.seen[count]) for count in COUNTS]
    for count, ratio in zip(COUNTS, ratios, strict=True):
        print(f"to {count} shards: with ten times the entities, the median pause is {ratio:.2f} times as long")
    slow, slower = (percentile(pauses.all_seen(), 99) for pauses in (few, many))
    print(f"at p99, the pause is {slower / slow:.2f} times as long")
    if max(slow, slower) > PAUSE_MILLIS_MAX:
        missed_target(f"the pause at p99 is above {PAUSE_MILLIS_MAX} ms")
    if max(ratios) > RATIO_MAX:
        missed_target(f"a median pause grows more than {RATIO_MAX} times")


if __name__ == "__main__":
    main()
