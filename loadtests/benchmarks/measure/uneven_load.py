#!/usr/bin/env python3
"""Checks that a cluster evens out a skewed load, and then leaves its shards where they are.

Five nodes have 15 shards. Clients send commands at a fixed rate, and 70 % of them go to the shards that one node owns at first. Each
command runs a loop in a script, so that few are enough, and no request is repeated. The load of a node is the processor time of its
process, so other work on the machine matters little. The cluster has settled once it has made no plan for five times
`cluster.balance_after`, which is longer than a hot node waits before it gives away a replica.

Passes if the busiest node begins above 1.4 times the mean and ends below that, no request fails, and the plan stays the same for ten
minutes after the cluster has settled.
"""

import argparse
import asyncio
import contextlib
import itertools
import random
import statistics
import sys
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from chaos import clients, wire
from harness import Cluster, Shape, Stuck, add_programs_option
from scenarios.deployments.tally import SETTINGS, upload

NODES, SHARDS = 5, 15
HOT_SHARE = 0.7
RATIO_MAX = 1.4
CLIENTS = 8
# In multiples of cluster.balance_after.
SETTLED_AFTER, SETTLING_MAX = 5, 40
SOURCE = """
import { kind, t } from "berth";

function work(state, { steps }) {
  let sum = 0;
  for (let step = 0; step < steps; step++) sum += step % 7;
  return { events: [{ type: "worked" }], reply: sum };
}

kind({
  name: "worker",
  state: t.object({ count: t.integer() }),
  initial: { count: 0 },
  commands: { work: t.object({ steps: t.integer() }) },
  events: { worked: t.object({}) },
  decide: { work },
  evolve: { worked: (state) => ({ count: state.count + 1 }) },
});
"""


def find_workers(cluster: Cluster) -> dict[int, str]:
    """Creates an entity in each shard, and returns the paths of their command."""
    upload(cluster, {"worker.js": SOURCE})
    workers: dict[int, str] = {}
    for path in (f"/v1/entities/worker/{number}/work" for number in itertools.count()):
        answer = cluster.send("POST", path, {"steps": 0})
        workers.setdefault(clients.read_token(answer.headers["berth-session"])[1], path)
        if len(workers) == SHARDS:
            break
    return workers


async def keep_asking(pool: wire.Pool, weights: dict[str, float], options: argparse.Namespace, seed: int, outcomes: Counter[str]) -> None:
    """Sends one client's share of the commands, and skips those for which it is too late."""
    pause = CLIENTS / options.rate
    chance, due = random.Random(seed), time.monotonic() + pause * seed / CLIENTS
    while True:
        await asyncio.sleep(due - time.monotonic())
        due = max(due + pause, time.monotonic())
        try:
            answer = await pool.request("POST", chance.choices(list(weights), list(weights.values()))[0], {"steps": options.steps})
            outcomes[str(answer.status)] += 1
        except OSError as error:
            outcomes[repr(error)] += 1


def measure(cluster: Cluster, when: str, seconds: float) -> float:
    """Prints the load of each node over this time, and returns that of the busiest as a multiple of the mean."""
    before, begun = [node.processor_seconds() for node in cluster.nodes], time.monotonic()
    time.sleep(seconds)
    cores = [(node.processor_seconds() - was) / (time.monotonic() - begun) for node, was in zip(cluster.nodes, before, strict=True)]
    ratio = max(cores) / statistics.mean(cores)
    print(f"{when}: {' '.join(f'{load:.3f}' for load in cores)} cores; the busiest node has {ratio:.2f} times the mean", flush=True)
    return ratio


def epoch(cluster: Cluster) -> int:
    return int(cluster.view("/v1/cluster")["planEpoch"])


def settle(cluster: Cluster, after: float) -> None:
    begun = changed = time.monotonic()
    known = epoch(cluster)
    while time.monotonic() - changed < SETTLED_AFTER * after:
        if time.monotonic() - begun > SETTLING_MAX * after:
            raise Stuck("the shards keep shifting")
        time.sleep(after / 6)
        if (newest := epoch(cluster)) != known:
            known, changed = newest, time.monotonic()
            print(f"plan {known} after {changed - begun:.0f} s", flush=True)
    for shift in cluster.view("/v1/cluster")["balance"]["shifts"]:
        what = "a replica has moved" if shift["copied"] else "handed off"
        print(f"shard {shift['shard']}: {what} at {shift['percentOfMean'] / 100:.2f} times the mean", flush=True)


def judge(cluster: Cluster, options: argparse.Namespace) -> list[str]:
    """Watches the cluster under its load, and returns what is wrong."""
    first = measure(cluster, "at first", options.after * 0.6)
    settle(cluster, options.after)
    settled = epoch(cluster)
    last = measure(cluster, f"in the {options.watch:.0f} s after it has settled", options.watch)
    plans = epoch(cluster) - settled
    print(f"{plans} plans in that time")
    faults = [
        (first <= RATIO_MAX, "the load was not skewed enough to show anything; raise --rate"),
        (last >= RATIO_MAX, f"the busiest node is not below {RATIO_MAX} times the mean"),
        (plans > 0, "shards have shifted after the cluster had settled"),
    ]
    return [fault for is_so, fault in faults if is_so]


async def run(cluster: Cluster, options: argparse.Namespace) -> list[str]:
    workers = find_workers(cluster)
    shards = cluster.view("/v1/cluster/shards")["shards"]
    hot = {shard["shard"] for shard in shards if shard["planned"]["owner"] == shards[0]["planned"]["owner"]}
    weights = {path: HOT_SHARE / len(hot) if shard in hot else (1 - HOT_SHARE) / (SHARDS - len(hot)) for shard, path in workers.items()}
    outcomes: Counter[str] = Counter()
    with contextlib.closing(wire.Pool(*cluster.address)) as pool:
        asking = [asyncio.create_task(keep_asking(pool, weights, options, seed, outcomes)) for seed in range(CLIENTS)]
        faults = await asyncio.to_thread(judge, cluster, options)
        for task in asking:
            if task.done():
                task.result()
            task.cancel()
    answered = outcomes.pop("200", 0)
    print(f"{answered:,} requests succeeded, and {outcomes.total()} failed")
    return faults + [f"{count} requests ended with {outcome}" for outcome, count in outcomes.items()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--rate", type=float, default=20, help="commands per second (default: 20)")
    parser.add_argument("--steps", type=int, default=40_000, help="steps of each command's loop (default: 40000)")
    parser.add_argument("--after", type=int, default=30, metavar="SECONDS", help="cluster.balance_after (default: 30)")
    parser.add_argument("--watch", type=float, default=600, metavar="SECONDS", help="time in which nothing may move (default: 600)")
    options = parser.parse_args()
    settings = SETTINGS | {"BERTH_CLUSTER__BALANCE_AFTER": f"{options.after}s", "BERTH_CLUSTER__BALANCE_CPU_PERCENT": "1"}
    # On a busy machine, a script may wait long for a processor.
    settings["BERTH_SCRIPTS__TIME_MAX"] = "5s"
    with Cluster(Shape(options.programs, nodes=NODES, shards=SHARDS, node_settings=settings)) as cluster:
        print("The console is at http://{}:{}/".format(*cluster.gateway.admin), flush=True)
        if faults := asyncio.run(run(cluster, options)):
            sys.exit("; ".join(faults))


if __name__ == "__main__":
    main()
