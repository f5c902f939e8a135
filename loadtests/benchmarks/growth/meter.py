"""Measures the processor time that some work causes in other processes. Needs Linux."""

import contextlib
import ctypes
import os
import resource
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from harness import until

GLANCE_SECONDS = 0.2

_libc = ctypes.CDLL(None)


def own_seconds(pid: int) -> float:
    """From the process's clock, because /proc counts only hundredths of a second. 0 if the process has ended."""
    clock = ctypes.c_int()
    with contextlib.suppress(OSError):
        if _libc.clock_getcpuclockid(pid, ctypes.byref(clock)) == 0:
            return time.clock_gettime(clock.value)
    return 0


def tree_seconds(pid: int) -> float:
    """With the time of its children, such as workers for scripts. Those that have ended are in the fields 16 and 17 of proc_pid_stat(5)."""
    seconds = own_seconds(pid)
    with contextlib.suppress(OSError):
        seconds += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15])) / os.sysconf("SC_CLK_TCK")
    for listing in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            seconds += sum(own_seconds(int(child)) for child in listing.read_text().split())
    return seconds


class Meter:
    """Counts some running processes, and the commands that this one has run to their end."""

    def __init__(self, pids: list[int]) -> None:
        self.pids = pids
        self.idle_share = 0.0

    def seconds(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return sum(map(tree_seconds, self.pids)) + commands.ru_utime + commands.ru_stime

    def share(self, seconds: float = GLANCE_SECONDS) -> float:
        """The share of a core that the processes use in the next moments."""
        before = self.seconds()
        began = time.monotonic()
        time.sleep(seconds)
        return (self.seconds() - before) / (time.monotonic() - began)

    def calibrate(self) -> None:
        """Notes the cost of doing nothing, which is subtracted from then on."""
        self.idle_share = statistics.median(self.share() for _ in range(5))

    def await_calm(self, seconds: float = GLANCE_SECONDS) -> None:
        until("the work in the background has ended", lambda: self.share(seconds) < 1.5 * self.idle_share + 0.02)

    def cost(self, work: Callable[[], object], seconds_min: float) -> float:
        """Repeats the work for that long, and returns the seconds of one repetition."""
        before = self.seconds()
        began = time.monotonic()
        count = 0
        while count == 0 or time.monotonic() < began + seconds_min:
            work()
            count += 1
        return max(self.seconds() - before - self.idle_share * (time.monotonic() - began), 0) / count
