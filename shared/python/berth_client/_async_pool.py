"""The connections and queues of a client in one event loop.

Nothing is awaited to give back a place or a connection, because a cancelled task may be cancelled again at each `await`. Connections
are closed by tasks of the pool.
"""

import asyncio
import contextlib
import ssl
import time
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from typing import Any

import httpx

from ._borrowed import borrow
from ._core import Head, Open, Queue
from ._http import IDLE_CONNECTIONS_MAX, IDLE_SECONDS_MAX, Settings
from ._places import Places


class AsyncConnection:
    """Carries one request at a time."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._http = httpx.AsyncClient(**settings.client_arguments(), transport=borrow(settings.transport) if settings.transport else None)
        self._socket: Any = None
        self._response: httpx.Response | None = None
        self._pieces: AsyncIterator[bytes] | None = None
        self._cancellations = 0
        self.idle_since = 0.0

    async def open(self, step: Open) -> Head:
        request = self._http.build_request(**self._settings.request_arguments(step), extensions={"trace": self._trace})
        self._cancellations = _cancellations()
        try:
            self._response = await self._http.send(request, stream=True)
        except ssl.SSLError as error:
            # httpx passes on the errors of TLS that come after the handshake.
            raise httpx.ReadError(str(error), request=request) from error
        except httpx.RequestError:
            self._raise_if_cancelled()
            raise
        self._pieces = self._response.aiter_bytes()
        return Head(self._response.status_code, self._response.headers)

    async def read(self) -> bytes:
        assert self._pieces and self._response
        self._cancellations = _cancellations()
        try:
            return await anext(self._pieces, b"")
        except ssl.SSLError as error:
            raise httpx.ReadError(str(error), request=self._response.request) from error
        except httpx.RequestError:
            self._raise_if_cancelled()
            raise

    async def aclose(self) -> None:
        # httpx forgets a socket whose TLS handshake is cancelled.
        for part in filter(None, [self._socket, self._response, self._http]):
            with contextlib.suppress(httpx.HTTPError, OSError):
                await part.aclose()

    async def _trace(self, event: str, details: Mapping[str, Any]) -> None:
        if event.endswith(".connect_tcp.complete"):
            self._socket = details["return_value"]
            self._raise_if_cancelled()

    def _raise_if_cancelled(self) -> None:
        """AnyIO cancels the task itself to end a connect or a timeout, and swallows another cancellation that comes in the same turn."""
        if _cancellations() > self._cancellations:
            raise asyncio.CancelledError


class AsyncPool:
    def __init__(self, settings: Settings) -> None:
        self.is_closed = False
        self.waits: set[asyncio.Timeout] = set()
        """The time limits of all running steps, which end when the pool is closed."""
        self._settings = settings
        self._places = {queue: Places(queue.value) for queue in Queue}
        self._idle: deque[AsyncConnection] = deque()
        self._busy: set[AsyncConnection] = set()
        self._closing: set[asyncio.Task[None]] = set()
        self._guard: AsyncGenerator[None, None] | None = None

    async def enter(self, queue: Queue, may_wait: bool) -> bool:
        places = self._places[queue]
        if places.take():
            return True
        if not may_wait:
            return False
        turn = asyncio.Event()
        places.begin_wait(turn.set)
        try:
            return await turn.wait()
        except asyncio.CancelledError:
            if places.end_wait(turn.set):
                places.give_back()
            raise

    def leave(self, queue: Queue) -> None:
        self._places[queue].give_back()

    async def take(self) -> AsyncConnection:
        if self._guard is None:
            self._guard = self._close_with_loop()
            await anext(self._guard)
        self.close_idle(IDLE_SECONDS_MAX)
        connection = self._idle.pop() if self._idle else AsyncConnection(self._settings)
        self._busy.add(connection)
        return connection

    def give_back(self, connection: AsyncConnection, is_reusable: bool) -> None:
        if connection not in self._busy:
            return
        self._busy.remove(connection)
        if is_reusable and not self.is_closed and len(self._idle) < IDLE_CONNECTIONS_MAX:
            connection.idle_since = time.monotonic()
            self._idle.append(connection)
        else:
            self._discard(connection)

    def close_idle(self, seconds_min: float = 0) -> None:
        while self._idle and time.monotonic() - self._idle[0].idle_since >= seconds_min:
            self._discard(self._idle.popleft())

    def close(self) -> None:
        self.is_closed = True
        for wait in self.waits:
            if not wait.expired():
                wait.reschedule(0)
        for connection in list(self._busy):
            self.give_back(connection, is_reusable=False)
        self.close_idle()

    async def aclose(self) -> None:
        await self._close_and_wait()
        guard, self._guard = self._guard, None
        if guard:
            await guard.aclose()

    async def _close_and_wait(self) -> None:
        self.close()
        if self._closing:
            await asyncio.wait(self._closing)

    async def _close_with_loop(self) -> AsyncGenerator[None, None]:
        """An event loop closes its unfinished generators before it ends. It has no other hook for that moment."""
        try:
            yield
        finally:
            await self._close_and_wait()

    def _discard(self, connection: AsyncConnection) -> None:
        def finish(task: asyncio.Task[None]) -> None:
            self._closing.remove(task)
            if task.cancelled():
                # `asyncio.run` cancels all tasks at its end, and then closes the pool.
                self._busy.add(connection)

        task = asyncio.create_task(connection.aclose())
        self._closing.add(task)
        task.add_done_callback(finish)


def _cancellations() -> int:
    task = asyncio.current_task()
    return task.cancelling() if task else 0
