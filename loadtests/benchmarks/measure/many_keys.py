#!/usr/bin/env python3
"""Checks that idempotency keys are bounded by the disk, and not by memory.

Sends commands with clients' keys to three nodes with little memory for keys. Passes if all are taken exactly once, the last tenth
reaches 0.8 times the rate of the first, and retries of the first, the middle and the last command are replayed after all nodes
were killed and started again, and while each node in turn is down.
"""

import argparse
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import Command, add
from harness import Cluster, Shape, add_programs_option, metric
from harness.speed import missed_target

COUNTERS = 1000
RATIO_MIN = 0.8
JSON = {"content-type": "application/json"}


def command(number: int) -> Command:
    return f"c{number % COUNTERS}", f"key-{number}"


def load(cluster: Cluster, count: int, connections: int) -> tuple[list[float], dict[Command, Any]]:
    """Returns the rate of each tenth, and the answers to the commands that are retried later."""
    samples: dict[Command, Any] = dict.fromkeys(map(command, (0, count // 2, count - 1)))
    rates: list[float] = []
    done, since = 0, time.monotonic()

    def answered(sent: Command, body: bytes) -> None:
        nonlocal done, since
        done += 1
        if sent in samples:
            samples[sent] = json.loads(body)
        if done % (count // 10) == 0:
            rates.append(count // 10 / (time.monotonic() - since))
            since = time.monotonic()
            print(f"{done:>10} commands: {rates[-1]:.0f} a second", flush=True)

    add(cluster, map(command, range(count)), connections, answered)
    return rates, samples


def check_retries(cluster: Cluster, samples: dict[Command, Any], moment: str) -> None:
    for (counter, key), first in samples.items():
        retry = cluster.send("POST", f"/v1/entities/counter/{counter}/add", b'{"by":1}', {**JSON, "idempotency-key": key})
        is_replayed, answer = retry.headers.get("idempotency-replayed") == "true", retry.json()
        if not is_replayed or answer != first:
            sys.exit(f"{moment}, the retry of {key} was answered {answer} (replayed: {is_replayed}), and the original {first}")
    print(f"{moment}, the first, the middle and the last command are replayed", flush=True)


def report_node(cluster: Cluster, count: int) -> None:
    keys, memory, reads = (metric(cluster.nodes[0].admin, f"berth_node_idempotency_{name}") for name in ("keys", "key_bytes", "key_reads"))
    disk = os.stat(f"{cluster.nodes[0].data}/store.redb").st_blocks * 512
    print(f"one node has {keys:.0f} keys in {memory / 2**20:.1f} MiB of memory, and made {reads / count:.3f} lookups per command")
    print(f"its store takes {disk / count:.0f} bytes per command, with the events")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("count", type=int, nargs="?", default=3_000_000, help="number of commands (default: %(default)s)")
    parser.add_argument("--keys-size", default="16MiB", help="shard.keys_size (default: %(default)s)")
    parser.add_argument("--connections", type=int, default=64, help="default: %(default)s")
    options = parser.parse_args()
    if options.count < COUNTERS or options.connections < 1:
        parser.error(f"the count must be at least {COUNTERS}, and --connections at least 1")
    with Cluster(Shape(options.programs, node_settings={"BERTH_SHARD__KEYS_SIZE": options.keys_size})) as cluster:
        rates, samples = load(cluster, options.count, options.connections)
        report_node(cluster, options.count)
        for node in cluster.nodes:
            node.kill()
        began = time.monotonic()
        cluster.start()
        check_retries(cluster, samples, f"after a restart of {time.monotonic() - began:.1f} s")
        for node in cluster.nodes:
            node.kill()
            check_retries(cluster, samples, f"without {node.name}")
            cluster.start()
        total = sum(cluster.state("counter", f"c{number}")["value"] for number in range(COUNTERS))
        if total != options.count:
            sys.exit(f"{options.count} commands have added {total}")
    ratio = rates[9] / rates[0]
    print(f"each command took effect once; the last tenth ran at {ratio:.2f} times the rate of the first")
    if ratio < RATIO_MIN:
        missed_target(f"that is below {RATIO_MIN}")


if __name__ == "__main__":
    main()
