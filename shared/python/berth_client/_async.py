"""The client for asyncio. `_plain` has the same methods."""

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, Unpack

from . import _calls, _live
from . import _options as o
from ._base import BaseClient, BaseEntity, EventType
from ._group import AsyncMember
from ._results import Event, FeedPage, Match, Outcome, Page, Reply, Snapshot, State, Totals, Update, page_of, totals_of
from ._runners import AsyncItems, aperform, run_async


class AsyncClient(BaseClient, AbstractAsyncContextManager["AsyncClient", None]):
    """A client of one cluster. Tasks, event loops and forked processes may share it."""

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        if self._owns_connections:
            self._pools.is_closed = True
            await self._pools.get(asyncio.get_running_loop()).aclose()

    def entity(self, kind: str, id: str, *, new: bool = False) -> "AsyncEntity[Any, Any, Event]":
        """Names an entity, without generated types. With `new`, each command creates one, and `id` is only the prefix."""
        entity: AsyncEntity[Any, Any, Event] = AsyncEntity.new(self, id) if new else AsyncEntity(self, id)
        entity.kind = kind
        return entity

    def query(self, kind: str, **options: Unpack[o.QueryOptions]) -> AsyncGenerator[Match[Any], None]:
        """Yields the entities of all pages. Without `where` and `order`, it is a listing, which needs no index."""
        return AsyncItems(aperform(self._pools, _calls.query(self._session, kind, options)))

    async def page(self, kind: str, **options: Unpack[o.QueryOptions]) -> Page[Any]:
        """Reads one page of a query."""
        return await run_async(self._pools, _calls.read(self._session, _calls.query_call(kind, options), page_of))

    async def totals(self, kind: str, **options: Unpack[o.TotalsOptions]) -> Totals:
        return await run_async(self._pools, _calls.read(self._session, _calls.totals_call(kind, options), totals_of))

    def watch(self, entities: Iterable[tuple[str, str]]) -> AsyncGenerator[Update[Any], None]:
        """Yields the current states of up to 256 pairs of kind and id, and then newer ones. Versions may be skipped."""
        return AsyncItems(aperform(self._pools, _live.watch(self._session, entities)))

    def watch_query(self, kind: str, **options: Unpack[o.QueryOptions]) -> AsyncGenerator[Page[Any], None]:
        """Yields the first page of a query whenever it changes."""
        return AsyncItems(aperform(self._pools, _live.results(self._session, _calls.query_call(kind, options), page_of)))

    def watch_totals(self, kind: str, **options: Unpack[o.TotalsOptions]) -> AsyncGenerator[Totals, None]:
        return AsyncItems(aperform(self._pools, _live.results(self._session, _calls.totals_call(kind, options), totals_of)))

    def feed(self, **options: Unpack[o.FeedOptions]) -> AsyncGenerator[FeedPage, None]:
        """Yields the pages of the feed that have events, and the first that is caught up."""
        return AsyncItems(aperform(self._pools, _live.feed(self._session, options)))

    def group(self, name: str, **options: Unpack[o.GroupOptions]) -> AsyncMember:
        """A member of a consumer group. It joins, and creates the group if need be, when you iterate over it."""
        return AsyncMember(self._session, self._pools, name, options)


class AsyncEntity(BaseEntity[AsyncClient, EventType], Generic[State, Reply, EventType]):
    """An entity. `berth types` derives a class for each kind, with a method for each command."""

    _client_type = AsyncClient

    @classmethod
    def query(cls, client: AsyncClient, **options: Unpack[o.QueryOptions]) -> AsyncGenerator[Match[State], None]:
        """The client's `query` for this kind, by default with states."""
        o.require("client", client, AsyncClient)
        options.setdefault("states", True)
        return client.query(cls.kind, **options)

    async def execute(self, command: str, body: object = None, **options: Unpack[o.CommandOptions]) -> Outcome[State, Reply]:
        """Runs a command. All attempts share one idempotency key, so it has at most one effect."""
        return await run_async(self.client._pools, self._command(command, body, options))

    async def delete(self, **options: Unpack[o.DeleteOptions]) -> Update[State]:
        return await run_async(self.client._pools, _calls.delete(self.client._session, self.kind, self.id, options))

    async def get(self, **options: Unpack[o.GetOptions]) -> Snapshot[State]:
        """Reads the state. If there is none, it raises `Refused`, whose `is_absent` is true."""
        return await run_async(self.client._pools, _calls.get(self.client._session, self.kind, self.id, options))

    def history(self, **options: Unpack[o.HistoryOptions]) -> AsyncGenerator[EventType, None]:
        """Yields the events up to now."""
        return AsyncItems(aperform(self.client._pools, _live.history(self.client._session, self.kind, self.id, options, follows=False)))

    def follow(self, **options: Unpack[o.HistoryOptions]) -> AsyncGenerator[EventType, None]:
        """Yields each event once and in order, including future ones."""
        return AsyncItems(aperform(self.client._pools, _live.history(self.client._session, self.kind, self.id, options, follows=True)))

    def watch(self) -> AsyncGenerator[Update[State], None]:
        """Yields the current state, and then newer ones. Versions may be skipped."""
        return self.client.watch([(self.kind, self.id)])
