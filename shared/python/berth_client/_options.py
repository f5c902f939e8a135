"""The options of calls, and how they are written into requests."""

import enum
import json
import math
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from types import UnionType
from typing import Any, Final, Literal, Protocol, TypeAlias, TypedDict, Union, get_args, get_origin, runtime_checkable
from urllib.parse import quote


class Absent(enum.Enum):
    ABSENT = enum.auto()


ABSENT: Final = Absent.ABSENT
"""Leaves an optional field out of a command. `None` would send null."""


@runtime_checkable
class Versioned(Protocol):
    @property
    def version(self) -> int: ...
    @property
    def history(self) -> str | None: ...


Version: TypeAlias = int | Versioned | Mapping[str, object]
"""A number, or better the result or event that has it, which stays unambiguous after a restore."""
Operator: TypeAlias = Literal["eq", "ne", "lt", "le", "gt", "ge", "prefix", "in", "has"]
Condition: TypeAlias = str | tuple[str, Operator, object]
"""`("status", "eq", "open")`, or `"status:eq:open"` if no part comes from a user."""
Conditions: TypeAlias = Condition | Sequence[Condition]
Consistency: TypeAlias = Literal["linearizable", "strict", "session", "stale"]


class WriteOptions(TypedDict, total=False):
    idempotency_key: str
    """By default, each call has a random one. Give your own if the command must survive a crash of this process."""
    sequence: tuple[str, int] | tuple[str, int, int]
    """A sender, an offset, and optionally the number of the command within that offset."""
    if_version: Version
    if_exists: bool
    deadline: float
    """Seconds for the call with all its attempts."""
    traceparent: str


class CommandOptions(WriteOptions, total=False):
    until: Conditions
    """Waits for a state that meets these. If `wait` passes first, the result is `pending`."""
    wait: float


class DeleteOptions(WriteOptions, total=False):
    erase: bool
    force: bool


class ReadOptions(TypedDict, total=False):
    consistency: Consistency
    deadline: float


class GetOptions(ReadOptions, total=False):
    until: Conditions
    wait: float
    version: int
    at: datetime | str


class HistoryOptions(ReadOptions, total=False):
    after: Version
    upcast: bool


class QueryOptions(ReadOptions, total=False):
    where: Conditions
    order: str
    """A field, with a leading `-` for descending order."""
    prefix: str
    """The beginning of the ids, in a listing without `where` and `order`."""
    limit: int
    """The size of a page."""
    cursor: str | None
    states: bool
    include: Sequence[str]
    """Fields that refer to relatives, whose states the results then have in `included`."""


class TotalsOptions(ReadOptions, total=False):
    where: Conditions
    group: Sequence[str]
    sum: Sequence[str]
    min: Sequence[str]
    max: Sequence[str]


class FilterOptions(TypedDict, total=False):
    kinds: Sequence[str]
    prefix: str
    view: Literal["events", "states", "keys"]
    since: datetime | str
    """`start`, `now` or a past time. A cursor takes precedence."""
    limit: int
    upcast: bool


class FeedOptions(FilterOptions, total=False):
    cursor: str | None
    partition: tuple[int, int]
    """An index from 0, and the number of equal parts."""


class GroupOptions(FilterOptions, total=False):
    accept_history_changes: bool
    """After a restore, delivers a page with `history_changed` in place of the error. Committing it resumes the partition."""


def check(options: Mapping[str, object], known: Any) -> None:
    """Refuses what the TypedDict `known` lacks, because a misspelt key or condition would otherwise be ignored."""
    if unknown := options.keys() - known.__optional_keys__:
        raise TypeError(f"unknown option {min(unknown)!r}; the options are {', '.join(sorted(known.__optional_keys__))}")
    for option, value in options.items():
        require(option, value, known.__annotations__[option])


def require(argument: str, value: object, hint: Any) -> None:
    if not _fits(value, hint):
        wanted = {int: "a whole number from 0", float: "a finite number from 0"}.get(hint, hint.__name__ if type(hint) is type else hint)
        raise TypeError(f"{argument} must be {wanted}, and not {value!r:.80}")


def _fits(value: Any, hint: Any) -> bool:
    origin, parts = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return any(_fits(value, part) for part in parts)
    if origin is Literal:
        return value in parts
    if origin is tuple:
        return isinstance(value, tuple) and len(value) == len(parts) and all(map(_fits, value, parts))
    if origin is Sequence:
        return isinstance(value, Sequence) and all(_fits(item, parts[0]) for item in value)
    if hint in (int, float):
        return isinstance(value, (int, hint)) and not isinstance(value, bool) and 0 <= value < math.inf
    return isinstance(value, origin or hint)


def to_json(value: object) -> str:
    return json.dumps(value, separators=(",", ":"), allow_nan=False, default=time_text)


def time_text(time: object) -> str:
    """In UTC and with a fixed length, times have the same order as their texts."""
    if isinstance(time, str):
        return time
    if not isinstance(time, datetime):
        raise TypeError(f"a {type(time).__name__} cannot be written as JSON")
    if time.utcoffset() is None:
        raise ValueError(f"the time {time} has no time zone")
    return time.astimezone(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")


def names(given: Sequence[str] | None) -> list[str]:
    """A single name is not taken apart into its letters."""
    return [given] if isinstance(given, str) else list(given or ())


def conditions(parameter: str, given: Any) -> list[tuple[str, str]]:
    """Values are written as JSON, so that the text "123" is never taken for a number."""
    is_single = isinstance(given, str) or (isinstance(given, tuple) and given and isinstance(given[0], str) and ":" not in given[0])
    written = []
    for condition in [given] if is_single else given or ():
        if not isinstance(condition, str):
            field, operator, value = condition
            condition = f"{field}:{operator}:{to_json(value)}"
        written.append((parameter, condition))
    return written


def tag_of(version: Any) -> tuple[int, str | None]:
    if isinstance(version, Mapping):
        require("the member 'version' of if_version or after", version.get("version"), int)
        return version["version"], version.get("history")
    return (version, None) if isinstance(version, int) else (version.version, version.history)


def name(what: str, text: str) -> str:
    if not isinstance(text, str) or not re.fullmatch(r"[a-z][a-z0-9-]*(\.[a-z][a-z0-9-]*)*", text):
        raise ValueError(f"{text!r} is not the name of a {what}; use lowercase letters, digits and hyphens")
    return text


def entity_path(kind: str, id: str) -> str:
    """A child's id has a segment for each name in its kind. With more or fewer, the path would name something else."""
    segments = id.split("/") if "." in name("kind", kind) else [id]
    if len(segments) != (wanted := kind.count(".") + 1):
        raise ValueError(f"an id of the kind {kind} has {wanted} segments, divided by '/', and {id!r} does not")
    if any(segment in ("", ".", "..") for segment in segments):
        raise ValueError(f"the id {id!r} is not allowed, because it or a segment of it is empty, '.' or '..'")
    return "/".join(["/v1/entities", kind, *(quote(segment, safe="") for segment in segments)])


def header(what: str, text: str) -> str:
    # The message does not quote the text, which may be a secret.
    if not isinstance(text, str) or not re.fullmatch(r"[!-~]+", text):
        raise ValueError(f"{what} must be visible ASCII characters without spaces")
    return text
