"""Reads, listings, queries, the feed and streams over REST and MCP, and the reads of operators."""

import contextlib
import http.client
import json
import time
from datetime import UTC, datetime
from typing import Any

from benchmarks.growth import stock
from benchmarks.growth.row import Group, Preparation, Work
from benchmarks.growth.venue import AS_USER, Venue
from scenarios.changes.transports import MCP_HEADERS

GROUP = Group("reads")
row = GROUP.row


def among_orders(path: str, is_admin: bool = False) -> Preparation:
    """`{late}` in the path is the number of an order near the end."""

    def prepare(venue: Venue, size: int) -> Work:
        stock.orders(venue, size)
        return lambda: venue.request("GET", path.format(late=size - 200), is_admin=is_admin)

    return prepare


def of_history(path: str, headers: dict[str, str] | None = None) -> Preparation:
    """`{middle}` in the path is a version, and `{now}` a time after the last event."""

    def prepare(venue: Venue, size: int) -> Work:
        meter = stock.meter(venue, size)
        now = datetime.now(UTC).strftime("%FT%T.%fZ")
        # A time must be more than a second ago.
        time.sleep(1.2 if "{now}" in path else 0)
        return lambda: venue.request("GET", f"meter/{meter}{path.format(middle=size // 2, now=now)}", None, headers)

    return prepare


def of_board(part: str, parameters: str = "", headers: dict[str, str] | None = None) -> Preparation:
    def prepare(venue: Venue, size: int) -> Work:
        board = stock.board(venue, size, part)
        return lambda: venue.request("GET", f"board/{board}{parameters}", None, headers)

    return prepare


def read_stream(venue: Venue, path: str, count: int, body: Any = None) -> None:
    """Opens an event stream, and reads this many messages."""
    with contextlib.closing(http.client.HTTPConnection(*venue.cluster.address)) as connection:
        headers = {"accept": "text/event-stream, application/problem+json", "content-type": "application/json"}
        connection.request("POST" if body else "GET", path, body and json.dumps(body), headers)
        for line in connection.getresponse():
            count -= line.startswith(b"data:") and b'"problem"' not in line
            if count == 0:
                return
    raise RuntimeError(f"the stream {path} has ended {count} messages too early")


row("read a state", 500, "shapes", each="shape")(of_board("shapes"))
row("read a state in gzip", 500, "shapes", each="shape")(of_board("shapes", headers={"accept-encoding": "gzip"}))
row("read with `until`", 500, "shapes", each="shape")(of_board("shapes", "?until=title:ne:closed"))
row("user reads one field", 500, "hidden shapes", each="shape")(of_board("shapes", headers=AS_USER))
row("listed user reads", 500, "members", each="member")(of_board("members", headers=AS_USER))


@row("read that gets 304", 500, "shapes", each="shape")
def unchanged(venue: Venue, size: int) -> Work:
    path = f"/v1/entities/board/{stock.board(venue, size, 'shapes')}"
    tag = venue.cluster.send("GET", path).headers["etag"]
    return lambda: venue.request("GET", path, None, {"if-none-match": tag}, status=304)


row("state at a version", 2000, "events")(of_history("?version={middle}"))
row("state at a time", 2000, "events")(of_history("?at={now}"))
row("user's past state", 2000, "events")(of_history("?version={middle}", AS_USER))
row("user's page of events", 2000, "events")(of_history("/events?after={middle}", AS_USER))
row("page of upcast events", 2000, "events")(of_history("/events?after={middle}&upcast=true"))


@row("follow a history", 2000, "events", each="event")
def follow(venue: Venue, size: int) -> Work:
    meter = stock.meter(venue, size)
    return lambda: read_stream(venue, f"/v1/entities/meter/{meter}/events", size)


row("page of a listing", 2000, "entities")(among_orders("order"))
row("page of a listing with states", 2000, "entities")(among_orders("order?include=state"))
row("listing by a prefix", 2000, "entities")(among_orders("order?prefix=o{late:06}"))
row("query with states", 2000, "rows")(among_orders("order?where=status:eq:open&include=state"))
row("query for a range", 2000, "rows")(among_orders("order?where=cents:ge:{late}"))
row("query in descending order", 2000, "rows")(among_orders("order?order=-cents"))
row("query with `in`", 2000, "rows")(among_orders("order?where=cents:in:%5B3,500,{late}%5D"))
row("query with `ne`", 2000, "rows")(among_orders("order?where=status:ne:open"))
row("query for an element", 2000, "rows")(among_orders("order?where=tags%5B%5D:eq:red"))
row("totals of a range", 2000, "rows")(among_orders("/v1/totals/order?where=cents:ge:{late}"))
row("page of the feed", 2000, "events")(among_orders("/v1/feed?kind=order"))
row("page of the feed's states", 2000, "entities")(among_orders("/v1/feed?kind=order&view=states"))
row("page of a feed's partition", 2000, "events")(among_orders("/v1/feed?kind=order&partition=3/8"))
row("feed from now", 2000, "events")(among_orders("/v1/feed?kind=order&from=now"))
row("feed of a quiet kind", 2000, "other events")(among_orders("/v1/feed?kind=lease"))
for view in ("/metrics", "/v1/cluster", "/v1/cluster/shards", "/v1/cluster/hashes", "/v1/activity/busiest", "/v1/calls"):
    row(f"`{view}`", 2000, "entities")(among_orders(view, is_admin=True))


@row("batch of 100 reads", 2000, "entities")
def batch(venue: Venue, size: int) -> Work:
    stock.orders(venue, size)
    reads = [{"method": "GET", "path": f"/v1/entities/order/o{number:06}"} for number in range(0, size, size // 100)]
    return lambda: venue.request("POST", "/v1/batch/reads", {"requests": reads})


@row("totals with many groups", 200, "groups", each="group")
def groups(venue: Venue, size: int) -> Work:
    stock.orders(venue, 10 * size)
    return lambda: venue.request("GET", f"/v1/totals/order?group=cents&where=cents:lt:{size}")


@row("MCP's `find`", 2000, "rows")
def find(venue: Venue, size: int) -> Work:
    stock.orders(venue, size)
    arguments = {"kind": "order", "where": ["status:eq:open"], "includeState": True}
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "find", "arguments": arguments}}
    assert not venue.post("/mcp", call, MCP_HEADERS)["result"].get("isError")
    return lambda: venue.request("POST", "/mcp", call, MCP_HEADERS)


@row("query with references", 200, "children")
def references(venue: Venue, size: int) -> Work:
    team = stock.team(venue, size)
    return lambda: venue.request("GET", f"team.task?where=@tenant:eq:{team}&include=blocker")


@row("listing after deletions", 200, "deleted entities", each="deletion")
def after_deletions(venue: Venue, size: int) -> Work:
    venue.run_all((f"meter/{each}", None) for each in stock.meters(venue, size))
    return lambda: venue.request("GET", f"meter?prefix=of{size}-")


@row("begin a watch", 25, "entities", each="entity")
def watch(venue: Venue, size: int) -> Work:
    body = {"entities": [{"kind": "meter", "id": each} for each in stock.meters(venue, size)]}
    return lambda: read_stream(venue, "/v1/watch", size, body)
