"""Compares the answers of the changed cluster with those of the reference, and collects all differences."""

import itertools
import json
import time
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import Any

from harness import WAIT_SECONDS_MAX, until
from scenarios.changes.load import RINGING_TOTAL, Entity, Load, Write
from scenarios.changes.plan import KINDS, Kind
from scenarios.changes.reads import READS, Read, Target
from scenarios.changes.transports import Refused, Request, Transport, over_grpc, over_mcp, over_rest, over_socket
from scenarios.changes.world import ROLES, World

# These members of an answer depend on times, versions, shards or repeated attempts.
IGNORED = {"version", "time", "session", "lag", "cursor", "caughtUp", "outdated", "idempotencyKey", "replayed", "note"}
# A summary is compared with the state after its last entry, but it may also cover the events that finish an entity.
UNFINISHED = {"finished": False, "wanted": None, "email": None, "rung": False}

# A check yields the differences that it finds.
Check = Callable[[], Iterator[str]]


class Comparison:
    def __init__(self, load: Load, random: Random, is_exhaustive: bool) -> None:
        self.load, self.random, self.is_exhaustive = load, random, is_exhaustive
        self.changed, self.reference = load.worlds
        self.faults: list[str] = []
        self.checks = 0
        self.patience: float = WAIT_SECONDS_MAX
        self.turns = itertools.count(random.randrange(24))

    def judge(self, subject: str, check: Check, may_wait: bool = False) -> None:
        """Records a check's first difference. Only a check of work in the background may wait for the right answer."""
        self.checks += 1
        deadline = time.monotonic() + (self.patience if may_wait else 0)

        while (difference := next(check(), None)) and time.monotonic() < deadline:
            time.sleep(0.25)

        if difference:
            self.faults.append(f"{subject}: {difference}")
            # The test has failed, and further waits would only delay its report.
            self.patience = min(self.patience, 0 if may_wait else 10)

    def await_background_work(self) -> None:
        until("all entities are migrated", self.changed.is_migrated)
        self.changed.retry_parked()

        for world, kind in itertools.product((self.reference, self.changed), KINDS):
            self.judge(f"{kind}, timers and claims", partial(pending_work, world, kind), may_wait=True)
        self.judge("claimed values", self.compare_claims, may_wait=True)

    def compare_all(self, owner: str) -> None:
        """Runs the pairs of a change and a read, whose transports rotate from call to call.

        Unless the comparison is exhaustive, a read of one entity or tenant runs only in every second call.
        """
        turn = next(self.turns)

        for place, kind in enumerate(KINDS):
            entities = [entity for entity in self.load.entities if entity.kind == kind]
            tenants = self.load.tenants[kind.language]

            for tenant in tenants if self.is_exhaustive else [tenants[turn % len(tenants)]]:
                family = [entity for entity in entities if entity.tenant == tenant]
                for number, read in enumerate(READS):
                    if self.is_exhaustive or read.covers_kind or (turn + place + number) % 2:
                        self.compare_read(read, family, (turn + place) // 2, owner)

                self.judge(f"{kind}, feed of events, {owner}", partial(self.compare_feed, family))
                self.judge(f"{kind}, history, {owner}", partial(self.compare_history, self.random.choice(family)))
                self.judge(f"{kind}, reply, {owner}", partial(self.compare_reply, family, turn + place))
                if kind.change == "unique":
                    self.judge(f"{kind}, taken values, {owner}", partial(self.compare_rivals, family))

            if self.changed.has_retention:
                self.judge(f"{kind}, retention, {owner}", partial(self.untrimmed, entities), may_wait=True)

    def compare_read(self, read: Read, family: list[Entity], turn: int, owner: str) -> None:
        # Past states from before a migration keep their shape, and only a steady entity is sure to have a later one.
        kind = family[0].kind
        entity = self.random.choice([each for each in family if each.is_steady or not (read.is_past and kind.is_migrated)])
        write = entity.writes[-1] if kind.is_migrated or self.changed.has_retention else self.random.choice(entity.writes)

        transport = read.transports[turn % len(read.transports)]
        role = write.role if read.is_past else self.random.choice(read.roles)

        def check() -> Iterator[str]:
            return differences(*self.ask_both(transport, role, [read.request(Target(entity, write, side)) for side in (0, 1)]))

        # Nodes renew the index rows of a kind in Rust in the background, and serve the old ones meanwhile.
        may_wait = read.may_lag or (read.uses_index and kind.language == "rust")
        self.judge(f"{kind}, {read.name}, {owner}, {entity.id} {transport.__name__} with {role}", check, may_wait)

    def compare_reply(self, family: list[Entity], turn: int) -> Iterator[str]:
        entity = next(entity for entity in family if entity.is_steady)
        body, role = entity.entry(1) | entity.novelty(is_last=True), self.random.choice(ROLES)
        request = Request("command", str(entity.kind), entity.id, command="record", body=body, key=str(body["token"]))

        found, expected = self.ask_both((over_rest, over_socket, over_grpc, over_mcp)[turn % 4], role, [request, request])
        if "version" in found:
            entity.writes.append(Write(role, request.key, (body, body), (int(found["version"]), int(expected["version"]))))
        return differences(found, expected)

    def compare_claims(self) -> Iterator[str]:
        found, expected = ({claim["id"] for claim in world.entities("berth-unique")} for world in self.load.worlds)
        assert expected
        if missing := expected - found:
            yield f"{len(missing)} of {len(expected)} values are not claimed"

    def compare_rivals(self, family: list[Entity]) -> Iterator[str]:
        """Lets another entity ask for each address that the family holds."""
        for holder in (entity for entity in family if not entity.is_steady):
            body, wait = {"email": f"{holder.name}@example.com"}, {"until": ["wanted:eq:null"]}
            for world in self.load.worlds:
                world.command(str(holder.kind), f"{holder.tenant}/rival", "finish", body)

            request = Request("get", str(holder.kind), f"{holder.tenant}/rival", wait)
            yield from differences(*self.ask_both(over_rest, "write", [request, request]))

    def compare_feed(self, family: list[Entity]) -> Iterator[str]:
        events = list(feed_of(self.changed, family[0].kind, family[0].tenant))
        for entity in family:
            yield from self.compare_events(entity, [event for event in events if event["id"] == entity.id])

    def compare_history(self, entity: Entity) -> Iterator[str]:
        path = f"/v1/entities/{entity.kind}/{entity.id}/events?upcast=true&limit=1000"
        return self.compare_events(entity, self.changed.get(path)["events"])

    def compare_events(self, entity: Entity, events: list[Any]) -> Iterator[str]:
        """Each acknowledged command must appear exactly once, or be part of the summary that has replaced it."""
        recorded: list[Any] = []
        removed = 0

        for event in events:
            if event["type"] == "recorded":
                recorded.append(event["data"])
            elif event["type"] == "berth-summary":
                recorded, removed = [], event["data"]["count"]
                if not entity.kind.is_migrated:
                    past = self.reference.get(f"/v1/entities/{entity.kind}/{entity.id}?version={removed}")
                    yield from differences(event["data"] | UNFINISHED, past["state"], f"the summary of {entity.id}")

        acknowledged = [write.bodies[1] for write in entity.writes for _ in range(write.bodies[1]["times"])]
        yield from differences(recorded, acknowledged[removed:], f"the events of {entity.id}")

    def untrimmed(self, entities: list[Entity]) -> Iterator[str]:
        """Retention must go on after the release, on every replica."""
        for entity in (entity for entity in entities if entity.name == "long"):
            if not self.changed.is_trimmed(str(entity.kind), entity.id):
                yield f"{entity.id} still has all its events"

    def alarms(self) -> Iterator[str]:
        """Nodes compare their replicas in the background, and must not take a release for a fault of a disk."""
        for node in self.changed.nodes:
            yield from (line for line in node.log().splitlines() if "have stored different data" in line)

    def ask_both(self, transport: Transport, role: str, requests: list[Request]) -> tuple[Any, Any]:
        def answer(world: World, request: Request) -> Any:
            return until(f"{request} is answered {transport.__name__}", lambda: whole(transport(world, role, request), request))

        # Two empty answers would be alike too. Every state has a count, and so has every group of totals.
        expected = answer(self.reference, requests[1])
        assert '"count"' in json.dumps(expected), f"{requests[1]} shows nothing: {expected}"

        try:
            return answer(self.changed, requests[0]), expected
        except Refused as error:
            return {"refusal": str(error)}, expected


def whole(answer: Any, request: Request) -> Any:
    """On a busy machine, a page or a wait may end early. The request is then repeated."""
    assert not answer.get("page", answer).get("next"), "the page is short"
    assert request.operation != "feed" or answer.get("events"), "the page is empty"
    assert not answer.get("state", {}).get("wanted") or "until" not in request.parameters, "the claim is under way"
    return answer


def pending_work(world: World, kind: Kind) -> Iterator[str]:
    for entity in world.entities(str(kind)):
        state = entity["state"]
        if state["wanted"]:
            yield f"the claim of {entity['id']} has no outcome"
        if state["finished"] and not state["rung"] and (kind.change == "due" or state["total"] >= RINGING_TOTAL):
            yield f"the timer of {entity['id']} has not rung"


def feed_of(world: World, kind: Kind, tenant: str) -> Iterator[Any]:
    page: Any = {"cursor": "", "caughtUp": False, "events": []}
    while not page["caughtUp"]:
        page = world.get(f"/v1/feed?kind={kind}&prefix={tenant}/&upcast=true&limit=1000&cursor={page['cursor']}")
        yield from page["events"]


def differences(found: Any, expected: Any, path: str = "answer") -> Iterator[str]:
    if isinstance(found, dict) and isinstance(expected, dict):
        for name in found | expected:
            if name not in IGNORED:
                yield from differences(found.get(name, "missing"), expected.get(name, "missing"), f"{path}.{name}")
    elif isinstance(found, list) and isinstance(expected, list):
        for place, pair in enumerate(itertools.zip_longest(found, expected, fillvalue="missing")):
            yield from differences(*pair, f"{path}[{place}]")
    elif found != expected:
        yield f"{path} is {found}, but should be {expected}"
