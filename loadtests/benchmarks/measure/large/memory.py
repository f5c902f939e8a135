"""Gives programs the memory limit of the chart's nodes. Like Kubernetes, it uses a control group for each, which the program reads
at its start, and which bounds its page cache too. It needs root, and changes only groups that it has made."""

import json
import os
import re
import sys
from pathlib import Path

from benchmarks.capacity.cgroups import Group
from chaos.limits import has_controller
from harness import ROOT

MOUNT = Path("/sys/fs/cgroup")


def chart_memory_bytes() -> int:
    limit = json.loads((ROOT / "deploy/chart/files/defaults.json").read_text())["nodes"]["resources"]["limits"]["memory"]
    return int(limit[:-2]) << {"Mi": 20, "Gi": 30}[limit[-2:]]


class MemoryLimits:
    """A `with` statement removes the groups."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes, self.version = limit_bytes, has_controller("memory")
        self.groups: dict[str, Group] = {}
        if not self.version:
            sys.exit("the nodes' memory cannot be limited. Run this as root, where control groups for memory are writable")

        # Below the caller's own group, its limit holds too. Version 2 gives no controllers to the children of a group with processes.
        own = re.search(r"^\d+:memory:/(.*)$", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
        self.parent = MOUNT if self.version == 2 else MOUNT / "memory"
        if own and (self.parent / own[1]).is_dir():
            self.parent /= own[1]

    def __enter__(self) -> "MemoryLimits":
        return self

    def __exit__(self, *_: object) -> None:
        for group in self.groups.values():
            group.remove()

    def launcher(self, name: str) -> list[str]:
        """A prefix for a command line, which starts the program in the group of this name."""
        if name not in self.groups:
            group = self.groups[name] = Group(self.parent / f"berth-large-{os.getpid()}-{name}", self.version)
            group.path.mkdir()
            memory, swap = ("memory.max", "memory.swap.max") if self.version == 2 else ("memory.limit_in_bytes", "memory.swappiness")
            (group.path / memory).write_text(str(self.limit_bytes))
            if (group.path / swap).exists():
                (group.path / swap).write_text("0")
        return self.groups[name].launcher()

    def exceeded(self) -> list[str]:
        """The groups in which the kernel has killed a program for lack of memory."""
        events = "memory.events" if self.version == 2 else "memory.oom_control"
        return [name for name, group in self.groups.items() if re.search(r"oom_kill [1-9]", (group.path / events).read_text())]
