"""Writes the values of a Python program as JSON. A value is sent whole, or refused."""

import dataclasses
import enum
import functools
import importlib
import json
import math
from collections import deque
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


def to_json(value: object, keeps_nones: bool = False) -> str:
    """Unless it `keeps_nones`, the fields of models that are None only by default are left out."""
    try:
        return json.dumps(_plain(value, keeps_nones), separators=(",", ":"), allow_nan=False)
    except RecursionError:
        raise ValueError("a value that contains itself, or is nested so deeply, cannot be written as JSON") from None


def time_text(moment: datetime) -> str:
    """In UTC and with a fixed length, times have the same order as their texts."""
    if moment.utcoffset() is None:
        raise ValueError(f"the time {moment} has no time zone")
    return moment.astimezone(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")


def _plain(value: Any, keeps_nones: bool = False) -> Any:
    """Reduces a value to those that the module json knows."""
    match value:
        case None | str() | int() | float():
            return value
        case Mapping():
            return {_plain(name): _plain(member, keeps_nones) for name, member in value.items() if member is not ABSENT}
        case Sequence() if not isinstance(value, bytes | bytearray | memoryview):
            return [_plain(item, keeps_nones) for item in value]
        case enum.Enum() if value is not ABSENT:
            return _plain(value.value, keeps_nones)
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
    return _of_object(value, keeps_nones)


def _of_object(value: Any, keeps_nones: bool) -> Any:
    if serializer := getattr(type(value), "__pydantic_serializer__", None):
        dump = getattr(value, "model_dump", None) or functools.partial(serializer.to_python, value)
        whole = dump(mode="json", by_alias=True)
        if not keeps_nones and (unset := _unset_nones(value)):
            short = dump(mode="json", by_alias=True, exclude=unset)
            # `exclude` goes by position, so it hits other fields if a serializer sorts or filters a list.
            if _without_nulls(short) == _without_nulls(whole):
                return _of_model(short, dump(by_alias=True, exclude=unset))
        return _of_model(whole, dump(by_alias=True))
    if dataclasses.is_dataclass(type(value)):
        return _plain({field.name: getattr(value, field.name) for field in dataclasses.fields(value)}, keeps_nones)
    raise TypeError(f"a {type(value).__name__} cannot be written as JSON")


def _without_nulls(written: Any) -> Any:
    if isinstance(written, dict):
        return {name: _without_nulls(member) for name, member in written.items() if member is not None}
    return list(map(_without_nulls, written)) if isinstance(written, list) else written


def _unset_nones(value: Any) -> dict[Any, Any]:
    """The fields of models that are None only by default, at any depth, in the form of pydantic's `exclude`."""
    if getattr(value, "__pydantic_root_model__", False):
        return _unset_nones(value.root)
    if hasattr(value, "model_fields_set"):
        unset = {name: True for name, member in vars(value).items() if member is None and name not in value.model_fields_set}
        return _unset_nones(vars(value)) | unset
    parts = value.items() if isinstance(value, dict) else enumerate(value if isinstance(value, list | tuple) else ())
    return {key: inner for key, part in parts if (inner := _unset_nones(part))}


def _of_model(written: Any, original: Any) -> Any:
    """Corrects the JSON that pydantic has `written` for the `original` values.

    Times and decimals get the client's spelling, unless the model has its own. A value that pydantic has replaced is refused.
    """
    if isinstance(written, dict) and isinstance(original, dict) and len(written) == len(original):
        names = list(map(_of_model, written, original))
        return dict(zip(names, map(_of_model, written.values(), original.values()), strict=True))
    if isinstance(written, list) and isinstance(original, list | tuple | deque) and len(written) == len(original):
        return list(map(_of_model, written, original))
    if hasattr(original, "get_secret_value") and written and written == str(original):
        raise TypeError(f"a {type(original).__name__} cannot be written as JSON, because only its mask would be stored")
    if written is None and isinstance(original, float) and not math.isfinite(original):
        raise ValueError(f"the number {original} cannot be written as JSON")
    if isinstance(written, list) and isinstance(original, set | frozenset):
        # The order of a set differs between dumps and between processes, so items are paired by their text.
        spell = importlib.import_module("pydantic_core").to_jsonable_python
        items = {spell(item) if isinstance(item, datetime) else str(item): item for item in original}
        return sorted((_of_model(item, items.get(str(item))) for item in written), key=json.dumps)
    if isinstance(original, datetime | Decimal) and written == importlib.import_module("pydantic_core").to_jsonable_python(original):
        return _plain(original)
    return written
