"""Child processes, free ports and waiting. Knows nothing of clusters, and ends only processes that it started."""

import atexit
import contextlib
import ctypes
import os
import random
import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from signal import SIGCONT, SIGINT, SIGKILL, SIGSTOP, SIGTERM
from typing import Self, TypeVar

HOST = "127.0.0.1"
ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
WAIT_SECONDS_MAX = 120
# Below the ports of outgoing connections, so that a killed server finds its port free again.
PORTS = range(15000, 32000)
# Begins the line that marks a start of the process in its log.
START_MARK = "---- "
PR_SET_PDEATHSIG = 1
NICENESS = os.getpriority(os.PRIO_PROCESS, 0)

Value = TypeVar("Value")
_libc = ctypes.CDLL(None, use_errno=True)
_started: set["Process"] = set()


class Stuck(AssertionError):
    """The cluster did not reach the state that a script needs to continue."""


def die_with_parent() -> None:
    """Runs in a child before exec. Makes the kernel kill the child when the script ends, and restores the original niceness."""
    _libc.prctl(PR_SET_PDEATHSIG, SIGKILL)
    os.setpriority(os.PRIO_PROCESS, 0, NICENESS)
    # A shell's background job ignores SIGINT. A program that inherited this would miss the signal during its start.
    _libc.signal(SIGINT, None)


def environment(settings: dict[str, str]) -> dict[str, str]:
    """The variables of a child. The caller's own must not configure the programs under test."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("BERTH_", "OTEL_"))} | settings


def free_port() -> int:
    """A loopback port that is free for TCP and UDP, and that no other running test gets. The claim on it is an abstract socket, as
    in the helpers for Rust and JavaScript. Its name has the greatest length, because some versions of Node.js pad a shorter one."""
    while True:
        port, claim = random.SystemRandom().choice(PORTS), socket.socket(socket.AF_UNIX)
        try:
            claim.bind(f"\0berth-test-{port}".ljust(108, "-"))
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(type=kind) as probe:
                    probe.bind((HOST, port))
        except OSError:
            claim.close()
            continue
        atexit.register(claim.close)
        return port


def until(what: str, ask: Callable[[], Value | None], seconds: float = WAIT_SECONDS_MAX) -> Value:
    """Polls `ask` until it returns a true value, and returns that. `ask` may raise AssertionError to say what is missing. Fails at once
    if a process ends by itself, unless `doom` has allowed that."""
    deadline, pause = time.monotonic() + seconds, 0.01
    while True:
        # Another thread could see a process that the main thread is just killing.
        for process in list(_started) if threading.current_thread() is threading.main_thread() else []:
            process.check_alive()
        try:
            if answer := ask():
                return answer
            seen = repr(answer)
        except AssertionError as error:
            seen = str(error)
        if time.monotonic() > deadline:
            logs = "".join(f"\n--- {process.name}\n{process.log_tail(3)}" for process in list(_started) if process.is_running())
            raise Stuck(f"waited {seconds} s in vain until {what}; last seen: {seen[:2000]}{logs}")
        time.sleep(pause)
        pause = min(pause * 1.5, 0.25)


class Process:
    """A program with a log, which can be killed, paused and started again. Changes to `words` and to `settings`, its environment
    variables, apply from the next start. Start it from the main thread, because the kernel ends it with the thread that started it."""

    def __init__(self, name: str, words: list[str], settings: dict[str, str], log_path: str | Path) -> None:
        self.name, self.words, self.settings, self.log_path = name, words, settings, log_path
        self.child: subprocess.Popen[bytes] | None = None
        self.is_leaving = self.is_doomed = False

    def __enter__(self) -> Self:
        if not self.is_running():
            self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        assert not self.is_running(), f"{self.name} runs already"
        with open(self.log_path, "ab", buffering=0) as log:
            log.write(f"{START_MARK}{self.name} is started at {time.time():.3f}\n".encode())
            variables, nothing = environment(self.settings), subprocess.DEVNULL
            self.child = subprocess.Popen(
                self.words, stdin=nothing, stdout=log, stderr=log, env=variables, start_new_session=True, preexec_fn=die_with_parent
            )
        self.is_leaving = self.is_doomed = False
        _started.add(self)

    @property
    def pid(self) -> int:
        assert self.child, f"{self.name} does not run"
        return self.child.pid

    def is_running(self) -> bool:
        return self.child is not None and self.child.poll() is None

    def signal(self, number: int) -> None:
        if self.child:
            self.child.send_signal(number)

    def kill(self) -> None:
        """Kills the process with kill -9 and waits until it is gone."""
        _started.discard(self)
        if self.child:
            self.child.kill()
            self.child.wait()
            self.child = None

    def close(self) -> None:
        """Ends the process for good. Servers that leave something behind after a kill override this."""
        self.kill()

    def leave(self) -> None:
        """Sends SIGTERM, which by default makes a node leave its cluster."""
        self.is_leaving = True
        self.signal(SIGTERM)

    def stop(self, number: int = SIGTERM) -> int:
        """Sends a signal, by default SIGTERM, and returns the exit status."""
        self.is_leaving = True
        self.signal(number)
        return self.wait()

    def wait(self, seconds: float = WAIT_SECONDS_MAX) -> int:
        """Waits until the process ends by itself, and returns the exit status."""
        assert self.child, f"{self.name} does not run"
        self.doom()
        return self.child.wait(seconds)

    def pause(self) -> None:
        self.signal(SIGSTOP)

    def resume(self) -> None:
        self.signal(SIGCONT)

    def doom(self) -> None:
        """Allows the process to end by itself until the next start."""
        self.is_doomed = True

    def ended_by_itself(self) -> int | None:
        """The exit status of a process that has ended without `kill`."""
        child = self.child
        return None if child is None else child.poll()

    def check_alive(self) -> None:
        status = self.ended_by_itself()
        if status is not None and not self.is_doomed and not self.is_leaving:
            self.doom()
            raise RuntimeError(f"{self.name} has ended with status {status}:\n{self.log_tail(20)}")

    def _await_log(self) -> None:
        """Berth's programs write their log on a thread of its own, which sleeps once it has written all lines so far."""
        child, deadline = self.child, time.monotonic() + 2
        with contextlib.suppress(OSError):
            for status in Path(f"/proc/{child.pid}/task").glob("*/stat") if child else []:
                while re.search(r"\(berth-log\) [RD]", status.read_text(errors="replace")) and time.monotonic() < deadline:
                    time.sleep(0.005)

    def log(self) -> str:
        self._await_log()
        return Path(self.log_path).read_text(errors="replace")

    def log_since_start(self) -> list[str]:
        return f"\n{self.log()}".rpartition(f"\n{START_MARK}")[2].splitlines(keepends=True)[1:]

    def log_tail(self, lines: int = 5) -> str:
        return "\n".join(self.log().splitlines()[-lines:]).strip()

    def memory_mib(self, field: str = "VmRSS") -> float:
        """Resident memory now, or with `VmHWM` at its peak."""
        lines = Path(f"/proc/{self.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024

    def processor_seconds(self) -> float:
        """User and system time so far, which are fields 14 and 15 in proc_pid_stat(5)."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
