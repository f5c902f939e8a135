"""Members of consumer groups, whose protocol is in the manual's reference. A member is a task that renews the lease, and one for
each partition that reads its next page. The plain client runs them on a thread of their own.

1. A partition has one page at a time, and its cursor moves only when that page is committed or empty.
2. Pages are delivered only under a lease, and never from a partition that is lost or surplus.
3. A partition is released only while the user has no page of it.
"""

import asyncio
import contextlib
import os
import secrets
import sys
import threading
import time
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from dataclasses import dataclass, field
from typing import Any, TypeVar

from . import _calls
from . import _options as o
from ._core import Call, Session
from ._errors import Error, Problem, Refused
from ._live import POLL_SECONDS, STALL_PAUSE, outage_pause
from ._results import Event
from ._runners import AsyncItems, Items, Pools, run_async

T = TypeVar("T")

# The group's lease of 10 s, less a margin for clocks that run at different rates.
LEASE = 9.0
SYNC_INTERVAL = 2.0
# Attempts are short, so that a member leaves a silent gateway for another before its lease ends.
SYNC_ATTEMPT, SYNC_DEADLINE = 2.0, 7.0
# A long poll counts as idle after this time. Events that were already waiting would have ended it by then.
IDLE_AFTER = 0.5
REDELIVERY_PAUSE = 1.0


@dataclass(eq=False)
class _Slot:
    """One period in which the member holds a partition."""

    partition: int
    epoch: int
    cursor: str | None
    lease_end: float = 0
    is_surplus: bool = False
    up_to: str | None = None
    idle: tuple[float, float] = (0, 0)
    page: "GroupPage | None" = None
    not_before: float = 0
    wants_page: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(eq=False)
class GroupPage:
    """The next events of one partition. Unless you commit it before you ask for the next page, it comes again after a second."""

    events: list[Event]
    partition: int
    history_changed: Problem | None
    """Only with `accept_history_changes`. Undo the partition's events after its `time`, and commit the page."""
    _cursor: str = field(repr=False)
    _slot: _Slot = field(repr=False)
    _is_committed: bool = field(default=False, repr=False)

    def commit(self) -> None:
        """Marks the page as processed. The group stores its cursor within about 2 seconds, unless the partition is lost by then."""
        self._is_committed = True

    @property
    def is_held(self) -> bool:
        """False if the lease has ended or the partition is lost. Another member may then be working on the same events."""
        return time.monotonic() < self._slot.lease_end


class AsyncMember(contextlib.AbstractAsyncContextManager["AsyncMember", None]):
    """Yields pages, at least once each. Tasks keep its lease while you work, so do not block the event loop.

    Use it with `async with`, whose end stores the cursors and frees the partitions at once.
    """

    def __init__(self, session: Session, pools: Pools, name: str, options: o.GroupOptions) -> None:
        o.require("name", name, str)
        o.check(options, o.GroupOptions)
        # Its requests overlap, which would send the reads of the user's session to owners.
        self._session, self._pools, self._options = Session(session.gateways), pools, options
        self._path, self._request = o.entity_path("berth-consumer", name) + "/sync", _calls.feed_request(options)
        self._name = ""
        self._iterator: Callable[[], AsyncItems[GroupPage] | None] = lambda: None
        self._readers: dict[_Slot, asyncio.Task[None]] = {}
        self._keeper: asyncio.Task[None] | None = None
        self._delivered: _Slot | None = None
        self._error: Exception | None = None
        self._has_joined = self._is_leaving = False
        self._is_urgent, self._has_news = asyncio.Event(), asyncio.Event()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> AsyncGenerator[GroupPage, None]:
        if (items := self._iterator()) is None:
            self._begin()
            self._iterator = weakref.ref(items := AsyncItems(self._pages()))
        return items

    def _begin(self) -> None:
        if self._name:
            raise RuntimeError("a member can be iterated once; keep its iterator, or call group() again")
        # Chosen only now, so that processes which were forked earlier are different members.
        self._name, self._process = secrets.token_hex(8), os.getpid()

    async def _pages(self) -> AsyncGenerator[GroupPage, None]:
        try:
            while page := await self._next():
                yield page
        finally:
            await self.close()

    async def close(self) -> None:
        """Ends the iteration, and leaves the group. If that fails, it is logged, and the partitions become free when the lease ends."""
        self._is_leaving = True
        self._is_urgent.set()
        self._has_news.set()
        if self._keeper and self._keeper.get_loop() is asyncio.get_running_loop():
            await asyncio.wait([self._keeper])

    async def _next(self) -> GroupPage | None:
        if self._keeper is None and not self._is_leaving:
            self._keeper = asyncio.create_task(self._keep())
        if last := self._delivered:
            self._settle(last)
            last.not_before, self._delivered = time.monotonic() + REDELIVERY_PAUSE if last.page else 0, None
            if last.is_surplus:
                self._is_urgent.set()
        while not self._is_leaving:
            if self._error:
                raise self._error
            now = time.monotonic()
            for slot in self._readers:
                self._settle(slot)
                if slot.page and not slot.is_surplus and slot.not_before <= now < slot.lease_end:
                    # It goes to the end of the line, so that a busy partition cannot starve the others.
                    self._readers[slot], self._delivered = self._readers.pop(slot), slot
                    return slot.page
            await _wait(self._has_news, REDELIVERY_PAUSE)
        return None

    def _settle(self, slot: _Slot) -> None:
        """Moves the cursor if the page is committed. The user only sets a flag, which is safe from any thread."""
        if slot.page and slot.page._is_committed:
            slot.up_to = max((event["time"] for event in slot.page.events), default=slot.up_to)
            slot.cursor, slot.page = slot.page._cursor, None
            slot.wants_page.set()

    async def _keep(self) -> None:
        try:
            while not self._is_leaving:
                began = time.monotonic()
                try:
                    await self._sync(leave=False)
                except Error as error:
                    if not self._has_joined:
                        raise
                    # Any other refusal is final, because cursors that were read with too few permissions must never be reported.
                    outage_pause(error)
                await asyncio.sleep(STALL_PAUSE)
                await _wait(self._is_urgent, began + SYNC_INTERVAL - time.monotonic())
            if self._has_joined:
                await self._sync(leave=True)
        except Exception as error:
            if self._is_leaving:
                _calls.LOG.warning("cannot leave the group, so its last pages may be delivered again: %s", error)
            self._fail(error)
        finally:
            await self._drop(list(self._readers))

    async def _sync(self, leave: bool) -> None:
        sent, request = time.monotonic(), self._request
        selected = {"kinds": request["kind"] or [], "prefix": request["prefix"] or "", "view": request["view"] or "events"}
        reports = [self._report(slot, sent) for slot in self._readers]
        body = {"member": self._name, "filter": selected, "from": request["from"] or "start", "reports": reports, "leave": leave}
        # Without the condition, a member would create a deleted group again, and read everything once more.
        headers = {"if-match": "*"} if self._has_joined else {}
        deadline = SYNC_DEADLINE if self._has_joined and not leave else None
        call = Call("POST", self._path, headers=headers, body=o.to_json(body), attempt=SYNC_ATTEMPT, deadline=deadline)
        sending = self._session.send(call, lambda _, answer: (answer["reply"]["held"], answer.get("state")))
        held, state = await run_async(self._pools, sending)
        self._has_joined = True
        before = {(slot.partition, slot.epoch): slot for slot in self._readers}
        for grant in [] if leave else held:
            if slot := before.pop((grant["partition"], grant["epoch"]), None) or self._start(grant["partition"], grant["epoch"], state):
                # Never withdrawn, because a sync that seemed to fail may have released the partition.
                slot.is_surplus |= grant["surplus"]
                slot.lease_end = sent + LEASE
                if slot.is_surplus and slot is not self._delivered:
                    self._is_urgent.set()
        await self._drop(list(before.values()))
        self._has_news.set()

    def _report(self, slot: _Slot, now: float) -> dict[str, object]:
        self._settle(slot)
        progress = {"cursor": slot.cursor, "upTo": slot.up_to, "caughtUp": slot.idle[0] <= now < slot.idle[1]}
        is_in_use = slot is self._delivered and slot.page is not None
        return {"partition": slot.partition, "epoch": slot.epoch, **progress, "release": slot.is_surplus and not is_in_use}

    def _start(self, partition: int, epoch: int, state: Any) -> _Slot | None:
        # If a gateway has repeated the sync, the state may be missing or newer. The partition then waits for the next sync.
        if state is None or state["partitions"][partition]["epoch"] != epoch:
            return None
        slot = _Slot(partition, epoch, state["partitions"][partition]["cursor"])
        request = self._request | {"from": state["from"], "partition": f"{partition}/{len(state['partitions'])}"}
        self._readers[slot] = asyncio.create_task(self._read(slot, request))
        return slot

    async def _drop(self, slots: list[_Slot]) -> None:
        for slot in slots:
            slot.lease_end = 0
            self._readers[slot].cancel()
        await asyncio.gather(*map(self._readers.pop, slots), return_exceptions=True)

    async def _read(self, slot: _Slot, request: dict[str, Any]) -> None:
        try:
            is_caught_up = False
            while not slot.is_surplus:
                is_caught_up = await self._read_page(slot, request, is_caught_up)
                if slot.page:
                    slot.wants_page.clear()
                    self._has_news.set()
                    await slot.wants_page.wait()
        except Exception as error:
            self._fail(error)

    async def _read_page(self, slot: _Slot, request: dict[str, Any], is_caught_up: bool) -> bool:
        now = time.monotonic()
        slot.idle = (now + IDLE_AFTER, now + POLL_SECONDS + IDLE_AFTER) if is_caught_up else (0, 0)
        try:
            # Gateways allow few requests without a wait at once, and the partitions of a few members would exceed that.
            page = await run_async(self._pools, _calls.feed_page(self._session, request, slot.cursor, POLL_SECONDS if is_caught_up else 1))
        except Error as error:
            if isinstance(error, Refused) and error.problem.resume and self._options.get("accept_history_changes"):
                slot.page = GroupPage([], slot.partition, error.problem, error.problem.resume, slot)
            else:
                await asyncio.sleep(outage_pause(error))
            return False
        finally:
            slot.idle = (0, 0)
        if page.events:
            slot.page = GroupPage(page.events, slot.partition, None, page.cursor, slot)
        elif page.cursor != slot.cursor:
            slot.cursor = page.cursor
        elif not page.caught_up:
            await asyncio.sleep(STALL_PAUSE)
        return page.caught_up

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._has_news.set()


class Member(contextlib.AbstractContextManager["Member", None]):
    """Yields pages, at least once each. A thread keeps its lease while you work. The end of the iteration leaves the group."""

    def __init__(self, session: Session, pools: Pools, name: str, options: o.GroupOptions) -> None:
        self._member = AsyncMember(session, pools, name, options)
        self._loop: asyncio.AbstractEventLoop | None = None

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Generator[GroupPage, None, None]:
        self._member._begin()
        return Items(self._pages())

    def _pages(self) -> Generator[GroupPage, None, None]:
        loop = self._loop = asyncio.new_event_loop()
        thread = threading.Thread(target=loop.run_forever, name="berth-group", daemon=True)
        thread.start()

        def run(work: Coroutine[Any, Any, T]) -> T:
            return asyncio.run_coroutine_threadsafe(work, loop).result()

        try:
            while page := run(self._member._next()):
                yield page
                if self._member._process != os.getpid():
                    raise RuntimeError("this member belongs to the parent process; call group() again")
        finally:
            # In a forked child, and while the interpreter ends, the thread does not run.
            if not sys.is_finalizing() and self._member._process == os.getpid():
                run(self._finish())
                loop.call_soon_threadsafe(loop.stop)
                thread.join()
                loop.close()

    def close(self) -> None:
        """Ends the iteration, and leaves the group. Another thread or a signal handler may call it."""
        self._member._is_leaving = True
        if self._loop and self._member._process == os.getpid() and (keeper := self._member._keeper):
            # The iteration may have closed the loop meanwhile.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._member._is_urgent.set)
            while not keeper.done():
                time.sleep(STALL_PAUSE)

    async def _finish(self) -> None:
        await self._member.close()
        await self._member._pools.get(self._loop).aclose()
        await asyncio.get_running_loop().shutdown_asyncgens()


async def _wait(event: asyncio.Event, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
    event.clear()
