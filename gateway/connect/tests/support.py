"""What every connector test needs: the options of the run, folders, processes and Python packages. Everything that
was started through this module ends with its test file."""

import contextlib
import fcntl
import functools
import importlib
import itertools
import site
import socket
import subprocess
import sys
import sysconfig
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import pytest

from harness import HOST, TARGET, Process

Value = TypeVar("Value")

# conftest.py sets these before any test file is imported.
PROGRAMS = TARGET / "debug"
EARLIER: str | None = None
FULL = False
REGION_NODES = 1
PARTITION_SECONDS = 0

# The folder of the test file that is running, and what to do at its end.
place = Path()
at_end = contextlib.ExitStack()
_numbers = itertools.count(1)


def full_only(test: Callable[..., None]) -> Callable[..., None]:
    return pytest.mark.full_only(unittest.skipUnless(FULL, "needs --full")(test))


def once_per_file(start: Callable[[], Value]) -> Callable[[], Value]:
    """Lets the tests of a file share what `start` returns."""

    @functools.cache
    def shared() -> Value:
        at_end.callback(shared.cache_clear)
        return start()

    return shared


def unique(name: str) -> str:
    """A name that no other test of this file gets. It is a valid name for a flow, a table and a stream."""
    return f"{name}{next(_numbers):03}"


def folder(name: str) -> Path:
    """A new folder, which is kept if a test fails."""
    path = place / unique(name)
    path.mkdir()
    return path


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


class Program(Process):
    """A process with a folder for its log and its data."""

    def __init__(self, name: str, words: list[str], settings: dict[str, str] | None = None, place: Path | None = None) -> None:
        self.folder = place or folder(name)
        super().__init__(name, words, settings or {}, self.folder / f"{name}.log")
        at_end.callback(self.close)


def need(*requirements: str) -> Path:
    """Installs Python packages, such as `nats-py==2.10.0`, into an environment under target/ unless they are there, and makes them
    importable. Returns the folder with their programs."""
    environment = TARGET / "connect-python"
    TARGET.mkdir(exist_ok=True)
    with open(TARGET / "connect-python.lock", "w") as lock:
        stamps = [environment / f"{requirement}.installed" for requirement in requirements]
        if not all(stamp.exists() for stamp in stamps):
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (environment / "bin/pip").exists():
                subprocess.run([sys.executable, "-m", "venv", environment], check=True)
            subprocess.run([environment / "bin/pip", "install", "--quiet", *requirements], check=True)
            for stamp in stamps:
                stamp.touch()
    site.addsitedir(sysconfig.get_path("purelib", "venv", {"base": str(environment)}))
    importlib.invalidate_caches()
    return environment / "bin"
