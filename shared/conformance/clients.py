"""The clients of the suite: how to start each one's driver, and how to talk to it."""

import itertools
import json
import os
import queue
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
# What each client lacks. A scenario that needs it is left out.
LACKS: dict[str, set[str]] = {
    "rust": {"token-function", "watch", "reroute", "slow-answers", "close", "two-classes", "service", "socket"},
    "typescript": {"sequence", "group", "slow-answers", "service", "socket"},
    "typescript-socket": {"sequence", "group", "slow-answers", "service", "connections"},
    "python": {"cancel", "socket"},
    "python-async": {"socket"},
    "go": {"socket"},
}
# The clients that run unless others are named.
USUAL = [client for client in LACKS if client != "typescript-socket"]


def command(client: str, programs: Path, scratch: Path, shared: Path = HERE.parent) -> list[str]:
    """The command of a driver, which is built first if need be. `shared` has the sources of the clients and the drivers."""
    drivers = shared / "conformance/drivers"
    if client == "rust":
        return [str(programs / "examples/conformance")]
    if client == "typescript":
        return ["node", str(drivers / "driver.mjs")]
    if client == "typescript-socket":
        return ["node", str(drivers / "driver.mjs"), "--socket"]
    if client == "go":
        subprocess.run(["go", "build", "-o", scratch / "go-driver", "."], cwd=drivers / "go", check=True)
        return [str(scratch / "go-driver")]
    return ["env", f"PYTHONPATH={shared / 'python'}", sys.executable, str(drivers / "driver.py"), client]


class Driver:
    """A running driver, which works on any number of jobs at once."""

    def __init__(self, words: list[str], log: Path) -> None:
        # Everything is on loopback.
        variables = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        with log.open("ab") as errors:
            self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, env=variables)
        self._jobs: dict[int, queue.SimpleQueue[Any]] = {}
        self._numbers, self._lock, self._has_ended = itertools.count(1), threading.Lock(), False
        threading.Thread(target=self._read, daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def run(self, job: dict[str, Any], silence_max: float = 90) -> Iterator[dict[str, Any]]:
        """Yields the lines of a job, up to the result of its last call. Raises `EOFError` if the driver ends or falls silent."""
        assert self.process.stdin
        with self._lock:
            if self._has_ended:
                raise EOFError("the driver has ended")
            number = next(self._numbers)
            lines = self._jobs[number] = queue.SimpleQueue()
            self.process.stdin.write(json.dumps({"job": number, "deadlineMs": 60_000, "attemptMs": 30_000, **job}).encode() + b"\n")
            self.process.stdin.flush()
        results = 0
        while results < len(job["calls"]):
            try:
                line = lines.get(timeout=silence_max)
            except queue.Empty:
                raise EOFError(f"the driver has printed nothing for {silence_max} s") from None
            if line is None:
                raise EOFError("the driver has ended")
            results += "result" in line
            yield line

    def _read(self) -> None:
        assert self.process.stdout
        # A driver that is killed may leave half a line.
        for line in (json.loads(text) for text in self.process.stdout if text.endswith(b"\n")):
            self._jobs[line["job"]].put(line)
        with self._lock:
            self._has_ended = True
            for lines in self._jobs.values():
                lines.put(None)
