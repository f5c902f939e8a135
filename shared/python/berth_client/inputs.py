"""The types of the arguments of generated commands. Each allows the values that the client writes as one type of JSON."""

from collections.abc import Iterator, Mapping
from datetime import date, time
from decimal import Decimal
from enum import Enum
from typing import Any, ClassVar, Protocol, TypeAlias, TypeVar
from uuid import UUID

from ._nulls import with_required_nulls as with_required_nulls

T = TypeVar("T")
Item = TypeVar("Item", covariant=True)


class Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class Model(Protocol):
    """A model of pydantic."""

    def model_dump(self) -> Any: ...


class Array(Protocol[Item]):
    """A list or tuple. Unlike `Sequence`, it does not take a text for a list of texts, whose `__contains__` is narrower."""

    def __iter__(self) -> Iterator[Item]: ...
    def __contains__(self, value: object, /) -> bool: ...
    def __getitem__(self, index: int, /) -> Item: ...


Text: TypeAlias = str | Decimal | UUID | date | time | Enum
Choice: TypeAlias = T | Enum
Object: TypeAlias = T | Dataclass | Model
Map: TypeAlias = Mapping[Any, T]
