"""A node with many entities (`large`): how soon it serves after `kill -9`, what memory it takes, how quickly it reads, and how long other
nodes take to get copies and to take over, and a killed one to return. The entities are written straight into its stopped store."""

import argparse
import asyncio
import os
import signal
import statistics
import subprocess
import time

from chaos import memory, wire
from chaos.elastic import ElasticTrial, elastic_trial
from chaos.network import Loopback
from chaos.trial import Report, conclude
from harness import Node, Stuck

COLUMNS = [
    ("entities", 9),
    ("GB", 5),
    ("start s", 7),
    ("reads p50 ms", 12),
    ("p99 ms", 6),
    ("MB", 5),
    ("copies s", 8),
    ("failover s", 10),
    ("back s", 6),
    ("violations", 10),
]
READERS = 4
READ_SECONDS = 15
START_SECONDS_MAX = 5
FAILOVERS = 6  # the table shows the median
MISSED_WRITES = 1000  # while a node is away


async def large(options: argparse.Namespace, network: type[Loopback]) -> int:
    report = Report(options, COLUMNS)
    for entities in (options.entities // 10, options.entities):
        async with elastic_trial(options, network, f"large-{entities}", nodes=1, gateways=1) as trial, trial:
            await measure(report, trial, entities)
        if report.is_over():
            break
        trial.cluster.nodes[0].wipe()
    return conclude(options, report, trial)


async def measure(report: Report, trial: ElasticTrial, entities: int) -> None:
    [node], cells = trial.cluster.nodes, trial.new_row(entities=entities)
    # It writes all that it has to its store, and ends.
    node.is_leaving = True
    node.signal(signal.SIGINT)
    await asyncio.to_thread(node.child.wait)
    trial.cluster.kill_all()
    await asyncio.to_thread(fill, trial, node, entities)
    cells["GB"] = os.path.getsize(os.path.join(node.data, "store.redb")) / 10**9
    trial.cluster.start_all()
    await trial.until_serving()
    trial.cluster.kill_all()
    trial.cluster.start_all()
    cells["start s"] = await trial.until_serving()
    if cells["start s"] > START_SECONDS_MAX:
        trial.too_slow("start", f"the node served {cells['start s']:.1f} s after its start")
    times = await read(trial, entities)
    cells["reads p50 ms"], cells["p99 ms"] = statistics.median(times) * 1000, statistics.quantiles(times, n=100)[98] * 1000
    cells["MB"] = memory.memory_of([node])[0] // memory.MB
    if trial.options.joining:
        await copy_and_take_over(trial, cells)
    report.row(trial, **cells)


def fill(trial: ElasticTrial, node: Node, entities: int) -> None:
    options = trial.options
    program = os.path.join(options.programs, "examples", "fill_store")
    words = [program, node.data, str(options.shards), str(entities), str(options.bytes)]
    if subprocess.run(words, check=False).returncode:
        raise Stuck(f"{program} has failed; `cargo build --release --workspace -F berth-node/measure --examples` builds it")


async def read(trial: ElasticTrial, entities: int) -> list[float]:
    """Reads documents at random. Returns the seconds that each one took."""
    pool, times = wire.Pool(*trial.cluster.gateways[0].public), []
    end = time.monotonic() + READ_SECONDS

    async def one_reader() -> None:
        while time.monotonic() < end:
            number, begin = trial.chance.randrange(entities), time.monotonic()
            answer = await pool.request("GET", wire.entity_path(("document", f"large-{number}")), timeout=10)
            times.append(time.monotonic() - begin)
            if answer.status != 200 or answer.document()["state"]["number"] != number:
                trial.add("state", f"reading document {number} was answered with {answer.status} {answer.raw[:200]!r}")

    await asyncio.gather(*(one_reader() for _ in range(READERS)))
    pool.close()
    return times


async def copy_and_take_over(trial: ElasticTrial, cells: dict[str, object]) -> None:
    """Other nodes join. Once each shard has a copy on all, one node after the other is killed, misses some writes, and returns."""
    begin = time.monotonic()
    for node in [trial.join() for _ in range(trial.options.joining)]:
        await trial.until_ready(node)
    await trial.until_settled()
    await trial.until_hashes_agree(seconds=trial.options.patience)
    cells["copies s"] = time.monotonic() - begin
    failovers, returns = [], []
    for number in range(FAILOVERS):
        node = trial.cluster.nodes[number % len(trial.cluster.nodes)]
        begin = time.monotonic()
        node.kill()
        node.doom()
        await trial.cluster.answers()
        failovers.append(time.monotonic() - begin)
        await write(trial, f"missed-{number}")
        begin = time.monotonic()
        node.start()
        await trial.until_hashes_agree()
        returns.append(time.monotonic() - begin)
        await trial.until_settled()
    cells["failover s"], cells["back s"] = statistics.median(failovers), statistics.median(returns)


async def write(trial: ElasticTrial, name: str) -> None:
    pool = wire.Pool(*trial.cluster.gateways[0].public)
    for number in range(MISSED_WRITES):
        path = wire.entity_path(("document", f"{name}-{number}"))
        answer = await pool.request("POST", f"{path}/put", {"value": {"number": number}}, timeout=10)
        if answer.status != 200:
            trial.add("failed-request", f"writing {path} was answered with {answer.status} {answer.raw[:200]!r}")
    pool.close()
