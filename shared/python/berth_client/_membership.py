"""One membership in a consumer group, from joining to leaving. The protocol is in the manual's reference. A membership has a task
that renews the lease, and one for each partition that reads its next page.

1. A partition has one page at a time, and its cursor moves only when that page is committed or has no news.
2. Pages are delivered only under a lease, and never from a partition that is lost or surplus.
3. A partition is released only while the user has no page of it.
4. A commit that the group does not store is logged. It still counts if the partition comes back unmoved.
"""

import asyncio
import contextlib
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from . import _calls
from ._async_pool import AsyncPool
from ._core import Call, Session
from ._errors import Error, Problem, Refused
from ._json import to_json
from ._live import POLL_SECONDS, STALL_PAUSE, outage_pause
from ._options import GroupOptions, entity_path
from ._results import Event
from ._runners import AsyncRunner, emitting

# The group's lease of 10 s, less a margin for clocks that run at different rates.
LEASE = 9.0
SYNC_INTERVAL = 2.0
# Attempts are short, so that a member leaves a silent gateway for another before its lease ends.
SYNC_ATTEMPT, SYNC_DEADLINE = 2.0, 7.0
# Together, these outlast a failover, and do not hold up a program that stops during an outage.
LAST_SYNC_MAX, LEAVE_MAX = 1.0, 4.0
# A long poll counts as idle after this time. Events that were already waiting would have ended it by then.
IDLE_AFTER = 0.5
REDELIVERY_PAUSE = 1.0
# A member that is closed during a page waits this long for its commit.
LAST_PAGE_MAX = 30.0


@dataclass(eq=False)
class _Slot:
    """One period in which the member holds a partition."""

    group: str
    partition: int
    epoch: int
    cursor: str | None
    request: dict[str, Any]
    lease_end: float = 0
    is_surplus: bool = False
    up_to: str | None = None
    idle: tuple[float, float] = (0, 0)
    page: "GroupPage | None" = None
    not_before: float = 0
    wants_page: asyncio.Event = field(default_factory=asyncio.Event)
    commits: int = 0
    stored_commits: int = 0
    passed: set[str | None] = field(default_factory=set)
    """The cursors that the group may have stored last. None of them is after `cursor`."""
    is_lost: bool = False

    def log_late_commit(self) -> None:
        message = "a commit came too late: this member of the group %s has given up or lost partition %d, so the page may come again"
        _calls.LOG.warning(message, self.group, self.partition)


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
    restored_to: str | None = None
    """Set if a restore or a recovery may have lost events after this time. If you have processed such events, read their entities
    again. The page may have no events."""

    def commit(self) -> None:
        """Marks the page as processed. The group stores its cursor within about 2 seconds.

        If the partition is lost by then, the page may come again, and the client logs a warning.
        """
        was_committed, self._is_committed = self._is_committed, True
        if self._slot.is_lost and not was_committed:
            self._slot.log_late_commit()

    @property
    def is_held(self) -> bool:
        """False if the lease has ended or the partition is lost. Another member may then be working on the same events."""
        return time.monotonic() < self._slot.lease_end


class Membership:
    """It has connections of its own, so that it can still leave when its client is closed."""

    def __init__(self, session: Session, pool: AsyncPool, group: str, options: GroupOptions, previous: "Membership | None") -> None:
        self.has_used_old_token: Callable[[float], bool] = lambda since: False
        """Tells whether a request since that time could not ask the user's function for its token."""
        self._session = session
        self._pool = pool
        self._group = group
        self._path = sync_path(group)
        self._options = options
        self._request = _calls.feed_request(options)
        self._name = secrets.token_hex(8)
        self._readers: dict[_Slot, asyncio.Task[None]] = {}
        self._delivered: _Slot | None = None
        self._error: Exception | None = None
        # False before the first join, and after the group has refused the member.
        self._has_joined = previous is not None
        # By partition, the slots whose commits have come too late, or may still do so.
        self._lost: dict[int, _Slot] = previous._lost if previous else {}
        self._page_timer: asyncio.TimerHandle | None = None
        self._is_leaving, self._is_urgent, self._has_news = asyncio.Event(), asyncio.Event(), asyncio.Event()

    def leave_after_page(self, waited: float = 0) -> None:
        """Keeps the lease until the page that the user has is committed."""
        page = self._delivered.page if self._delivered else None
        if page and not page._is_committed and page.is_held and waited < LAST_PAGE_MAX:
            asyncio.get_running_loop().call_later(STALL_PAUSE, self.leave_after_page, waited + STALL_PAUSE)
        else:
            self.leave()

    def leave(self) -> None:
        if self._page_timer:
            self._page_timer.cancel()
        for event in (self._is_leaving, self._is_urgent, self._has_news):
            event.set()

    async def next(self) -> GroupPage | None:
        """Takes back the last page, and waits for another. Returns None after `leave`. Cancelling it loses nothing."""
        if self._page_timer:
            self._page_timer.cancel()
        if last := self._delivered:
            self._settle(last)
            last.not_before, self._delivered = time.monotonic() + REDELIVERY_PAUSE if last.page else 0, None
            if last.is_surplus:
                self._is_urgent.set()
        while not self._is_leaving.is_set():
            if self._error:
                raise self._error
            now = time.monotonic()
            for slot in self._readers:
                self._settle(slot)
                if slot.page and not slot.is_surplus and slot.not_before <= now < slot.lease_end:
                    # It goes to the end of the line, so that a busy partition cannot starve the others.
                    self._readers[slot], self._delivered = self._readers.pop(slot), slot
                    if seconds := self._options.get("page_timeout"):
                        self._page_timer = asyncio.get_running_loop().call_later(seconds, self._give_up, slot)
                    return slot.page
            await _wait(self._has_news, REDELIVERY_PAUSE)
        return None

    def _give_up(self, slot: _Slot) -> None:
        message = "a page of partition %d has exceeded page_timeout, so this member leaves the group %s until it asks for the next"
        _calls.LOG.warning(message, slot.partition, self._group)
        self.leave()

    def _settle(self, slot: _Slot) -> None:
        """Moves the cursor if the page is committed. The user only sets a flag, which is safe from any thread."""
        if slot.page and slot.page._is_committed:
            # Times have no trailing zeros, so their texts do not sort.
            slot.up_to = max((event["time"] for event in slot.page.events), key=datetime.fromisoformat, default=slot.up_to)
            slot.cursor, slot.page = slot.page._cursor, None
            slot.commits += 1
            if not slot.is_lost:
                slot.wants_page.set()

    async def run(self) -> None:
        """Joins, and returns once the member has left."""
        keeper = asyncio.create_task(self._keep())
        try:
            await self._is_leaving.wait()
        finally:
            # This also runs when `asyncio.run` cancels all tasks at its end.
            self.leave()
            try:
                await self._report_leaving(keeper)
            finally:
                await self._drop(list(self._readers))
                await self._pool.aclose()

    async def _report_leaving(self, keeper: asyncio.Task[None]) -> None:
        # A sync that is cut off might arrive after the one that leaves, and would join again.
        await asyncio.wait([keeper], timeout=LAST_SYNC_MAX)
        keeper.cancel()
        await asyncio.wait([keeper])
        for slot, reader in self._readers.items():
            slot.lease_end = 0
            reader.cancel()
        try:
            if self._has_joined:
                await asyncio.wait_for(self._sync(leave=True), LEAVE_MAX)
        except Exception as error:
            _calls.LOG.warning("cannot leave the group, so its last pages may be delivered again: %r", error)

    async def _keep(self) -> None:
        try:
            while not self._is_leaving.is_set():
                began = time.monotonic()
                try:
                    await self._sync(leave=False)
                except Error as error:
                    if not self._has_joined and not self._needs_new_token(error, began):
                        raise
                    self._pause_after(error, began)
                await asyncio.sleep(STALL_PAUSE)
                await _wait(self._is_urgent, began + SYNC_INTERVAL - time.monotonic())
        except Exception as error:
            # This is final, because cursors that were read with too few permissions must never be reported.
            self._has_joined = False
            self._fail(error)
            await self._drop(list(self._readers))

    async def _sync(self, leave: bool) -> None:
        sent, request = time.monotonic(), self._request
        selected = {"kinds": request["kind"] or [], "prefix": request["prefix"] or "", "view": request["view"] or "events"}
        reports = [self._report(slot, sent) for slot in self._readers]
        reported = [(slot, slot.cursor, slot.commits) for slot in self._readers]
        body = {"member": self._name, "filter": selected, "from": request["from"] or "", "reports": reports, "leave": leave}
        # Without the condition, a member would create a deleted group again, and read everything once more.
        headers = {"if-match": "*"} if self._has_joined else {}
        deadline = SYNC_DEADLINE if self._has_joined else None
        call = Call("POST", self._path, headers=headers, body=to_json(body), attempt=SYNC_ATTEMPT, deadline=deadline, queue=None)
        sending = self._session.send(call, lambda _, answer: (answer["reply"]["held"], answer.get("state")))
        held, state = await AsyncRunner(self._pool, emitting(sending)).next()
        self._has_joined = True

        grants = {(grant["partition"], grant["epoch"]) for grant in held}
        for each, cursor, commits in reported:
            if (each.partition, each.epoch) in grants or (state and state["partitions"][each.partition]["cursor"] == cursor):
                each.passed, each.stored_commits = {cursor}, commits
        await self._drop([each for each in self._readers if leave or (each.partition, each.epoch) not in grants])

        before = {(slot.partition, slot.epoch): slot for slot in self._readers}
        for grant in [] if leave else held:
            if slot := before.pop((grant["partition"], grant["epoch"]), None) or self._start(grant["partition"], grant["epoch"], state):
                # Never withdrawn, because a sync that seemed to fail may have released the partition.
                slot.is_surplus |= grant["surplus"]
                slot.lease_end = sent + LEASE
                if slot.is_surplus and slot is not self._delivered:
                    self._is_urgent.set()
        self._has_news.set()

    def _report(self, slot: _Slot, now: float) -> dict[str, object]:
        self._settle(slot)
        slot.passed.add(slot.cursor)
        progress = {"cursor": slot.cursor, "upTo": slot.up_to, "caughtUp": slot.idle[0] <= now < slot.idle[1]}
        is_in_use = slot is self._delivered and slot.page is not None
        return {"partition": slot.partition, "epoch": slot.epoch, **progress, "release": slot.is_surplus and not is_in_use}

    def _start(self, partition: int, epoch: int, state: Any) -> _Slot | None:
        # If a gateway has repeated the sync, the state may be missing or newer. The partition then waits for the next sync.
        if state is None or state["partitions"][partition]["epoch"] != epoch:
            return None
        request = self._request | {"from": state["from"], "partition": f"{partition}/{len(state['partitions'])}"}
        cursor = state["partitions"][partition]["cursor"]
        slot = _Slot(self._group, partition, epoch, cursor, request, passed={cursor})
        if late := self._lost.pop(partition, None):
            self._settle(late)
            if late.commits > late.stored_commits and late.request == request and cursor in late.passed:
                # Nobody has moved the partition meanwhile, so the commit counts. A slow page would otherwise repeat for ever.
                slot.cursor, slot.commits = late.cursor, 1
        self._readers[slot] = asyncio.create_task(self._read(slot, request))
        return slot

    async def _drop(self, slots: list[_Slot]) -> None:
        for slot in slots:
            # In this order, a commit on another thread is noticed either here or there.
            slot.lease_end, slot.is_lost = 0, True
            self._settle(slot)
            if slot.commits > slot.stored_commits:
                slot.log_late_commit()
            if slot.commits > slot.stored_commits or slot is self._delivered:
                self._lost[slot.partition] = slot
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
            reading = _calls.feed_page(self._session, request, slot.cursor, POLL_SECONDS if is_caught_up else 1)
            page = await AsyncRunner(self._pool, emitting(reading)).next()
        except Error as error:
            if isinstance(error, Refused) and error.problem.resume and self._options.get("accept_history_changes"):
                slot.page = GroupPage([], slot.partition, error.problem, error.problem.resume, slot)
            else:
                await asyncio.sleep(self._pause_after(error, now))
            return False
        finally:
            slot.idle = (0, 0)
        if page.events or page.restored_to:
            slot.page = GroupPage(page.events, slot.partition, None, page.cursor, slot, restored_to=page.restored_to)
        elif page.cursor != slot.cursor:
            slot.cursor = page.cursor
        elif not page.caught_up:
            await asyncio.sleep(STALL_PAUSE)
        return page.caught_up

    def _needs_new_token(self, error: Error, began: float) -> bool:
        return isinstance(error, Refused) and error.problem.status == 401 and self.has_used_old_token(began)

    def _pause_after(self, error: Error, began: float) -> float:
        """Like `outage_pause`. A token that has expired while the user's event loop was blocked is an outage too."""
        return REDELIVERY_PAUSE if self._needs_new_token(error, began) else outage_pause(error)

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._has_news.set()


def sync_path(group: str) -> str:
    return entity_path("berth-consumer", group) + "/sync"


async def _wait(event: asyncio.Event, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
    event.clear()
