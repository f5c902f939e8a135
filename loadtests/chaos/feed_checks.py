"""Compares the change feed and the query indexes with the entities' histories. The `check` functions are pure."""

import urllib.parse
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from chaos import clients, wire
from chaos.histories import Violation
from harness import Stuck

Entity = tuple[str, str]
Event = dict[str, Any]
Histories = dict[Entity, list[Event]]

FEED_ON = {"BERTH_FEED__KINDS": '["*"]'}
# Members that an entity's history lacks. Events have `history` after a recovery or a restore.
FEED_ONLY = ("kind", "id", "history")
SIGNS = {"deposited": 1, "withdrawn": -1}


def check_feed(delivered: Iterable[Event], histories: Histories) -> list[Violation]:
    """Each entity's events must have arrived exactly once, in order, and as its history has them. One violation per entity."""
    by_entity: Histories = defaultdict(list)
    for event in delivered:
        by_entity[event["kind"], event["id"]].append({name: value for name, value in event.items() if name not in FEED_ONLY})
    found = (check_entity("/".join(entity), by_entity[entity], histories.get(entity, [])) for entity in sorted({*by_entity, *histories}))
    return [violation for violation in found if violation is not None]


def check_entity(name: str, delivered: list[Event], history: list[Event]) -> Violation | None:
    versions, expected = [event["version"] for event in delivered], [event["version"] for event in history]
    seen: set[int] = set()
    for version in versions:
        if version in seen:
            return Violation("feed-twice", f"{name}: version {version} arrived more than once")
        seen.add(version)
    if missing := sorted(set(expected) - seen):
        return Violation("feed-missing", f"{name}: {len(missing)} of {len(expected)} events never arrived, such as {missing[:5]}")
    if foreign := sorted(seen - set(expected)):
        return Violation("feed-foreign", f"{name}: versions {foreign[:5]} arrived, but are not in its history")
    for event, stored in zip(delivered, history):
        if event["version"] != stored["version"]:
            return Violation("feed-order", f"{name}: version {event['version']} arrived before version {stored['version']}")
        if event != stored:
            return Violation("feed-altered", f"{name}: the feed has {event}, and the history {stored}")
    return None


def balances(histories: Histories) -> dict[str, int]:
    """Each account's balance, computed from its events."""
    return {
        name: sum(SIGNS[event["type"]] * event["data"]["amountCents"] for event in events if event["type"] in SIGNS)
        for (kind, name), events in histories.items()
        if kind == "account" and events
    }


def check_totals(totals: dict[str, Any], histories: Histories) -> list[Violation]:
    """`totals` is the ungrouped count, sum, minimum and maximum of `balanceCents` over all accounts."""
    cents = list(balances(histories).values())
    expected = {"count": len(cents), **{total.__name__: {"balanceCents": total(cents)} for total in (sum, min, max)}}
    found = [{name: group.get(name) for name in expected} for group in totals["groups"]]
    return [] if found == [expected] else [Violation("totals", f"the totals are {found}, but the histories give {expected}")]


def check_ranking(rows: list[dict[str, Any]], accounts: Iterable[str]) -> list[Violation]:
    """A single page of all accounts by `balanceCents` has each of them once and is sorted, even while their balances change."""
    names, cents = sorted(row["id"] for row in rows), [row["fields"]["balanceCents"] for row in rows]
    if names != sorted(accounts):
        repeated = sorted({name for name in names if names.count(name) > 1})
        return [Violation("index", f"a query repeats {repeated}, and is wrong about the existence of {sorted({*names} ^ {*accounts})}")]
    return [] if cents == sorted(cents) else [Violation("index", f"a query is not sorted: {cents}")]


def check_rows(rows: list[dict[str, Any]], histories: Histories) -> list[Violation]:
    """Once the accounts are at rest, their rows have the last version and the balance of their histories."""
    expected = {name: (histories["account", name][-1]["version"], cents) for name, cents in balances(histories).items()}
    return check_ranking(rows, expected) + [
        Violation("index", f"a query has {row}, but the history gives version and balance {expected[row['id']]}")
        for row in rows
        if row["id"] in expected and (row["version"], row["fields"]["balanceCents"]) != expected[row["id"]]
    ]


async def document(pool: wire.Pool, path: str) -> Any:
    """The body of a GET, which is repeated while the cluster is unavailable."""
    answer = await clients.until_answered(pool, "GET", path)
    if answer.status != 200:
        raise Stuck(f"GET {path[:200]}: {answer.status} {answer.raw[:300]!r}")
    return answer.document()


async def compare_feed(load: clients.Load, histories: Histories) -> list[Violation]:
    """Reads the feed of a finished load from the start, and compares it with the `histories` that were read before."""
    pool, delivered = load.pools[load.some_gateway()], []
    parameters = {"prefix": f"{load.name}-", "limit": "1000"}
    while True:
        page = await document(pool, f"/v1/feed?{urllib.parse.urlencode(parameters)}")
        delivered += [event for event in page["events"] if (event["kind"], event["id"]) in histories]
        parameters["cursor"] = page["cursor"]
        if page["caughtUp"]:
            break
    # A write with an unknown outcome may have taken effect after its history was read.
    histories = dict(histories)
    for entity, last in {(event["kind"], event["id"]): event["version"] for event in delivered}.items():
        if not histories[entity] or last > histories[entity][-1]["version"]:
            histories[entity] = [event for event in await clients.fetch_log(pool, entity) if event["version"] <= last]
    return check_feed(delivered, histories)
