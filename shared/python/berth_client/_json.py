"""Writes the values of a Python program as JSON. Equal values give equal text, because a repeated command must have the same body."""

import dataclasses
import enum
import importlib
import json
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

# A decimal such as 1E+999999999 would fill the memory when it is written out.
EXPONENT_MAX = 1000


class Absent(enum.Enum):
    ABSENT = enum.auto()


ABSENT: Final = Absent.ABSENT
"""Leaves an optional field out of a command. `None` would send null."""


def to_json(value: object) -> str:
    try:
        return json.dumps(_plain(value), separators=(",", ":"), allow_nan=False)
    except RecursionError:
        raise ValueError("a value that contains itself, or is nested so deeply, cannot be written as JSON") from None


def time_text(moment: datetime) -> str:
    """In UTC and with a fixed length, times have the same order as their texts."""
    if moment.utcoffset() is None:
        raise ValueError(f"the time {moment} has no time zone")
    return moment.astimezone(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")


def _plain(value: Any) -> Any:
    """Reduces a value to those that the module json knows."""
    match value:
        case None | str() | int() | float():
            return value
        case Mapping():
            return {_plain(name): _plain(member) for name, member in value.items() if member is not ABSENT}
        case Sequence() if not isinstance(value, bytes | bytearray | memoryview):
            return [_plain(item) for item in value]
        case enum.Enum() if value is not ABSENT:
            return _plain(value.value)
        case datetime():
            return time_text(value)
        case date() | time():
            return value.isoformat()
        case UUID():
            return str(value)
        case Decimal():
            if not value.is_finite() or abs(value.adjusted()) > EXPONENT_MAX:
                raise ValueError(f"the decimal {value} cannot be written as JSON")
            return format(value, "f")
    return _of_object(value)


def _of_object(value: Any) -> Any:
    if dataclasses.is_dataclass(type(value)):
        return _plain({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    if hasattr(type(value), "model_dump"):
        dump = value.model_dump
        return _of_model(dump(mode="json", by_alias=True), dump(by_alias=True), dump(by_alias=True, exclude_unset=True))
    raise TypeError(f"a {type(value).__name__} cannot be written as JSON")


def _of_model(written: Any, original: Any, given: Any) -> Any:
    """Corrects the JSON that pydantic has `written`, with the help of the `original` values and of those that were `given`.

    Times and decimals get the client's spelling, unless the model has its own. A field that is None only by default is left out.
    """
    if isinstance(written, dict) and isinstance(original, dict) and len(written) == len(original):
        given = given if isinstance(given, dict) else {}
        return {
            name: _of_model(member, original[key], given.get(key))
            for (name, member), key in zip(written.items(), original, strict=True)
            if member is not None or original[key] is not None or key in given
        }
    if isinstance(written, list) and isinstance(original, list | tuple) and len(written) == len(original):
        given = given if isinstance(given, list | tuple) and len(given) == len(written) else [None] * len(written)
        return list(map(_of_model, written, original, given))
    if isinstance(written, list) and isinstance(original, set | frozenset):
        # The order of a set differs between processes.
        return sorted(written, key=json.dumps)
    if isinstance(original, datetime | Decimal) and written == importlib.import_module("pydantic_core").to_jsonable_python(original):
        return _plain(original)
    return written
