"""The client for asyncio. `_plain` has the same methods."""

from collections.abc import AsyncGenerator, Iterable
from typing import Any, Generic, Self, Unpack, cast

import httpx

from . import _calls, _live
from . import _options as o
from ._base import BaseClient, BaseEntity, EventType
from ._group import AsyncMember
from ._results import Event, FeedPage, Match, Outcome, Page, Reply, Snapshot, State, Totals, Update, Written
from ._runners import iterate_async, run_async


class AsyncClient(BaseClient):
    """A client of one cluster. The tasks of one event loop may share it."""

    def _connect(self) -> None:
        self._http = httpx.AsyncClient(**self._settings)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        if self._owns_connections:
            await self._http.aclose()

    def entity(self, kind: str, id: str) -> "AsyncEntity[Any, Any, Event]":
        """Names an entity, without generated types. Nothing is sent."""
        entity: AsyncEntity[Any, Any, Event] = AsyncEntity(self, id)
        entity.kind = kind
        return entity

    async def create(
        self, kind: str, command: str, body: object = None, *, prefix: str = "", **options: Unpack[o.CommandOptions]
    ) -> Outcome[Any, Any]:
        """Creates an entity with a first command. The outcome has the generated id, which all attempts share."""
        return await run_async(self._http, _calls.create(self._session, kind, prefix, command, body, options))

    def query(self, kind: str, **options: Unpack[o.QueryOptions]) -> AsyncGenerator[Match[Any], None]:
        """Yields the entities of all pages. Without `where` and `order`, it is a listing, which needs no index."""
        return iterate_async(self._http, _calls.query(self._session, kind, options))

    async def page(self, kind: str, **options: Unpack[o.QueryOptions]) -> Page[Any]:
        """Reads one page of a query."""
        return await run_async(self._http, _calls.page(self._session, kind, options))

    async def totals(self, kind: str, **options: Unpack[o.TotalsOptions]) -> Totals:
        return await run_async(self._http, _calls.totals(self._session, kind, options))

    def watch(self, entities: Iterable[tuple[str, str]]) -> AsyncGenerator[Update[Any], None]:
        """Yields the current states of up to 256 pairs of kind and id, and then newer ones. Versions may be skipped."""
        return iterate_async(self._http, _live.watch(self._session, entities))

    def watch_query(self, kind: str, **options: Unpack[o.QueryOptions]) -> AsyncGenerator[Page[Any], None]:
        """Yields the first page of a query whenever it changes."""
        return iterate_async(self._http, _live.watch_query(self._session, kind, options))

    def watch_totals(self, kind: str, **options: Unpack[o.TotalsOptions]) -> AsyncGenerator[Totals, None]:
        return iterate_async(self._http, _live.watch_totals(self._session, kind, options))

    def feed(self, **options: Unpack[o.FeedOptions]) -> AsyncGenerator[FeedPage, None]:
        """Yields the pages of the feed that have events, and the first that is caught up."""
        return iterate_async(self._http, _live.feed(self._session, options))

    def group(self, name: str, **options: Unpack[o.GroupOptions]) -> AsyncMember:
        """A member of a consumer group. It joins, and creates the group if need be, when you iterate over it."""
        return AsyncMember(self._session, self._http, name, options)


class AsyncEntity(BaseEntity[AsyncClient, EventType], Generic[State, Reply, EventType]):
    """An entity. `berth types` derives a class for each kind, with a method for each command."""

    @classmethod
    def query(cls, client: AsyncClient, **options: Unpack[o.QueryOptions]) -> AsyncGenerator[Match[State], None]:
        """The client's `query` for this kind, by default with states."""
        options.setdefault("states", True)
        return client.query(cls.kind, **options)

    async def execute(self, command: str, body: object = None, **options: Unpack[o.CommandOptions]) -> Outcome[State, Reply]:
        """Runs a command. All attempts share one idempotency key, so it has at most one effect."""
        return await run_async(self.client._http, self._command(command, body, options))

    async def delete(self, **options: Unpack[o.DeleteOptions]) -> Written:
        return await run_async(self.client._http, _calls.delete(self.client._session, self.kind, self.id, options))

    async def get(self, **options: Unpack[o.GetOptions]) -> Snapshot[State]:
        """Reads the state. If there is none, it raises `Refused`, whose `is_absent` is true."""
        return await run_async(self.client._http, _calls.get(self.client._session, self.kind, self.id, options))

    def history(self, **options: Unpack[o.HistoryOptions]) -> AsyncGenerator[EventType, None]:
        """Yields the events up to now."""
        events = iterate_async(self.client._http, _calls.history(self.client._session, self.kind, self.id, options))
        return cast("AsyncGenerator[EventType, None]", events)

    def follow(self, **options: Unpack[o.HistoryOptions]) -> AsyncGenerator[EventType, None]:
        """Yields each event once and in order, including future ones."""
        events = iterate_async(self.client._http, _live.follow(self.client._session, self.kind, self.id, options))
        return cast("AsyncGenerator[EventType, None]", events)

    def watch(self) -> AsyncGenerator[Update[State], None]:
        """Yields the current state, and then newer ones. Versions may be skipped."""
        return self.client.watch([(self.kind, self.id)])
