"""Decides by a command's generated type whether a model's field that is None only by default is sent as null."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import SimpleNamespace, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from ._json import to_json


def with_required_nulls(body: Any, body_type: Callable[[], object]) -> Any:
    """For generated code: returns the body with null in each such field that its type requires.

    The type comes from a function, whose module has the names that recursive types quote.
    """
    short, whole = to_json(body), to_json(body, keeps_nones=True)
    if short == whole:
        return body
    return _Types(body_type.__globals__).complete(json.loads(short), json.loads(whole), [body_type()])


@dataclass
class _Types:
    """The types of one generated module."""

    names: dict[str, Any]

    def complete(self, short: Any, whole: Any, hints: list[Any]) -> Any:
        """`short` is a value without those fields, and `whole` is the same with all of them."""
        if short == whole:
            return short
        forms = list(self._forms(hints))

        if isinstance(short, list) and isinstance(whole, list):
            items = [get_args(form)[0] for form in forms if get_origin(form) is list]
            return [self.complete(one, other, items) for one, other in zip(short, whole, strict=True)]
        if not isinstance(short, dict) or not isinstance(whole, dict):
            return short

        # A field is required only if each form of a union that the value may have requires it.
        records = [form for form in forms if is_typeddict(form) and self._may_be(form, whole)]
        records = [form for form in records if short.keys() <= form.__annotations__.keys()] or records
        entries = [get_args(form)[1] for form in forms if get_origin(form) is dict]
        completed = dict(short)
        for name, member in whole.items():
            if name in short:
                fields = [form.__annotations__[name] for form in records if name in form.__annotations__]
                completed[name] = self.complete(short[name], member, fields + entries)
            elif records and all(name in form.__required_keys__ for form in records):
                completed[name] = None
        return completed

    def _may_be(self, record: Any, whole: dict[str, Any]) -> bool:
        """True if the value has the required fields and the tags of this record."""

        def allows(name: str) -> bool:
            forms = self._forms([record.__annotations__[name]])
            return any(get_origin(form) is not Literal or whole[name] in get_args(form) for form in forms)

        return all(name in whole and allows(name) for name in record.__required_keys__)

    def _forms(self, hints: list[Any]) -> Iterator[Any]:
        """Resolves quoted names, and splits unions. A recursive union may list itself."""
        waiting, seen = list(hints), set()
        while waiting:
            hint = get_type_hints(SimpleNamespace(__annotations__={"it": waiting.pop()}), self.names, {})["it"]
            if hint in seen:
                continue
            seen.add(hint)
            if get_origin(hint) in (Union, UnionType):
                waiting.extend(get_args(hint))
            else:
                yield hint
