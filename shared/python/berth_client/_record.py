"""Frozen dataclasses that may lack a field. FastAPI, pydantic and `dataclasses.asdict` see only the fields that an instance has."""

import dataclasses
import functools
import importlib
import sys
from typing import Annotated, Any, TypeVar, dataclass_transform, get_args

T = TypeVar("T")


class _Serializer:
    """pydantic asks for this if it meets a record where any type is allowed. It would otherwise read all fields of the class."""

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None or "pydantic_core" not in sys.modules:
            raise AttributeError("__pydantic_serializer__")
        return self._serializer

    @functools.cached_property
    def _serializer(self) -> Any:
        core = sys.modules["pydantic_core"]
        as_members = core.core_schema.plain_serializer_function_ser_schema(_members)
        return core.SchemaSerializer(core.core_schema.any_schema(serialization=as_members))


class Record:
    __pydantic_serializer__ = _Serializer()

    def __class_getitem__(cls, arguments: Any) -> Any:
        # pydantic asks a generic dataclass for its schema only through `Annotated`. An alias with type variables may be a base class.
        alias = super().__class_getitem__(arguments)  # type: ignore[misc]
        return alias if alias.__parameters__ else Annotated[alias, cls]

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and _members(other) == _members(self)

    def __hash__(self) -> int:
        return hash(tuple(_members(self).values()))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(f'{name}={value!r}' for name, value in _members(self).items())})"

    @classmethod
    def __get_pydantic_core_schema__(cls: Any, source: Any, handler: Any) -> Any:
        """Describes a type such as `Snapshot[OrderState]`. The schema that pydantic derives would require every field."""
        core = importlib.import_module("pydantic_core.core_schema")
        arguments = dict(zip(cls.__parameters__, get_args(source), strict=False))
        fields = {
            field.name: core.typed_dict_field(
                handler.generate_schema(arguments.get(field.type, field.type)),
                required=field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING,
            )
            for field in dataclasses.fields(cls)
            if field.repr
        }
        schema = core.typed_dict_schema(fields)
        return core.no_info_wrap_validator_function(
            lambda value, validate: value if isinstance(value, cls) else cls(**validate(value)),
            schema,
            serialization=core.plain_serializer_function_ser_schema(_members, return_schema=schema),
        )


@dataclass_transform(kw_only_default=True, frozen_default=True, field_specifiers=(dataclasses.field,))
def record(cls: type[T]) -> type[T]:
    """Makes a dataclass of a `Record`. A field with `repr=False` is also left out of its JSON."""
    made: Any = dataclasses.dataclass(frozen=True, kw_only=True, eq=False, repr=False)(cls)
    made.__dataclass_fields__ = _PresentFields(made.__dataclass_fields__)
    return cls


class _PresentFields:
    """Gives a class all its fields, and an instance those that it has."""

    def __init__(self, fields: dict[str, dataclasses.Field[Any]]) -> None:
        self._fields = fields

    def __get__(self, instance: object, owner: type) -> dict[str, dataclasses.Field[Any]]:
        if instance is None:
            return self._fields
        return {name: field for name, field in self._fields.items() if field.repr and name in vars(instance)}


def _members(instance: Any) -> dict[str, Any]:
    return {field.name: getattr(instance, field.name) for field in dataclasses.fields(instance)}
