"""Starts `berth --fixture` for tests. It does not need pytest."""

import asyncio
import json
import queue
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from datetime import UTC, datetime, timedelta
from os import PathLike, fspath
from typing import IO

import httpx

from ._async import AsyncClient
from ._plain import Client

START_SECONDS = 120
# Longer than the program waits for timers, and for running requests.
WAIT_SECONDS = 90


class Fixture(AbstractContextManager["Fixture", None]):
    """A cluster with one node, temporary data and free ports. It stops with `close`, or when this process ends."""

    def __init__(
        self, kinds: str | PathLike[str] | None = None, *, program: str | PathLike[str] = "berth", args: Sequence[str] = ()
    ) -> None:
        """kinds: a folder of kinds in TypeScript. Without it, the program's own kinds are served."""
        words = [fspath(program), "--fixture", *(["--kinds", fspath(kinds)] if kinds else []), *args]
        self._log = tempfile.TemporaryFile()
        try:
            self._process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._log)
        except OSError as error:
            self._log.close()
            raise RuntimeError(f"cannot run {words[0]}: {error}; put it on the PATH, or name the program") from None
        announced: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        threading.Thread(target=_find_addresses, args=(self._process.stdout, announced), daemon=True).start()
        try:
            addresses = json.loads(announced.get(timeout=START_SECONDS))
        except (queue.Empty, ValueError):
            raise RuntimeError(f"{words[0]} has not become ready:\n{self._stop()}") from None
        self.url: str = addresses["url"]
        self.admin_url: str = addresses["adminUrl"]
        self.client = Client(self.url, trust_env=False)

    def __exit__(self, *_: object) -> None:
        self.close()

    def advance(self, *, days: float = 0, hours: float = 0, minutes: float = 0, seconds: float = 0) -> datetime:
        """Moves the clock forward, waits for the timers that are due, and returns the new time."""
        step = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
        body = {"advanceMillis": round(step / timedelta(milliseconds=1))}
        # It is never retried, because a second step would move the clock again.
        answer = httpx.post(f"{self.admin_url}/v1/clock", json=body, timeout=WAIT_SECONDS, trust_env=False)
        if not answer.is_success:
            raise RuntimeError(f"cannot advance the clock by {step}: {answer.text}")
        return datetime.fromtimestamp(answer.json()["nowMillis"] / 1000, UTC)

    def close(self) -> None:
        """Stops the cluster, and copies its log to standard error."""
        if self._log.closed:
            return
        self.client.close()
        sys.stderr.write(self._stop())
        if self._process.returncode:
            raise RuntimeError(f"the fixture has ended with status {self._process.returncode}")

    def _stop(self) -> str:
        assert self._process.stdin
        self._process.stdin.close()
        try:
            self._process.wait(WAIT_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        with self._log:
            self._log.seek(0)
            return self._log.read().decode(errors="replace")


class AsyncFixture(AbstractAsyncContextManager["AsyncFixture", None]):
    """A running `Fixture` for async tests. Its end closes its client, and leaves the cluster to the fixture."""

    def __init__(self, fixture: Fixture) -> None:
        self._fixture = fixture
        self.url = fixture.url
        self.admin_url = fixture.admin_url
        self.client = AsyncClient(self.url, trust_env=False)

    async def __aexit__(self, *_: object) -> None:
        await self.client.close()

    async def advance(self, *, days: float = 0, hours: float = 0, minutes: float = 0, seconds: float = 0) -> datetime:
        """Moves the clock like `Fixture.advance`, without blocking the event loop."""
        return await asyncio.to_thread(self._fixture.advance, days=days, hours=hours, minutes=minutes, seconds=seconds)


def _find_addresses(output: IO[bytes], announced: "queue.SimpleQueue[bytes]") -> None:
    """A program with kinds in Rust may print lines of its own."""
    with output:
        for line in output:
            if line.startswith(b'{"url":'):
                announced.put(line)
    announced.put(b"")
