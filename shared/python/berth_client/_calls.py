"""The operations with one result, and queries. No I/O."""

import logging
import re
import secrets
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, cast
from urllib.parse import quote

from . import _options as o
from ._core import GRACE, Call, Emit, Head, Operation, Session, Stream, T
from ._results import Event, FeedPage, Match, Outcome, Snapshot, Update, members, page_of

LOG = logging.getLogger("berth_client")
WAIT_MAX = 30


def execute(session: Session, kind: str, id: str, command: str, body: object, options: o.CommandOptions) -> Operation[Outcome[Any, Any]]:
    if command == "events":
        raise ValueError("events is not a command; use history() or follow()")
    return _command(session, Call("POST", f"{o.entity_path(kind, id)}/{o.name('command', command)}", entity=f"{kind}/{id}"), body, options)


def create(session: Session, kind: str, prefix: str, command: str, body: object, options: o.CommandOptions) -> Operation[Outcome[Any, Any]]:
    parameters = [("command", o.name("command", command)), ("prefix", prefix or None)]
    return _command(session, Call("POST", f"/v1/entities/{o.name('kind', kind)}", parameters), body, options)


def _command(session: Session, call: Call, body: object, options: o.CommandOptions) -> Operation[Outcome[Any, Any]]:
    o.check(options, o.CommandOptions)
    if isinstance(body, dict):
        body = {name: value for name, value in body.items() if value is not o.ABSENT}
    call = _waiting(session, _write(replace(call, body=None if body is None else o.to_json(body)), options), options)

    def parse(head: Head, answer: Any) -> Outcome[Any, Any]:
        replayed = head.headers.get("idempotency-replayed") == "true"
        return Outcome(**_members(head, answer), reply=answer["reply"], replayed=replayed)

    return session.send(call, parse)


def delete(session: Session, kind: str, id: str, options: o.DeleteOptions) -> Operation[Update[Any]]:
    o.check(options, o.DeleteOptions)
    parameters = [("erase", options.get("erase")), ("force", options.get("force"))]
    call = _write(Call("DELETE", o.entity_path(kind, id), parameters, entity=f"{kind}/{id}"), options)
    return session.send(call, lambda head, _: Update(kind=kind, id=id, version=int(_tag(head)[0]), history=_tag(head)[1]))


def _write(call: Call, options: o.WriteOptions) -> Call:
    """Adds the key and the conditions, which all attempts share."""
    headers, parameters = {}, [*call.parameters]
    if "sequence" in options:
        sender, *numbers = options["sequence"]
        # These are the characters that the Rust client leaves alone, so a sender keeps its numbers in either.
        encoded = quote(sender, safe="!#$&'()*+/:<=>?@[\\]^`{|}")
        headers["berth-sequence"] = o.header("a sequence number", f"{encoded};n={'-'.join(map(str, numbers))}")
        parameters.append(("sequenced", True))
    if "idempotency_key" in options:
        headers["idempotency-key"] = o.header("an idempotency key", options["idempotency_key"])
    elif "sequence" not in options:
        headers["idempotency-key"] = secrets.token_hex(16)
    if "if_exists" in options:
        headers["if-match" if options["if_exists"] else "if-none-match"] = "*"
    if "if_version" in options:
        version, history = o.tag_of(options["if_version"])
        headers["if-match"] = o.header("a version", f'"{version}.{history}"' if history else f'"{version}"')
    if "traceparent" in options:
        headers["traceparent"] = o.header("traceparent", options["traceparent"])
    return replace(call, headers=headers, parameters=parameters, is_command=True, deadline=options.get("deadline"))


def _waiting(session: Session, call: Call, options: o.CommandOptions | o.GetOptions) -> Call:
    """Adds `until`. With `wait`, the call has time for a second attempt."""
    call = replace(call, parameters=[*call.parameters, *o.conditions("until", options.get("until"))])
    if (wait := options.get("wait")) is None:
        return call
    if not 0 < wait <= WAIT_MAX:
        raise ValueError(f"wait must be more than 0 and at most {WAIT_MAX} seconds")
    return replace(call, attempt=wait, deadline=options.get("deadline", max(session.gateways.deadline, 2 * wait + 5 * GRACE)))


def get(session: Session, kind: str, id: str, options: o.GetOptions) -> Operation[Snapshot[Any]]:
    o.check(options, o.GetOptions)
    past = [("version", options.get("version")), ("at", o.time_text(options["at"]) if "at" in options else None)]
    call = _waiting(session, _read(o.entity_path(kind, id), past, options), options)
    return session.send(call, lambda head, answer: Snapshot(**_members(head, answer)))


def events(session: Session, kind: str, id: str, options: o.HistoryOptions, wait: int = 0) -> Operation[tuple[list[Event], bool]]:
    """A page of a history, and whether it is the last."""
    o.check(options, o.HistoryOptions)
    after, name = o.tag_of(options.get("after", 0))
    parameters = [("after", after), ("history", name), ("upcast", options.get("upcast")), ("wait", wait or None)]

    def parse(head: Head, answer: Any) -> tuple[list[Event], bool]:
        known = {"kind": kind, "id": id} | ({"history": head.headers["berth-history"]} if "berth-history" in head.headers else {})
        return [event | known for event in answer["events"]], answer["next"] is None

    return session.send(replace(_read(f"{o.entity_path(kind, id)}/events", parameters, options), wait=wait), parse)


def query_call(kind: str, options: o.QueryOptions) -> Call:
    o.check(options, o.QueryOptions)
    included = ["state"] * bool(options.get("states")) + o.names(options.get("include"))
    parameters: list[tuple[str, object]] = [*o.conditions("where", options.get("where")), *(("include", name) for name in included)]
    parameters += [(name, options.get(name)) for name in ("order", "prefix", "limit", "cursor")]
    return _read(f"/v1/entities/{o.name('kind', kind)}", parameters, options)


def read(session: Session, call: Call, parse: Callable[[Any], T]) -> Operation[T]:
    return session.send(call, lambda _, answer: parse(answer))


def query(session: Session, kind: str, options: o.QueryOptions) -> Stream[Match[Any]]:
    while True:
        found = yield from read(session, query_call(kind, options), page_of)
        if found.unreadable:
            LOG.warning("a query of %s may lack entities whose states cannot be read", kind)
        for match in found.entities:
            yield Emit(match)
        if found.next is None:
            return
        options["cursor"] = found.next


def totals_call(kind: str, options: o.TotalsOptions) -> Call:
    o.check(options, o.TotalsOptions)
    fields = [(name, field) for name in ("group", "sum", "min", "max") for field in o.names(cast(Any, options.get(name)))]
    return _read(f"/v1/totals/{o.name('kind', kind)}", [*o.conditions("where", options.get("where")), *fields], options)


def feed_request(options: o.FilterOptions) -> dict[str, Any]:
    """The members of `POST /v1/feed` that do not depend on the position."""
    if "kinds" in options and not options["kinds"]:
        raise ValueError("kinds is empty; leave it out to read all kinds")
    request: dict[str, Any] = {name: options.get(name) for name in ("prefix", "view", "limit", "upcast")}
    return request | {"kind": o.names(options.get("kinds")) or None, "from": options.get("since")}


def feed_page(session: Session, request: Mapping[str, Any], cursor: str | None, wait: int) -> Operation[FeedPage]:
    body = {name: value for name, value in {**request, "cursor": cursor, "wait": wait}.items() if value}
    call = Call("POST", "/v1/feed", body=o.to_json(body), wait=wait)
    return session.send(call, lambda _, answer: FeedPage(answer["events"], answer["cursor"], answer["caughtUp"]))


def _read(path: str, parameters: Any, options: o.ReadOptions) -> Call:
    return Call("GET", path, parameters, consistency=options.get("consistency"), deadline=options.get("deadline"))


def _members(head: Head, answer: Any) -> dict[str, Any]:
    return members(answer) | {"history": _tag(head)[1], "pending": head.status == 202}


def _tag(head: Head) -> tuple[str, str | None]:
    """The version and the history in the ETag. A proxy that compresses may have added `W/` or a suffix such as `-gzip`."""
    found = re.search(r'"(\d+)(?:\.(\w+))?', head.headers.get("etag", ""))
    return (found[1], found[2]) if found else ("", None)
