"""Stands in for the service that gets the fleet's alerts."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self

from harness import HOST


class Pager(ThreadingHTTPServer):
    """Serves a free port inside a `with` statement."""

    def __init__(self) -> None:
        super().__init__((HOST, 0), Handler)
        self.url = f"http://{HOST}:{self.server_port}"
        # By idempotency key, in the order of their first arrival.
        self.alerts: dict[str, dict[str, str]] = {}

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def alerts_of(self, charger: str) -> list[str]:
        return [alert["alert"] for alert in list(self.alerts.values()) if alert["device"] == charger]


class Handler(BaseHTTPRequestHandler):
    server: Pager

    def do_POST(self) -> None:
        alert = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.alerts.setdefault(self.headers["idempotency-key"], alert)
        self.send_response(204)
        self.end_headers()

    def log_message(self, format: str, *arguments: object) -> None:
        pass
