"""Requests, watches and presence on the WebSocket."""

import itertools
import time

from benchmarks.growth import stock
from benchmarks.growth.row import Group, Work
from benchmarks.growth.venue import MINIMAL, Venue
from benchmarks.growth.wire import Socket

GROUP = Group("sockets")
row = GROUP.row
# A socket may send 30 signals a second.
SIGNAL_PAUSE_SECONDS = 0.04


def watch_all(socket: Socket, watches: list[dict[str, str]]) -> None:
    for watch in watches:
        socket.send(watch=watch)
    socket.expect("update", len(watches))


def write_and_see(venue: Venue, socket: Socket, path: str) -> Work:
    """The work runs a command, and waits for an update."""

    def work() -> None:
        venue.post(path)
        socket.expect("update")

    return work


@row("100 commands on a socket", 1, "per entity", second_size=100, setup="three nodes")
def ordered(venue: Venue, size: int) -> Work:
    socket = venue.socket()

    def work() -> None:
        for number in range(100):
            socket.send(method="POST", path=f"/v1/entities/meter/m{number // size}/add", body={}, behind=number % size > 0)
        socket.expect("status", 100)

    return work


@row("read on a socket", 500, "shapes", each="shape")
def read(venue: Venue, size: int) -> Work:
    board = stock.board(venue, size, "shapes")
    socket = venue.socket()
    return lambda: socket.request(method="GET", path=f"/v1/entities/board/{board}")


@row("large command on a socket", 500, "items", each="item")
def large_body(venue: Venue, size: int) -> Work:
    state = stock.board_state(size, "items")
    socket = venue.socket()
    return lambda: socket.request(method="POST", path="/v1/entities/board/replaced/put", body=state, headers=MINIMAL)


@row("open a socket with watches", 100, "entities", each="watch")
def opening(venue: Venue, size: int) -> Work:
    watches = [{"kind": "meter", "id": each} for each in stock.meters(venue, size)]

    def work() -> None:
        with Socket(venue.cluster.address) as socket:
            watch_all(socket, watches)

    return work


@row("write under a socket's watches", 100, "watched entities")
def among_watches(venue: Venue, size: int) -> Work:
    ids = stock.meters(venue, size)
    socket = venue.socket()
    watch_all(socket, [{"kind": "meter", "id": each} for each in ids])
    return write_and_see(venue, socket, f"meter/{ids[7]}/add")


@row("write in a watched family", 20, "watched children")
def in_family(venue: Venue, size: int) -> Work:
    team = stock.team(venue, size)
    socket = venue.socket()
    watch_all(socket, [{"kind": "team.task", "id": f"{team}/{number}"} for number in range(size)])
    return write_and_see(venue, socket, f"team.task/{team}/7/demote")


@row("write under other live queries", 20, "queries")
def among_queries(venue: Venue, size: int) -> Work:
    venue.post("order/watched/put", stock.order(0) | {"status": "s7"})
    socket = venue.socket()
    watch_all(socket, [{"path": f"/v1/entities/order?where=status:eq:s{number}"} for number in range(size)])
    return write_and_see(venue, socket, "order/watched/raise")


@row("write under a live page", 100, "rows", each="row")
def live_page(venue: Venue, size: int) -> Work:
    team = stock.team(venue, size)
    socket = venue.socket()
    watch_all(socket, [{"path": f"/v1/entities/team.task?where=@tenant:eq:{team}&limit={size}"}])
    return write_and_see(venue, socket, f"team.task/{team}/7/demote")


@row("new presence value", 10, "clients", each="client")
def presence(venue: Venue, size: int) -> Work:
    venue.post("meter/room/add")
    sockets = [venue.socket() for _ in range(size)]
    for number, socket in enumerate(sockets):
        socket.send(id=0, join={"kind": "meter", "id": "room", "key": f"client{number}"})
        socket.send(id=0, presence={"x": 0})
    places = itertools.count(1)

    def work() -> None:
        value = {"x": next(places)}
        sockets[0].send(id=0, presence=value)
        for socket in sockets[1:]:
            socket.expect("others", fits=lambda others: any(entry["value"] == value for entry in others.get("set", [])))
        time.sleep(SIGNAL_PAUSE_SECONDS)

    return work
