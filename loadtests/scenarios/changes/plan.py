"""The ten changes, and the steps by which a seed releases them. Pure."""

from dataclasses import dataclass
from random import Random
from typing import Literal, NamedTuple

LANGUAGES = ("rust", "script")
# Each change has a kind of its own in each language. The value is the field by which the test queries that kind.
CHANGES = {
    "default": "points",
    "nested": "total",
    "event-field": "total",
    "enum": "level",
    "rename": "title",
    "decimal": "price",
    "index": "count",
    "unique": "total",
    "due": "total",
    "removal": "total",
}
# In a script, these changes need a migration, which cannot be rolled back.
MIGRATIONS = ("rename", "decimal", "removal")
REVERSIBLE = tuple(change for change in CHANGES if change not in MIGRATIONS)
DISTURBANCES = ("retention", "crash", "transfer", "split", "rollback")


class Kind(NamedTuple):
    language: str
    change: str

    @property
    def field(self) -> str:
        return CHANGES[self.change]

    @property
    def is_migrated(self) -> bool:
        return self.language == "script" and self.change in MIGRATIONS

    def __str__(self) -> str:
        return f"{self.language}.{self.change}"


KINDS = [Kind(language, change) for language in LANGUAGES for change in CHANGES]


@dataclass
class Update:
    """Gives a node one of the two releases in Rust. A transfer replaces it by a node with an empty disk."""

    node: int
    is_changed: bool
    manner: Literal["restart", "crash", "transfer"] = "restart"


@dataclass
class Deploy:
    """Deploys the scripts with these changes."""

    changes: tuple[str, ...]


@dataclass
class Split:
    """Doubles the shards."""


Step = Update | Deploy | Split


def generate(random: Random, disturbances: list[str]) -> list[Step]:
    """The steps from the first release to the last, in both languages at once."""
    nodes = random.sample(range(3), 3)
    updates = [Update(node, True) for node in nodes]
    deployments = [Deploy(REVERSIBLE), Deploy(tuple(CHANGES))]

    if "rollback" in disturbances:
        reached = nodes[: random.randint(1, 3)]
        updates[:0] = [Update(node, is_changed) for is_changed in (True, False) for node in reached]
        deployments.insert(1, Deploy(()))

    crashed, transferred = random.sample(updates, 2)
    if "crash" in disturbances:
        crashed.manner = "crash"
    if "transfer" in disturbances:
        transferred.manner = "transfer"

    # The two sequences are shuffled into each other, and each keeps its own order.
    sequences: list[list[Step]] = [[*updates], [*deployments]]
    turns = [sequence for sequence in sequences for _ in sequence]
    random.shuffle(turns)
    steps = [sequence.pop(0) for sequence in turns]

    # A split computes index rows anew, so a later one would hide the wrong rows that old replicas have written.
    if "split" in disturbances:
        steps.insert(random.randrange(1, mixed_rounds(steps, "rust")[-1]), Split())
    return steps


def mixed_rounds(steps: list[Step], language: str) -> list[int]:
    """The rounds of commands after each step in this language except the last. Round 0 comes before all steps."""
    wanted = Update if language == "rust" else Deploy
    return [number for number, step in enumerate(steps, 1) if isinstance(step, wanted)][:-1]
