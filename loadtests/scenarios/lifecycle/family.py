"""One family, and a model of what must have become of it. The model follows the manual, and shares no code with Berth."""

import itertools
from collections.abc import Iterator
from typing import Any, Literal, NamedTuple

from scenarios.lifecycle.cancellations import CANCELLED_BY
from scenarios.lifecycle.case import Case, Snapshot
from scenarios.lifecycle.world import Entity, World

# The ways by which a deletion or an erasure arrives.
Route = Literal["user", "server", "message", "run", "force", "expiry"]
Life = Literal["exists", "deleted", "erased"]
ACCEPTED = "accepted"
# A column of the manual's table.
UNDONE = "deletion that is undone"
FOUNDING = {"members": ["key:member"]}


class Removal(NamedTuple):
    entity: Entity
    erases: bool
    route: Route

    @property
    def verb(self) -> str:
        return "erase" if self.erases else "delete"

    @property
    def is_command(self) -> bool:
        """True if the entity's own decision removes it, and false for a DELETE or an expiry."""
        return self.route in ("message", "run") or (self.route == "user" and self.erases)


class Family:
    def __init__(self, world: World, name: str, route: Route) -> None:
        self.world, self.name, self.route = world, name, route
        self.org, self.order, self.ledger = Entity("org", name), Entity("org.order", f"{name}/1"), Entity("org.ledger", f"{name}/1")
        # An unused id behaves like an erased one.
        self.lives: dict[Entity, Life] = {self.org: "erased", self.order: "erased"}
        # True if the deletion of the org has taken the order along.
        self.is_order_taken = False
        self.has_expired = False
        self.things: list[Thing] = []
        self.numbers = itertools.count(1)

    def __str__(self) -> str:
        return f"{self.name} (by {self.route})"

    @property
    def takes_commands(self) -> bool:
        """True if the order exists, and has code that can use its state."""
        is_unmigrated = self.world.release.migration == "fails-for-funds" and any(thing.breaks_migration() for thing in self.things)
        return self.lives[self.order] == "exists" and self.world.release.has_orders and not is_unmigrated

    @property
    def member_has_rights(self) -> bool:
        """The order's rules need its code, and the members of an org that exists."""
        return self.world.release.has_orders and self.lives[self.org] == "exists"

    def found(self) -> None:
        self.world.command(*self.org, "set", FOUNDING)
        self.lives[self.org] = "exists"
        self.open_order()

    def open_order(self) -> None:
        if self.world.release.has_orders:
            self.world.command(*self.order, "set", {})
            self.lives[self.order] = "exists"

    def remove(self, entity: Entity, erases: bool, recreates: bool = False, route: Route | None = None) -> None:
        """Deletes or erases the org or the order, and asserts that exactly the documented guards object."""
        if self.lives[entity] == "exists" or (self.lives[entity] == "deleted" and erases):
            removal = Removal(entity, erases, route or self.route_to(entity))
            if removal.route == "user" and entity == self.order and not self.member_has_rights:
                assert self.send(removal, {}, []) != [ACCEPTED], f"Secrecy: a user could {removal.verb} {entity} without a rule"
                removal = removal._replace(route="server")
            pending = [thing for thing in self.things if not thing.is_cancelled and removal.route != "force"]
            has_code = self.world.release.has_orders
            is_refused = any(thing.objects_to(removal) if has_code else thing.objects_without_code(removal) for thing in pending)
            # The erasure of a deleted entity may do nothing else.
            purge = Purge(self, entity) if removal.is_command and erases and self.lives[entity] == "exists" else None
            # As a second message of the same decision, the creation arrives during the sweep.
            follows = recreates and removal.route == "message" and not is_refused
            creation = [entity.message("set", FOUNDING if entity == self.org else {})] if follows else []
            self.world.service.busy_for = purge.token if purge else None
            outcome, *created = self.send(removal, purge.body() if purge else {}, creation)
            if outcome == ACCEPTED:
                self.note_removal(removal)
                self.things += [purge] if purge else []
                # The service is busy, so this meets the pending call of the first erasure.
                if purge and not follows and entity == self.order:
                    assert self.send(Removal(entity, True, "server"), {}, []) == [ACCEPTED], f"Work: {entity} cannot be erased again"
            self.world.service.busy_for = None
            expected = "not-deletable" if is_refused else ACCEPTED
            assert outcome == expected, f"Ownership: to {removal.verb} {entity} by {removal.route} is {outcome}, and not {expected}"
            assert created == [ACCEPTED] * len(creation), f"Work: the message that creates {entity} again is answered with {created}"
        if recreates and self.lives[entity] == "erased":
            self.found() if entity == self.org else self.open_order()

    def route_to(self, entity: Entity) -> Route:
        """The family's own route, unless that lacks the code or the relative that it needs."""
        if entity == self.order and self.route in ("message", "run") and not self.world.release.has_orders:
            return "server"
        return "message" if self.route == "run" and self.lives[self.org] != "exists" else self.route

    def send(self, removal: Removal, body: Any, further: list[Any]) -> list[str]:
        """Returns the outcome of the removal, and those of the further messages."""
        world, (entity, erases, route) = self.world, removal
        if route == "message":
            clerk = Entity("clerk", f"{self.name}-{next(self.numbers)}")
            messages = [each | {"answer": "answered"} for each in (entity.message(removal.verb, body), *further)]
            world.command(*clerk, "send", {"messages": messages})
            world.wait(f"Work: {clerk} has its answers", lambda: len(world.state(*clerk)["answers"]) >= len(messages))
            return world.state(*clerk)["answers"]
        if route == "expiry":
            return [self.expire()]
        client = {"user": world.user("member"), "force": world.user("operator")}.get(route, world)
        if route == "run":
            command = entity.message(removal.verb, body) | {"ifExists": False}
            status, answer = client.call("POST", f"{self.ledger.path}/run", {"commands": [command]})
        elif removal.is_command:
            status, answer = client.call("POST", f"{entity.path}/erase", body)
        else:
            status, answer = client.call("DELETE", entity.path + f"?erase={erases}&force={route == 'force'}".lower())
        return [ACCEPTED if status < 300 else answer.get("reason") or str(answer)]

    def expire(self) -> str:
        """Lets the org's time run out. If its expiry is held back, it gets its time back."""
        self.world.command(*self.org, "set", {"until": int(self.world.now() * 1000) - 1000})
        status, answer = self.world.call("POST", f"{self.org.path}/set", {"until": None})
        if status == 200:
            return "not-deletable"
        return ACCEPTED if answer.get("reason") == "id-retired" else str(answer)

    def undelete(self) -> None:
        """Brings back a deleted org. Its order returns if it went with the org, and if its state can be migrated."""
        # An expired one would expire again.
        if self.lives[self.org] != "deleted" or self.has_expired:
            return
        request = {"entity": str(self.org), "confirm": True}
        status, answer = self.world.admin("POST", "/v1/undelete", request)
        assert status == 200, f"Value: {self.org} cannot be undeleted: {answer}"
        request["version"] = answer["version"]
        self.world.wait(f"{self.org} is back", lambda: self.world.admin("POST", "/v1/undelete", request)[1].get("stage") == "undeleted")

        self.lives[self.org] = "exists"
        if self.is_order_taken:
            for thing in self.things:
                thing.suffered = {UNDONE if cause == "deletion" else cause for cause in thing.suffered}
            is_unmigrated = self.world.release.migration == "fails-for-funds" and any(each.breaks_migration() for each in self.things)
            self.lives[self.order] = "deleted" if is_unmigrated else "exists"
            for thing in self.things:
                if UNDONE in thing.suffered and (is_unmigrated or thing.has_met_deletion()):
                    thing.suffered.add("deletion")

    def note_removal(self, removal: Removal) -> None:
        if removal.entity == self.org:
            self.has_expired = removal.route == "expiry"
        self.is_order_taken = removal.entity == self.org and not removal.erases and self.lives[self.order] == "exists"
        for entity in (removal.entity, self.order):
            self.lives[entity] = "erased" if removal.erases or self.lives[entity] == "erased" else "deleted"
        for thing in self.things:
            if removal.entity in (self.org, thing.owner):
                thing.suffered.add("erasure" if removal.erases else "deletion")


class Thing(Case):
    """Work on a family's order. Its token must end up in the notes of `target` once, or never if the manual's table cancels it."""

    row: str  # in that table
    is_late = True  # whether it is also armed within and after the events

    def __init__(self, family: Family) -> None:
        self.label = f"{type(self).__name__}-{next(family.numbers)}"
        super().__init__(family.world, f"{self.label} of {family}")
        self.family, self.token = family, f"<{family.name} {self.label}>"
        self.owner = self.target = family.order
        self.clerk = Entity("clerk", f"{family.name}-{self.label}")
        self.item = Entity("org.order.item", f"{family.order.id}/{self.label}")

    @property
    def is_cancelled(self) -> bool:
        return self.has_lost(self.row)

    def has_lost(self, row: str) -> bool:
        return bool(self.suffered & CANCELLED_BY[row])

    def can_be_armed(self) -> bool:
        return self.family.takes_commands

    def objects_to(self, removal: Removal) -> bool:
        """True if it must make this removal fail while it is pending."""
        return False

    def objects_without_code(self, removal: Removal) -> bool:
        """The same while the kinds of orders and items are removed."""
        return False

    def breaks_migration(self) -> bool:
        return False

    def has_met_deletion(self) -> bool:
        """True if it was tried between a deletion and its undoing, which is a matter of chance."""
        return False

    def expected_effects(self) -> int:
        return 0 if self.is_cancelled else 1

    def agenda_has(self, entity: Entity, state: str, command: str) -> bool:
        return any((each["state"], each["command"]) == (state, command) for each in self.world.agenda_of(entity)["pending"])

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        if (effects := snapshot.effects(self.target, self.token)) != self.expected_effects():
            yield f"Work: it has taken effect {effects} times, and not {self.expected_effects()}"
        if self.is_cancelled and self.has_lost("history") and self.token in snapshot.text:
            yield "Secrecy: its token is erased, but a state or the feed has it"


class Purge(Thing):
    """The call and the message of an erasing command, which tell others to erase their copies. The erasure arms it."""

    row = "other messages that it has sent"

    def __init__(self, family: Family, owner: Entity) -> None:
        super().__init__(family)
        self.owner, self.target = owner, self.clerk

    def body(self) -> Any:
        token = {"token": self.token}
        return {"calls": [{"endpoint": "provider", "body": token}], "messages": [self.clerk.message("note", token)]}

    def before_loss(self) -> None:
        # The call has no answer yet, so the restored cluster must send it again.
        self.world.service.keys[self.token].clear()

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        yield from super().faults(snapshot)
        if not self.world.service.keys[self.token]:
            yield "Work: the erasure's own call has not arrived"
