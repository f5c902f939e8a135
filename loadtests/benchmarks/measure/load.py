"""What several measurements do to a cluster: commands on many connections at once, and splits."""

import selectors
import socket
import sys
import time
from collections.abc import Callable, Iterator

from harness import WAIT_SECONDS_MAX, Client, Cluster, until

# These leave the outcome open, so a client repeats the command with its key.
REPEATED_STATUSES = (b"409", b"503", b"504")
REFUSED_SECONDS_MAX = 120

# The id of a counter, and an idempotency key.
Command = tuple[str, str]


def add(
    cluster: Client,
    commands: Iterator[Command],
    connections: int,
    answered: Callable[[Command, bytes], None] = lambda *_: None,
    kind: str = "counter",
) -> None:
    """Adds 1 to a counter for each command. Another `kind` needs the same command.

    Many connections can overload a busy machine, so a command that gets 429 is sent again after `Retry-After`. The
    program ends if a command is refused for another reason, or for too long.
    """
    selector = selectors.DefaultSelector()
    running: dict[socket.socket, tuple[Command, bytearray]] = {}
    retry_at: dict[socket.socket, float] = {}
    first_refused_at: dict[Command, float] = {}

    def send(connection: socket.socket, command: Command | None) -> None:
        if command is None:
            selector.unregister(connection)
            running.pop(connection, None)
            connection.close()
            return
        running[connection] = (command, bytearray())
        connection.sendall(
            f"POST /v1/entities/{kind}/{command[0]}/add HTTP/1.1\r\nhost: berth\r\nidempotency-key: {command[1]}\r\n"
            'content-type: application/json\r\ncontent-length: 8\r\n\r\n{"by":1}'.encode()
        )

    def receive(connection: socket.socket) -> None:
        command, response = running[connection]
        response += connection.recv(65536) or sys.exit("the gateway has closed a connection")
        head, _, body = response.partition(b"\r\n\r\n")
        if not body or len(body) < number_in(head, b"content-length"):
            return

        status, now = head[9:12], time.monotonic()
        if status == b"200":
            answered(command, bytes(body))
            send(connection, next(commands, None))
        elif status in REPEATED_STATUSES:
            send(connection, command)
        elif status == b"429" and now - first_refused_at.setdefault(command, now) < REFUSED_SECONDS_MAX:
            retry_at[connection] = now + number_in(head, b"retry-after")
        else:
            sys.exit(f"the command with the key {command[1]} was refused: {body.decode()}")

    for _ in range(connections):
        connection = socket.create_connection(cluster.address)
        selector.register(connection, selectors.EVENT_READ, connection)
        send(connection, next(commands, None))

    while running:
        events = selector.select(min(retry_at.values()) - time.monotonic() if retry_at else WAIT_SECONDS_MAX)
        if not events and not retry_at:
            sys.exit("no command is answered")
        for ready, _ in events:
            receive(ready.data)
        for connection in [connection for connection, due in retry_at.items() if due <= time.monotonic()]:
            del retry_at[connection]
            send(connection, running[connection][0])

    if first_refused_at:
        print(f"{len(first_refused_at)} commands got 429, and were sent again", flush=True)


def number_in(head: bytearray, header: bytes) -> int:
    return int(head.partition(header + b": ")[2].partition(b"\r")[0])


def split(cluster: Cluster, count: int) -> None:
    """Asks for `count` shards, and waits until they exist."""
    status, answer = Client(cluster.gateway.admin).call("POST", "/v1/cluster/split", {"to": count, "confirm": True})
    assert status == 200, f"the split to {count} shards was refused: {answer}"
    until(f"it has {count} shards", lambda: (cluster.view("/v1/cluster").get("splits") or {}).get("shards") == count)
    until("the cluster is ready", cluster.is_settled)
