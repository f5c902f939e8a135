"""Processor quotas through control groups of either version. Knows nothing of Berth, and changes only groups that it has made.

The kernel documents the files in scheduler/sched-bwc.rst for version 1, and in admin-guide/cgroup-v2.rst for version 2.
"""

import contextlib
import ctypes
import os
import signal
import time
from dataclasses import dataclass
from pathlib import Path

# A process that has used up its quota stands still for the rest of the period. The default of 100 ms would dominate all latencies.
PERIOD_MICROS = 20_000
# The kernel takes no quota below a millisecond.
CORES_MIN = 1000 / PERIOD_MICROS
# A hundred times the default, so that other work on the machine gets only what the groups leave.
WEIGHTS = {1: ("cpu.shares", 102_400), 2: ("cpu.weight", 10_000)}
REMOVAL_SECONDS_MAX = 30

_libc = ctypes.CDLL(None)


class Error(Exception):
    """Quotas cannot be set on this machine. The text says why."""


@dataclass
class Group:
    path: Path
    version: int
    cores: float | None = None  # the quota

    def create_top(self) -> None:
        """Creates this group as the parent of all others. It holds no process, which version 2 would forbid."""
        try:
            self.path.mkdir()
            self._write(*WEIGHTS[self.version])
            if self.version == 2:
                self._write("cgroup.subtree_control", "+cpu")
        except OSError as error:
            raise Error(f"cannot set up {self.path}: {error.strerror}. Run this as root, where control groups are writable") from error

    def create_child(self, name: str, cores: float | None) -> "Group":
        child = Group(self.path / name, self.version)
        child.path.mkdir()
        child.limit(cores)
        return child

    def limit(self, cores: float | None) -> None:
        """Sets the quota, or lifts it with None."""
        micros = None if cores is None else round(cores * PERIOD_MICROS)
        if self.version == 1:
            self._write("cpu.cfs_period_us", PERIOD_MICROS)
            self._write("cpu.cfs_quota_us", -1 if micros is None else micros)
        else:
            self._write("cpu.max", f"{'max' if micros is None else micros} {PERIOD_MICROS}")
        self.cores = cores

    def launcher(self) -> list[str]:
        """A prefix for a command line. The program starts inside the group, because it chooses its number of threads by the quota."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.path / "cgroup.procs")]

    def adopt(self, pid: int) -> None:
        self._write("cgroup.procs", pid)

    def pids(self) -> set[int]:
        return set(map(int, (self.path / "cgroup.procs").read_text().split()))

    def processor_seconds(self) -> float:
        """The time of its living processes. Version 1 has no such counter in this controller, and that of /proc is too coarse."""
        seconds, clock = 0.0, ctypes.c_int()
        for pid in self.pids():
            if _libc.clock_getcpuclockid(pid, ctypes.byref(clock)) == 0:
                with contextlib.suppress(OSError):
                    seconds += time.clock_gettime(clock.value)
        return seconds

    def remove(self) -> None:
        """Kills the processes of this group and its children, and removes them all."""
        if not self.path.exists():
            return
        for child in filter(Path.is_dir, self.path.iterdir()):
            Group(child, self.version).remove()

        deadline = time.monotonic() + REMOVAL_SECONDS_MAX
        while True:
            for pid in self.pids():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            try:
                return self.path.rmdir()
            except OSError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.05)

    def _write(self, name: str, value: object) -> None:
        (self.path / name).write_text(str(value))


def find_top(name: str, mounts: str) -> Group:
    """The place for a new group at the root of the hierarchy that has the cpu controller. `mounts` is the text of /proc/mounts."""
    for _, folder, kind, options, *_ in map(str.split, mounts.splitlines()):
        root = Path(folder)
        if kind == "cgroup" and "cpu" in options.split(","):
            return Group(root / name, 1)
        # A machine may mount both versions, but only one has the controller.
        if kind == "cgroup2" and "cpu" in (root / "cgroup.controllers").read_text().split():
            switch = root / "cgroup.subtree_control"
            if "cpu" not in switch.read_text().split():
                raise Error(f"the cpu controller is off below {root}. Turn it on with: echo +cpu >{switch}")
            return Group(root / name, 2)
    raise Error("no mounted hierarchy of control groups has the cpu controller")
