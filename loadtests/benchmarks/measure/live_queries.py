#!/usr/bin/env python3
"""Measures live queries at one gateway: each end user watches its own rooms, while writes go to the rooms of random users.

It reports how long a change takes from the start of its command to its user, the latency of the writes as a ratio to that without
any query, and the memory per query with its connection. The gateway shares its process with three nodes. Writes keep their rate
whatever their latency is. The phases with and without the queries alternate, so that other load affects both. Needs Linux.
"""

import argparse
import asyncio
import gc
import hashlib
import json
import random
import resource
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import HOST, WAIT_SECONDS_MAX, Gateway, Local, Shape, add_programs_option, metric
from harness.speed import missed_target

DELAY_SECONDS_MAX = 0.25
WRITE_RATIO_MAX = 1.5
FIRST_USERS = 500
OPENED_AT_ONCE = 16


def request(caller: str, path: str, body: object) -> bytes:
    text = json.dumps(body)
    headers = f"host: {HOST}\r\nauthorization: Bearer {caller}\r\ncontent-type: application/json\r\ncontent-length: {len(text)}"
    return f"POST {path} HTTP/1.1\r\n{headers}\r\nprefer: wait=30\r\n\r\n{text}".encode()


@dataclass
class User:
    """One end user, whose API key is its name. It is a member of the room with that name."""

    name: str
    # Each version of the room that the watch has shown, with its time.
    shown: list[tuple[int, float]] = field(default_factory=list)
    watch: asyncio.Task[None] | None = None

    async def open(self, gateway: Gateway) -> None:
        """Returns once the watch has its first result."""
        reader, writer = await asyncio.open_connection(*gateway.public)
        path = f"/v1/entities/room?where=members[]:eq:key:{self.name}&order=-@updated&limit=20"
        writer.write(request(self.name, "/v1/watch", {"queries": [{"name": "rooms", "path": path}]}))
        if b" 200 " not in (status := await reader.readline()):
            sys.exit(f"the watch of {self.name} was refused: {status!r}")
        self.shown.clear()
        while not self.shown:
            await self.read(reader)
        self.watch = asyncio.create_task(self.follow(reader, writer))

    async def read(self, reader: asyncio.StreamReader) -> None:
        line = await reader.readline() or sys.exit(f"the watch of {self.name} has ended")
        if line.startswith(b"data: "):
            message = json.loads(line[6:])
            [room] = message["result"]["entities"] if "result" in message else sys.exit(f"{self.name} was told {message}")
            assert room["id"] == self.name, f"{self.name} was shown {room}"
            self.shown.append((room["version"], time.monotonic()))

    async def follow(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                await self.read(reader)
        finally:
            writer.close()


@dataclass
class Write:
    user: User
    version: int
    began: float
    ended: float

    def delay(self) -> float | None:
        """The time until the user saw this version or a later one."""
        return next((at - self.began for version, at in self.user.shown if version >= self.version), None)


class Writer:
    """Sends commands as a server, on as many connections as it needs."""

    def __init__(self, gateway: Gateway) -> None:
        self.gateway = gateway
        self.idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def invite(self, user: User) -> Write:
        began = time.monotonic()
        reader, writer = self.idle.pop() if self.idle else await asyncio.open_connection(*self.gateway.public)
        writer.write(request("server", f"/v1/entities/room/{user.name}/invite", {"user": f"key:{user.name}"}))
        head = await reader.readuntil(b"\r\n\r\n")
        body = await reader.readexactly(int(head.partition(b"content-length: ")[2].partition(b"\r")[0]))
        if head[9:12] != b"200":
            sys.exit(f"a command was refused: {body.decode()}")
        self.idle.append((reader, writer))
        return Write(user, json.loads(body)["version"], began, time.monotonic())

    async def at_rate(self, users: list[User], rate: int, seconds: int) -> list[Write]:
        # The gateway closes connections that have been idle for long.
        while self.idle:
            self.idle.pop()[1].close()
        began, writes = time.monotonic(), []
        for number in range(rate * seconds):
            await asyncio.sleep(began + number / rate - time.monotonic())
            writes.append(asyncio.create_task(self.invite(random.choice(users))))
        return await asyncio.gather(*writes)


async def for_each(users: Iterable[User], work: Callable[[User], Awaitable[object]]) -> None:
    left = iter(users)

    async def one_by_one() -> None:
        for user in left:
            await work(user)

    await asyncio.gather(*(one_by_one() for _ in range(OPENED_AT_ONCE)))


async def reach(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"it never happened that {what}")
        await asyncio.sleep(0.2)


def percentiles(seconds: list[float]) -> tuple[float, float]:
    """The median and p99, in milliseconds."""
    cuts = statistics.quantiles(seconds, n=100)
    return cuts[49] * 1000, cuts[98] * 1000


async def report_memory(gateway: Gateway, users: list[User]) -> None:
    """Opens all watches."""
    before, opened = gateway.memory_mib(), 0
    for count in sorted({min(FIRST_USERS, len(users)), len(users)}):
        await for_each(users[opened:count], lambda user: user.open(gateway))
        opened = count
        print(f"memory per query at {count}: {(gateway.memory_mib() - before) * 1024 / count:.1f} KiB", flush=True)


async def report_idle_delay(writer: Writer, user: User) -> None:
    """One user writes, waits for its own query, and writes again."""
    delays = []
    for _ in range(50):
        write = await writer.invite(user)
        while (delay := write.delay()) is None and time.monotonic() < write.began + WAIT_SECONDS_MAX:
            await asyncio.sleep(0.005)
        delays.append((sys.exit("a change never arrived") if delay is None else delay) - (write.ended - write.began))
        await asyncio.sleep(random.uniform(0, 0.15))
    print(f"idle, from a command's answer to the query: median {statistics.median(delays) * 1000:.0f} ms, most {max(delays) * 1000:.0f} ms")


async def measure(gateway: Gateway, options: argparse.Namespace) -> bool:
    users, writer = [User(f"user-{number}") for number in range(options.users)], Writer(gateway)
    await for_each(users, writer.invite)
    alone: list[Write] = []
    watched: list[Write] = []
    delays: list[float] = []
    runs, processor = 0.0, [0.0, 0.0]
    for turn in range(options.rounds):
        processor[0] -= gateway.processor_seconds()
        alone += await writer.at_rate(users, options.rate, options.seconds)
        processor[0] += gateway.processor_seconds()
        await (report_memory(gateway, users) if turn == 0 else for_each(users, lambda user: user.open(gateway)))
        if turn == 0:
            await report_idle_delay(writer, users[0])
        runs -= metric(gateway.admin, "berth_gateway_live_query_runs_total")
        processor[1] -= gateway.processor_seconds()
        writes = await writer.at_rate(users, options.rate, options.seconds)
        await reach("every change reached its user", lambda: all(write.delay() is not None for write in writes))  # noqa: B023
        processor[1] += gateway.processor_seconds()
        runs += metric(gateway.admin, "berth_gateway_live_query_runs_total")
        watched += writes
        delays += [write.delay() or 0 for write in writes]
        for user in users:
            assert user.watch and user.watch.cancel(), f"the watch of {user.name} has failed"
        await reach("the watches ended", lambda: metric(gateway.admin, "berth_gateway_live_queries") == 0)
    (median, p99), ratios = percentiles(delays), []
    print(f"from a command's start to its user: median {median:.0f} ms, p99 {p99:.0f} ms, with {runs / len(watched):.2f} runs per write")
    without, with_queries = (percentiles([write.ended - write.began for write in writes]) for writes in (alone, watched))
    for name, before, after in zip(("median", "p99"), without, with_queries, strict=True):
        ratios.append(after / before)
        print(f"writes' {name}: {before:.1f} ms without the queries, {after:.1f} ms with them: {ratios[-1]:.2f} times")
    before, after = (seconds * 1000 / len(watched) for seconds in processor)
    print(f"the cluster's processor time per write: {before:.1f} ms without the queries, {after:.1f} ms with them")
    return p99 <= DELAY_SECONDS_MAX * 1000 and max(ratios) <= WRITE_RATIO_MAX


def keys(users: int) -> str:
    roles = {"server": "write"} | {f"user-{number}": "use" for number in range(users)}
    hashes = {name: hashlib.sha256(name.encode()).hexdigest() for name in roles}
    return "".join(f'[[keys]]\nname = "{name}"\nhash = "sha256:{hashes[name]}"\nroles = ["{role}"]\n' for name, role in roles.items())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--users", type=int, default=5000, help="each with one live query (default: %(default)s)")
    parser.add_argument("--rate", type=int, default=200, help="writes per second (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=5, help="of each phase (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=2, help="each with both phases (default: %(default)s)")
    options = parser.parse_args()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # Its pauses grow with this script's own connections, and would count as the latency of writes.
    gc.disable()
    with tempfile.TemporaryDirectory() as folder:
        config, keys_file = Path(folder, "berth.toml"), Path(folder, "keys.toml")
        keys_file.write_text(keys(options.users))
        config.write_text(f'[gateway.auth]\nkeys_file = "{keys_file}"\n')
        # The room of the manual's page "Who may do what".
        shape = Shape(options.programs, node_settings={"MANUAL_PAGE": "access"})
        with Local(shape, "examples/manual", "--config", str(config)) as cluster:
            is_met = asyncio.run(measure(cluster.gateway, options))
    if not is_met:
        missed_target("a target is missed")


if __name__ == "__main__":
    main()
