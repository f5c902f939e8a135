"""Limits memory, CPU time and open files of running processes, and restores the former limits."""

import contextlib
import itertools
import os
import resource

# Control groups: version 2, and version 1 for controllers that version 2 lacks here.
V2, V1 = "/sys/fs/cgroup", "/sys/fs/cgroup"
NUMBERS = itertools.count(1)
PERIOD_MICROS = 100_000


def has_controller(name):
    """Version of control groups, 2 or 1, that offers the controller and is writable here. 0 if none does."""
    with contextlib.suppress(OSError), open(os.path.join(V2, "cgroup.controllers"), encoding="ascii") as file:
        if name in file.read().split() and os.access(os.path.join(V2, "cgroup.subtree_control"), os.W_OK):
            return 2
    return 1 if os.access(os.path.join(V1, name, "cgroup.procs"), os.W_OK) else 0


class Group:
    """A control group with one controller, to which a process belongs while the context is open."""

    def __init__(self, controller, pid):
        self.version, self.pid = has_controller(controller), pid
        if not self.version:
            raise OSError(f"there are no control groups for {controller}")
        self.root = V2 if self.version == 2 else os.path.join(V1, controller)
        self.path = os.path.join(self.root, f"berth-chaos-{os.getpid()}-{next(NUMBERS)}")

    def __enter__(self):
        os.mkdir(self.path)
        self.move(self.path)
        return self

    def __exit__(self, *_):
        # Fails if the process has ended.
        with contextlib.suppress(OSError):
            self.move(self.root)
        with contextlib.suppress(OSError):
            os.rmdir(self.path)

    def move(self, to):
        write(os.path.join(to, "cgroup.procs"), self.pid)

    def limit_memory(self, size):
        """Limits memory that the process allocates from now on. What it already has does not count."""
        if self.version == 2:
            with contextlib.suppress(OSError):
                write(os.path.join(self.path, "memory.swap.max"), 0)
            write(os.path.join(self.path, "memory.max"), size)
        else:
            write(os.path.join(self.path, "memory.limit_in_bytes"), size)

    def limit_time(self, share, period_micros=PERIOD_MICROS):
        """Limits CPU time, as a share of one processor."""
        quota = round(period_micros * share)
        if self.version == 2:
            write(os.path.join(self.path, "cpu.max"), f"{quota} {period_micros}")
        else:
            write(os.path.join(self.path, "cpu.cfs_period_us"), period_micros)
            write(os.path.join(self.path, "cpu.cfs_quota_us"), quota)


def write(path, value):
    with open(path, "w", encoding="ascii") as file:
        file.write(str(value))


@contextlib.contextmanager
def limited(pid, what, value):
    """Sets a soft resource limit of a running process while the context is open."""
    soft, hard = resource.prlimit(pid, what)
    resource.prlimit(pid, what, (value, hard))
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            resource.prlimit(pid, what, (soft, hard))


def seconds_waited():
    """Total time since boot during which some task waited for a CPU. None if the kernel does not report it."""
    try:
        with open("/proc/pressure/cpu", encoding="ascii") as file:
            return int(file.readline().rpartition("total=")[2]) / 1e6
    except (OSError, ValueError):
        return None
