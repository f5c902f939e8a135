"""Describes one operation of the benchmark, and judges its two costs. It starts and measures nothing."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from benchmarks.growth.venue import Venue

# Does the operation once. If its row counts something other than processor time, it returns that.
Work = Callable[[], Any]
# Stores what the operation needs at this size.
Preparation = Callable[["Venue", int], Work]
Setup = Literal["one node", "three nodes", "frequent retention"]


@dataclass(frozen=True)
class Row:
    name: str
    prepare: Preparation
    # The first size, and what it counts.
    size: int
    things: str
    # By default, it is ten times the first.
    second_size: int = 0
    # Set if the job itself grows with the size. The cost is then divided by the size.
    each: str = ""
    unit: Literal["µs", "bytes", "refusals"] = "µs"
    setup: Setup = "one node"
    # The driver of the client whose processor time counts, in place of the cluster's.
    client: str = ""
    # True if the work is only to wait, so that the idle cluster's time is the cost.
    counts_idling: bool = False
    growth_max: float = 2
    # A difference of up to this many µs is noise. Work that lasts seconds has that of the idle cluster in it.
    noise: float = 200
    # False if the work is too slow to repeat, or uses up what was prepared.
    repeats: bool = True

    @property
    def sizes(self) -> tuple[int, int]:
        return self.size, self.second_size or 10 * self.size

    def holds(self, first: float, second: float) -> bool:
        noise = self.noise / (self.sizes[1] if self.each else 1) if self.unit == "µs" else 0
        return second <= self.growth_max * first + noise

    def line(self, first: float, second: float) -> str:
        """A row of the table in Markdown."""
        name = f"{self.name}, per {self.each}" if self.each else self.name
        return f"| {name} | {self.sizes[0]:,} → {self.sizes[1]:,} {self.things} | {shown(first, self.unit)} | {shown(second, self.unit)} |"


@dataclass
class Group:
    """Rows that share their clusters, and run in this order."""

    name: str
    rows: list[Row] = field(default_factory=list)

    def row(self, name: str, size: int, things: str, **details: Any) -> Callable[[Preparation], Preparation]:
        def add(prepare: Preparation) -> Preparation:
            self.rows.append(Row(name, prepare, size, things, **details))
            return prepare

        return add


def shown(cost: float, unit: str) -> str:
    """With two significant digits."""
    if unit == "µs" and cost >= 1000:
        cost, unit = cost / 1000, "ms"
    rounded = float(f"{cost:.2g}")
    return f"{rounded:,.0f} {unit}" if rounded >= 10 else f"{rounded:g} {unit}"
