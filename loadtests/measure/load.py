"""What several measurements do to a cluster: commands on many connections at once, and splits."""

import selectors
import socket
import sys
from collections.abc import Callable, Iterator

from harness import WAIT_SECONDS_MAX, Client, Cluster, until

# These leave the outcome open, so a client repeats the command with its key.
REPEATED_STATUSES = (b"409", b"503", b"504")

# The id of a counter, and an idempotency key.
Command = tuple[str, str]


def add(
    cluster: Cluster,
    commands: Iterator[Command],
    connections: int,
    answered: Callable[[Command, bytes], None] = lambda *_: None,
    kind: str = "counter",
) -> None:
    """Adds 1 to a counter for each command, and ends the program if one is refused. Another `kind` needs the same command."""
    selector = selectors.DefaultSelector()
    running: dict[socket.socket, tuple[Command, bytearray]] = {}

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

    for _ in range(connections):
        connection = socket.create_connection(cluster.address)
        selector.register(connection, selectors.EVENT_READ, connection)
        send(connection, next(commands, None))
    while running:
        for ready, _ in selector.select(WAIT_SECONDS_MAX) or sys.exit("no command is answered"):
            command, response = running[ready.data]
            response += ready.data.recv(65536) or sys.exit("the gateway has closed a connection")
            head, _, body = response.partition(b"\r\n\r\n")
            if not body or len(body) < int(head.partition(b"content-length: ")[2].partition(b"\r")[0]):
                continue
            if head[9:12] == b"200":
                answered(command, bytes(body))
                send(ready.data, next(commands, None))
            elif head[9:12] in REPEATED_STATUSES:
                send(ready.data, command)
            else:
                sys.exit(f"the command with the key {command[1]} was refused: {body.decode()}")


def split(cluster: Cluster, count: int) -> None:
    """Asks for `count` shards, and waits until they exist."""
    status, answer = Client(cluster.gateway.admin).call("POST", "/v1/cluster/split", {"to": count, "confirm": True})
    assert status == 200, f"the split to {count} shards was refused: {answer}"
    until(f"it has {count} shards", lambda: (cluster.view("/v1/cluster").get("splits") or {}).get("shards") == count)
    until("the cluster is ready", cluster.is_settled)
