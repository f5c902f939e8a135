#!/usr/bin/env python3
"""Checks that queries and totals cost no more in shards that splits have made than in those of a new cluster.

Fills two clusters of three nodes with the same counters. One is founded with 32 shards, and the other splits from 2 into 32. Then both
answer the same requests in turns. Passes if the answers are equal, and the nodes of the second cluster use at most 1.5 times the
processor time. Needs Linux.
"""

import argparse
import json
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import add, split
from harness import Cluster, Shape, add_programs_option, ask, metric
from harness.speed import missed_target

SHARDS = 32
RATIO_MAX = 1.5
ROUNDS = 5
# Each request, and how often a round sends it.
REQUESTS = {
    "totals": ("/v1/totals/counter?sum=value", 20),
    "a page of 100": ("/v1/entities/counter?where=value:ge:0&limit=100", 100),
}


def new_cluster(programs: str, shards: int) -> Cluster:
    return Cluster(Shape(programs, shards=shards, node_settings={"BERTH_INDEXES": '[{kind="counter", on=["value"]}]'}))


def processor_seconds(cluster: Cluster) -> float:
    return sum(node.processor_seconds() for node in cluster.nodes)


def wait_for_index_rows(cluster: Cluster) -> None:
    """Returns when no replica has moved an index row for five seconds."""
    moved = -1.0
    while moved != (moved := sum(metric(node.admin, "berth_node_backfilled_entities") for node in cluster.nodes)):
        time.sleep(5)


def measure(cluster: Cluster, path: str, times: int) -> tuple[float, object]:
    """Returns the processor time, and the last answer."""
    before = processor_seconds(cluster)
    for _ in range(times):
        status, body, _ = ask(cluster.address, "GET", path)
        if status != 200:
            sys.exit(f"{path} was answered {status}: {body!r}")
    return processor_seconds(cluster) - before, json.loads(body)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--entities", type=int, default=100_000, help="(default: %(default)s)")
    options = parser.parse_args()
    with new_cluster(options.programs, SHARDS) as founded, new_cluster(options.programs, 2) as grown:
        for cluster in (founded, grown):
            add(cluster, ((f"{number:07}", "fill") for number in range(options.entities)), 64)
        split(grown, SHARDS)
        wait_for_index_rows(grown)
        ratios = []
        for name, (path, times) in REQUESTS.items():
            rounds = [(measure(founded, path, times), measure(grown, path, times)) for _ in range(ROUNDS)]
            if any(one[1] != other[1] for one, other in rounds):
                sys.exit(f"the clusters give different answers to {path}")
            millis = [1000 * sum(pair[side][0] for pair in rounds) / (ROUNDS * times) for side in (0, 1)]
            ratios.append(millis[1] / millis[0])
            print(f"{name}: {millis[0]:.1f} ms without splits, {millis[1]:.1f} ms after them: {ratios[-1]:.2f} times", flush=True)
    if max(ratios) > RATIO_MAX:
        missed_target(f"requests cost more than {RATIO_MAX} times as much after splits")


if __name__ == "__main__":
    main()
