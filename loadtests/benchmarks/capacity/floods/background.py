"""The parts for floods of messages, timers and calls: an endpoint, counts of finished work, and a probe that must pass them."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from benchmarks.capacity.floods import data
from benchmarks.capacity.floods.request import command
from benchmarks.capacity.rig import Rig
from harness import metric

RESPONSE_SECONDS, CONCURRENCY = 0.2, 6
PROBES, PROBE_SECONDS_MAX, POLL_SECONDS = 12, 30, 0.25


class SlowHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        time.sleep(RESPONSE_SECONDS)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def endpoint() -> Iterator[dict[str, str]]:
    """Serves the endpoint `provider`, and yields the nodes' settings for it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), SlowHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {"BERTH_ENDPOINTS": f'{{provider = {{url = "http://127.0.0.1:{server.server_port}", concurrency = {CONCURRENCY}}}}}'}
        finally:
            server.shutdown()


def accepted(kind: str, name: str, per_request: int = 1) -> Callable[[Rig], float]:
    """Counts requests by the command with which their work ends."""

    def count(rig: Rig) -> float:
        counts = (metric(node.admin, "berth_node_decisions_total", 0, kind=kind, command=name, outcome="ok") for node in rig.nodes)
        return sum(counts) / per_request

    return count


def probe_seconds(rig: Rig) -> float:
    """The time in which some quiet entities each get through a message, a timer and a call."""
    start, count = time.monotonic(), accepted("probe", "end")
    data.run_all(rig, [command(f"probe/{number}/begin", {}) for number in range(PROBES)])
    while count(rig) < PROBES and time.monotonic() - start < PROBE_SECONDS_MAX:
        time.sleep(POLL_SECONDS)
    return time.monotonic() - start
