"""Measures what processes and folders use during one step, from /proc. Knows nothing of Berth."""

import contextlib
import os
import re
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

# A process that ends by itself may lack the counts of this long.
SAMPLE_SECONDS = 0.1


class Usage(NamedTuple):
    processor_seconds: float = 0
    read_bytes: int = 0  # from files, also if the page cache had them
    disk_read_bytes: int = 0
    written_bytes: int = 0  # to files, in whole pages

    @classmethod
    def of(cls, pid: int) -> "Usage":
        """The fields are those of proc_pid_stat(5) and proc_pid_io(5)."""
        ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        counts = {name: int(count) for name, count in re.findall(r"(\w+): (\d+)", Path(f"/proc/{pid}/io").read_text())}
        return cls(sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"), counts["rchar"], counts["read_bytes"], counts["write_bytes"])


def folder_bytes(folder: str | Path) -> int:
    """The room that its files take on the disk, as `du` and Kubernetes count it."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(os.path.join(parent, name)).st_blocks * 512
    return total


def received_bytes(pid: int) -> int:
    """The bytes that the open TCP connections of a process have received."""
    sockets = subprocess.run(["ss", "--tcp", "--info", "--numeric", "--processes", "--oneline"], capture_output=True, text=True, check=True)
    return sum(map(int, re.findall(rf"pid={pid},.* bytes_received:(\d+)", sockets.stdout)))


class Meter:
    """Samples in a thread, within a `with` statement. `pids` and `folders` return what is to be measured at that moment."""

    def __init__(self, pids: Callable[[], list[int]], folders: Callable[[], list[str]]) -> None:
        self._pids, self._folders = pids, folders
        self._first = {pid: Usage.of(pid) for pid in pids()}
        self._last = dict(self._first)
        self._lock, self._is_stopped = threading.Lock(), threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.memory_peak_bytes = 0
        self.folder_peak_bytes: dict[str, int] = {}
        for pid in self._first:
            # Resets the kernel's peak of resident memory; see proc_pid_clear_refs(5).
            Path(f"/proc/{pid}/clear_refs").write_text("5")

    def __enter__(self) -> "Meter":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_stopped.set()
        self._thread.join()
        self.sample()

    def sample(self) -> None:
        with self._lock:
            for pid in self._pids():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    self._last[pid] = Usage.of(pid)
                    peak = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
                    self.memory_peak_bytes = max(self.memory_peak_bytes, int(peak[1]) * 1024 if peak else 0)
            for folder in self._folders():
                self.folder_peak_bytes[folder] = max(self.folder_peak_bytes.get(folder, 0), folder_bytes(folder))

    def used(self, pids: list[int] | None = None) -> Usage:
        """The sum since the beginning, by default of all processes."""
        self.sample()
        with self._lock:
            pairs = [(last, self._first.get(pid, Usage())) for pid, last in self._last.items() if pids is None or pid in pids]
        return Usage._make(sum(last[field] - first[field] for last, first in pairs) for field in range(len(Usage._fields)))

    def _run(self) -> None:
        while not self._is_stopped.wait(SAMPLE_SECONDS):
            self.sample()
