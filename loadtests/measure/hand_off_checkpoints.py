#!/usr/bin/env python3
"""Counts the hand-offs that meet a checkpoint. A fourth node joins and leaves, while one client per shard writes. strace records
when each store syncs its file.

    cargo build --release --workspace
    loadtests/measure/hand_off_checkpoints.py

The counts also mean something on a busy machine, and the times only on an idle one. Needs strace.
"""

import argparse
import contextlib
import itertools
import re
import shutil
import statistics
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from chaos.logs import JSON_LINES, HandOff, Tails
from harness import Cluster, Node, Shape, add_programs_option, until

# A client's wait counts from this long before a hand-off until this long after it, as in berth-bench.
AROUND_SECONDS = 0.3
SYNC = re.compile(r"^([\d.]+) f(?:data)?sync\(\d+<.*\.redb>\) += 0 <([\d.]+)>$", re.MULTILINE)


class Span(NamedTuple):
    """Seconds on the clock of time.monotonic."""

    begin: float
    end: float

    def meets(self, others: list["Span"]) -> bool:
        return any(other.begin < self.end and self.begin < other.end for other in others)


class Traced(Cluster):
    """A cluster whose nodes run under strace."""

    def new_node(self, number: int, seeds: list[str]) -> Node:
        node = super().new_node(number, seeds)
        # With -D, the node remains the process that was started.
        node.words[:0] = ["strace", "-D", "-ff", "--seccomp-bpf", "-ttt", "-T", "-y", "-e", "fsync,fdatasync", "-o", f"{node.data}.syncs"]
        return node

    def checkpoints(self, node: Node) -> list[Span]:
        shift = time.monotonic() - time.time()
        found = (sync for thread in Path(self.place).glob(f"{node.name}.syncs.*") for sync in SYNC.findall(thread.read_text()))
        return [Span(float(at) + shift, float(at) + float(took) + shift) for at, took in found]

    def has_owners(self, count: int) -> bool:
        """Whether so many nodes own shards, and each shard is at its planned owner."""
        shards = self.view("/v1/cluster/shards")["shards"]
        is_placed = all(shard["owner"] == shard["planned"]["owner"] and not shard["move"] for shard in shards)
        return is_placed and len({shard["owner"] for shard in shards}) == count

    def join_and_leave(self) -> None:
        node = self.add_node()
        node.start()
        until("a node has joined", lambda: self.has_owners(self.shape.nodes + 1))
        node.stop()
        until("a node has left", lambda: self.has_owners(self.shape.nodes))


@contextlib.contextmanager
def writing(cluster: Cluster, interval: float) -> Iterator[dict[int, list[float]]]:
    """Runs a client for each shard. Yields the times of their successes."""
    counters: dict[int, str] = {}
    for name in (f"counter/probe-{number}" for number in itertools.count()):
        counters.setdefault(cluster.view(f"/v1/cluster/explain/{name}")["shard"], name)
        if len(counters) == cluster.shape.shards:
            break
    successes: dict[int, list[float]] = {shard: [] for shard in counters}
    over = threading.Event()

    def write(shard: int) -> None:
        while not over.wait(interval):
            if cluster.send("POST", f"/v1/entities/{counters[shard]}/add", {"by": 1}).status == 200:
                successes[shard].append(time.monotonic())

    clients = [threading.Thread(target=write, args=(shard,)) for shard in counters]
    for client in clients:
        client.start()
    try:
        time.sleep(AROUND_SECONDS)
        yield successes
        time.sleep(AROUND_SECONDS)
    finally:
        over.set()
        for client in clients:
            client.join()


def report(cluster: Traced, hand_offs: list[HandOff], successes: dict[int, list[float]]) -> None:
    syncs = {node_id: cluster.checkpoints(node) for node_id, node in cluster.by_id().items()}
    if not all(syncs.values()):
        sys.exit("strace has seen no checkpoint of some node")
    pauses = [Span(one.at - one.pause_ms / 1000, one.at) for one in hand_offs]
    print(f"{len(hand_offs)} hand-offs, which met a checkpoint...\n{'':<28}{'of the target':>15}{'of another node':>17}")
    for when, spans in (
        ("in the 300 ms before", [Span(pause.begin - AROUND_SECONDS, pause.begin) for pause in pauses]),
        ("in the first 300 ms", [Span(pause.begin, pause.begin + AROUND_SECONDS) for pause in pauses]),
        ("in the pause", pauses),
    ):
        of_target = sum(span.meets(syncs[one.to]) for one, span in zip(hand_offs, spans))
        of_others = sum(any(span.meets(syncs[node]) for node in syncs if node != one.to) for one, span in zip(hand_offs, spans))
        print(f"{when:<28}{of_target:>15}{of_others:>17}")
    gaps = []
    for one, pause in zip(hand_offs, pauses):
        around = [Span(pause.begin - AROUND_SECONDS, pause.end + AROUND_SECONDS)]
        between = itertools.starmap(Span, itertools.pairwise(successes[one.shard]))
        gaps.append(max((gap for gap in between if gap.meets(around)), key=lambda gap: gap.end - gap.begin))
    for what, spans in (("the owner's pause", pauses), ("a client's longest wait", gaps), ("a store's sync", sum(syncs.values(), []))):
        millis = [1000 * (span.end - span.begin) for span in spans]
        print(f"{what}: {statistics.median(millis):.0f} ms at the median, {max(millis):.0f} ms at most")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--count", type=int, default=40, help="hand-offs, at least")
    parser.add_argument("--shards", type=int, default=12, help="of the cluster; at least 4")
    parser.add_argument("--interval", type=float, default=0.05, help="seconds between a client's writes, which count into its waits")
    parser.add_argument("--checkpoint-interval", default="1s", help="of the stores; the nodes' default of 5s needs more hand-offs")
    options = parser.parse_args()
    if options.count < 1 or options.shards < 4:
        parser.error("--count must be at least 1, and --shards at least 4")
    if not shutil.which("strace"):
        sys.exit("strace is missing: apt-get install strace")
    settings = JSON_LINES | {"BERTH_STORE__CHECKPOINT_INTERVAL": options.checkpoint_interval}
    cluster = Traced(Shape(options.programs, shards=options.shards, node_settings=settings))
    hand_offs: list[HandOff] = []
    with cluster, contextlib.closing(Tails(cluster)) as tails:
        with writing(cluster, options.interval) as successes:
            while len(hand_offs) < options.count:
                cluster.join_and_leave()
                hand_offs += [event for event in tails.look() if isinstance(event, HandOff) and event.shard in successes]
        report(cluster, hand_offs, successes)


if __name__ == "__main__":
    main()
