"""Lets an async connection use a transport of the user's, which it must neither close nor damage."""

import asyncio
import concurrent.futures
import contextlib
import contextvars
import threading
from collections.abc import AsyncIterator, Mapping
from typing import Any, cast

import httpx

# A cancelled request gets this long to reach a point at which it can be cut off safely.
SETTLE_SECONDS = 4.0


def borrow(transport: httpx.BaseTransport | httpx.AsyncBaseTransport) -> httpx.AsyncBaseTransport:
    return Shielded(transport) if isinstance(transport, httpx.AsyncBaseTransport) else Threaded(transport)


class Shielded(httpx.AsyncBaseTransport, httpx.AsyncByteStream):
    """Runs each request in a task of its own, which is cancelled only once, and not while it gets or returns a connection.

    The pool of httpx would otherwise lose that connection for ever. This object is also the body of the current response.
    """

    def __init__(self, transport: httpx.AsyncBaseTransport) -> None:
        self._transport = transport
        self._task: asyncio.Task[None] | None = None
        self._parts: asyncio.Queue[httpx.Response | bytes | Exception | None] = asyncio.Queue(1)
        self._may_cancel = asyncio.Event()

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        request.extensions = {**request.extensions, "trace": self._trace}
        self._may_cancel.clear()
        self._task = asyncio.create_task(self._carry(request))
        response = await self._next_part()
        return httpx.Response(response.status_code, headers=response.headers, stream=self, extensions=response.extensions)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while (piece := await self._next_part()) is not None:
            yield piece

    async def aclose(self) -> None:
        if self._task and not self._task.done():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SETTLE_SECONDS):
                    while not self._may_cancel.is_set():
                        await self._may_cancel.wait()
            if not self._task.cancelling():
                self._task.cancel()
            await asyncio.wait([self._task], timeout=1)

    async def _next_part(self) -> Any:
        part = await self._parts.get()
        if isinstance(part, Exception):
            raise part
        return part

    async def _carry(self, request: httpx.Request) -> None:
        end: Exception | None = None
        try:
            response = await self._transport.handle_async_request(request)
            self._may_cancel.set()
            async with contextlib.aclosing(cast(httpx.AsyncByteStream, response.stream)) as body:
                await self._parts.put(response)
                async for piece in body:
                    await self._parts.put(piece)
                self._may_cancel.clear()
        except Exception as error:
            end = error
        self._may_cancel.set()
        await self._parts.put(end)

    async def _trace(self, event: str, _: Mapping[str, Any]) -> None:
        if event.endswith(".send_request_headers.started"):
            self._may_cancel.set()


class Threaded(httpx.AsyncBaseTransport):
    """Runs a plain transport on threads, for the members of a plain client. It reads each response whole."""

    def __init__(self, transport: httpx.BaseTransport) -> None:
        self._transport = transport

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        request.extensions = {"timeout": request.extensions["timeout"]}
        result: concurrent.futures.Future[httpx.Response] = concurrent.futures.Future()
        result.set_running_or_notify_cancel()
        # A thread of an executor would keep the program from ending until its long poll is over.
        threading.Thread(target=contextvars.copy_context().run, args=(self._carry, request, result), daemon=True).start()
        return await asyncio.wrap_future(result)

    def _carry(self, request: httpx.Request, result: concurrent.futures.Future[httpx.Response]) -> None:
        try:
            response = self._transport.handle_request(request)
            with contextlib.closing(cast(httpx.SyncByteStream, response.stream)) as body:
                content = httpx.ByteStream(b"".join(body))
            result.set_result(httpx.Response(response.status_code, headers=response.headers, stream=content))
        except Exception as error:
            result.set_exception(error)
