"""The client that blocks. `_async` has the same methods."""

from collections.abc import Generator, Iterable
from contextlib import AbstractContextManager
from typing import Any, Generic, Unpack

from . import _calls, _live
from . import _options as o
from ._base import BaseClient, BaseEntity, EventType
from ._group import Member
from ._results import Event, FeedPage, Match, Outcome, Page, Reply, Snapshot, State, Totals, Update, page_of, totals_of
from ._runners import Items, perform, run


class Client(BaseClient, AbstractContextManager["Client", None]):
    """A client of one cluster. Threads and forked processes may share it."""

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._owns_connections:
            self._pools.close()

    def entity(self, kind: str, id: str, *, new: bool = False) -> "Entity[Any, Any, Event]":
        """Names an entity, without generated types. With `new`, each command creates one, and `id` is only the prefix."""
        entity: Entity[Any, Any, Event] = Entity.new(self, id) if new else Entity(self, id)
        entity.kind = kind
        return entity

    def query(self, kind: str, **options: Unpack[o.QueryOptions]) -> Generator[Match[Any], None, None]:
        """Yields the entities of all pages. Without `where` and `order`, it is a listing, which needs no index."""
        return Items(perform(self._pools, _calls.query(self._session, kind, options)))

    def page(self, kind: str, **options: Unpack[o.QueryOptions]) -> Page[Any]:
        """Reads one page of a query."""
        return run(self._pools, _calls.read(self._session, _calls.query_call(kind, options), page_of))

    def totals(self, kind: str, **options: Unpack[o.TotalsOptions]) -> Totals:
        return run(self._pools, _calls.read(self._session, _calls.totals_call(kind, options), totals_of))

    def watch(self, entities: Iterable[tuple[str, str]]) -> Generator[Update[Any], None, None]:
        """Yields the current states of up to 256 pairs of kind and id, and then newer ones. Versions may be skipped."""
        return Items(perform(self._pools, _live.watch(self._session, entities)))

    def watch_query(self, kind: str, **options: Unpack[o.QueryOptions]) -> Generator[Page[Any], None, None]:
        """Yields the first page of a query whenever it changes."""
        return Items(perform(self._pools, _live.results(self._session, _calls.query_call(kind, options), page_of)))

    def watch_totals(self, kind: str, **options: Unpack[o.TotalsOptions]) -> Generator[Totals, None, None]:
        return Items(perform(self._pools, _live.results(self._session, _calls.totals_call(kind, options), totals_of)))

    def feed(self, **options: Unpack[o.FeedOptions]) -> Generator[FeedPage, None, None]:
        """Yields the pages of the feed that have events, and the first that is caught up."""
        return Items(perform(self._pools, _live.feed(self._session, options)))

    def group(self, name: str, **options: Unpack[o.GroupOptions]) -> Member:
        """A member of a consumer group. It joins, and creates the group if need be, when you iterate over it."""
        return Member(self._session, self._pools, name, options)


class Entity(BaseEntity[Client, EventType], Generic[State, Reply, EventType]):
    """An entity. `berth types` derives a class for each kind, with a method for each command."""

    _client_type = Client

    @classmethod
    def query(cls, client: Client, **options: Unpack[o.QueryOptions]) -> Generator[Match[State], None, None]:
        """The client's `query` for this kind, by default with states."""
        o.require("client", client, Client)
        options.setdefault("states", True)
        return client.query(cls.kind, **options)

    def execute(self, command: str, body: object = None, **options: Unpack[o.CommandOptions]) -> Outcome[State, Reply]:
        """Runs a command. All attempts share one idempotency key, so it has at most one effect."""
        return run(self.client._pools, self._command(command, body, options))

    def delete(self, **options: Unpack[o.DeleteOptions]) -> Update[State]:
        return run(self.client._pools, _calls.delete(self.client._session, self.kind, self.id, options))

    def get(self, **options: Unpack[o.GetOptions]) -> Snapshot[State]:
        """Reads the state. If there is none, it raises `Refused`, whose `is_absent` is true."""
        return run(self.client._pools, _calls.get(self.client._session, self.kind, self.id, options))

    def history(self, **options: Unpack[o.HistoryOptions]) -> Generator[EventType, None, None]:
        """Yields the events up to now."""
        return Items(perform(self.client._pools, _live.history(self.client._session, self.kind, self.id, options, follows=False)))

    def follow(self, **options: Unpack[o.HistoryOptions]) -> Generator[EventType, None, None]:
        """Yields each event once and in order, including future ones."""
        return Items(perform(self.client._pools, _live.history(self.client._session, self.kind, self.id, options, follows=True)))

    def watch(self) -> Generator[Update[State], None, None]:
        """Yields the current state, and then newer ones. Versions may be skipped."""
        return self.client.watch([(self.kind, self.id)])
