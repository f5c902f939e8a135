"""Commands and deletions over REST."""

import itertools
import json

from benchmarks.growth import stock
from benchmarks.growth.row import Group, Preparation, Work
from benchmarks.growth.venue import AS_USER, MINIMAL, Venue

GROUP = Group("commands")
row = GROUP.row


def on_board(command: str, part: str, headers: dict[str, str] | None = None) -> Preparation:
    def prepare(venue: Venue, size: int) -> Work:
        board = stock.board(venue, size, part)
        return lambda: venue.post(f"board/{board}/{command}", {"id": "i7"}, headers)

    return prepare


row("change a member by its key", 500, "shapes", each="shape")(on_board("move", "shapes"))
row("spread a record", 500, "shapes", each="shape")(on_board("spread", "shapes"))
row("sum over `Object.values`", 500, "shapes", each="shape")(on_board("sum", "shapes"))
row("`items.map`", 500, "items", each="item")(on_board("tick", "items"))
row("sort a list", 500, "items", each="item")(on_board("sort", "items"))
row("`shift` and `push`", 500, "items", each="item")(on_board("rotate", "items"))
row("command of a listed user", 500, "members", each="member")(on_board("move", "members", AS_USER))


@row("replace a list", 500, "items", each="item")
def replace(venue: Venue, size: int) -> Work:
    bodies = itertools.cycle([json.dumps(stock.board_state(size, "items")).encode() for _ in range(2)])
    return lambda: venue.request("POST", "board/replaced/put", next(bodies), MINIMAL)


@row("refuse a list of wrong items", 500, "items", each="item")
def invalid(venue: Venue, size: int) -> Work:
    state = stock.board_state(size, "items")
    body = json.dumps(state | {"items": [item | {"x": "1"} for item in state["items"]]}).encode()
    return lambda: venue.request("POST", "board/refused/put", body, status=400)


@row("refuse unknown fields", 500, "fields", each="field")
def unknown_fields(venue: Venue, size: int) -> Work:
    body = json.dumps({f"field{number}": 1 for number in range(size)}).encode()
    return lambda: venue.request("POST", "meter/refused/add", body, status=400)


@row("command with many events", 100, "events", each="event")
def many_events(venue: Venue, size: int) -> Work:
    return lambda: venue.post("meter/busy/repeat", {"times": size})


@row("command after a long history", 2000, "events")
def long_history(venue: Venue, size: int) -> Work:
    meter = stock.meter(venue, size)
    return lambda: venue.post(f"meter/{meter}/add")


@row("retry with an old idempotency key", 2000, "later events")
def retry(venue: Venue, size: int) -> Work:
    key = {"idempotency-key": "first"}
    venue.post(f"meter/retried{size}/add", headers=key)
    meter = stock.meter(venue, size, "retried")
    return lambda: venue.request("POST", f"meter/{meter}/add", {}, key)


@row("command with a sequence number", 50, "senders")
def sequence(venue: Venue, size: int) -> Work:
    for sender in range(size):
        venue.post("meter/numbered/add", headers={"berth-sequence": f"sender{sender};n=1"})
    numbers = itertools.count(2)
    return lambda: venue.post("meter/numbered/add", headers={"berth-sequence": f"sender0;n={next(numbers)}"})


@row("command with `until`", 500, "shapes", each="shape")
def until(venue: Venue, size: int) -> Work:
    board = stock.board(venue, size, "shapes")
    return lambda: venue.post(f"board/{board}/move?until=title:ne:closed", {"id": "i7"})


@row("decision that reads relatives", 25, "relatives", each="relative")
def reading(venue: Venue, size: int) -> Work:
    team = stock.team(venue, size)
    return lambda: venue.post(f"team/{team}/survey", {"count": size})


@row("decision with a query", 200, "children")
def querying(venue: Venue, size: int) -> Work:
    team = stock.team(venue, size)
    return lambda: venue.post(f"team/{team}/top")


@row("command of a child", 200, "siblings")
def child(venue: Venue, size: int) -> Work:
    team = stock.team(venue, size)
    return lambda: venue.post(f"team.task/{team}/7/put", {"rank": 7, "blocker": None})


@row("`merge` into a document", 500, "keys", each="key")
def merge(venue: Venue, size: int) -> Work:
    venue.post("document/merged/put", {"value": stock.board_state(size, "shapes")})
    numbers = itertools.count()
    return lambda: venue.post("document/merged/merge", {"patch": {"shapes": {"i7": {"x": next(numbers)}}}})


@row("`patch` of a document of 1,000 items", 25, "operations", each="operation")
def patch(venue: Venue, size: int) -> Work:
    venue.post("document/patched/put", {"value": stock.board_state(1000, "items")})
    numbers = itertools.count()

    def work() -> None:
        operations = [{"op": "replace", "path": f"/items/{index}/x", "value": next(numbers)} for index in range(size)]
        venue.post("document/patched/patch", {"ops": operations})

    return work


@row("`put` into a replicated map", 200, "keys", each="key")
def replicated_map(venue: Venue, size: int) -> Work:
    venue.run_all(("crdt-map/large/put", {"key": f"k{number}", "value": number}) for number in range(size))
    numbers = itertools.count()
    return lambda: venue.post("crdt-map/large/put", {"key": "k7", "value": next(numbers)})


@row("merge of a replicated set", 200, "elements", each="element")
def replicated_set(venue: Venue, size: int) -> Work:
    venue.run_all(("crdt-set/large/add", {"element": f"e{number}"}) for number in range(size))
    state = venue.request("GET", "/v1/replicas/crdt-set/large")
    return lambda: venue.request("PUT", "/v1/replicas/crdt-set/large", state)


@row("erasure", 2000, "events", each="event", repeats=False)
def erasure(venue: Venue, size: int) -> Work:
    meter = stock.meter(venue, size, "erased")

    def work() -> None:
        venue.request("DELETE", f"meter/{meter}?erase=true", status=204)
        venue.meter.await_calm()

    return work


@row("deletion and `berth undelete`", 200, "children", each="child", repeats=False)
def undeletion(venue: Venue, size: int) -> Work:
    team = stock.team(venue, size, "undeleted")

    def work() -> None:
        venue.request("DELETE", f"team/{team}", status=204)
        venue.meter.await_calm()
        venue.program("berth", "undelete", f"team/{team}", "--confirm")

    return work
