"""Every path on which stored data reaches a user: its request, and the secrets that its answer must have. It sends nothing."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any, Literal, NamedTuple

from scenarios.changes.transports import Request
from scenarios.leaks.model import EVENTS, FIELDS, REPLY, Entity, Model, User, Write

CALLS = ("REST", "the socket", "gRPC", "MCP")
LISTS = (*CALLS, "View as")
STREAMS = ("SSE", "a watch", "the socket", "frames", "gRPC")


@dataclass
class Probe:
    request: Request
    # The answer must have these secrets.
    expected: set[str]
    # The secrets that the body of a success gives away without quoting them, as by matching a guess.
    implied: Callable[[Any], set[str]] = lambda _: set()
    # The request has these secrets, so the answer may repeat them.
    guessed: set[str] = field(default_factory=set)
    # The secret that a command may return in its reply, which no rule filters.
    reply: set[str] = field(default_factory=set)


class Target(NamedTuple):
    """The subject of a probe. All users get the same one, so that Berth could mix up their answers."""

    entity: Entity
    # Any of its writes, also one from before a deletion.
    write: Write
    # An indexed field.
    field: str
    # Whether a query selects the user as the owner.
    is_own: bool


@dataclass
class Probes:
    """Makes the probes of one user for one target."""

    model: Model
    user: User
    target: Target

    def __post_init__(self) -> None:
        self.entity = self.target.entity
        self.latest = self.entity.writes[-1]
        self.guess = self.latest.secrets[self.target.field]
        self.places = self.model.places(self.user, self.entity)
        self.past_places = self.model.certain_places(self.user, self.entity, self.target.write)

    # ---- One entity

    def read(self, **parameters: Any) -> Probe:
        return Probe(Request("get", self.entity.kind, self.entity.id, parameters), self.state_of(self.entity))

    def part(self) -> Probe:
        return replace(self.read(pointer=f"/{self.target.field.replace('.', '/')}"), expected=self.state_of(self.entity) & {self.guess})

    def past(self, **parameters: Any) -> Probe:
        is_shown = self.model.release[self.entity.kind].is_past_shown
        return replace(self.read(**parameters), expected=self.target.write.of(self.past_places & {*FIELDS}) if is_shown else set())

    def history(self) -> Probe:
        """Begins with the events of the target's write."""
        write = self.target.write
        request = Request("history", self.entity.kind, self.entity.id, {"after": max(write.version - len(EVENTS) - 1, 0)})
        return Probe(request, write.of(self.past_places & {*EVENTS}))

    def follow(self) -> Probe:
        return Probe(Request("history", self.entity.kind, self.entity.id), self.latest.of(self.places & {*EVENTS}))

    def command(self, **parameters: Any) -> Probe:
        request = Request("command", self.entity.kind, self.entity.id, parameters, command="touch", body={})
        if not self.model.may_run(self.user, self.entity):
            return Probe(request, set())
        reply = self.latest.of({REPLY})
        return Probe(request, self.state_of(self.entity) | reply, reply=reply)

    def retry(self) -> Probe:
        """Repeats a command that has run after the target's write. Its reply is the user's until an erasure or a reuse of the id."""
        write = self.target.write
        reply = write.of({REPLY}) if write in self.entity.life else set()
        state = self.past().expected if write.state_version == self.latest.state_version else set()
        return replace(self.command(), expected=state | reply if self.entity.exists else set(), reply=reply)

    def outdated_command(self) -> Probe:
        """Its refusal has the state, and the events after the version that it names."""
        probe = self.command(version=self.latest.version - len(EVENTS))
        return Probe(probe.request, probe.expected - probe.reply)

    def waiting(self, make: Callable[..., Probe]) -> Probe:
        probe = make(until=[f"{self.target.field}:eq:{self.guess}"])
        expected = probe.expected if self.target.field in self.places else set()
        return replace(probe, expected=expected, implied=lambda _: {self.guess}, guessed={self.guess})

    # ---- Lists

    def listing(self) -> Probe:
        prefix = {"prefix": f"{self.entity.org.id}/"} if self.entity.org else {}
        whole = Probes(self.model, self.user, self.target._replace(is_own=False))
        return Probe(Request("find", self.entity.kind, parameters={"include": ["state"], **prefix}), whole.query().expected)

    def query(self) -> Probe:
        """Leaves the choice of the index to Berth, unless a request without an order would be a listing."""
        request = self.select("find", include=["state"], **({} if self.scope() else {"order": "@updated"}))
        return Probe(request, {secret for row in self.rows() if self.proven() for secret in self.state_of(row)})

    def relatives(self) -> Probe:
        peers = [row.peer for row in self.rows() if row.peer and self.proven()]
        return Probe(self.select("find", order="@updated", include=["peer"]), {secret for peer in peers for secret in self.state_of(peer)})

    def sort(self) -> Probe:
        """Asks for one row, so that the answer has a cursor."""
        return Probe(self.select("find", order=self.target.field, limit=1), set(sorted(self.values())[:1]), self.values_of_rows)

    def filter(self) -> Probe:
        request = self.select("find", f"{self.target.field}:eq:{self.guess}")
        return Probe(request, self.values() & {self.guess}, self.values_of_rows, {self.guess})

    def groups(self) -> Probe:
        return Probe(self.select("totals", group=[self.target.field]), self.values())

    def maximum(self) -> Probe:
        return Probe(self.select("totals", max=[self.target.field]), set(sorted(self.values())[-1:]))

    def count(self) -> Probe:
        def implied(body: Any) -> set[str]:
            return {self.guess for group in body["groups"] if int(group.get("count", 0))}

        request = self.select("totals", f"{self.target.field}:eq:{self.guess}")
        return Probe(request, self.values() & {self.guess}, implied, {self.guess})

    # ---- What they share

    def state_of(self, entity: Entity) -> set[str]:
        return entity.writes[-1].of(self.model.places(self.user, entity) & {*FIELDS})

    def select(self, operation: Literal["find", "totals"], *conditions: str, **parameters: Any) -> Request:
        where = [*self.scope(), *conditions]
        return Request(operation, self.entity.kind, parameters={**({"where": where} if where else {}), **parameters})

    def scope(self) -> list[str]:
        tenant = [f"@tenant:eq:{self.entity.org.id}"] if self.entity.org else []
        return [*tenant, *([f"owner:eq:{self.user.principal}"] if self.target.is_own else [])]

    def rows(self) -> list[Entity]:
        """The entities within the scope."""
        rows = [row for row in self.model.entities if row.exists and (row.kind, row.org) == (self.entity.kind, self.entity.org)]
        return [row for row in rows if not self.target.is_own or row.roles.owner == self.user.name]

    def proven(self) -> set[str]:
        return {name for row in self.rows()[:1] for name in self.model.proven_fields(self.user, row, self.target.is_own)}

    def values(self) -> set[str]:
        """The target's field in all rows, if the user may name it in a query."""
        return {row.writes[-1].secrets[self.target.field] for row in self.rows() if self.target.field in self.proven()}

    def values_of_rows(self, body: Any) -> set[str]:
        """A row that was chosen by the target's field tells of its value there."""
        ids = [row["id"] for row in body.get("entities", [])]
        return {row.writes[-1].secrets[self.target.field] for row in self.model.entities if row.kind == self.entity.kind and row.id in ids}


class Path(NamedTuple):
    operation: str
    transport: str
    probe: Callable[[Probes], Probe]

    def __str__(self) -> str:
        return f"{self.operation} through {self.transport}"


def paths(*table: tuple[str, Callable[[Probes], Probe], tuple[str, ...]]) -> list[Path]:
    return [Path(operation, transport, probe) for operation, probe, transports in table for transport in transports]


REQUEST_PATHS = paths(
    ("a read", Probes.read, (*CALLS, "a batch")),
    ("a stale read", lambda probes: probes.read(consistency="stale"), ("REST", "gRPC")),
    ("a part of a state", Probes.part, ("MCP",)),
    ("a past version", lambda probes: probes.past(version=probes.target.write.version), (*CALLS, "a batch")),
    ("a past time", lambda probes: probes.past(at=probes.target.write.time), ("REST", "gRPC", "MCP")),
    ("a history", Probes.history, ("REST", "the socket", "MCP")),
    ("a command", Probes.command, (*CALLS, "a batch")),
    ("a retry", Probes.retry, (*CALLS, "a batch")),
    ("an outdated command", Probes.outdated_command, ("MCP",)),
    ("a waiting read", lambda probes: probes.waiting(probes.read), CALLS),
    ("a waiting command", lambda probes: probes.waiting(probes.command), CALLS),
    ("a listing", Probes.listing, LISTS),
    ("a query", Probes.query, LISTS),
    ("included relatives", Probes.relatives, LISTS),
    ("sorting", Probes.sort, LISTS),
    ("filtering", Probes.filter, LISTS),
    ("grouping", Probes.groups, CALLS),
    ("a maximum", Probes.maximum, CALLS),
    ("counting", Probes.count, CALLS),
)
STREAM_PATHS = paths(
    ("a watched entity", Probes.read, ("a watch", "the socket", "frames")),
    ("a followed history", Probes.follow, ("SSE", "gRPC", "gRPC's Histories")),
    ("a live query", Probes.query, STREAMS),
    ("live relatives", Probes.relatives, STREAMS),
    ("live groups", Probes.groups, STREAMS),
)
