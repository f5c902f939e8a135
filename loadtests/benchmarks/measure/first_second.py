#!/usr/bin/env python3
"""Measures the first second after a failover, in which the new owner must load the entities that it has only followed.

Writes to random counters of one shard, and kills its owner. The first second in which the shard serves again is compared with the
last one of the run, when the same two nodes have nearly all counters in memory. Needs Linux, and an idle machine.
"""

import argparse
import itertools
import random
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import Command, add
from harness import Cluster, Shape, add_programs_option

CONNECTIONS = 64
SECONDS_BEFORE, SECONDS_AFTER = 2, 8


def fail_over(cluster: Cluster, entities: int) -> list[tuple[float, float]]:
    """Returns when each command after the kill was sent and answered, in seconds since the kill."""
    owner = cluster.by_id()[cluster.view("/v1/cluster/explain/counter/0")["owner"]]
    chosen, kill_at, is_killed = random.Random(1), time.monotonic() + SECONDS_BEFORE, False
    sent: dict[Command, float] = {}
    times: list[tuple[float, float]] = []

    def commands() -> Iterator[Command]:
        nonlocal is_killed
        for number in itertools.takewhile(lambda _: time.monotonic() < kill_at + SECONDS_AFTER, itertools.count()):
            if not is_killed and time.monotonic() >= kill_at:
                owner.kill()
                is_killed = True
            command = (str(chosen.randrange(entities)), f"load-{number}")
            sent[command] = time.monotonic() - kill_at
            yield command

    add(cluster, commands(), CONNECTIONS, lambda command, _: times.append((sent[command], time.monotonic() - kill_at)))
    return [(began, ended) for began, ended in times if began >= 0]


def describe(name: str, times: list[tuple[float, float]], start: float) -> int:
    """Prints the figures of the commands that were sent in the second from `start`, and returns their number."""
    latencies = [ended - began for began, ended in times if start <= began < start + 1]
    print(f"{name}: {len(latencies)} commands, p99 {statistics.quantiles(latencies, n=100)[-1] * 1000:.0f} ms")
    return len(latencies)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--entities", type=int, default=10_000, help="default: %(default)s")
    options = parser.parse_args()
    if options.entities < 1:
        parser.error("--entities must be at least 1")
    with Cluster(Shape(options.programs, shards=1)) as cluster:
        add(cluster, ((str(number), f"fill-{turn}") for turn in range(3) for number in range(options.entities)), CONNECTIONS)
        times = fail_over(cluster, options.entities)
    resumed = min(ended for _, ended in times)
    print(f"the shard serves again after {resumed:.2f} s")
    first, last = describe("first second", times, resumed), describe("last second", times, SECONDS_AFTER - 1)
    print(f"the first second has {first / last:.2f} times the rate of the last")


if __name__ == "__main__":
    main()
