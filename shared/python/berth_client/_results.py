"""The results of calls. States, replies and events stay as JSON gives them, so unknown fields and values are kept."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Any, Generic, Literal, NotRequired, TypedDict, TypeVar, cast

from ._json import ABSENT
from ._record import Record, record

State = TypeVar("State")
Reply = TypeVar("Reply")


class EventBase(TypedDict):
    kind: str
    id: str
    version: int
    time: str
    history: NotRequired[str]
    principal: NotRequired[str]
    causation: NotRequired[str]
    traceparent: NotRequired[str]


class Event(EventBase):
    type: str
    data: Any


class BerthEvent(EventBase):
    """An event that Berth writes itself."""

    type: Literal["berth-summary", "berth-deleted", "berth-migrated"]
    data: Any


@record
class Update(Record, Generic[State]):
    """An entity at a version. In a watch, one that does not exist or is deleted has no state."""

    kind: str
    id: str
    version: int
    history: str | None = None
    """Set after a restore or a recovery, which may give a version's number to other data."""
    state: State = field(default_factory=lambda: cast(Any, ABSENT))
    """Raises `LookupError` unless `has_state`."""

    def __post_init__(self) -> None:
        if vars(self)["state"] is ABSENT:
            del vars(self)["state"]

    @property
    def has_state(self) -> bool:
        return "state" in vars(self)

    # Type checkers would otherwise accept any attribute.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name == "state":
                raise LookupError(f"this result for {self.kind}/{self.id} has no state; check has_state first")
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")


@record
class Snapshot(Update[State]):
    """The result of a read. It lacks the state only if it is `pending` and the entity does not exist."""

    pending: bool = False
    """True if the wait has ended before the state met `until`."""


@record
class Outcome(Snapshot[State], Generic[State, Reply]):
    """The result of a command. It lacks the state if the entity is gone or the caller may not read it, and in some replays."""

    reply: Reply
    """None in the replay of a sequence number."""
    replayed: bool
    idempotency_key: str | None = None
    """The key of all attempts. None if the command had only a sequence number."""


@record
class Written(Update[State]):
    """The result of a deletion, which has no state."""

    replayed: bool
    idempotency_key: str | None = None


@record
class Match(Update[State]):
    """An entity of a query or listing. It has a state if `states` was set and the state can be read."""

    fields: Mapping[str, Any]
    included: Mapping[tuple[str, str], Update[Any]] = field(default_factory=dict, repr=False)
    """The relatives that `include` has added to the page, by kind and id. JSON of the match leaves them out."""


@dataclass(frozen=True)
class Page(Generic[State]):
    """A page of a query. It may be short or empty although `next` is set."""

    entities: list[Annotated[Match[State], Match]]
    next: str | None
    unreadable: int
    """Not 0 if entities may be missing, which needs the option `partial`."""


@dataclass(frozen=True)
class Total:
    key: Mapping[str, Any]
    count: int
    sum: Mapping[str, Any]
    min: Mapping[str, Any]
    max: Mapping[str, Any]


@dataclass(frozen=True)
class Totals:
    groups: list[Total]
    unreadable: int


@dataclass(frozen=True)
class FeedPage:
    events: list[Event]
    cursor: str
    """The position after this page. Store it even if the page is empty."""
    caught_up: bool
    restored_to: str | None = None
    """Set if the cursor has passed a restore or a recovery, which may have lost events after this time."""


def members(item: Mapping[str, Any]) -> dict[str, Any]:
    """The fields of `Update` in an object of an answer."""
    named = {"kind": item["kind"], "id": item["id"], "version": item["version"]}
    return named | {"history": item.get("history"), "state": item.get("state", ABSENT)}


def page_of(answer: Mapping[str, Any]) -> Page[Any]:
    included: dict[tuple[str, str], Update[Any]] = {
        (item["kind"], item["id"]): Update(**members(item)) for item in answer.get("included", ())
    }
    found = ({"kind": answer["kind"], **item} for item in answer["entities"])
    matches: list[Match[Any]] = [Match(**members(item), fields=item.get("fields", {}), included=included) for item in found]
    return Page(matches, answer["next"], answer.get("unreadable", 0))


def totals_of(answer: Mapping[str, Any]) -> Totals:
    groups = [Total(one["key"], one["count"], one.get("sum", {}), one.get("min", {}), one.get("max", {})) for one in answer["groups"]]
    return Totals(groups, answer.get("unreadable", 0))
