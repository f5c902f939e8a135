#!/usr/bin/env python3
"""Measures the scan with which a node finds the sizes of its shards for the console.

It fills one node with counters. In each round, one client writes without a scan, and then for as long as a scan takes. It reports the
scan's rate, and the writes' latency as a ratio. The scan's processor time is from one more scan, without writes.
"""

import argparse
import statistics
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from harness import Cluster, Shape, add_programs_option, until
from measure.load import add

# The node keeps a result for one second per this many bytes, and at least for KEPT_SECONDS_MIN.
KEPT_BYTES_PER_SECOND = 2 << 20
KEPT_SECONDS_MIN = 3
SCAN_SECONDS_MAX = 600
MIB = 1 << 20


def scan(cluster: Cluster) -> tuple[float, int, int]:
    """Returns the seconds until all shards are measured anew, and their entities and bytes."""
    began = time.monotonic()

    def sizes() -> list[Any] | None:
        [node] = cluster.view("/console/api/capacity")["nodes"]
        found = [shard["measured"] for shard in node["shards"]]
        return found if all(size and size["secondsAgo"] <= time.monotonic() - began for size in found) else None

    found = until("all shards are measured", sizes, SCAN_SECONDS_MAX)
    return time.monotonic() - began, sum(size["entities"] for size in found), sum(size["bytes"] for size in found)


def latencies(cluster: Cluster, during: Callable[[], object]) -> list[float]:
    """Writes to one counter after another, until `during` returns."""
    is_over, found = threading.Event(), list[float]()

    def write() -> None:
        while not is_over.is_set():
            began = time.monotonic()
            cluster.command("counter", f"{len(found) % 1000:07}", "add", {"by": 1})
            found.append(time.monotonic() - began)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            during()
        finally:
            is_over.set()
        writing.result()
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--entities", type=int, default=300_000, help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    options = parser.parse_args()
    if options.entities < 1000 or options.rounds < 1:
        parser.error("--entities must be at least 1000, and --rounds at least 1")
    with Cluster(Shape(options.programs, nodes=1)) as cluster:
        add(cluster, ((f"{number:07}", "fill") for number in range(options.entities)), 256)
        size = until("a scan finds all entities", lambda: found[2] if (found := scan(cluster))[1] == options.entities else None)
        kept = max(size / KEPT_BYTES_PER_SECOND, KEPT_SECONDS_MIN) + 2
        alone, beside = list[float](), list[float]()
        for _ in range(options.rounds):
            alone += latencies(cluster, lambda: time.sleep(kept))
            beside += latencies(cluster, lambda: scan(cluster))
        time.sleep(kept)
        processor = cluster.nodes[0].processor_seconds()
        seconds, entities, size = scan(cluster)
        processor = cluster.nodes[0].processor_seconds() - processor
    print(f"{entities:,} entities with {size / MIB:.1f} MiB")
    print(f"a scan takes {seconds:.1f} s: {size / MIB / seconds:.1f} MiB/s, with {processor / seconds:.0%} of a core")
    for name, place in (("median", 49), ("p99", 98)):
        before, after = (statistics.quantiles(each, n=100)[place] * 1000 for each in (alone, beside))
        print(f"writes' {name}: {before:.1f} ms without a scan, {after:.1f} ms during one: {after / before:.2f} times")


if __name__ == "__main__":
    main()
