"""Sends commands to the cluster that changes, and replays each acknowledged one into the reference cluster.

Old code in Rust drops a field that it does not know. So the reference gets the command as its events have recorded it.
That is taken from the reply, because retention may remove the events. comparison.py checks that the two agree.
"""

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from random import Random
from typing import Any, NamedTuple

from scenarios.changes.plan import KINDS, LANGUAGES, Kind, Step, mixed_rounds
from scenarios.changes.world import ROLES, World

# Only the new field `extra` brings a total this high, which makes a finished entity's timer ring.
RINGING_TOTAL = 1_000_000
# One command with this many padded events causes a snapshot, and gives retention enough to remove.
BULK_EVENTS = 24


class Write(NamedTuple):
    """An acknowledged command. Each pair is for the changed cluster and the reference."""

    role: str
    key: str
    bodies: tuple[Any, Any]
    versions: tuple[int, int]


@dataclass
class Entity:
    kind: Kind
    tenant: str
    name: str
    # The number of events that it gets in each of its rounds.
    rounds: dict[int, int]
    random: Random
    writes: list[Write] = field(default_factory=list)

    @property
    def id(self) -> str:
        return f"{self.tenant}/{self.name}"

    @property
    def is_steady(self) -> bool:
        """A steady entity takes commands at any time. The others finish, so that no later write can heal them."""
        return self.name == "steady"

    def entry(self, times: int) -> dict[str, Any]:
        """A body for `record` that both releases accept."""
        level = {"level": self.random.choice(["low", "high"])} if self.kind.change == "enum" else {}
        return level | {
            "token": self.random.randrange(10**9),
            "amount": self.random.randrange(1, 100),
            "peer": f"{self.tenant}/{self.random.choice(['idle', 'short', 'long'])}",
            "times": times,
            "padding": "x" * (150 if times == BULK_EVENTS else 0),
        }

    def novelty(self, is_last: bool) -> dict[str, Any]:
        """The members of a body that only the new release understands."""
        if self.kind.change in ("default", "nested", "event-field"):
            return {"extra": RINGING_TOTAL + self.random.randrange(100)}

        # Old code cannot decide for an entity that has the new value, so no command may follow it.
        return {"level": "urgent"} if self.kind.change == "enum" and is_last else {}


class Load:
    def __init__(self, changed: World, reference: World, steps: list[Step], random: Random, is_full: bool) -> None:
        self.worlds = changed, reference
        self.random = Random(random.random())
        self.tenants = {language: changed.tenants(language) for language in LANGUAGES}
        self.entities: list[Entity] = []

        # Unlike an update of a node, a deployment treats all shards alike.
        if not is_full:
            del self.tenants["script"][1:]

        for language, tenants in self.tenants.items():
            for tenant in tenants:
                for world in self.worlds:
                    world.command(language, tenant, "open")

        for kind in KINDS:
            mixed, last = mixed_rounds(steps, kind.language), len(steps)
            for tenant in self.tenants[kind.language]:
                sizes = (1, 2, 3, BULK_EVENTS)
                lives = {
                    "idle": {0: random.choice(sizes)},
                    "short": {0: 1, mixed[-1]: 1},
                    "long": {mixed[0]: BULK_EVENTS},
                    "random": {number: random.choice(sizes) for number in random.sample(range(last + 1), 2)},
                    "steady": {0: 1, last: 1},
                }
                self.entities += [Entity(kind, tenant, name, rounds, Random(random.random())) for name, rounds in lives.items()]

    def run_round(self, number: int) -> None:
        def visit(entity: Entity) -> None:
            is_last = number == max(entity.rounds)
            self.record(entity, entity.rounds[number], entity.novelty(is_last))

            if is_last and not entity.is_steady:
                for world in self.worlds:
                    world.command(str(entity.kind), entity.id, "finish", {"email": f"{entity.name}@example.com"})

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(visit, [entity for entity in self.entities if number in entity.rounds]))

    @contextlib.contextmanager
    def in_background(self) -> Iterator[None]:
        """Keeps sending commands to the steady entities."""
        steady, stop = [entity for entity in self.entities if entity.is_steady], threading.Event()

        def run() -> None:
            while not stop.wait(0.05):
                entity = self.random.choice(steady)
                self.record(entity, entity.random.randint(1, 3), entity.novelty(is_last=False))

        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(run)
            try:
                yield
            finally:
                stop.set()
            running.result()

    def record(self, entity: Entity, times: int, novelty: dict[str, Any]) -> None:
        changed, reference = self.worlds
        entry, role = entity.entry(times), entity.random.choice(ROLES)
        path = f"/v1/entities/{entity.kind}/{entity.id}/record"

        # Old code may refuse the new members, and the client then does without them.
        for attempt, body in enumerate((entry | novelty, entry)):
            key = f"{entry['token']}-{attempt}"
            headers = {"authorization": f"Bearer {role}", "idempotency-key": key}
            status, answer = changed.call("POST", path, body, headers)
            if status != 400:
                break
        assert status == 200 and answer["reply"] in (body, entry), f"{path} with {body}: {answer}"

        status, replayed = reference.call("POST", path, answer["reply"], headers)
        assert status == 200, f"{path} in the reference: {replayed}"
        entity.writes.append(Write(role, key, (body, answer["reply"]), (answer["version"], replayed["version"])))
