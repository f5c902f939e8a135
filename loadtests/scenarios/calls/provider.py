"""The HTTP service that the clusters of these checks call, on loopback. A function decides each response; this file only serves."""

import contextlib
import json
import socket
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple, Self

from harness import HOST, free_port


class Request(NamedTuple):
    path: str
    key: str
    body: Any


# A status and a JSON body. None closes the connection without a response.
Reply = tuple[int, Any] | None


def echo(request: Request) -> Reply:
    """A model that answers with the question."""
    return 200, {"choices": [{"message": {"content": request.body["messages"][-1]["content"]}}]}


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: "Server"

    def handle(self) -> None:
        self.server.connections.add(self.connection)
        # Nodes give up on attempts, and are killed during them.
        with contextlib.suppress(OSError):
            super().handle()
        self.server.connections.discard(self.connection)

    def do_POST(self) -> None:
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        request = Request(self.path, self.headers["idempotency-key"], json.loads(body or "null")) if len(body) == length else None
        if not request or not (reply := self.server.respond(request)):
            self.close_connection = True
            return
        text = json.dumps(reply[1])
        self.wfile.write(f"HTTP/1.1 {reply[0]} -\r\ncontent-type: application/json\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode())

    do_GET = do_POST


class Server(ThreadingHTTPServer):
    request_queue_size = 4096

    def __init__(self, port: int, respond: Callable[[Request], Reply]) -> None:
        super().__init__((HOST, port), Handler)
        self.respond = respond
        self.connections: set[socket.socket] = set()


class Provider:
    """Serves within a `with` statement. `respond` runs in a thread for each connection, and may sleep."""

    def __init__(self, respond: Callable[[Request], Reply]) -> None:
        self.port, self.respond = free_port(), respond

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        self.server = Server(self.port, self.respond)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def stop(self) -> None:
        """Closes all connections, and refuses new ones."""
        self.server.shutdown()
        self.server.server_close()
        for connection in list(self.server.connections):
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def as_endpoints(self, *names: str, **settings: str | int) -> dict[str, str]:
        """The node settings for endpoints with these names, each at the path of its name. They recognize keys."""
        settings = {"key_header": "idempotency-key"} | settings
        keys = "".join(f", {key} = {json.dumps(value)}" for key, value in settings.items())
        tables = (f'{name} = {{url = "http://{HOST}:{self.port}/{name}"{keys}}}' for name in names)
        return {"BERTH_ENDPOINTS": f"{{{', '.join(tables)}}}"}
