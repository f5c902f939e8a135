"""Python's part of cancellations.py. Its arguments are `built-in` or `own` for the transport, the number of calls, a seed and a URL."""

import asyncio
import gc
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import httpx
from berth_client import AsyncClient

AT_ONCE = 20


async def drain(items: Any) -> None:
    async for _ in items:
        pass


async def cancel_one(call: Callable[[], Awaitable[object]], chance: random.Random) -> bool:
    """Returns whether the call was still running. It is cancelled once, as by asyncio, or at every `await`, as by Starlette."""
    scope = anyio.CancelScope()

    async def work() -> None:
        with scope:
            await call()

    task = asyncio.create_task(work())
    await asyncio.sleep(chance.choice([0, 0.03, 0.15]) * chance.random())
    for _ in range(chance.randrange(30)):
        await asyncio.sleep(0)
    is_native = chance.random() < 0.7 and task.cancel()
    if not is_native:
        scope.cancel()
    await asyncio.wait([task], timeout=60)
    assert task.done() and task.cancelled() == is_native, "a cancellation was lost"
    if not is_native:
        task.result()
    return is_native or scope.cancelled_caught


def open_files() -> int:
    return len(os.listdir("/proc/self/fd"))


async def settle(files: int, when: str) -> None:
    ends = time.monotonic() + 10
    while open_files() > files or len(asyncio.all_tasks()) > 1:
        assert time.monotonic() < ends, f"{when}, {open_files() - files} connections are left, and the tasks {asyncio.all_tasks()}"
        await asyncio.sleep(0.05)


async def main(has_own_transport: bool, count: int, chance: random.Random, url: str) -> None:
    files, cancelled = open_files(), 0
    complaints: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: complaints.append(context))
    transport = httpx.AsyncHTTPTransport() if has_own_transport else None
    async with AsyncClient(url, transport=transport) as client:
        counter = client.entity("counter", "python")
        await counter.execute("add", {"by": 1})
        calls: list[Callable[[], Awaitable[object]]] = [
            counter.get,
            lambda: counter.execute("add", {"by": 1}),
            lambda: counter.get(until=("value", "lt", 0)),
            lambda: drain(counter.watch()),
        ]
        while cancelled < count:
            cancelled += sum(await asyncio.gather(*(cancel_one(chance.choice(calls), chance) for _ in range(AT_ONCE))))
        # The next call closes the connections that have been idle for 5 seconds, and opens one.
        await asyncio.sleep(7)
        await counter.execute("add", {"by": 1})
        await settle(files + 1, "before closing")
    if transport:
        await transport.aclose()
    await settle(files, "after closing")
    assert not complaints, complaints[:3]
    print(f"{cancelled} calls were cancelled, and left no connection or task")


gc.disable()
asyncio.run(main(sys.argv[1] == "own", int(sys.argv[2]), random.Random(sys.argv[3]), sys.argv[4]))
