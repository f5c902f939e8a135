"""The catalogue of faults: all rows, those that this machine can make, the order in which they are drawn, and their table."""

import os
import shutil

from chaos import disks, limits, shim
from chaos import faults_processes, faults_kinds, faults_links  # noqa: F401  pylint: disable=unused-import
from chaos import faults_disks, faults_limits, faults_members, faults_overlaps  # noqa: F401  pylint: disable=unused-import
from chaos.scene import ROWS

NUMBERED = {name: number for number, name in enumerate(ROWS, 1)}
ROWS_LEAST = 25
# Requirement of a row → whether this machine meets it, and its name.
NEEDS = {
    "root": (lambda: os.geteuid() == 0, "root"),
    "cc": (lambda: shim.compiler() is not None, "a C compiler"),
    "tc": (lambda: shutil.which("tc") is not None, "`tc` with `tbf`"),
    "mount": (disks.can_mount, "root, mkfs.ext4, loop devices"),
    "memory": (lambda: limits.has_controller("memory") > 0, "control groups for memory"),
    "cpu": (lambda: limits.has_controller("cpu") > 0, "control groups for processors"),
    "cold-data": (lambda: False, "more data than memory, which only `gray` has"),
    "traps": (lambda: False, "the kind `trap`, which only `gray` runs"),
}


def lacking(row, offered=()):
    """Names the requirements of a row that neither this machine meets, nor the scenario has `offered`."""
    return [NEEDS[need][1] for need in row.needs if need not in offered and not NEEDS[need][0]()]


def available():
    """Returns the rows that can be made here, and the reasons why others cannot."""
    reasons = {row.name: lacking(row) for row in ROWS.values()}
    return [row for row in ROWS.values() if not reasons[row.name]], {name: why for name, why in reasons.items() if why}


class Deck:
    """Draws the rows in random order, each once before any is repeated."""

    def __init__(self, rows, chance):
        self.rows, self.chance, self.left = rows, chance, []

    def draw(self, shape, may_pair):
        """Draws one row, or two that may overlap and leave a cluster of this shape its majority."""
        first = self.next()
        if not may_pair or not first.mixes:
            return [first]
        for place in range(len(self.left) - 1, -1, -1):
            if fit_together(first, self.left[place], shape):
                return [first, self.left.pop(place)]
        return [first]

    def next(self):
        if not self.left:
            self.left = self.chance.sample(self.rows, len(self.rows))
        return self.left.pop()


def fit_together(one, other, shape):
    nodes, gateways = one.nodes + other.nodes, one.gateways + other.gateways
    return one.mixes and other.mixes and nodes <= (shape.copies - 1) // 2 and gateways < shape.gateways


HEAD = """| number | test | fault | how it is made | expected outcome | must serve meanwhile | needs |
| --- | --- | --- | --- | --- | --- | --- |
"""


def table():
    """Renders all faults as a table in Markdown."""
    lines = []
    for row in ROWS.values():
        needs = ", ".join(NEEDS[need][1] for need in row.needs) or "namespaces"
        outlives = "no" if row.nodes > 9 or row.gateways > 9 else "yes"
        cells = [str(NUMBERED[row.name]), f"`{row.name}`", row.fault, row.made, row.outcome, outlives, needs]
        lines.append(f"| {' | '.join(cells)} |\n")
    return HEAD + "".join(lines)
