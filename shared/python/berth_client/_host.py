"""Runs a membership for the user's event loop, if possible on a thread, so that a handler which blocks keeps its lease.

The two event loops only pass callbacks to each other. The user's token function is still called in the user's loop.
"""

import asyncio
import contextvars
import inspect
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from ._membership import GroupPage, Membership
from ._resources import call_in

T = TypeVar("T")

# An event loop counts as blocked once it has left a callback waiting for this long.
BLOCKED_AFTER = 0.5
LOOK_INTERVAL = 1.0


class Host:
    def __init__(self, membership: Membership, has_thread: bool) -> None:
        self.membership = membership
        self._home = asyncio.get_running_loop()
        self._loop = asyncio.new_event_loop() if has_thread else self._home
        self._asking: asyncio.Future[asyncio.Task[GroupPage | None]] | None = None
        self.task = asyncio.create_task(self._run_thread() if has_thread else membership.run())
        """Ends once the member has left, and nothing of it is running. Cancelling it makes the member leave."""

    def leave(self, after_page: bool = False) -> None:
        """Any thread may call it."""
        call_in(self._loop, self.membership.leave_after_page if after_page else self.membership.leave)

    async def next(self) -> GroupPage | None:
        """Like `Membership.next`."""
        if self._loop is self._home:
            return await self.membership.next()

        while not self.task.done():
            asking = self._asking = self._asking or _run_in(self._loop, self.membership.next)
            either: list[asyncio.Future[Any]] = [asking, self.task]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if not asking.done() or asking is not self._asking:
                continue

            self._asking = None
            page = None if asking.result().cancelled() else asking.result().result()
            # The page may have waited long for this loop.
            if page is None or page.is_held:
                return page
        return None

    async def _run_thread(self) -> None:
        has_ended = asyncio.Event()

        def run() -> None:
            try:
                with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                    runner.run(self._serve())
            finally:
                call_in(self._home, has_ended.set)

        threading.Thread(target=contextvars.copy_context().run, args=(run,), name="berth-group", daemon=True).start()
        try:
            await has_ended.wait()
        finally:
            # `asyncio.run` cancels this task at its end, and then waits for it. So the last commits are stored.
            self.leave()
            await has_ended.wait()

    async def _serve(self) -> None:
        running = asyncio.create_task(self.membership.run())
        while not running.done() and not self._home.is_closed():
            await asyncio.wait([running], timeout=LOOK_INTERVAL)

        self.membership.leave()
        await running


class TokenBridge:
    """A token function for the thread. It calls the user's, or repeats its last result while their loop is blocked."""

    def __init__(self, function: Callable[[], Any], seconds: float) -> None:
        self._function = function
        self._seconds = seconds
        self._home = asyncio.get_running_loop()
        self._asking: asyncio.Future[asyncio.Task[Any]] | None = None
        self._last: Any = None
        self._repeated_at = float("-inf")

    def has_repeated_since(self, moment: float) -> bool:
        return self._repeated_at >= moment

    async def __call__(self) -> Any:
        if self._asking is None or self._asking.done():
            self._asking = _run_in(self._home, self._ask)
        asking = self._asking

        while not asking.done():
            has_run = threading.Event()
            call_in(self._home, has_run.set)
            await asyncio.wait([asking], timeout=BLOCKED_AFTER)
            if self._last is not None and not has_run.is_set():
                break

        if asking.done() and not asking.result().cancelled():
            return asking.result().result()
        self._repeated_at = time.monotonic()
        return self._last

    async def _ask(self) -> Any:
        token = self._function()
        async with asyncio.timeout(self._seconds):
            self._last = await token if inspect.isawaitable(token) else token
        return self._last


def _run_in(loop: asyncio.AbstractEventLoop, work: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Future[asyncio.Task[T]]:
    """Gives the finished task. Unlike `run_coroutine_threadsafe`, it neither fails nor warns if either loop ends first."""
    finished: asyncio.Future[asyncio.Task[T]] = asyncio.get_running_loop().create_future()

    def report(task: asyncio.Task[T]) -> None:
        if not task.cancelled():
            # Otherwise asyncio would log an error that nobody waits for any more.
            task.exception()
        call_in(finished.get_loop(), lambda: finished.set_result(task))

    call_in(loop, lambda: loop.create_task(work()).add_done_callback(report))
    return finished
