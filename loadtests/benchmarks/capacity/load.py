"""Runs generator.c or the generator of the floods, and reads its records."""

import contextlib
import struct
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from benchmarks.capacity.outcomes import EXPLICABLE, Command, Window, ended_between
from harness import WAIT_SECONDS_MAX
from harness.client import Address
from harness.process import die_with_parent

RECORD = struct.Struct("=ddIIHHHH")
# Twice the interval at which the generator writes its records.
FLUSH_SECONDS = 0.1


class Load:
    """Commands to random ones of `paths`. A `with` statement finally waits until all have ended."""

    def __init__(self, generator: list[str], folder: Path, paths: Sequence[str], gateways: Sequence[Address], retries: int = 0) -> None:
        folder.mkdir()
        (folder / "paths").write_text("\n".join(paths))
        self._records, self._commands = folder / "records", list[Command]()

        words = [*generator, str(folder / "paths"), str(retries), *(str(part) for address in gateways for part in address)]
        with self._records.open("wb") as output:
            self._process = subprocess.Popen(
                words, stdin=subprocess.PIPE, stdout=output, bufsize=0, start_new_session=True, preexec_fn=die_with_parent
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            if not failure:
                self._finish()
        finally:
            self._process.kill()
            self._process.wait()

    def offer(self, rate: float = 0, clients: int = 0, burst: int = 0) -> None:
        """Replaces the load. The top of generator.c explains the arguments."""
        assert self._process.stdin
        with contextlib.suppress(BrokenPipeError):  # `commands` reports a generator that has ended
            self._process.stdin.write(f"{rate} {clients} {burst}\n".encode())

    def commands(self) -> list[Command]:
        """All that have ended."""
        if self._process.poll() is None:
            time.sleep(FLUSH_SECONDS)
        assert not self._process.poll(), f"the load generator has ended with status {self._process.returncode}"

        with self._records.open("rb") as file:
            file.seek(len(self._commands) * RECORD.size)
            data = file.read()
        self._commands += map(Command._make, RECORD.iter_unpack(data[: len(data) - len(data) % RECORD.size]))
        return self._commands

    def watch(self, seconds: float) -> Window:
        """Waits, and returns the commands that have ended meanwhile."""
        start = time.monotonic()
        time.sleep(seconds)
        return ended_between(self.commands(), start, start + seconds)

    def total(self) -> Window:
        """All commands, from the first arrival to the last answer."""
        commands = self.commands()
        assert commands, "no command has ended"
        return Window(commands, commands[-1].ended - min(command.arrived for command in commands))

    def _finish(self) -> None:
        assert self._process.stdin
        self._process.stdin.close()
        self._process.wait(WAIT_SECONDS_MAX)
        wrong = {command.status for command in self.commands()} - EXPLICABLE
        assert not wrong, f"commands were answered with {sorted(wrong)}, which no load explains"
