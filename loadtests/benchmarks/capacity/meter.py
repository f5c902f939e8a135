"""Measures a rig under load: the commands, the processor use of each program and of the machine, and what the cluster says of itself."""

import json
import os
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from benchmarks.capacity.load import Load
from benchmarks.capacity.outcomes import REFUSED, Window, ended_between
from benchmarks.capacity.rig import Rig
from harness import ask, environment

# The findings of `berth status` for each limit, and the nodes' histograms.
FINDINGS = {"nodes": "node-overloaded", "gateways": "gateway-overloaded"}
QUEUE_SECONDS, BATCH_RECORDS = "berth_node_queue_seconds", "berth_node_batch_records"

# A program that uses this share of its quota is the limit. Otherwise the machine is, if less than the other share of it is spare.
SATURATED, SPARE_MIN = 0.9, 0.1
STATUS_SECONDS_MAX = 20


@dataclass(frozen=True)
class Usage:
    """Processor use during some seconds. Programs have shares of their quotas, or of a core if they have none."""

    nodes: list[float]
    gateways: list[float]
    node_cores: float  # of all nodes together
    generator_cores: float
    spare: float  # the share of the machine that nothing has used

    @property
    def limit(self) -> str:
        if max(self.gateways) >= SATURATED:
            return "gateways"
        if max(self.nodes) >= SATURATED:
            return "nodes"
        return "machine" if self.spare < SPARE_MIN else "none"

    def __str__(self) -> str:
        programs = f"nodes use {min(self.nodes):.0%} to {max(self.nodes):.0%} of their quotas, gateways up to {max(self.gateways):.0%}"
        return f"{programs}, the generator {self.generator_cores:.2f} cores; {self.spare:.0%} of the machine is spare; limit: {self.limit}"


@dataclass(frozen=True)
class Measurement:
    window: Window
    usage: Usage
    batch: float | None  # the mean number of records in a log entry
    queue_ms: float | None  # the mean queueing delay at nodes

    def figures(self) -> dict[str, Any]:
        return {
            "served": self.window.served,
            "median_ms": self.window.latency_ms(),
            "p99_ms": self.window.latency_ms(0.99),
            "refusal_median_ms": self.window.latency_ms(status=REFUSED),
            "failures": self.window.failures(),
            "batch": self.batch,
            "queue_ms": self.queue_ms,
            "usage": vars(self.usage) | {"limit": self.usage.limit},
        }

    def __str__(self) -> str:
        batch = "" if self.batch is None else f"; batches of {self.batch:.1f}"
        queue = "" if self.queue_ms is None else f"; {self.queue_ms:.0f} ms in the nodes' queues"
        return f"{self.window}{batch}{queue}\n    {self.usage}"


def measure(rig: Rig, load: Load, seconds: float, wait: Callable[[float], None] = time.sleep) -> Measurement:
    """Measures while `wait` passes the time. The nodes are asked only before and after that, because it takes from their quotas."""
    before = histogram_totals(rig)
    start = time.monotonic()
    usage = measure_usage(rig, seconds, wait)
    end = time.monotonic()
    change = histogram_totals(rig) - before

    def mean(name: str, factor: float = 1) -> float | None:
        return factor * change[f"{name}_sum"] / change[f"{name}_count"] if change[f"{name}_count"] else None

    return Measurement(ended_between(load.commands(), start, end), usage, mean(BATCH_RECORDS), mean(QUEUE_SECONDS, 1000))


def measure_usage(rig: Rig, seconds: float, wait: Callable[[float], None] = time.sleep) -> Usage:
    groups = [*(rig.groups[member] for member in rig.processes), rig.generators]
    start, spare_before, before = time.monotonic(), rig.machine.spare_seconds(), [group.processor_seconds() for group in groups]
    wait(seconds)
    seconds = time.monotonic() - start

    cores = [(group.processor_seconds() - earlier) / seconds for group, earlier in zip(groups, before, strict=True)]
    shares, count = [used / (group.cores or 1) for group, used in zip(groups, cores, strict=True)], len(rig.nodes)
    spare = (rig.machine.spare_seconds() - spare_before) / seconds / len(rig.machine.cores)
    return Usage(shares[:count], shares[count:-1], sum(cores[:count]), cores[-1], spare)


def histogram_totals(rig: Rig) -> Counter[str]:
    """The sums and counts of the two histograms, over all nodes."""
    names = tuple(f"{name}_{part}" for name in (QUEUE_SECONDS, BATCH_RECORDS) for part in ("sum", "count"))
    totals: Any = Counter()
    for node in rig.nodes:
        for line in ask(node.admin, "GET", "/metrics").body.decode().splitlines():
            if line.startswith(names):
                totals[line.split()[0].partition("{")[0]] += float(line.split()[-1])
    return totals


def print_findings(rig: Rig, limit: str | None = None) -> list[str]:
    """Prints what `berth status` finds through the first gateway, and whether it names this limit. Returns the codes."""
    words = [os.path.join(rig.shape.programs, "berth"), "status", "--json", "--url", "http://{}:{}".format(*rig.gateway.admin)]
    try:
        done = subprocess.run(words, env=environment({}), capture_output=True, text=True, timeout=STATUS_SECONDS_MAX, check=True)
    except subprocess.SubprocessError as error:
        print(f"  berth status has failed: {getattr(error, 'stderr', None) or error}".rstrip())
        return []

    texts = {finding["code"]: finding["text"] for finding in json.loads(done.stdout)["findings"]}
    for code, text in texts.items():
        print(f"  berth status finds {code}: {text}")
    if limit and FINDINGS[limit] not in texts:
        print(f"  berth status does not find {FINDINGS[limit]}")
    return list(texts)
