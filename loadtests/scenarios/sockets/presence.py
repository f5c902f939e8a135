#!/usr/bin/env python3
"""Checks presence with real processes, and measures a cursor's delay to a user on another gateway.

Members of one board move their cursors through two gateways of three nodes. A stranger and a removed member listen too. The rules
name a field of the board's parent. Passes if:

- the members' moves add nothing to any shard's log, and do not grow a journal;
- the stranger receives nothing, and the removed member nothing after its removal;
- no member disappears when the board's owner is killed, and moves arrive again;
- the members of a killed gateway go within 20 s.

The delay includes this script's own time for all sockets, so measure on an idle machine.
"""

import argparse
import asyncio
import contextlib
import hashlib
import json
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from compatibility.proxies.programs import Tools, add_tools_option
from harness import WAIT_SECONDS_MAX, Client, Cluster, Gateway, Shape, add_programs_option, metric
from scenarios.deployments.tally import SETTINGS, upload

SOURCE = """
import { allow, kind, t } from "berth";

const state = t.object({ members: t.array(t.string()) });
const common = {
  state,
  initial: { members: [] },
  commands: { set: state },
  events: { set: state },
  decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) },
  evolve: { set: (_, data) => data },
};
const MEMBER = { in: "@org.members" };

kind({ ...common, name: "org" });
kind({
  ...common,
  name: "org.board",
  presence: t.object({ sentAt: t.number() }),
  broadcasts: { cheer: t.object({}) },
  access: [allow.read(MEMBER), allow.signal(MEMBER)],
});
"""
KIND, BOARD = "org.board", "acme/main"
GONE_SECONDS_MAX = 20
# Longer than the grace after a failover, and than the interval at which gateways repeat their entries.
CALM_SECONDS = 6


class Page:
    """One user's socket, which has joined the board."""

    def __init__(self, name: str, gateway: Gateway, connection: Any) -> None:
        self.name, self.gateway, self.connection = name, gateway, connection
        # The users by their keys, and the time at which each has sent its latest value.
        self.users: dict[str, str] = {}
        self.sent_at: dict[str, float] = {}
        self.delays: list[tuple[str, float]] = []
        self.departures = self.signals = self.lists = 0
        self.problems: list[str] = []

    async def send(self, **message: Any) -> None:
        await self.connection.send(json.dumps(message))

    async def listen(self) -> None:
        async for text in self.connection:
            now, message = time.monotonic(), json.loads(text)
            if "others" in message:
                self.take(message["others"], now)
            elif "mark" in message:
                await self.send(read=message["mark"])
            elif problem := message.get("refused") or message.get("body") or message.get("problem"):
                self.problems.append(problem["code"])
            elif "broadcast" in message:
                self.signals += 1

    def take(self, others: Any, now: float) -> None:
        self.lists += 1
        named = {member["key"] for member in others["set"]}
        for key in [key for key in self.users if key not in named] if others.get("reset") else others["gone"]:
            self.departures += self.users.pop(key, None) is not None
        for member in others["set"]:
            user, sent_at = member["user"].removeprefix("key:"), member["value"]["sentAt"]
            self.users[member["key"]], self.sent_at[user] = user, sent_at
            self.delays.append((user, now - sent_at))
            self.signals += 1

    async def move(self, rate: float) -> None:
        await asyncio.sleep(random.random() / rate)
        while True:
            began = time.monotonic()
            await self.send(id=1, presence={"sentAt": began})
            await asyncio.sleep(began + 1 / rate - time.monotonic())


async def until(what: str, holds: Callable[[], bool], seconds: float = WAIT_SECONDS_MAX) -> float:
    """Returns the time that it took."""
    began = time.monotonic()
    while not holds():
        assert time.monotonic() - began < seconds, f"not within {seconds} s: {what}"
        await asyncio.sleep(0.1)
    return time.monotonic() - began


def written(cluster: Cluster) -> tuple[list[int], list[float]]:
    """The length of each shard's log, and the size of each node's journal."""
    logs = [shard["appliedIndex"] for shard in cluster.view("/v1/cluster/shards")["shards"]]
    return logs, [metric(node.admin, "berth_node_journal_live_bytes") for node in cluster.nodes]


async def measure(cluster: Cluster, members: list[Page], seconds: float) -> None:
    before = await asyncio.to_thread(written, cluster)
    for page in members:
        page.delays.clear()
    await asyncio.sleep(seconds)
    gateways = {page.name: page.gateway for page in members}
    delays = [1000 * delay for page in members for user, delay in page.delays if gateways[user] is not page.gateway]
    after = await asyncio.to_thread(written, cluster)
    percentiles = statistics.quantiles(delays, n=100)
    print(f"{len(delays)} cursors reached another gateway: median {percentiles[49]:.1f} ms, p99 {percentiles[98]:.1f} ms", flush=True)
    assert after[0] == before[0] and all(new <= old for old, new in zip(before[1], after[1])), f"from {before} to {after}"
    print("nothing was written", flush=True)


async def all_move(members: list[Page]) -> float:
    """Waits until each member has a new value of every other one."""
    began = time.monotonic()

    def has_all(page: Page) -> bool:
        return all(page.sent_at.get(other.name, 0) > began for other in members if other is not page)

    return await until("all members see all others move", lambda: all(map(has_all, members)))


async def remove(server: Client, members: list[Page], removed: Page) -> None:
    await until("the member to be removed sees the others", lambda: len(removed.users) == len(members))
    await asyncio.to_thread(server.command, "org", "acme", "set", {"members": [f"key:{page.name}" for page in members]})
    await until("the removed member sees nobody", lambda: not removed.users)
    await until("nobody sees the removed member", lambda: all(removed.name not in page.users.values() for page in members))
    removed.signals = 0
    for page in members:
        page.departures = 0
    await members[0].send(id=1, broadcast="cheer", data={})


async def kill_owner(cluster: Cluster, members: list[Page]) -> None:
    owner = (await asyncio.to_thread(cluster.view, f"/v1/cluster/explain/{KIND}/{BOARD}"))["owner"]
    cluster.by_id()[owner].kill()
    seconds = await all_move(members)
    await asyncio.sleep(CALM_SECONDS)
    assert not (dropped := sum(page.departures for page in members)), f"the failover has dropped members {dropped} times"
    print(f"the owner's failover dropped nobody, and cursors moved again after {seconds:.1f} s", flush=True)


async def kill_gateway(gateway: Gateway, members: list[Page]) -> None:
    left = [page for page in members if page.gateway is not gateway]
    gateway.kill()
    seconds = await until("its members go", lambda: all(len(page.users) == len(left) - 1 for page in left), GONE_SECONDS_MAX)
    await all_move(left)
    print(f"the members of a killed gateway went after {seconds:.1f} s", flush=True)


async def run(cluster: Cluster, names: list[str], options: argparse.Namespace) -> None:
    import websockets

    server, tasks = Client(cluster.address, {"authorization": "Bearer server"}), []
    server.command("org", "acme", "set", {"members": [f"key:{name}" for name in [*names, "removed"]]})
    server.command(KIND, BOARD, "set", {"members": []})
    async with contextlib.AsyncExitStack() as stack:

        async def join(name: str, gateway: Gateway) -> Page:
            address = "ws://{}:{}/v1/socket".format(*gateway.public)
            settings: dict[str, Any] = {"subprotocols": ["berth.1"], "ping_interval": None, "proxy": None, "close_timeout": 0.1}
            page = Page(name, gateway, await stack.enter_async_context(websockets.connect(address, **settings)))
            await page.send(auth=name)
            await page.send(id=1, join={"kind": KIND, "id": BOARD, "key": "the same for all"})
            tasks.extend([asyncio.create_task(page.listen()), asyncio.create_task(page.move(options.rate))])
            return page

        try:
            members = [await join(name, cluster.gateways[number % 2]) for number, name in enumerate(names)]
            stranger, removed = [await join(name, cluster.gateway) for name in ("stranger", "removed")]
            await all_move(members)
            await remove(server, members, removed)
            await asyncio.sleep(CALM_SECONDS)
            await measure(cluster, members, options.seconds)
            await kill_owner(cluster, members)
            assert not (problems := {code for page in members for code in page.problems}), f"members were refused: {problems}"
            await kill_gateway(cluster.gateways[1], members)
            for page in (stranger, removed):
                assert page.lists > 0 and page.signals == 0 and "forbidden" in page.problems, f"{page.name}: {page.signals} signals"
            print("the stranger and the removed member received nothing", flush=True)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    add_tools_option(parser)
    parser.add_argument("--members", type=int, default=50, choices=range(4, 256), metavar="COUNT", help="default: %(default)s")
    parser.add_argument("--rate", type=float, default=20, help="moves per member and second (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=20, help="duration of the measurement (default: %(default)s)")
    options = parser.parse_args()
    Tools(options.tools).lend_libraries()
    names = [f"user-{number}" for number in range(options.members)]
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as keys:
        for name, role in [("server", "write"), *((name, "use") for name in [*names, "stranger", "removed"])]:
            keys.write(f'[[keys]]\nname = "{name}"\nhash = "sha256:{hashlib.sha256(name.encode()).hexdigest()}"\nroles = ["{role}"]\n')
        keys.flush()
        shape = Shape(options.programs, gateways=2, node_settings=SETTINGS, gateway_settings={"BERTH_AUTH__KEYS_FILE": keys.name})
        with Cluster(shape) as cluster:
            upload(cluster, {"board.js": SOURCE})
            asyncio.run(run(cluster, names, options))


if __name__ == "__main__":
    main()
