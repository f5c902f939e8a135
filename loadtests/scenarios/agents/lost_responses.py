#!/usr/bin/env python3
"""Agents send commands through MCP and lose many responses, while all nodes and gateways restart one by one. They follow only what
the tools tell them. Afterwards the histories must have each command exactly once."""

import argparse
import contextlib
import http.client
import json
import random
import sys
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import WAIT_SECONDS_MAX, Cluster, Shape, add_programs_option
from scenarios.agents.support import request

# Agents of each sort: with versions, with idempotency keys on one shared entity, and with generated ids.
SORTS = ["version"] * 8 + ["key"] * 2 + ["creation"] * 2
LOST_SHARE = 0.3
REPEATED_CODES = ("unavailable", "unknown-outcome", "overloaded", "in-progress")


class Agent:
    """Each of its commands has a number of its own, which the event repeats."""

    # Holds the agents back, so that commands are left for every restart.
    number_max = 0

    def __init__(self, cluster: Cluster, place: int, options: argparse.Namespace) -> None:
        self.cluster, self.sort, self.id, self.is_careless = cluster, SORTS[place], f"agent-{place}", options.prove
        self.numbers = range(place + 1, options.commands + 1, len(SORTS))
        self.random, self.counts, self.version = random.Random(f"{options.seed}/{place}"), Counter[str](), 0

    def run(self) -> None:
        for number in self.numbers:
            while number > Agent.number_max:
                time.sleep(0.02)
            if self.sort == "version":
                self.publish(number)
            else:
                tool, entity = ("counter_add", {"id": "shared"}) if self.sort == "key" else ("topic_publish", {"version": 0})
                arguments = {"by": number} if self.sort == "key" else {"data": number}
                result = self.call(tool, entity | {"idempotencyKey": f"key-{number}", "arguments": arguments})
                assert "code" not in result, result
                self.counts["replayed"] += result.get("replayed", False)
            self.counts["commands"] += 1

    def publish(self, number: int) -> None:
        while True:
            result = self.call("topic_publish", {"id": self.id, "version": self.version, "arguments": {"data": number}})
            if "code" not in result:
                self.version = result["version"]
                return
            assert result["code"] == "version-mismatch", result
            if self.is_careless:
                self.version = result["currentVersion"]
            # A mismatch lacks the events if the gateway could not read them. The next call will have them.
            elif "events" in result:
                assert [event["data"]["data"] for event in result["events"]] == [number], result
                self.version = result["currentVersion"]
                self.counts["recognized in a mismatch"] += 1
                return

    def call(self, tool: str, arguments: dict[str, Any]) -> Any:
        """Repeats a call unchanged until it gets a definite result."""
        body, headers = request("tools/call", {"name": tool, "arguments": arguments})
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while time.monotonic() < deadline:
            result = self.send(body, headers)
            if result is not None and result.get("code") not in REPEATED_CODES:
                return result
        raise TimeoutError(f"no answer to {body!r}")

    def send(self, body: bytes, headers: dict[str, str]) -> Any:
        gateway, chance = self.random.choice(self.cluster.gateways), self.random.random()
        with contextlib.closing(http.client.HTTPConnection(*gateway.public, timeout=WAIT_SECONDS_MAX)) as connection:
            try:
                connection.request("POST", "/mcp", body, headers)
                # Half of the losses come early, so that the repetition races with the first call.
                if chance < LOST_SHARE / 2:
                    time.sleep(self.random.random() * 0.005)
                else:
                    response = connection.getresponse()
                    answer = response.read()
            except (OSError, http.client.HTTPException):
                self.counts["failed connections"] += 1
                time.sleep(0.02)
                return None
        if chance < LOST_SHARE:
            self.counts["lost responses"] += 1
            return None
        return None if response.status == 429 else json.loads(answer)["result"]["structuredContent"]


def restart_all(cluster: Cluster, agents: list[Agent], running: list[Future[None]], options: argparse.Namespace) -> int:
    """A rolling update, and then a round in which each process is killed, spread over the commands. Returns the number of restarts."""
    turns = [(process, is_killed) for is_killed in (False, True) for process in cluster.processes]
    share = options.commands // (len(turns) + 2)
    for turn, (process, is_killed) in enumerate(turns, 1):
        Agent.number_max = share * (turn + 2)
        while sum(agent.counts["commands"] for agent in agents) < share * turn:
            for one in wait(running, timeout=0.05).done:
                one.result()
        if is_killed:
            process.kill()
        cluster.restart(process, programs=options.programs)
    return len(turns)


def count_effects(cluster: Cluster) -> Counter[int]:
    effects = Counter(event["data"]["by"] for event in cluster.history("counter", "shared"))
    for topic in cluster.entities("topic"):
        effects.update(event["data"]["data"] for event in cluster.history("topic", topic["id"]))
    return effects


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--commands", type=int, default=10_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--earlier", metavar="FOLDER", help="the nodes begin with the programs of this release")
    parser.add_argument("--prove", action="store_true", help="agents ignore the events of a mismatch, and the check must notice")
    options = parser.parse_args()
    settings = {"BERTH_MCP__KINDS": "topic,counter", "BERTH_MCP__BUSY_KINDS": "counter", "BERTH_LEAVE_DELAY": "0s"}
    cluster = Cluster(Shape(options.programs, gateways=2, gateway_settings=settings))
    for node in cluster.nodes:
        node.use(options.earlier or options.programs)
    with cluster, ThreadPoolExecutor(len(SORTS)) as pool:
        agents = [Agent(cluster, place, options) for place in range(len(SORTS))]
        running = [pool.submit(agent.run) for agent in agents]
        try:
            restarts = 0 if options.prove else restart_all(cluster, agents, running, options)
        finally:
            Agent.number_max = options.commands
        for one in running:
            one.result()
        effects = count_effects(cluster)
    wrong = {number: effects[number] for number in range(1, options.commands + 1) if effects[number] != 1}
    counts = sum((agent.counts for agent in agents), Counter[str]())
    print(f"{dict(counts)}, {restarts} restarts; {len(wrong)} commands did not take effect exactly once")
    assert bool(wrong) == options.prove and (options.prove or effects.total() == options.commands), wrong


if __name__ == "__main__":
    main()
