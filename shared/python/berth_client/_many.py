"""Reads many entities in batches. Each item of a batch ends as a request of its own could, and is retried by the same rules. No I/O."""

import json
import time
from collections.abc import Iterable
from dataclasses import replace
from typing import Any
from uuid import UUID

from . import _options
from ._calls import read_call, snapshot_of
from ._core import Call, Head, Operation, Retry, Session, Sleep, problem_of
from ._errors import Failure, NotFound
from ._options import ReadOptions
from ._results import Snapshot

# The most requests that a gateway takes in one batch.
ITEMS_MAX = 100


def get_many(session: Session, kind: str, ids: Iterable[str | UUID], options: ReadOptions) -> Operation[list[Snapshot[Any] | None]]:
    options = _options.checked(options, ReadOptions)
    if isinstance(ids, str):
        raise TypeError("ids must be a list of ids, and not one string")
    given = list(ids)
    _options.require("ids", given, list[str | UUID])
    _options.name("kind", kind)
    paths = [_options.entity_path(kind, _options.text_of(id)) for id in given]

    call = replace(read_call("/v1/batch/reads", (), options), method="POST")
    if call.deadline == 0:
        raise ValueError("deadline must be a positive number of seconds")
    ends = None if call.deadline is None else time.monotonic() + call.deadline
    found: list[Snapshot[Any] | None] = []
    # One batch after the other, so that the session stays whole.
    for first in range(0, len(paths), ITEMS_MAX):
        found += yield from _read_batch(session, call, paths[first : first + ITEMS_MAX], ends)
    return found


def _read_batch(session: Session, call: Call, paths: list[str], ends: float | None) -> Operation[list[Snapshot[Any] | None]]:
    """Sends a batch, and then again those of its reads that have no result yet."""
    deadline, retry = ends or time.monotonic() + session.gateways.deadline, Retry(session.gateways)
    found: list[Snapshot[Any] | None] = [None] * len(paths)
    # The first batch has the time of any call, which a wait in the client's queue prolongs.
    lacking, is_limited = list(range(len(paths))), ends is not None

    while lacking:
        seconds = max(deadline - time.monotonic(), 0.001) if is_limited else None
        items = yield from _send(session, replace(call, reads=[paths[place] for place in lacking], deadline=seconds))
        sent, lacking, failure, is_limited = lacking, [], None, True
        for place, item in zip(sent, items, strict=True):
            if isinstance(item, Snapshot):
                found[place] = item
            elif item is None or item.retry:
                lacking.append(place)
                failure = item or failure
            elif not isinstance(error := item.error(), NotFound):
                raise error

        if failure:
            pause = retry.judge(failure)
            if pause is None or pause >= deadline - time.monotonic():
                raise failure.error()
            yield Sleep(pause)
    return found


def _send(session: Session, call: Call) -> Operation[list[Snapshot[Any] | Failure | None]]:
    def parse(_: Head, answer: Any) -> list[Snapshot[Any] | Failure | None]:
        items = [_item(item) for item in answer["responses"]]
        # If all were omitted, asking again would never end.
        if len(items) != len(call.reads) or all(item is None for item in items):
            raise ValueError("the answer does not fit its batch")
        return items

    return session.send(call, parse)


def _item(item: Any) -> Snapshot[Any] | Failure | None:
    """None if the other bodies have left no room for this one."""
    head = Head(item["status"], item.get("headers", {}))
    if item.get("omitted"):
        return None
    if head.status == 200:
        return snapshot_of(head, item["body"])
    return Failure.of(problem_of(head, json.dumps(item.get("body")).encode()))
