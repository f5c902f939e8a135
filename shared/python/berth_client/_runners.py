"""Performs the steps of operations with httpx, with or without asyncio. It decides nothing."""

import asyncio
import contextlib
import functools
import inspect
import os
import socket
import ssl
import time
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Mapping
from typing import Any, TypeVar, cast

import httpx

from ._core import Emit, Head, Open, Operation, Read, Sleep, Stream
from ._errors import Failure
from ._options import header

T = TypeVar("T")

# Each watch and each partition of a group keeps a connection.
LIMITS = httpx.Limits(max_connections=1024, max_keepalive_connections=64)
UNREACHED = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
# Reading the certificates takes longer than many commands.
_default_tls = functools.cache(httpx.create_ssl_context)


class Pools:
    """The connections of a client. Each process and each event loop has its own, because shared ones would mix up answers."""

    def __init__(self, headers: Mapping[str, str] | None, tls: ssl.SSLContext | None, trust_env: bool) -> None:
        self.headers, self.tls = httpx.Headers(headers), tls or _default_tls(trust_env=trust_env)
        self.trust_env, self.is_closed = trust_env, False
        self._pools: dict[tuple[int, asyncio.AbstractEventLoop | None], Any] = {}
        self._sockets: weakref.WeakKeyDictionary[socket.socket, int] = weakref.WeakKeyDictionary()

    def get(self, loop: asyncio.AbstractEventLoop | None = None) -> Any:
        """An `httpx.AsyncClient` for a loop, or else an `httpx.Client`. Those of a parent process are left alone."""
        key = (os.getpid(), loop)
        if key not in self._pools:
            for process, other in list(self._pools):
                if process == os.getpid() and other and other.is_closed():
                    self._pools.pop((process, other), None)
            # They follow no redirect, which could turn a command into a read.
            make = httpx.AsyncClient if loop else httpx.Client
            self._pools.setdefault(key, make(headers=self.headers, verify=self.tls, trust_env=self.trust_env, limits=LIMITS))
        return self._pools[key]

    def trace(self, event: str, details: Mapping[str, Any]) -> None:
        if event.endswith((".connect_tcp.complete", ".start_tls.complete")):
            self._sockets[details["return_value"].get_extra_info("socket")] = os.getpid()

    def close(self) -> None:
        """Closing a socket does not wake a thread that waits on it, but shutting it down does."""
        self.is_closed = True
        for reference in self._sockets.keyrefs():
            if (opened := reference()) and self._sockets[opened] == os.getpid():
                with contextlib.suppress(OSError):
                    socket.socket.shutdown(opened, socket.SHUT_RDWR)
        self.get().close()


def run(pools: Pools, operation: Operation[T]) -> T:
    (result,) = perform(pools, _emitting(operation))
    return result


async def run_async(pools: Pools, operation: Operation[T]) -> T:
    (result,) = [result async for result in aperform(pools, _emitting(operation))]
    return result


def perform(pools: Pools, stream: Stream[T]) -> Generator[T, None, None]:
    response: httpx.Response | None = None
    http, result, pieces = pools.get(), cast(object, None), iter(list[bytes]())
    try:
        while step := stream.send(result):
            if http is not pools.get():
                http, response = pools.get(), None
            if response and not isinstance(step, Read | Emit):
                response.close()
            if isinstance(step, Emit):
                yield step.item
            elif isinstance(step, Sleep):
                time.sleep(step.seconds)
            elif callable(step):
                try:
                    result = _token(step())
                except Exception as error:
                    result = Failure(f"the token function has failed: {error!r}")
            elif pools.is_closed:
                result = Failure("the client is closed", retry=False, is_unknown=isinstance(step, Read))
            else:
                try:
                    if isinstance(step, Open):
                        response = http.send(http.build_request(**step._asdict(), extensions={"trace": pools.trace}), stream=True)
                        result, pieces = Head(response.status_code, response.headers), response.iter_bytes()
                    else:
                        result = next(pieces, b"") if response else Failure("the stream belongs to the parent process")
                except httpx.RequestError as error:
                    result = _failure(error)
    except StopIteration:
        return
    except BaseException as error:
        # The operation knows whether a command is in doubt.
        stream.throw(error)
    finally:
        if response and http is pools.get():
            response.close()


async def aperform(pools: Pools, stream: Stream[T]) -> AsyncGenerator[T, None]:
    response: httpx.Response | None = None
    pieces: AsyncIterator[bytes] | None = None
    http, result = pools.get(asyncio.get_running_loop()), cast(object, None)
    try:
        while step := stream.send(result):
            if response and not isinstance(step, Read | Emit):
                await response.aclose()
            if isinstance(step, Emit):
                yield step.item
            elif isinstance(step, Sleep):
                await asyncio.sleep(step.seconds)
            elif callable(step):
                try:
                    token = step()
                    result = _token(await token if inspect.isawaitable(token) else token)
                except Exception as error:
                    result = Failure(f"the token function has failed: {error!r}")
            elif pools.is_closed:
                result = Failure("the client is closed", retry=False, is_unknown=isinstance(step, Read))
            else:
                try:
                    if isinstance(step, Open):
                        response = await http.send(http.build_request(**step._asdict()), stream=True)
                        result, pieces = Head(response.status_code, response.headers), response.aiter_bytes()
                    elif pieces:
                        result = await anext(pieces, b"")
                except httpx.RequestError as error:
                    result = _failure(error)
    except StopIteration:
        return
    except BaseException as error:
        stream.throw(error)
    finally:
        if response:
            await response.aclose()


def _emitting(operation: Operation[T]) -> Stream[T]:
    yield Emit((yield from operation))


def _failure(error: httpx.RequestError) -> Failure:
    return Failure(f"no answer from {error.request.url.netloc.decode()}: {error!r}", is_unknown=not isinstance(error, UNREACHED))


def _token(token: Any) -> str | None:
    return None if token is None else header("the token", token)


class Items(Generator[T, None, None]):
    """What users iterate over. A bare generator would seem to have ended normally after an interruption or an error."""

    def __init__(self, items: Generator[T, None, None]) -> None:
        self._items = items
        self._error: BaseException | None = None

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


class AsyncItems(AsyncGenerator[T, None]):
    """A task fetches the next item, and outlasts a caller that is cancelled. If it has failed, each call raises its error."""

    def __init__(self, items: AsyncGenerator[T, None]) -> None:
        self._items = items
        self._next: asyncio.Future[T] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    async def asend(self, _: None) -> T:
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("this iterator belongs to another event loop; make a new one")
        if self._next is None:
            self._next = asyncio.ensure_future(anext(self._items))
            # If nobody asks again, asyncio is not to log the end as an error.
            self._next.add_done_callback(lambda task: task.cancelled() or task.exception())
        await asyncio.wait([self._next])
        item, self._next = self._next.result(), None
        return item

    async def athrow(self, *error: Any) -> T:
        pending, self._next = self._next, None
        if pending:
            pending.cancel()
            await asyncio.gather(pending, return_exceptions=True)
        await self._items.aclose()
        raise error[0]

    def __del__(self) -> None:
        if self._next and not self._next.get_loop().is_closed():
            self._next.get_loop().call_soon_threadsafe(self._next.cancel)
