#!/usr/bin/env python3
"""Checks that few shards keep a slow disk as busy as many do.

Fills a cluster of 6 shards and one of 64, and starts their nodes again with a library that delays each read of a file by 1 ms.
Then sends one command each to entities that are not in memory. Passes if 6 shards reach 0.8 times the rate of 64. Needs Linux,
a C compiler as `cc`, and programs that link the C library dynamically.
"""

import argparse
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import Command, add
from harness import Cluster, Shape, add_programs_option
from harness.speed import missed_target

RATIO_MIN = 0.8
CONNECTIONS = (64, 256)
SLOW_READS = """
#define _GNU_SOURCE
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset) {
    static _Atomic int reads;
    if (reads++ == 100) fputs("reads are slow\\n", stderr);
    usleep(1000);
    return syscall(SYS_pread64, file, bytes, count, offset);
}
"""


def command(number: int, key: str) -> Command:
    # Long ids leave room for few entities per page, so that the read of one seldom brings another one into the cache.
    return f"{number:0>200}", key


def measure(programs: str, shards: int, entities: int, library: str) -> list[float]:
    """Returns the rate for each number of connections. Each measurement uses a tenth of the entities."""
    rates = []
    with Cluster(Shape(programs, shards=shards)) as cluster:
        add(cluster, (command(number, "fill") for number in range(entities)), 256)
        for connections in CONNECTIONS:
            # After a checkpoint, a start has no entries to apply, which would load their entities.
            time.sleep(7)
            for node in cluster.nodes:
                node.kill()
                node.settings["LD_PRELOAD"] = library
            cluster.start()
            chosen = random.Random(connections).sample(range(entities), entities // 10)
            began = time.monotonic()
            add(cluster, (command(number, f"cold-{connections}") for number in chosen), connections)
            rates.append(len(chosen) / (time.monotonic() - began))
            print(f"{shards:>2} shards, {connections:>3} connections: {rates[-1]:.0f} commands a second", flush=True)
        if "reads are slow" not in cluster.nodes[0].log():
            sys.exit("the nodes' reads were not delayed: use programs that link glibc dynamically")
    return rates


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--entities", type=int, default=100_000, help="default: %(default)s")
    options = parser.parse_args()
    if options.entities < 10_000:
        parser.error("--entities must be at least 10000")
    with tempfile.TemporaryDirectory() as folder:
        library = f"{folder}/slow_reads.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-x", "c", "-o", library, "-"], input=SLOW_READS, text=True, check=True)
        few, many = (measure(options.programs, shards, options.entities, library) for shards in (6, 64))
    ratios = [of_few / of_many for of_few, of_many in zip(few, many, strict=True)]
    for connections, ratio in zip(CONNECTIONS, ratios, strict=True):
        print(f"{connections} connections: 6 shards reach {ratio:.2f} times the rate of 64")
    if min(ratios) < RATIO_MIN:
        missed_target(f"that is below {RATIO_MIN}")


if __name__ == "__main__":
    main()
