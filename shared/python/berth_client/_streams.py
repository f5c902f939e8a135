"""The iterators that users get. A bare generator would seem to have ended normally after an error, and could not outlast a timeout."""

import asyncio
import functools
from collections.abc import AsyncGenerator, Callable, Generator
from typing import Any, Generic, Protocol, Self, TypeVar

from ._core import Emitter
from ._resources import Resources, call_in
from ._runners import AsyncRunner, Runner

T = TypeVar("T")
Item = TypeVar("Item", covariant=True)

# After a cancelled `anext`, a stream keeps its connection for this long. A caller that polls with short timeouts would otherwise
# never get an item.
LINGER_SECONDS = 1.0


class Stream(Generator[T, None, None]):
    """An iterator of the plain client. `close`, the end of a `with` block, or dropping it frees its connection."""

    def __init__(self, items: Generator[T, None, None]) -> None:
        self._items = items
        self._error: BaseException | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def send(self, _: None) -> T:
        if self._error and not isinstance(self._error, StopIteration):
            raise RuntimeError("this iterator has failed or was interrupted; make a new one") from self._error
        try:
            return next(self._items)
        except BaseException as error:
            self._error = error
            raise

    def throw(self, *error: Any) -> T:
        return self._items.throw(*error)


def stream(resources: Resources, emitter: Emitter[T]) -> Stream[T]:
    def items() -> Generator[T, None, None]:
        runner = Runner(resources, emitter)
        try:
            while True:
                yield runner.next()
        except StopIteration:
            return
        finally:
            runner.release()

    return Stream(items())


class Source(Protocol[Item]):
    async def _next(self) -> Item: ...
    async def close(self) -> None: ...
    def _abandon(self) -> None:
        """Frees what the source holds, because its reader has gone. Any thread may call it."""


class AsyncStream(AsyncGenerator[T, None]):
    """An iterator of the async client. It continues after a timeout, and once it has failed, each call raises that error.

    Its connection is freed when an `async for` over it ends in any way, by `aclose`, and at the end of an `async with` block.
    """

    def __init__(self, source: Source[T], *, is_loop: bool = False) -> None:
        self._source = source
        self._is_loop = is_loop
        self._forget_task: Callable[[], None] | None = None
        # The iterator of a loop can outlive its task, for example within a generator that nobody closes.
        if is_loop and (task := _current_task()):
            callback = functools.partial(_abandon_if_cancelled, source)
            task.add_done_callback(callback)
            self._forget_task = lambda: call_in(task.get_loop(), lambda: task.remove_done_callback(callback))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __aiter__(self) -> "AsyncStream[T]":
        # Only the loop refers to its iterator, so Python deletes that as soon as the loop ends.
        return self if self._is_loop else AsyncStream(self._source, is_loop=True)

    async def __anext__(self) -> T:
        try:
            return await self._source._next()
        finally:
            # A traceback must not keep the iterator alive.
            del self

    async def asend(self, _: None) -> T:
        return await self._source._next()

    async def athrow(self, *error: Any) -> T:
        await self._source.close()
        raise error[0]

    def __del__(self) -> None:
        self._source._abandon()
        if self._forget_task:
            self._forget_task()


def async_stream(resources: Resources, emitter: Emitter[T]) -> AsyncStream[T]:
    return AsyncStream(_Fetcher(resources, emitter))


class _Fetcher(Generic[T]):
    """Fetches each item in a task, which outlasts a timeout of its reader. Without a reader, it gives up its connection until one comes."""

    def __init__(self, resources: Resources, emitter: Emitter[T]) -> None:
        self._resources = resources
        self._emitter = emitter
        self._runner: AsyncRunner[T] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[T] | None = None
        self._linger: asyncio.TimerHandle | None = None
        self._readers = 0
        self._is_closed = False

    async def _next(self) -> T:
        loop = self._loop = self._loop or asyncio.get_running_loop()
        if loop is not asyncio.get_running_loop():
            raise RuntimeError("this iterator belongs to another event loop; make a new one")
        self._runner = self._runner or AsyncRunner(self._resources.async_pool(), self._emitter, is_resumable=True)
        if self._linger:
            self._linger.cancel()
        self._readers += 1
        try:
            return await self._fetch(self._runner)
        except asyncio.CancelledError:
            self._linger = loop.call_later(LINGER_SECONDS, self._suspend)
            raise
        finally:
            self._readers -= 1

    async def _fetch(self, runner: AsyncRunner[T]) -> T:
        while not self._is_closed:
            if self._task is None or (self._task.cancelled() and self._task.cancelling()):
                self._task = asyncio.create_task(runner.next())
                # If nobody asks again, asyncio is not to log the end as an error.
                self._task.add_done_callback(lambda task: task.cancelled() or task.exception())
            if self._task.done():
                item, self._task = self._task.result(), None
                return item
            await asyncio.wait([self._task])
        raise StopAsyncIteration

    async def close(self) -> None:
        self._is_closed = True
        self._suspend()
        if self._task and not self._task.done():
            await asyncio.wait([self._task])

    def _abandon(self) -> None:
        call_in(self._loop, self._suspend)

    def _suspend(self) -> None:
        if self._readers and not self._is_closed:
            return
        if self._task and self._task.cancel():
            # A task that has not begun cannot release anything itself.
            self._task.add_done_callback(lambda _: self._suspend())
        elif self._runner:
            self._runner.release()


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


def _abandon_if_cancelled(source: Source[Any], task: asyncio.Task[Any]) -> None:
    if task.cancelled():
        source._abandon()
