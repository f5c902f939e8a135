#!/usr/bin/env python3
"""Measures how a hot entity affects the others, in a cluster of real processes: clients write to some counters at a steady rate,
while a crowd constantly sends more commands to one counter than may queue for it.

    cargo build --release -p berth-local -p berth-node -p berth-gateway
    loadtests/benchmarks/measure/hot_key.py
    loadtests/benchmarks/measure/hot_key.py --rounds 10 --seconds 10
    loadtests/benchmarks/measure/hot_key.py --prove            # without the limits per entity: it must be noticed

The other counters form three groups: in the shard of the hot one, in other shards of the same owner, and of other owners. Each
round measures all groups three times: alone, beside the hot counter, and beside the same load spread over many counters. That load
keeps as many commands running as the gateway lets the hot counter run. It takes the same processors from clients and cluster, so
only a further delay is the hot counter's fault. Every other round swaps the two loads.

Ends with 0 if all of this holds: the p99 of each group beside the hot counter is at most --within (2) times that beside many; the
crowd was refused (429) in every round, always with Retry-After, and otherwise executed; no other command was refused; and no
shard has moved. The measuring clients and the crowd are processes of their own. Run it on an otherwise idle machine. Needs only
Python's standard library.
"""

import argparse
import asyncio
import collections
import itertools
import json
import multiprocessing
import random
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from chaos import wire
from chaos.network import come_first
from harness import Cluster, Shape, Stuck, add_programs_option

HOT = ("counter", "hot")
GROUPS = ("in its shard", "of its owner", "of other owners")
PATIENCE_SECONDS = 7
# Pause before each measurement, in which the commands of the last one end.
SETTLE_SECONDS = 0.5
# The share of an entity with quick commands, unless the gateway's `entity_share` is set.
SHARE = 64
MANY = 512
EXPLAINED_AT_ONCE = 8
EXPLAINED_MAX = 20_000
UNBOUND = 1_000_000
UNBOUND_NODE = {"BERTH_SHARD__ENTITY_QUEUE_MAX": str(UNBOUND)}
UNBOUND_GATEWAY = {"BERTH_IN_FLIGHT_PER_ENTITY_MAX": str(UNBOUND), "BERTH_ENTITY_SHARE": str(UNBOUND)}


class Tally:
    """Responses to the clients of one group."""

    def __init__(self):
        self.statuses, self.millis, self.unpromised = collections.Counter(), [], 0

    def add(self, other):
        self.statuses += other.statuses
        self.millis += other.millis
        self.unpromised += other.unpromised

    def count(self, status, promises):
        self.statuses[status] += 1
        if status == 429 and not promises:
            self.unpromised += 1

    async def ask(self, pool, entity):
        """Sends a command. Only the latencies of executed ones are recorded."""
        begin = time.monotonic()
        try:
            answer = await pool.request("POST", f"{wire.entity_path(entity)}/add", body={"by": 1}, timeout=PATIENCE_SECONDS)
        except OSError as error:
            self.statuses[type(error).__name__] += 1
            return
        self.count(answer.status, "retry-after" in answer.headers)
        if answer.status == 200:
            self.millis.append((time.monotonic() - begin) * 1000)

    def percentile(self, share):
        if not self.millis:
            return float("nan")
        ordered = sorted(self.millis)
        return ordered[min(len(ordered) - 1, int(len(ordered) * share))]

    def counts(self):
        others = sum(count for status, count in self.statuses.items() if status not in (200, 429))
        return f"{sum(self.statuses.values()):>9}{self.statuses[200]:>9}{self.statuses[429]:>9}{others:>7}"


async def steady(address, groups, options):
    """Open-model load: sends commands to each group at a fixed rate, to its entities in turn. Returns a tally per group, of the
    commands after --warm."""
    come_first()
    pool, running = wire.Pool(*address), set()
    tallies = [Tally() for _ in groups]
    begin, number = time.monotonic(), 0
    while (now := time.monotonic()) < begin + options.warm + options.seconds:
        while number < (now - begin) * options.rate * len(groups):
            turn, group = divmod(number, len(groups))
            entities = groups[group]
            tally = tallies[group] if now >= begin + options.warm else Tally()
            asking = asyncio.create_task(tally.ask(pool, entities[turn % len(entities)]))
            running.add(asking)
            asking.add_done_callback(running.discard)
            number += 1
        await asyncio.sleep(0.001)
    await asyncio.gather(*running)
    pool.close()
    return tallies


class Insistent(asyncio.Protocol):
    """A connection of the crowd. It sends the next command as soon as the last one is answered, or after a pause if it was
    refused: `--pause`, or else one to two times Retry-After. It parses only the necessary part of a response, so that the crowd
    is faster than the cluster."""

    def __init__(self, requests, pause, tally, over):
        self.requests, self.pause, self.tally, self.over = requests, pause, tally, over
        self.buffer, self.transport, self.is_waiting = b"", None, False

    def connection_made(self, transport):
        self.transport = transport
        self.ask()

    def ask(self):
        if self.over.is_set() or self.transport.is_closing():
            self.transport.abort()
            return
        self.is_waiting = True
        self.transport.write(next(self.requests))

    def data_received(self, data):
        self.buffer += data
        end = self.buffer.find(b"\r\n\r\n")
        if end < 0:
            return
        head = self.buffer[:end].lower()
        body = int(head.partition(b"\r\ncontent-length:")[2].partition(b"\r\n")[0])
        if len(self.buffer) < end + 4 + body:
            return
        self.buffer, self.is_waiting = b"", False
        status = int(head[9:12])
        told = head.partition(b"\r\nretry-after:")[2].partition(b"\r\n")[0]
        self.tally.count(status, bool(told))
        if status == 200:
            self.ask()
        else:
            # At least as long as Retry-After says, with jitter.
            pause = float(told or 1) * (1 + random.random()) if self.pause is None else self.pause
            asyncio.get_running_loop().call_later(pause, self.ask)

    def connection_lost(self, exc):
        if self.is_waiting and not self.over.is_set():
            self.tally.statuses["ConnectionLost"] += 1


def request_bytes(address, entity):
    body = json.dumps({"by": 1}).encode()
    lines = [
        f"POST {wire.entity_path(entity)}/add HTTP/1.1",
        f"Host: {address[0]}:{address[1]}",
        "Content-Type: application/json",
        "Prefer: return=minimal",
        f"Content-Length: {len(body)}",
    ]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


async def crowd(address, entities, options, until):
    """Opens all connections of the crowd, which send commands to `entities` in turn until they are told to end."""
    tally, over, loop = Tally(), asyncio.Event(), asyncio.get_running_loop()
    requests = itertools.cycle([request_bytes(address, entity) for entity in entities])
    share = int(dict(options.gateway_env).get("BERTH_ENTITY_SHARE", SHARE))
    for _ in range(options.crowd if entities == [HOT] else min(share, options.crowd)):
        await loop.create_connection(lambda: Insistent(requests, options.pause, tally, over), *address)
    # Signals that the crowd is complete.
    until.send(None)
    await loop.run_in_executor(None, until.recv)
    over.set()
    return tally


def in_process(work):
    """Runs a coroutine in a process of its own and returns our end of a pipe to it. `work` gets the other end. The result is the
    last message."""
    ours, theirs = multiprocessing.Pipe()

    def run():
        theirs.send(asyncio.run(work(theirs)))

    child = multiprocessing.get_context("fork").Process(target=run, daemon=True)
    child.start()
    theirs.close()
    return ours


def phase(address, groups, options, entities=None):
    """Measures all groups, beside a crowd if there are `entities` for it. Returns their tallies and that of the crowd."""
    crowding = in_process(lambda until: crowd(address, entities, options, until)) if entities else None
    if crowding:
        crowding.recv()
    measured = in_process(lambda _: steady(address, groups, options)).recv()
    if not crowding:
        return measured, Tally()
    crowding.send(None)
    return measured, crowding.recv()


async def where(pool, entity):
    """Shard and owner of an entity."""
    kind, entity_id = entity
    answer = await pool.request("GET", f"/v1/cluster/explain/{kind}/{entity_id}", timeout=PATIENCE_SECONDS)
    if answer.status != 200:
        raise Stuck(f"where {kind}/{entity_id} is was answered with {answer.status}: {answer.raw[:200]}")
    place = answer.document()
    if place["owner"] is None:
        raise Stuck(f"shard {place['shard']} has no owner")
    return place["shard"], place["owner"]


async def choose(cluster, options):
    """Chooses entities for each group by their shard and owner."""
    pool = wire.Pool(*cluster.gateways[0].admin)
    shard, owner = await where(pool, HOT)
    groups, number = [[] for _ in GROUPS], 0
    while min(map(len, groups)) < options.entities:
        if number >= EXPLAINED_MAX:
            raise Stuck(f"too few entities were found for each group: {[len(group) for group in groups]}")
        entities = [("counter", f"other-{number + place}") for place in range(EXPLAINED_AT_ONCE)]
        number += len(entities)
        for entity, (its_shard, its_owner) in zip(entities, await asyncio.gather(*(where(pool, one) for one in entities))):
            group = groups[0 if its_shard == shard else 1 if its_owner == owner else 2]
            if len(group) < options.entities:
                group.append(entity)
    pool.close()
    return groups


async def placed(cluster, groups):
    """Shard and owner of all entities."""
    pool = wire.Pool(*cluster.gateways[0].admin)
    places = [await where(pool, entity) for entity in [HOT, *(entity for group in groups for entity in group)]]
    pool.close()
    return places


async def prepare(cluster, options, many):
    """Chooses the groups, and creates all entities so that one-time costs are not measured."""
    groups = await choose(cluster, options)
    pool, tally = wire.Pool(*cluster.gateways[0].public), Tally()
    for entity in [HOT, *many, *(entity for group in groups for entity in group)]:
        await tally.ask(pool, entity)
    pool.close()
    if set(tally.statuses) != {200}:
        raise Stuck(f"what is to be measured was not written: {dict(tally.statuses)}")
    return groups


class Findings:
    """Measurements over all rounds."""

    def __init__(self):
        self.alone, self.beside_many, self.beside_hot = ([Tally() for _ in GROUPS] for _ in range(3))
        self.many, self.hot = Tally(), Tally()
        self.refused = []

    def measure(self, address, groups, many, options):
        """Runs one round."""
        phases = [(many, self.beside_many, self.many), ([HOT], self.beside_hot, self.hot)]
        for entities, tallies, crowd_tally in [(None, self.alone, Tally()), *phases[:: -1 if len(self.refused) % 2 else 1]]:
            time.sleep(SETTLE_SECONDS)
            measured, crowding = phase(address, groups, options, entities)
            for tally, more in zip(tallies, measured):
                tally.add(more)
            crowd_tally.add(crowding)
        self.refused.append(self.hot.statuses[429] - sum(self.refused))

    def ratio(self, group):
        return self.beside_hot[group].percentile(0.99) / self.beside_many[group].percentile(0.99)

    def print(self, options):
        print(
            f"{options.rate:g} commands/s to {options.entities} counters of each group; a crowd of {options.crowd}; "
            f"{options.rounds} rounds of {options.seconds:g} s for each line"
        )
        print(f"{'':<36}{'commands':>9}{'200':>9}{'429':>9}{'other':>7}{'p50 ms':>9}{'p99 ms':>9}{'ratio':>7}")
        for group, name in enumerate(GROUPS):
            for beside, tallies in (("alone", self.alone), ("many", self.beside_many), ("hot", self.beside_hot)):
                tally, label = tallies[group], name + (", alone" if beside == "alone" else f", beside {beside}")
                ratio = tally.percentile(0.99) / self.beside_many[group].percentile(0.99)
                print(f"{label:<36}{tally.counts()}{tally.percentile(0.5):>9.1f}{tally.percentile(0.99):>9.1f}{ratio:>7.2f}")
        for label, tally in (("the load on many counters", self.many), ("the crowd on the hot one", self.hot)):
            seconds = options.rounds * (options.seconds + options.warm)
            executed, refused = (tally.statuses[status] / seconds for status in (200, 429))
            print(f"{label:<36}{tally.counts()}   {executed:.0f} executed/s, {refused:.0f} refused/s")

    def slowed(self, options):
        """Groups that are slower than allowed."""
        slow = [group for group in range(len(GROUPS)) if not self.ratio(group) <= options.within]
        return [f"{GROUPS[group]}: the p99 beside the hot one is {self.ratio(group):.2f} times that beside many" for group in slow]

    def unrefused(self):
        """Rounds in which nothing was refused to the crowd."""
        return [f"round {number}: nothing was refused" for number, count in enumerate(self.refused, 1) if not count]

    def disturbed(self):
        """Groups in which a command was not executed."""
        wrong = []
        phases = (("alone", self.alone), ("beside many", self.beside_many), ("beside the hot one", self.beside_hot))
        for beside, tallies in phases:
            for name, tally in zip(GROUPS, tallies):
                if set(tally.statuses) != {200}:
                    wrong.append(f"{name}, {beside}: {dict(tally.statuses)}")
        return wrong

    def broken(self):
        """Invalid responses to the crowd."""
        wrong = []
        if set(self.hot.statuses) - {200, 429}:
            wrong.append(f"the hot one: {dict(self.hot.statuses)}")
        if self.hot.unpromised:
            wrong.append(f"{self.hot.unpromised} refusals without Retry-After")
        return wrong


def run(options):
    """Runs all rounds and returns what does not hold."""
    # By default, the whole crowd could wait.
    settings = {"BERTH_IN_FLIGHT_PER_ENTITY_MAX": str(max(1, options.crowd // 2))} | dict(options.gateway_env)
    unbound = (UNBOUND_NODE, UNBOUND_GATEWAY) if options.prove else ({}, {})
    shape = Shape(
        options.programs, gateways=1, shards=options.shards, node_settings=unbound[0], gateway_settings=settings | unbound[1]
    )
    many = [("counter", f"many-{number}") for number in range(MANY)]
    with Cluster(shape) as cluster:
        groups = asyncio.run(prepare(cluster, options, many))
        before, findings = asyncio.run(placed(cluster, groups)), Findings()
        for _ in range(options.rounds):
            findings.measure(cluster.gateways[0].public, groups, many, options)
            for process in cluster.processes:
                process.check_alive()
        findings.print(options)
        moved = [] if asyncio.run(placed(cluster, groups)) == before else ["entities moved meanwhile: measure again"]
    slowed = findings.slowed(options)
    if options.prove:
        for line in slowed:
            print(f"noticed: {line}")
        return moved if slowed else ["without the bounds of entities, nobody was slowed down"]
    noticed = slowed + findings.unrefused() + findings.disturbed()
    for line in noticed:
        print(f"does not hold: {line}")
    wrong = findings.broken() + moved
    for line in wrong:
        print(f"does not hold: {line}")
    return noticed + wrong


def setting(text):
    name, is_set, value = text.partition("=")
    if not name or not is_set:
        raise argparse.ArgumentTypeError(f"{text!r} is not NAME=VALUE")
    return name, value


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--shards", type=int, default=6, help="of the cluster")
    parser.add_argument("--rounds", type=int, default=5, help="how often everything is measured")
    parser.add_argument("--seconds", type=float, default=5, help="per measurement")
    parser.add_argument("--warm", type=float, default=1, help="seconds of load before each measurement")
    parser.add_argument("--rate", type=float, default=60, help="commands per second to each group")
    parser.add_argument("--entities", type=int, default=8, help="of each group")
    parser.add_argument("--crowd", type=int, default=512, help="connections, each of which waits for an answer or was refused")
    parser.add_argument("--pause", type=float, help="seconds after which who was refused asks again, whatever Retry-After says")
    parser.add_argument(
        "--gateway-env", action="append", type=setting, default=[], metavar="NAME=VALUE", help="a setting of the gateway"
    )
    parser.add_argument("--within", type=float, default=2.0, help="how many times slower the others may be than beside many")
    parser.add_argument("--prove", action="store_true", help="without the bounds of entities: fail unless that is noticed")
    return parser.parse_args()


def main():
    options = arguments()
    wrong = run(options)
    print("does not hold" if wrong else "noticed, as it must be" if options.prove else "holds")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
