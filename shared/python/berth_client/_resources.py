"""Everything that closing a client must end: its pools, and its running members of groups."""

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import Protocol

from ._async_pool import AsyncPool
from ._http import Settings
from ._pool import Pool


class Worker(Protocol):
    def _stop(self) -> None:
        """Begins to leave. Any thread may call it."""

    def _join(self) -> None:
        """Waits for the worker's thread, if it has one."""

    async def _wait(self) -> None:
        """Waits for the worker's tasks, if they are in this event loop."""


class Resources:
    """Each process and each event loop has its own pool, because shared connections would mix up answers."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.is_closed = False
        self.workers: set[Worker] = set()
        # Those of a parent process are left alone.
        self._pools: dict[int, Pool] = {}
        self._async_pools: dict[tuple[int, asyncio.AbstractEventLoop], AsyncPool] = {}

    def pool(self) -> Pool:
        pool = self._pools.get(os.getpid()) or self._pools.setdefault(os.getpid(), Pool(self.settings))
        if self.is_closed:
            pool.is_closed = True
        return pool

    def async_pool(self) -> AsyncPool:
        key = (os.getpid(), asyncio.get_running_loop())
        if key not in self._async_pools:
            for process, loop in list(self._async_pools):
                if process == os.getpid() and loop.is_closed():
                    self._async_pools.pop((process, loop), None)
            self._async_pools[key] = AsyncPool(self.settings)
        if self.is_closed:
            self._async_pools[key].is_closed = True
        return self._async_pools[key]

    def close(self) -> None:
        workers = self._stop_workers()
        self.pool().close()
        for worker in workers:
            worker._join()

    async def aclose(self) -> None:
        workers = self._stop_workers()
        for (process, loop), pool in list(self._async_pools.items()):
            if process == os.getpid() and loop is not asyncio.get_running_loop():
                call_in(loop, pool.close)
        await self.async_pool().aclose()
        for worker in workers:
            await worker._wait()

    def _stop_workers(self) -> list[Worker]:
        self.is_closed = True
        workers = list(self.workers)
        for worker in workers:
            worker._stop()
        return workers


def call_in(loop: asyncio.AbstractEventLoop | None, callback: Callable[[], object]) -> None:
    """Schedules a callback from any thread, unless the loop has ended."""
    if loop:
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(callback)
