"""The four clients, through the drivers of the conformance suite. Only the driver's own processor time counts."""

from collections.abc import Callable
from typing import Any

from benchmarks.growth import stock
from benchmarks.growth.row import Group, Preparation, Work
from benchmarks.growth.venue import Venue

GROUP = Group("clients")
DRIVERS = ("rust", "typescript", "typescript-socket", "python", "python-async", "go")
# A job makes a new client, so it has several calls.
CALLS = 3

Call = Callable[[Venue, int], dict[str, Any]]


def performed(client: str, call_of: Call) -> Preparation:
    def prepare(venue: Venue, size: int) -> Work:
        job = {"urls": [venue.cluster.url], "calls": [call_of(venue, size)] * CALLS}
        driver = venue.driver(client)

        def work() -> None:
            results = [line["result"] for line in driver.run(job) if "result" in line]
            if wrong := [result for result in results if "error" in result or result.get("failed")]:
                raise RuntimeError(f"a call of the client {client} ends with {wrong[0]}")

        return work

    return prepare


def row(name: str, size: int, things: str, each: str) -> Callable[[Call], None]:
    def add(call_of: Call) -> None:
        for client in DRIVERS:
            GROUP.row(f"{client}: {CALLS} × {name}", size, things, each=each, client=client)(performed(client, call_of))

    return add


@row("read", 500, "shapes", "shape")
def read(venue: Venue, size: int) -> dict[str, Any]:
    return {"op": "get", "kind": "board", "id": stock.board(venue, size, "shapes")}


@row("large command", 500, "items", "item")
def command(_: Venue, size: int) -> dict[str, Any]:
    return {"op": "execute", "kind": "board", "id": "replaced", "command": "put", "body": stock.board_state(size, "items")}


@row("read many", 100, "entities", "entity")
def many(venue: Venue, size: int) -> dict[str, Any]:
    return {"op": "get-many", "kind": "meter", "ids": stock.meters(venue, size)}


@row("concurrent reads", 20, "calls", "call")
def concurrent(venue: Venue, size: int) -> dict[str, Any]:
    return {"op": "get", "kind": "meter", "id": stock.meter(venue, 1), "times": size}


@row("whole query", 200, "rows", "row")
def query(venue: Venue, size: int) -> dict[str, Any]:
    return {"op": "query", "kind": "team.task", "where": [["@tenant", "eq", stock.team(venue, size)]], "include": ["blocker"]}


@row("follow", 200, "events", "event")
def follow(venue: Venue, size: int) -> dict[str, Any]:
    return {"op": "follow", "kind": "meter", "id": stock.meter(venue, size), "take": size}


@row("feed", 200, "events", "event")
def feed(venue: Venue, size: int) -> dict[str, Any]:
    stock.orders(venue, size)
    return {"op": "feed", "kind": "order", "take": size}
