"""A client of POST /v1/watch that keeps every message. It reads in a thread, and never reconnects."""

import contextlib
import http.client
import json
import socket
import threading
from typing import Any, Self

from harness.client import Client


class Watch:
    """Watches `queries`, which are paths, and `entities`, which are written as KIND/ID. A `with` statement closes it."""

    def __init__(self, client: Client, queries: list[str], entities: list[str] | None = None) -> None:
        # By the query's path or the entity's name.
        self.messages: dict[str, list[Any]] = {name: [] for name in [*queries, *(entities or [])]}
        self._queries = queries
        body = {
            "queries": [{"name": str(place), "path": path} for place, path in enumerate(queries)],
            "entities": [dict(zip(("kind", "id"), name.split("/", 1), strict=True)) for name in entities or []],
        }
        self._connection = http.client.HTTPConnection(*client.address)
        self._connection.request("POST", "/v1/watch", json.dumps(body), {"content-type": "application/json", **client.headers})
        self._socket, self._response = self._connection.sock, self._connection.getresponse()
        assert self._response.status == 200, self._response.read()
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._connection.close()

    def last(self, name: str) -> Any:
        """The latest message of a query or an entity; empty before the first."""
        return (self.messages[name] or [{}])[-1]

    def _read(self) -> None:
        with contextlib.suppress(OSError, http.client.HTTPException):
            for line in self._response:
                if line.startswith(b"data: "):
                    message = json.loads(line[6:])
                    name = self._queries[int(message["query"])] if "query" in message else f"{message['kind']}/{message['id']}"
                    self.messages[name].append(message)
