"""Commands that cost their owner much and their sender little, so that a small machine can overload a cluster. None is sent again."""

import itertools
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from .release import Release, require, run

ENTITIES = 600
# Enough for all commands that wait in an overloaded cluster.
SENDERS = 400
FAILURES_SHOWN = 10
# A run stays below 10 ms, because slower scripts have a limit of their own, which is not reported as an overload.
KIND = """
import { kind, t } from "berth";

export default kind({
  name: "job",
  state: t.integer(),
  initial: 0,
  commands: { run: t.object({}) },
  events: { ran: t.object({}) },
  decide: {
    run: () => {
      let sum = 0;
      for (let step = 0; step < 60000; step++) sum ^= step;
      return { events: [{ type: "ran" }], reply: sum };
    },
  },
  evolve: { ran: (runs) => runs + 1 },
});
"""


class Answer(NamedTuple):
    sent: float
    entity: int
    status: int


def install_with_jobs(release: Release, *values: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "job.js").write_text(KIND)
        run(release.options.berth, "deploy", folder, "--out", f"{folder}/kinds.json")
        with_kinds = Release(release.options, [*release.arguments, f"--set-file=kinds.file={folder}/kinds.json"])
        with_kinds.install_anew("scripts.enabled=true", *values)


class Demand:
    def __init__(self, release: Release) -> None:
        self.release, self.key = release, release.key()
        self.numbers, self.failures = itertools.count(), itertools.count()
        self.answers: list[Answer] = []
        # Commands per second. It may change while they are sent.
        self.rate = 1.0

    def send(self) -> int:
        sent, entity = time.monotonic(), next(self.numbers) % ENTITIES
        status, answer = self.release.ask("POST", f"/v1/entities/job/{entity}/run", self.key, {})
        if status not in (200, 429) and next(self.failures) < FAILURES_SHOWN:
            print(f"job/{entity} was answered with {status} after {time.monotonic() - sent:.1f} s: {answer}", flush=True)
        self.answers.append(Answer(sent, entity, status))
        return status

    def capacity(self, clients: int = 36, seconds: float = 20) -> float:
        """The commands per second that clients reach which wait for each answer."""
        began = time.monotonic()

        def work(_: int) -> None:
            while time.monotonic() < began + seconds:
                self.send()

        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(work, range(clients)))
        return self.statuses(began)[200] / (time.monotonic() - began)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Sends at `rate` around the block, whether or not earlier commands have been answered."""
        ended = threading.Event()

        def pace() -> None:
            due, sent = time.monotonic(), []
            with ThreadPoolExecutor(SENDERS) as senders:
                while not ended.wait(max(0, due - time.monotonic())):
                    sent.append(senders.submit(self.send))
                    due += 1 / self.rate
            for each in sent:
                each.result()

        with ThreadPoolExecutor(1) as pool:
            pacing = pool.submit(pace)
            try:
                yield
            finally:
                ended.set()
            pacing.result()

    def statuses(self, since: float, until: float = float("inf")) -> Counter[int]:
        """Counts the answers to the commands that were sent in this time. 0 stands for none."""
        return Counter(answer.status for answer in list(self.answers) if since <= answer.sent < until)

    def require_exact_counts(self) -> None:
        """Each acknowledged command must have run once, and no refused one. One with any other answer may have run."""
        acknowledged = Counter(answer.entity for answer in self.answers if answer.status == 200)
        unknown = Counter(answer.entity for answer in self.answers if answer.status not in (200, 429))
        for entity in range(ENTITIES):
            status, answer = self.release.ask("GET", f"/v1/entities/job/{entity}", self.key)
            require(status in (200, 404), f"job/{entity} cannot be read: {status} {answer}")
            runs = answer["state"] if status == 200 else 0
            text = f"job/{entity} has run {runs} times, but {acknowledged[entity]} commands were acknowledged"
            require(0 <= runs - acknowledged[entity] <= unknown[entity], text)
        print(f"all {acknowledged.total()} acknowledged commands have run once, and no refused one")
