"""What the plain and the async client have in common: their settings, their session, and the naming of entities."""

import copy
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Generic, Self, TypeVar, cast

from . import _calls
from . import _options as o
from ._core import Gateways, Operation, Session
from ._results import Event, Outcome
from ._runners import Pools

ClientType = TypeVar("ClientType", bound="BaseClient")
EventType = TypeVar("EventType")


class BaseClient:
    def __init__(
        self,
        url: str | Sequence[str],
        *,
        token: str | Callable[[], str | None | Awaitable[str | None]] | None = None,
        deadline: float = 30,
        attempt: float = 5,
        headers: Mapping[str, str] | None = None,
        tls: ssl.SSLContext | None = None,
        trust_env: bool = True,
    ) -> None:
        """Nothing is sent until the first call.

        url: a gateway, or several, each of which is used until it fails.
        token: an API key or token. A function is called before each request, and a 401 is then tried once more.
        deadline: seconds for a call with all its attempts.
        attempt: seconds for which a gateway may be silent in one attempt.
        trust_env: whether httpx takes proxies and certificates from the environment.
        """
        o.require("deadline", deadline, float)
        o.require("attempt", attempt, float)
        o.require("trust_env", trust_env, bool)
        o.require("tls", tls, ssl.SSLContext | None)
        o.require("url", url, Sequence[str])
        self._session = Session(Gateways(o.names(url), token, deadline, attempt))
        self._pools, self._owns_connections = Pools(headers, tls, trust_env), True

    @property
    def session_token(self) -> str | None:
        """What this session has seen, for `session` in another process. None before the first answer, and if answers have overlapped."""
        return self._session.token if self._session.is_whole else None

    def session(self, token: str | None = None) -> Self:
        """A client with the same connections and a session of its own, such as that of one user. It needs no closing."""
        client = copy.copy(self)
        client._session, client._owns_connections = Session(self._session.gateways, token), False
        return client


class BaseEntity(Generic[ClientType, EventType]):
    kind: str
    _client_type: type

    def __init__(self, client: ClientType, id: str) -> None:
        o.require("client", client, self._client_type)
        o.require("id", id, str)
        self.client, self.id = client, id
        self._prefix: str | None = None

    @classmethod
    def new(cls, client: ClientType, prefix: str = "") -> Self:
        """Makes each command create an entity, whose generated id is in the outcome. A child's prefix is its parent's id and a slash."""
        o.require("prefix", prefix, str)
        entity = cls(client, "")
        entity._prefix = prefix
        return entity

    @classmethod
    def events(cls, events: Iterable[Event]) -> list[EventType]:
        """Selects this kind's events from a page of the feed, and gives them their types."""
        return cast("list[EventType]", [event for event in events if event["kind"] == cls.kind])

    def _command(self, command: str, body: object, options: o.CommandOptions) -> Operation[Outcome[Any, Any]]:
        if self._prefix is None:
            return _calls.execute(self.client._session, self.kind, self.id, command, body, options)
        return _calls.create(self.client._session, self.kind, self._prefix, command, body, options)
