"""Performs the steps of operations, with or without asyncio. A runner decides nothing.

It holds at most one place in a queue and one connection. Only a connection whose response was read to its end is used again.
"""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any, Generic, TypeVar

import httpx

from ._async_pool import AsyncConnection, AsyncPool
from ._core import INTERRUPTED, Emit, Emitter, Enter, Open, Operation, Queue, Read, Sleep, Step, Token
from ._errors import Failure
from ._http import closed, failure_of
from ._options import header
from ._pool import Connection
from ._resources import Resources

T = TypeVar("T")


def run(resources: Resources, operation: Operation[T]) -> T:
    return Runner(resources, emitting(operation)).next()


async def run_async(resources: Resources, operation: Operation[T]) -> T:
    return await AsyncRunner(resources.async_pool(), emitting(operation)).next()


def emitting(operation: Operation[T]) -> Emitter[T]:
    yield Emit((yield from operation))


class Runner(Generic[T]):
    def __init__(self, resources: Resources, emitter: Emitter[T]) -> None:
        self._resources = resources
        self._emitter = emitter
        self._pool = resources.pool()
        self._place: Queue | None = None
        self._connection: Connection | None = None

    def next(self) -> T:
        """Performs steps up to the next item. Raises `StopIteration` at the end."""
        self._notice_fork()
        try:
            step = self._emitter.send(None)
            while not isinstance(step, Emit):
                step = self._emitter.send(self._perform(step))
            return step.item
        except BaseException as error:
            self.release()
            if not isinstance(error, StopIteration):
                # The operation knows whether a command is in doubt.
                self._emitter.throw(error)
            raise

    def release(self, is_reusable: bool = False) -> None:
        self._notice_fork()
        place, connection = self._place, self._connection
        self._place = self._connection = None
        try:
            if connection:
                self._pool.give_back(connection, is_reusable)
        finally:
            if place:
                self._pool.leave(place)

    def _notice_fork(self) -> None:
        if self._pool is not (pool := self._resources.pool()):
            self._pool, self._place, self._connection = pool, None, None

    def _perform(self, step: Step) -> object:
        if self._pool.is_closed:
            return closed(was_sent=isinstance(step, Read))
        if isinstance(step, Open | Read):
            return self._exchange(step)
        if isinstance(step, Token):
            try:
                return _checked_token(step.function())
            except Exception as error:
                return _without_token(error)
        self.release()
        if isinstance(step, Sleep):
            self._pool.sleep(step.seconds)
        elif self._pool.enter(step.queue, step.seconds):
            self._place = step.queue
        return self._place is not None

    def _exchange(self, step: Open | Read) -> object:
        try:
            if isinstance(step, Open):
                self._connection = self._pool.take()
                return self._connection.open(step)
            piece = self._connection.read() if self._connection else INTERRUPTED
        except httpx.RequestError as error:
            return _after_error(error, self._pool.is_closed, self._pool.close_idle)
        if not piece:
            self.release(is_reusable=True)
        return piece


class AsyncRunner(Generic[T]):
    def __init__(self, pool: AsyncPool, emitter: Emitter[T], *, is_resumable: bool = False) -> None:
        """If it `is_resumable`, a cancellation frees its place and its connection, and `next` may be called again."""
        self._pool = pool
        self._emitter = emitter
        self._is_resumable = is_resumable
        self._has_begun = False
        self._place: Queue | None = None
        self._connection: AsyncConnection | None = None

    async def next(self) -> T:
        """Performs steps up to the next item. Raises `StopAsyncIteration` at the end."""
        try:
            # The last step was either interrupted, or an `Emit`, which ignores its result.
            step = self._emitter.send(INTERRUPTED if self._has_begun else None)
            self._has_begun = True
            while not isinstance(step, Emit):
                step = self._emitter.send(await self._perform_until_closed(step))
            return step.item
        except GeneratorExit:
            # The event loop is gone, so no task could close the connection.
            raise
        except BaseException as error:
            self.release()
            if isinstance(error, StopIteration):
                raise StopAsyncIteration from None
            if not (self._is_resumable and isinstance(error, asyncio.CancelledError)):
                self._emitter.throw(error)
            raise

    def release(self, is_reusable: bool = False) -> None:
        if self._connection:
            self._pool.give_back(self._connection, is_reusable)
        if self._place:
            self._pool.leave(self._place)
        self._place = self._connection = None

    async def _perform_until_closed(self, step: Step) -> object:
        if self._pool.is_closed:
            return closed(was_sent=isinstance(step, Read))
        limit = asyncio.timeout(step.seconds if isinstance(step, Enter) and step.seconds > 0 else None)
        try:
            async with limit:
                self._pool.waits.add(limit)
                return await self._perform(step)
        except TimeoutError:
            if not limit.expired():
                raise
            return closed(was_sent=isinstance(step, Open | Read)) if self._pool.is_closed else False
        finally:
            self._pool.waits.discard(limit)

    async def _perform(self, step: Step) -> object:
        if isinstance(step, Open | Read):
            return await self._exchange(step)
        if isinstance(step, Token):
            try:
                token = step.function()
                async with asyncio.timeout(step.seconds):
                    return _checked_token(await token if inspect.isawaitable(token) else token)
            except Exception as error:
                return _without_token(error)
        self.release()
        if isinstance(step, Sleep):
            await asyncio.sleep(step.seconds)
        elif await self._pool.enter(step.queue, may_wait=step.seconds > 0):
            self._place = step.queue
        return self._place is not None

    async def _exchange(self, step: Open | Read) -> object:
        try:
            if isinstance(step, Open):
                self._connection = await self._pool.take()
                return await self._connection.open(step)
            piece = await self._connection.read() if self._connection else INTERRUPTED
        except httpx.RequestError as error:
            return _after_error(error, self._pool.is_closed, self._pool.close_idle)
        if not piece:
            self.release(is_reusable=True)
        return piece


def _after_error(error: httpx.RequestError, is_closed: bool, close_idle: Callable[[], None]) -> Failure:
    if isinstance(error, httpx.TimeoutException):
        # A NAT or load balancer that has forgotten one connection has usually forgotten the idle ones too.
        close_idle()
    failure = failure_of(error)
    return closed(was_sent=failure.is_unknown) if is_closed else failure


def _checked_token(token: Any) -> str | Failure | None:
    try:
        return None if token is None else header("the result of the token function", token)
    except ValueError as error:
        # A file that is being replaced may be empty for a moment.
        return Failure(str(error), retry=token == "")


def _without_token(error: Exception) -> Failure:
    return Failure(f"the token function has failed: {error!r}", cause=error)
