"""The client that blocks. `_async` has the same methods."""

from collections.abc import Generator, Iterable
from typing import Any, Generic, Self, Unpack, cast

import httpx

from . import _calls, _live
from . import _options as o
from ._base import BaseClient, BaseEntity, EventType
from ._group import Member
from ._results import Event, FeedPage, Match, Outcome, Page, Reply, Snapshot, State, Totals, Update, Written
from ._runners import iterate, run


class Client(BaseClient):
    """A client of one cluster. Threads may share it."""

    def _connect(self) -> None:
        self._http = httpx.Client(**self._settings)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._owns_connections:
            self._http.close()

    def entity(self, kind: str, id: str) -> "Entity[Any, Any, Event]":
        """Names an entity, without generated types. Nothing is sent."""
        entity: Entity[Any, Any, Event] = Entity(self, id)
        entity.kind = kind
        return entity

    def create(
        self, kind: str, command: str, body: object = None, *, prefix: str = "", **options: Unpack[o.CommandOptions]
    ) -> Outcome[Any, Any]:
        """Creates an entity with a first command. The outcome has the generated id, which all attempts share."""
        return run(self._http, _calls.create(self._session, kind, prefix, command, body, options))

    def query(self, kind: str, **options: Unpack[o.QueryOptions]) -> Generator[Match[Any], None, None]:
        """Yields the entities of all pages. Without `where` and `order`, it is a listing, which needs no index."""
        return iterate(self._http, _calls.query(self._session, kind, options))

    def page(self, kind: str, **options: Unpack[o.QueryOptions]) -> Page[Any]:
        """Reads one page of a query."""
        return run(self._http, _calls.page(self._session, kind, options))

    def totals(self, kind: str, **options: Unpack[o.TotalsOptions]) -> Totals:
        return run(self._http, _calls.totals(self._session, kind, options))

    def watch(self, entities: Iterable[tuple[str, str]]) -> Generator[Update[Any], None, None]:
        """Yields the current states of up to 256 pairs of kind and id, and then newer ones. Versions may be skipped."""
        return iterate(self._http, _live.watch(self._session, entities))

    def watch_query(self, kind: str, **options: Unpack[o.QueryOptions]) -> Generator[Page[Any], None, None]:
        """Yields the first page of a query whenever it changes."""
        return iterate(self._http, _live.watch_query(self._session, kind, options))

    def watch_totals(self, kind: str, **options: Unpack[o.TotalsOptions]) -> Generator[Totals, None, None]:
        return iterate(self._http, _live.watch_totals(self._session, kind, options))

    def feed(self, **options: Unpack[o.FeedOptions]) -> Generator[FeedPage, None, None]:
        """Yields the pages of the feed that have events, and the first that is caught up."""
        return iterate(self._http, _live.feed(self._session, options))

    def group(self, name: str, **options: Unpack[o.GroupOptions]) -> Member:
        """A member of a consumer group. It joins, and creates the group if need be, when you iterate over it."""
        return Member(self._session, self._settings, name, options)


class Entity(BaseEntity[Client, EventType], Generic[State, Reply, EventType]):
    """An entity. `berth types` derives a class for each kind, with a method for each command."""

    @classmethod
    def query(cls, client: Client, **options: Unpack[o.QueryOptions]) -> Generator[Match[State], None, None]:
        """The client's `query` for this kind, by default with states."""
        options.setdefault("states", True)
        return client.query(cls.kind, **options)

    def execute(self, command: str, body: object = None, **options: Unpack[o.CommandOptions]) -> Outcome[State, Reply]:
        """Runs a command. All attempts share one idempotency key, so it has at most one effect."""
        return run(self.client._http, self._command(command, body, options))

    def delete(self, **options: Unpack[o.DeleteOptions]) -> Written:
        return run(self.client._http, _calls.delete(self.client._session, self.kind, self.id, options))

    def get(self, **options: Unpack[o.GetOptions]) -> Snapshot[State]:
        """Reads the state. If there is none, it raises `Refused`, whose `is_absent` is true."""
        return run(self.client._http, _calls.get(self.client._session, self.kind, self.id, options))

    def history(self, **options: Unpack[o.HistoryOptions]) -> Generator[EventType, None, None]:
        """Yields the events up to now."""
        events = iterate(self.client._http, _calls.history(self.client._session, self.kind, self.id, options))
        return cast("Generator[EventType, None, None]", events)

    def follow(self, **options: Unpack[o.HistoryOptions]) -> Generator[EventType, None, None]:
        """Yields each event once and in order, including future ones."""
        events = iterate(self.client._http, _live.follow(self.client._session, self.kind, self.id, options))
        return cast("Generator[EventType, None, None]", events)

    def watch(self) -> Generator[Update[State], None, None]:
        """Yields the current state, and then newer ones. Versions may be skipped."""
        return self.client.watch([(self.kind, self.id)])
