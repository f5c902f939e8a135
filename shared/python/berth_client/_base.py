"""What the plain and the async client have in common: their settings, their session, and the naming of entities."""

import copy
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Generic, Self, TypeVar, cast
from uuid import UUID

import httpx

from . import _calls, _options
from ._core import GRACE, Gateways, Operation, Session
from ._http import Settings
from ._options import CommandOptions
from ._resources import Resources
from ._results import Event, Outcome

ClientType = TypeVar("ClientType", bound="BaseClient")
EventType = TypeVar("EventType")


class BaseClient:
    _transport_type: type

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
        transport: httpx.BaseTransport | httpx.AsyncBaseTransport | None = None,
    ) -> None:
        """Checks the settings. Nothing is sent until the first call.

        Args:
            url: A gateway, or several, each of which is used until it fails.
            token: An API key or token. A function is called before each request, and a 401 is then tried once more.
            deadline: Seconds for a call with all its attempts. A wait in the client's queue does not count while the queue moves.
            attempt: Seconds for which a gateway may be silent in one attempt.
            headers: Further headers for all requests.
            tls: The authorities to trust, and any certificate of the client.
            trust_env: Whether httpx takes proxies and certificates from the environment.
            transport: Carries the requests in place of the client's own connections. It must not repeat them, and you close it.
        """
        for argument, seconds in (("deadline", deadline), ("attempt", attempt)):
            _options.require(argument, seconds, float)
            _options.require_numbers(argument, seconds)
        _options.require("trust_env", trust_env, bool)
        _options.require("tls", tls, ssl.SSLContext | None)
        _options.require("url", url, Sequence[str])
        if transport is not None:
            _options.require("transport", transport, self._transport_type)
            if tls is not None:
                raise ValueError("tls has no effect with a transport; give the certificates to the transport")
        self._session = Session(Gateways(_options.names(url), token, deadline, attempt))
        self._resources = Resources(Settings(httpx.Headers(headers), tls, trust_env, transport, attempt + GRACE))
        self._owns_connections = True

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

    def __init__(self, client: ClientType, id: str | UUID) -> None:
        _options.require("client", client, self._client_type)
        if not isinstance(id, UUID):
            _options.require("id", id, str)
        self.client = client
        self.id = _options.text_of(id)
        self._prefix: str | None = None

    @classmethod
    def new(cls, client: ClientType, prefix: str = "") -> Self:
        """Makes each command create an entity, whose generated id is in the outcome. A child's prefix is its parent's id and a slash."""
        _options.require("prefix", prefix, str)
        entity = cls(client, "")
        entity._prefix = prefix
        return entity

    @classmethod
    def events(cls, events: Iterable[Event]) -> list[EventType]:
        """Selects this kind's events from a page of the feed, and gives them their types."""
        return cast("list[EventType]", [event for event in events if event["kind"] == cls.kind])

    def _command(self, command: str, body: object, options: CommandOptions) -> Operation[Outcome[Any, Any]]:
        if self._prefix is None:
            return _calls.execute(self.client._session, self.kind, self.id, command, body, options)
        return _calls.create(self.client._session, self.kind, self._prefix, command, body, options)
