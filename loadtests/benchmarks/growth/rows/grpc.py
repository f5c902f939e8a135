"""The methods of gRPC."""

import json
from typing import Any

from benchmarks.growth import stock
from benchmarks.growth.row import Group, Preparation, Work
from benchmarks.growth.venue import Venue

GROUP = Group("grpc")
row = GROUP.row
OPEN = {"kind": "order", "conditions": [{"field": "status", "operator": "OPERATOR_EQ", "value": "open"}], "includeState": True}
CHEAP = {"kind": "order", "conditions": [{"field": "cents", "operator": "OPERATOR_LT", "value": "100"}], "sum": ["cents"]}


def among_orders(method: str, members: dict[str, Any]) -> Preparation:
    def prepare(venue: Venue, size: int) -> Work:
        stock.orders(venue, size)
        return venue.grpc(method, members)

    return prepare


def of_board(method: str, **members: Any) -> Preparation:
    return lambda venue, size: venue.grpc(method, {"kind": "board", "id": stock.board(venue, size, "shapes"), **members})


def of_history(method: str) -> Preparation:
    return lambda venue, size: venue.grpc(method, {"kind": "meter", "id": stock.meter(venue, size)}, size)


row("`Entities.Get`", 500, "shapes", each="shape")(of_board("Entities/Get"))
row("`Workflows.GetUntil`", 500, "shapes", each="shape")(of_board("Workflows/GetUntil", until=["title:ne:closed"]))
row("`Entities.Execute` with the state", 500, "shapes", each="shape")(of_board("Entities/Execute", command="move", arguments='{"id":"i7"}'))
row("`Entities.Watch`", 500, "events", each="event")(of_history("Entities/Watch"))
row("`Histories.Watch`", 500, "events", each="event")(of_history("Histories/Watch"))
row("`Queries.List`", 1000, "entities")(among_orders("Queries/List", {"kind": "order", "includeState": True}))
row("`Queries.Query`", 1000, "rows")(among_orders("Queries/Query", OPEN))
row("begin `Queries.WatchQuery`", 1000, "rows")(among_orders("Queries/WatchQuery", OPEN))
row("`Queries.Totals` of a range", 1000, "rows")(among_orders("Queries/Totals", CHEAP))
row("begin `Queries.WatchTotals` of a range", 1000, "rows")(among_orders("Queries/WatchTotals", CHEAP))
row("`Workflows.Create`", 1000, "entities")(among_orders("Workflows/Create", {"kind": "meter", "command": "add", "arguments": "{}"}))


@row("`Feed.Read`", 1000, "events", each="event")
def feed(venue: Venue, size: int) -> Work:
    stock.orders(venue, size)
    return venue.grpc("Feed/Read", {"kinds": ["order"], "untilCaughtUp": True}, size)


@row("`References.Query`", 200, "children")
def references(venue: Venue, size: int) -> Work:
    family = {"field": "@tenant", "operator": "OPERATOR_EQ", "value": stock.team(venue, size)}
    return venue.grpc("References/Query", {"query": {"kind": "team.task", "conditions": [family]}, "include": ["blocker"]})


@row("`Entities.Execute` with a large body", 500, "items", each="item")
def large_body(venue: Venue, size: int) -> Work:
    arguments = json.dumps(stock.board_state(size, "items"))
    return venue.grpc("Entities/Execute", {"kind": "board", "id": "replaced", "command": "put", "arguments": arguments, "omitState": True})
