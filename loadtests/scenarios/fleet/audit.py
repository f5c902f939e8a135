"""Adds up readings in SQLite, and compares the sums with the fleet's roll-up. It shares no code with Berth, and reads no history."""

import sqlite3
from collections.abc import Iterable
from contextlib import closing
from typing import Any, NamedTuple

from harness import Client

STARTS = {"minute": "%Y-%m-%dT%H:%M:00Z", "hour": "%Y-%m-%dT%H:00:00Z"}
NUMBERS = ("wh", "watts")


class Reading(NamedTuple):
    charger: str
    site: str
    at: int
    wh: int
    watts: int


def assert_sums(server: Client, manager: Client, readings: Iterable[Reading]) -> int:
    """Compares every period of the fleet, of each site, of a manager's sites and of each charger. Returns the number of periods."""
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE readings (charger, site, at, wh, watts)")
        database.executemany("INSERT INTO readings VALUES (?, ?, ?, ?, ?)", readings)

        # The caller, its parameters, and the same in SQL as a key and a condition.
        reads = [
            (server, "", "NULL", "TRUE"),
            (server, "&group=site", "site", "TRUE"),
            (manager, "&where=site:in:[harbour,airport]", "NULL", "site IN ('harbour', 'airport')"),
        ]
        for (charger,) in database.execute("SELECT DISTINCT charger FROM readings"):
            reads.append((server, f"&id={charger}&group=site", "site", f"charger = '{charger}'"))

        compared = 0
        for period, start in STARTS.items():
            for caller, parameters, key, condition in reads:
                expected = calculated(database, start, key, condition)
                found = served(caller.get(f"/v1/rollups/device/energy?period={period}&last=1000{parameters}"))
                wrong = [(it, expected.get(it), found.get(it)) for it in expected | found if expected.get(it) != found.get(it)]
                assert not wrong, f"{len(wrong)} sums by {period}{parameters} differ, as (period, SQLite, Berth): {wrong[:3]}"
                compared += len(expected)
        return compared


def calculated(database: sqlite3.Connection, start: str, key: str, condition: str) -> dict[tuple[Any, ...], tuple[int, ...]]:
    measures = ", ".join(f"count({it}), sum({it}), min({it}), max({it}), sum({it}) FILTER (WHERE age = 1)" for it in NUMBERS)
    rows = database.execute(f"""
        WITH placed AS (SELECT *, {key} AS key, strftime('{start}', at / 1000, 'unixepoch') AS start FROM readings WHERE {condition}),
             ranked AS (SELECT *, row_number() OVER (PARTITION BY key, start ORDER BY at DESC) AS age FROM placed)
        SELECT key, start, count(*), {measures} FROM ranked GROUP BY key, start""")
    return {row[:2]: row[2:] for row in rows}


def served(answer: Any) -> dict[tuple[Any, ...], tuple[int, ...]]:
    assert answer["completeFrom"] is None and not any(answer["skipped"].values()), answer | {"series": ...}

    def sums(period: Any) -> tuple[int, ...]:
        measures = (period["numbers"][number][name] for number in NUMBERS for name in ("count", "sum", "min", "max", "last"))
        return period["count"], *measures

    return {(series["key"].get("site"), period["start"]): sums(period) for series in answer["series"] for period in series["periods"]}
