#!/usr/bin/env python3
"""Measures the memory and the rate of `rehearse`, on the archive of a cluster that grows to ten times its events.

Passes if the peak memory grows by at most half, the processor time per event by at most half, and a rehearsal with `--against`
takes at most three times as long as `verify`. Needs the example `releases`, and about 400 bytes of disk for each event.
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Local, Shape, add_programs_option, environment, until
from harness.speed import missed_target

PROGRAM = "examples/releases"
# One command writes to this many entities.
LEDGERS = 500
GROWTH_MAX, SLOWDOWN_MAX = 1.5, 3


class Run(NamedTuple):
    seconds: float
    # With that of the previous program's processes.
    processor_seconds: float
    # Of the largest process.
    peak_mib: float


def run(words: list[str], expected: str) -> Run:
    began = time.monotonic()
    with subprocess.Popen(words, env=environment({}), stdout=subprocess.PIPE, text=True) as child:
        text = child.stdout.read() if child.stdout else ""
        _, status, usage = os.wait4(child.pid, 0)
    assert status == 0 and expected in text, text
    return Run(time.monotonic() - began, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def fill(cluster: Local, commands: range, entries: int) -> None:
    """Writes the events, and stops the cluster, which archives the rest."""
    cluster.start()
    for number in commands:
        cluster.command("ledger", str(number), "book", {"entries": entries, "others": LEDGERS - 1})
        until("the messages are delivered", lambda: cluster.state("ledger", f"{number}-{LEDGERS - 2}"))
    prefix = f"{commands[-1]}-"
    until("all messages are delivered", lambda: len(list(cluster.entities("ledger", prefix))) == LEDGERS - 1)
    cluster.gateway.stop(signal.SIGINT)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--events", type=int, default=10_000_000, help="of the larger archive (default: %(default)s)")
    parser.add_argument("--per-entity", type=int, default=50, choices=(10, 20, 50, 100, 200), help="events (default: %(default)s)")
    options = parser.parse_args()
    program, at_once = os.path.join(options.programs, PROGRAM), LEDGERS * options.per_entity
    if options.events < 1 or options.events % (10 * at_once):
        parser.error(f"--events must be a multiple of {10 * at_once}")
    results, written = [], 0
    with tempfile.TemporaryDirectory() as archive, Local(Shape(options.programs, nodes=1), PROGRAM, "--archive", archive) as cluster:
        for events in (options.events // 10, options.events):
            fill(cluster, range(written // at_once, events // at_once), options.per_entity)
            written, counted = events, f"ledger: {events // options.per_entity:,} entities"
            runs = {
                "verify": run([program, "verify", "--from", archive], "shards are whole"),
                "rehearse": run([program, "rehearse", "--from", archive], counted),
                "rehearse --against": run([program, "rehearse", "--from", archive, "--against", program], counted),
            }
            for name, (seconds, processor_seconds, peak_mib) in runs.items():
                rates = f"{events / seconds:,.0f} events a second, {events / processor_seconds:,.0f} a second of processor time"
                print(f"{events:>11,} events, {name:<18} {seconds:6.1f} s, {peak_mib:4.0f} MiB, {rates}", flush=True)
            results.append(runs)
    small, large = (runs["rehearse --against"] for runs in results)
    memory, per_event = large.peak_mib / small.peak_mib, large.processor_seconds / small.processor_seconds / 10
    slowdown = large.seconds / results[1]["verify"].seconds
    print(f"Ten times the events take {memory:.2f} times the memory, and {per_event:.2f} times the processor time for each event.")
    print(f"With --against, a rehearsal takes {slowdown:.2f} times as long as verify.")
    if max(memory, per_event) > GROWTH_MAX or slowdown > SLOWDOWN_MAX:
        missed_target(f"the limits are {GROWTH_MAX} for the first two, and {SLOWDOWN_MAX} for the last")


if __name__ == "__main__":
    main()
