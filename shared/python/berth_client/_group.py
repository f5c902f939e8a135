"""The members of consumer groups that users hold. Each has one `Membership` at a time, which runs on a thread."""

import asyncio
import contextlib
import contextvars
import copy
import os
import queue
import sys
import threading
import weakref
from collections.abc import Callable, Generator

import httpx

from . import _calls, _options
from ._async_pool import AsyncPool
from ._core import Session
from ._host import Host, TokenBridge
from ._http import closed
from ._membership import LAST_SYNC_MAX, LEAVE_MAX, GroupPage, Membership, sync_path
from ._options import GroupOptions
from ._resources import Resources, call_in
from ._streams import AsyncStream, Stream

CLOSE_MAX = LAST_SYNC_MAX + LEAVE_MAX


class AsyncMember(contextlib.AbstractAsyncContextManager["AsyncMember", None]):
    """Yields pages, at least once each. A thread keeps its lease while you work, unless the client has your own `transport`.

    It leaves the group when its loop ends in any way. With `async with`, you also wait until its cursors are stored.
    """

    def __init__(self, session: Session, resources: Resources, name: str, options: GroupOptions) -> None:
        _options.require("name", name, str)
        self._options = _options.checked(options, GroupOptions)
        # This refuses a wrong filter now, and not in the loop.
        _calls.feed_request(self._options)
        if self._options.get("page_timeout") == 0:
            raise ValueError("page_timeout must be a positive number of seconds")
        self._name = name
        # Likewise for a wrong name.
        sync_path(name)
        self._gateways = session.gateways
        # An async transport belongs to the user's event loop.
        self._needs_thread = not isinstance(resources.settings.transport, httpx.AsyncBaseTransport)
        self._resources = resources
        self._iterator: Callable[[], AsyncStream[GroupPage] | None] = lambda: None
        self._process: int | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._host: Host | None = None
        # The task that has a page.
        self._worker: asyncio.Task[object] | None = None
        self._is_entered = False
        self._error: Exception | None = None
        self._is_closed = False

    async def __aenter__(self) -> "AsyncMember":
        self._is_entered = True
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_entered = False
        await self.close()

    def __aiter__(self) -> AsyncStream[GroupPage]:
        if (pages := self._iterator()) is None:
            self._begin()
            pages = AsyncStream(self, is_loop=True)
            self._iterator = weakref.ref(pages)
        return pages

    async def close(self) -> None:
        """Ends the iteration, and leaves the group. If that takes over 5 seconds, it is logged, and the lease frees the partitions.

        If another task is working on a page, the member leaves once that is committed, or after 30 seconds. Inside `async with`, the
        working task may call this too, and then finish its page.
        """
        is_worker = self._worker is asyncio.current_task()
        if is_worker and self._is_entered:
            self._finish_page()
        elif self._worker and not self._worker.done() and not is_worker:
            self._finish_page()
            await self._wait(CLOSE_MAX)
        else:
            self._abandon()
            await self._wait()

    def _begin(self) -> None:
        if self._process:
            raise RuntimeError("a member can be iterated once; keep its iterator, or call group() again")
        self._process = os.getpid()

    async def _next(self) -> GroupPage:
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("this iterator belongs to another event loop; make a new one")
        self._worker = None
        try:
            if page := await self._take():
                self._worker = asyncio.current_task()
                return page
        except Exception as error:
            self._error = error
        await self.close()
        raise self._error or StopAsyncIteration

    async def _take(self) -> GroupPage | None:
        while not self._is_closed:
            if self._resources.is_closed:
                raise closed(was_sent=False).error()
            if self._host is None or self._host.task.done():
                self._host = self._new_host()
                self._host.task.add_done_callback(self._forget)
                self._resources.workers.add(self)
                # Another thread may have closed it meanwhile.
                if self._is_closed or self._resources.is_closed:
                    self._stop()
            page = await self._host.next()
            if page and not self._is_closed and not self._resources.is_closed:
                return page
            self._stop()
            await self._wait()
        return None

    def _new_host(self) -> Host:
        gateways, bridge = self._gateways, None
        if self._needs_thread and callable(gateways.token):
            bridge, gateways = TokenBridge(gateways.token, gateways.deadline), copy.copy(gateways)
            gateways.token = bridge

        # Its requests overlap, which would send the reads of the user's session to owners.
        session, pool = Session(gateways), AsyncPool(self._resources.settings)
        membership = Membership(session, pool, self._name, self._options, previous=self._host.membership if self._host else None)
        if bridge:
            membership.has_used_old_token = bridge.has_repeated_since
        return Host(membership, self._needs_thread)

    def _forget(self, task: asyncio.Task[None]) -> None:
        if self._host and self._host.task is task:
            self._resources.workers.discard(self)

    def _finish_page(self) -> None:
        self._is_closed = True
        self._stop(after_page=True)

    def _abandon(self) -> None:
        self._is_closed = True
        self._stop()

    def _stop(self, after_page: bool = False) -> None:
        if self._host and self._process == os.getpid():
            self._host.leave(after_page)

    def _join(self) -> None:
        pass

    async def _wait(self, seconds: float | None = None) -> None:
        if self._host and self._loop is asyncio.get_running_loop():
            await asyncio.wait([self._host.task], timeout=seconds)


class Member(contextlib.AbstractContextManager["Member", None]):
    """Yields pages, at least once each. A thread keeps its lease while you work. The end of the iteration leaves the group."""

    def __init__(self, session: Session, resources: Resources, name: str, options: GroupOptions) -> None:
        self._member = AsyncMember(session, resources, name, options)
        self._member._needs_thread = False
        self._resources = resources
        self._thread: threading.Thread | None = None
        self._results: queue.SimpleQueue[GroupPage | Exception] = queue.SimpleQueue()
        self._wants_page = asyncio.Event()
        self._is_entered = False
        # The thread that has a page.
        self._worker: int | None = None

    def __enter__(self) -> "Member":
        self._is_entered = True
        return self

    def __exit__(self, *_: object) -> None:
        self._is_entered = False
        self.close()

    def __iter__(self) -> Stream[GroupPage]:
        self._member._begin()
        return Stream(self._pages())

    def close(self) -> None:
        """Ends the iteration, and leaves the group, within 5 seconds. Another thread or a signal handler may call it.

        Inside `with`, a call on the thread that is working on a page lets that page finish first. After a call on another thread, the
        member leaves once the page is committed, or after 30 seconds.
        """
        if self._is_entered and self._worker == threading.get_ident():
            # A signal handler has interrupted the work on a page, whose commit must count. The end of the loop or block leaves.
            self._member._is_closed = True
            return
        if self._worker not in (None, threading.get_ident()):
            self._member._finish_page()
            self._join(CLOSE_MAX)
            return
        self._member._abandon()
        self._stop()
        self._join()

    def _pages(self) -> Generator[GroupPage, None, None]:
        context = contextvars.copy_context()
        self._thread = threading.Thread(target=context.run, args=(asyncio.run, self._serve()), name="berth-group", daemon=True)
        self._resources.workers.add(self)
        self._thread.start()
        try:
            while isinstance(result := self._results.get(), GroupPage):
                if self._member._is_closed:
                    return
                self._worker = threading.get_ident()
                yield result
                self._worker = None
                if self._member._process != os.getpid():
                    raise RuntimeError("this member belongs to the parent process; call group() again")
                call_in(self._member._loop, self._wants_page.set)
            if not isinstance(result, StopAsyncIteration):
                raise result
        finally:
            self._worker = None
            self.close()

    async def _serve(self) -> None:
        try:
            while True:
                self._results.put(await self._member._next())
                await self._wants_page.wait()
                self._wants_page.clear()
        except Exception as error:
            self._results.put(error)
        finally:
            self._resources.workers.discard(self)

    def _stop(self) -> None:
        self._member._stop()
        if self._member._process == os.getpid():
            call_in(self._member._loop, self._wants_page.set)

    def _join(self, seconds: float | None = None) -> None:
        # In a forked child, and while the interpreter ends, the thread does not run.
        if self._thread and self._thread.is_alive() and self._thread is not threading.current_thread() and not sys.is_finalizing():
            self._thread.join(seconds)

    async def _wait(self) -> None:
        pass
