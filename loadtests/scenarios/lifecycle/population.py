"""All families and cases of one run: which things share a family, by which route each is removed, and the invariants between them."""

import random
from collections.abc import Callable, Iterator, Sequence

from scenarios.lifecycle.bystanders import BYSTANDERS
from scenarios.lifecycle.case import Case, Snapshot
from scenarios.lifecycle.copies import copies
from scenarios.lifecycle.family import Family, Route, Thing
from scenarios.lifecycle.things import OBJECTING, READ, YIELDING, Funds
from scenarios.lifecycle.world import Entity, World

ROUTES: list[Route] = ["user", "server", "message", "run"]


class Population:
    def __init__(self, world: World, chance: random.Random) -> None:
        self.world, self.chance = world, chance
        self.families: list[Family] = []
        self.others: list[Case] = []
        # They go through the events without work, until `arm_late` takes them.
        self.spares: list[Family] = []
        self.doomed: set[str] = set()
        self.observed = 0

    @property
    def cases(self) -> list[Case]:
        return [*(thing for family in self.families for thing in family.things), *self.others]

    def for_families(self, action: Callable[[Family], None]) -> None:
        for family in self.families:
            with self.world.judging(family):
                action(family)

    def for_cases(self, action: Callable[[Case], None]) -> None:
        for case in self.cases:
            with self.world.judging(case):
                action(case)

    def suffer(self, column: str) -> None:
        self.for_cases(lambda case: case.suffered.add(column))

    def found(self, name: str, route: Route | None = None) -> Family:
        self.families.append(Family(self.world, name, route or self.chance.choice(ROUTES)))
        self.families[-1].found()
        return self.families[-1]

    def arm_early(self, spares: int, has_removals: bool, moves_shards: bool) -> None:
        """Each thing gets a family of its own, where no other one can hide its loss. Each route gets a family with many things."""
        every = YIELDING + OBJECTING + READ
        # Only a server's DELETE has a final answer for an order whose migration has failed.
        plan = [(self.found(thing.__name__.lower(), "server" if thing is Funds else None), [thing]) for thing in every]
        plan += [(self.found(f"crowded-{route}", route), YIELDING) for route in ROUTES if has_removals]
        plan.append((self.found("crowded-force", "force"), YIELDING + OBJECTING))
        self.spares = [self.found(f"late-{number}") for number in range(spares)]
        self.arm([thing(family) for family, things in plan for thing in things])
        # A group that had passed the voucher would learn of a restore from its erasure alone.
        self.arm([case(self.world, case.__name__) for case in copies(moves_shards) + BYSTANDERS])

    def arm_late(self) -> None:
        """Arms all that is possible on a family that has been through the events so far."""
        self.arm_possible(self.spares.pop(0))

    def arm_doomed(self) -> Family:
        """A new family with pending work, which is erased after the time that will be restored."""
        family = self.found(f"doomed-{len(self.families)}", "force")
        self.doomed.add(str(family.order))
        self.arm_possible(family)
        return family

    def arm_possible(self, family: Family) -> None:
        things = [thing(family) for thing in YIELDING + OBJECTING + READ if thing.is_late]
        self.arm([thing for thing in things if thing.can_be_armed()])

    def arm(self, cases: Sequence[Case]) -> None:
        for case in cases:
            case.arm()
            if isinstance(case, Thing):
                case.family.things.append(case)
            else:
                self.others.append(case)
        for case in cases:
            with self.world.judging(case):
                self.world.wait("it is seen pending", case.is_pending)
                self.observed += 1

    def faults(self) -> Iterator[str]:
        snapshot = Snapshot(self.world)
        yield from (f"{case}: {fault}" for case in self.cases for fault in case.faults(snapshot))
        yield from (f"Ownership: {fault}" for fault in self.faults_of_ownership(snapshot))

    def faults_of_ownership(self, snapshot: Snapshot) -> Iterator[str]:
        for entity, life in (each for family in self.families for each in family.lives.items()):
            if (entity in snapshot.states) != (life == "exists"):
                yield f"{entity} is missing" if life == "exists" else f"{entity} exists, although it was {life}"
        for entity in snapshot.states:
            if "." in entity.kind and Entity(entity.kind.rpartition(".")[0], entity.id.rpartition("/")[0]) not in snapshot.states:
                yield f"{entity} has no parent"
        holders = sorted(state["holder"] for entity, state in snapshot.states.items() if entity.kind == "berth-unique")
        # A restore brings back the claims of an entity that was erased later. They end when somebody wants the value.
        holders = [holder for holder in holders if holder not in self.doomed]
        owners = sorted(str(entity) for entity, state in snapshot.states.items() if state.get("code"))
        if holders != owners:
            yield f"unique values are reserved for {holders}, but belong to {owners}"
