"""The client that runs beside the benchmark's steps. It adds to counters and reads documents, and checks every answer."""

import random
import secrets
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from benchmarks.measure.large.data import Documents
from harness import Client, ask

# Enough that each of 24 shards almost surely has one.
COUNTERS = 200
# Between two pairs of a write and a read. The cluster's work for them counts as the step's, so it must be little.
PAUSE_SECONDS = 0.1


class Checker:
    """Sends one request at a time, so it knows the value that each counter must have. It runs within a `with` statement, and can be
    used again."""

    def __init__(self, client: Client, documents: Documents) -> None:
        self.client, self.documents = client, documents
        self.values = [0] * COUNTERS
        # The time of each request, until its outcome was known.
        self.latencies: list[float] = []
        # The requests whose first attempt has failed.
        self.failures: list[str] = []
        self._is_stopped = threading.Event()
        self._running: Future[None] | None = None

    def __enter__(self) -> "Checker":
        self._is_stopped.clear()
        pool = ThreadPoolExecutor(1)
        self._running = pool.submit(self._run)
        pool.shutdown(wait=False)
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self._is_stopped.set()
        if self._running and not failure:
            self._running.result()

    def add(self, counter: int) -> None:
        answer = self._request("POST", f"/v1/entities/counter/c{counter}/add", {"by": 1}, {"idempotency-key": secrets.token_hex(8)})
        self.values[counter] += 1
        self._compare(counter, answer["state"])

    def prove(self) -> None:
        """Fails unless each counter has exactly its acknowledged additions."""
        for counter in range(COUNTERS):
            self._compare(counter, self.client.state("counter", f"c{counter}"))

    def _compare(self, counter: int, state: Any) -> None:
        value, acknowledged = state["value"] if state else 0, self.values[counter]
        fault = "lost" if value < acknowledged else "doubled"
        assert value == acknowledged, f"a write is {fault}: the counter c{counter} is at {value} after {acknowledged} additions"

    def _run(self) -> None:
        while not self._is_stopped.is_set():
            self.add(random.randrange(COUNTERS))
            number = random.randrange(self.documents.count)
            answer = self._request("GET", f"/v1/entities/document/{self.documents.id_of(number)}", None, {})
            self.documents.compare(number, answer["state"])
            self._is_stopped.wait(PAUSE_SECONDS)

    def _request(self, method: str, path: str, body: Any, headers: dict[str, str]) -> Any:
        began = time.monotonic()
        answer = ask(self.client.address, method, path, body, headers)
        if answer.status != 200:
            self.failures.append(f"{method} {path} got {answer.status}: {answer.body.decode(errors='replace')}")
            answer = self.client.send(method, path, body, headers)
        assert answer.status == 200, f"{method} {path} got {answer.status}: {answer.body!r}"
        self.latencies.append(time.monotonic() - began)
        return answer.json()
