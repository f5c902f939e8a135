"""What a run takes from the machine: control groups, a scratch folder and two programs in C. All are removed, however the run ends."""

import contextlib
import itertools
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.capacity import cgroups
from chaos import shim

MEMORY_DISK, MEMORY_DISK_BYTES_MIN = "/dev/shm", 4 << 30
DESCRIPTORS_MIN = 8192


class Machine:
    def __init__(self, top: cgroups.Group, scratch: Path) -> None:
        self.top, self.scratch = top, scratch
        self.cores = sorted(os.sched_getaffinity(0))
        self.disk_shim: str = shim.build(scratch)
        self.generator = build_generator(scratch)
        self._numbers = itertools.count(1)

    def unique(self, name: str) -> str:
        return f"{name}-{next(self._numbers)}"

    def group(self, name: str, cores: float | None) -> cgroups.Group:
        return self.top.create_child(self.unique(name), cores)

    def describe(self) -> str:
        disk = "in memory" if self.scratch.is_relative_to(MEMORY_DISK) else f"on disk, because {MEMORY_DISK} is too small"
        return f"{len(self.cores)} cores, control groups of version {self.top.version}, data {disk}"

    def spare_seconds(self) -> float:
        """The time for which these cores have had nothing to run: the fields idle and iowait in proc_stat(5)."""
        names = {f"cpu{core}" for core in self.cores}
        rows = [fields for fields in map(str.split, Path("/proc/stat").read_text().splitlines()) if fields[0] in names]
        return sum(int(fields[4]) + int(fields[5]) for fields in rows) / os.sysconf("SC_CLK_TCK")


def check_requirements() -> None:
    if os.geteuid() != 0:
        sys.exit("processor quotas need root: run this with sudo")
    if shim.compiler() is None:
        sys.exit("the load generator needs a C compiler: install cc, gcc or clang")
    if (most := resource.getrlimit(resource.RLIMIT_NOFILE)[1]) < DESCRIPTORS_MIN:
        sys.exit(f"a process may open only {most} files, and needs {DESCRIPTORS_MIN}: raise `ulimit -Hn`")


@contextlib.contextmanager
def prepared() -> Iterator[Machine]:
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    has_room = os.path.isdir(MEMORY_DISK) and shutil.disk_usage(MEMORY_DISK).free >= MEMORY_DISK_BYTES_MIN
    top = cgroups.find_top(f"berth-capacity-{os.getpid()}", Path("/proc/mounts").read_text())
    scratch = Path(tempfile.mkdtemp(prefix="berth-capacity-", dir=MEMORY_DISK if has_room else None))

    def clean_up() -> None:
        try:
            top.remove()
        finally:
            shutil.rmtree(scratch)

    with janitor(clean_up):
        top.create_top()
        yield Machine(top, scratch)


@contextlib.contextmanager
def janitor(clean_up: Callable[[], None]) -> Iterator[None]:
    """Runs `clean_up` in another process once the block has ended. That process waits for the end of a pipe, which even kill -9 closes."""
    reading, writing = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            os.setsid()
            os.close(writing)
            os.read(reading, 1)
            clean_up()
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)

    os.close(reading)
    try:
        yield
    finally:
        os.close(writing)
        os.waitpid(pid, 0)


def build_generator(folder: Path) -> Path:
    program = folder / "generator"
    subprocess.run([shim.compiler(), "-O2", "-o", program, Path(__file__).with_name("generator.c")], check=True)
    return program
