"""What all pending things have in common, and the view of the cluster by which they are judged."""

import json
from collections.abc import Iterator
from typing import Any

from scenarios.lifecycle.world import Entity, World

LISTED_KINDS = ("org", "org.ledger", "org.memo", "org.order", "org.order.item", "clerk", "session", "visit", "lease", "berth-unique")


class Snapshot:
    """All states and events, as a server reads them."""

    def __init__(self, world: World) -> None:
        self.states = {Entity(kind, each["id"]): each["state"] for kind in LISTED_KINDS for each in world.entities(kind)}
        self.events = [event for page in world.pages() for event in page["events"]]
        self.text = json.dumps([list(self.states.values()), self.events])

    def field(self, entity: Entity, name: str) -> Any:
        return self.states.get(entity, {}).get(name)

    def effects(self, entity: Entity, token: str) -> int:
        return (self.field(entity, "notes") or []).count(token)


class Case:
    """One pending thing. A run calls these methods in their order here. Moving the clock and opening the service's gate release it."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.name = world, name
        # The columns of the manual's table that have happened to it since it was armed.
        self.suffered: set[str] = set()

    def __str__(self) -> str:
        return self.name

    def arm(self) -> None:
        raise NotImplementedError

    def is_pending(self) -> bool:
        """Asks the cluster. A case fails unless this comes true."""
        raise NotImplementedError

    def before_loss(self) -> None:
        """Runs between the time to which the cluster will be restored and its end."""

    def after_restore(self) -> None:
        """Runs once the restored cluster serves."""

    def catch_up(self) -> None:
        """Reads the feed up to now. Runs after the deletion of an entity that will be forgotten."""

    def probe(self) -> None:
        """Asserts what must hold after each event, before that is healed."""

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        """What is wrong in the end. Each text begins with the invariant that is broken."""
        return iter(())

    def close(self) -> None:
        """Ends its connections and processes."""
