"""Follows values through releases that rename or remove their names, as an end user sees them.

Each entity has one value, at one sort of place. In every release, that value must take effect, be refused, or be named as
lost. A release in Rust that knows the first names again must have all values back.
"""

import itertools
import json
import re
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from harness import Answer, Shape, ask, until
from scenarios.changes.plan import LANGUAGES
from scenarios.changes.world import World

SCRIPT = Path(__file__).with_name("names.js").read_text()
NEW_NAMES = {"best": "top", "gift": "present", "motto": "slogan", "spent": "paid", "reward": "credit", "hi": "high"}
# The releases after the first one.
COURSES = {
    "timely-alias": ("aliased",),
    "late-alias": ("renamed", "aliased"),
    "undone-renaming": ("renamed", "first"),
    "undone-removal": ("removed", "first"),
    "final-removal": ("removed", "retired"),
}
KINDS = [f"{language}-{history}" for language in LANGUAGES for history in ("kept", "trimmed")]


class Place(NamedTuple):
    """The way of a value from a command to the state, by the names of the first release. One of those is `name`."""

    name: str
    command: str
    argument: str
    event: str
    member: str
    field: str

    @property
    def is_sent(self) -> bool:
        return self.name in (self.command, self.argument, "hi")


PLACES = {
    "state-field": Place("best", "score", "value", "scored", "value", "best"),
    "event-field": Place("gift", "give", "value", "given", "gift", "value"),
    "command-field": Place("motto", "describe", "motto", "set", "value", "value"),
    "event-type": Place("spent", "spend", "value", "spent", "value", "value"),
    "command-type": Place("reward", "reward", "value", "set", "value", "value"),
    "enum-value": Place("hi", "grade", "level", "graded", "level", "level"),
}


class NamesWorld(World):
    def __init__(self, shape: Shape, place: Path) -> None:
        shape.node_settings |= {"BERTH_APP__NAMES": "first"}
        super().__init__(shape, False, False, place)

    def update_all(self, release: str) -> None:
        for node in self.nodes:
            assert node.stop() == 0, node.log_tail()
            node.settings["BERTH_APP__NAMES"] = release
            self.start()

    def deploy_names(self, release: str) -> list[Any]:
        """Returns the warnings."""
        accept = [f"{kind}/{subject}" for kind in KINDS for subject in ("state", "events", "run", "drop", "untried")]
        changes = self.upload({"names.js": SCRIPT, "release.js": f"export const release = {json.dumps(release)};"}, accept)
        until("all entities are migrated", self.is_migrated)
        return [change for change in changes if change["warning"]]

    def as_user(self, path: str, body: Any = None) -> Answer:
        """Repeats the request while the cluster is busy."""
        method, headers = "GET" if body is None else "POST", {"authorization": "Bearer use"}

        def attempt() -> list[Answer]:
            answer = ask(self.address, method, f"/v1/entities/{path}", body, headers)
            assert answer.status not in (0, 429, 503, 504), answer
            return [answer]

        return until(f"{path} is answered", attempt)[0]

    def unread(self) -> list[str]:
        return [json.dumps(finding) for finding in self.view("/v1/cluster")["findings"] if finding["code"] == "values-unread"]


class Course:
    def __init__(self, world: NamesWorld, random: Random) -> None:
        self.world, self.random, self.release = world, random, "first"
        self.warnings = world.deploy_names("first")
        self.values = {(kind, sort): self.draw(PLACES[sort]) for kind, sort in itertools.product(KINDS, PLACES)}

        for (kind, sort), value in self.values.items():
            assert self.send(kind, sort, PLACES[sort], value).status == 200

        # Only a summary stores the names of the state for good.
        for kind in KINDS:
            world.command(kind, "state-field", "pad")
        self.await_summaries(KINDS, ["state-field"])
        self.times = {kind: self.times_of(kind) for kind in KINDS}

    def go_to(self, release: str) -> None:
        self.release = release
        self.world.update_all(release)
        # A migration cannot be rolled back.
        kinds = [kind for kind in KINDS if kind.startswith("rust") or release != "first"]
        if release != "first":
            self.warnings += self.world.deploy_names(release)

        for kind in self.random.sample(kinds, len(kinds)):
            readable = [sort for sort in PLACES if self.world.as_user(f"{kind}/{sort}").status == 200]
            refused = {"event-type", "enum-value"} if kind.startswith("rust") and release in ("renamed", "removed") else set()
            assert set(PLACES) - set(readable) == refused, kind
            until(f"{kind} has its times", lambda: self.times_of(kind) == {sort: self.times[kind][sort] for sort in readable})

            # The padding makes this release write snapshots and summaries.
            for sort in readable:
                self.check_history(kind, sort)
                self.world.command(kind, sort, "pad")
            self.times[kind] |= self.times_of(kind)

            for sort in readable:
                self.check_state(kind, sort)
            self.check_index(kind)
            self.check_old_senders(kind)

        if release in ("aliased", "retired"):
            self.await_summaries(kinds, list(PLACES))
            assert not self.world.unread()
            for kind, sort in itertools.product(kinds, PLACES):
                self.check_state(kind, sort)

    def check_state(self, kind: str, sort: str) -> None:
        place, value = PLACES[sort], self.values[kind, sort]
        state = self.world.as_user(f"{kind}/{sort}").json()["state"]
        if state.get(self.present(place.field)) == self.present(value):
            return

        assert not self.knows_first_names(), f"{kind}/{sort} has lost {value}: {state}"
        if kind.startswith("script"):
            # The migration itself decides what becomes of an enum value.
            assert self.release != "renamed" and self.is_named(kind, "stateVersion" if sort == "enum-value" else place.name)
        elif kind == "rust-kept":
            stored = self.world.get(f"/v1/entities/{kind}/{sort}/events?upcast=false")["events"]
            assert stored[0]["data"] == {place.member: value}
        elif self.release != "retired":
            until(f"{kind}/{sort} is named", lambda: any(f"{kind}/{sort}" in text and place.name in text for text in self.world.unread()))

    def check_history(self, kind: str, sort: str) -> None:
        place = PLACES[sort]
        first = self.world.as_user(f"{kind}/{sort}/events?limit=1").json()["events"][0]
        if first["type"] == "berth-summary":
            return

        found, stored = (first["type"], *itertools.chain(*first["data"].items())), (place.event, place.member, self.values[kind, sort])
        if kind.startswith("script"):
            assert found == stored or self.is_named(kind, place.name), f"{kind}/{sort}: {first}"
        elif self.knows_first_names():
            assert found == tuple(map(self.present, stored)), f"{kind}/{sort}: {first}"

    def check_index(self, kind: str) -> None:
        def query(field: str) -> Answer:
            return self.world.as_user(f"{kind}?where={field}:eq:{self.values[kind, 'state-field']}&partial=true")

        if self.release != "first":
            assert query("best").status == 400
            assert kind.startswith("rust") or self.is_named(kind, "index .*best")
        if self.knows_first_names():
            field = self.present("best")
            until(f"{kind} is found by {field}", lambda: [row["id"] for row in query(field).json()["entities"]] == ["state-field"])

    def check_old_senders(self, kind: str) -> None:
        for place in (place for place in PLACES.values() if place.is_sent):
            value = self.draw(place)
            answer = self.send(kind, f"{place.name}-in-{self.release}", place, value)
            if answer.status != 200 or answer.json()["state"][place.field] != self.present(value):
                assert not self.knows_first_names(), f"{kind}, {place}: {answer}"
                assert answer.status in (400, 403, 404) or self.is_named(kind, place.name), f"{kind}, {place}: {answer}"

        if self.knows_first_names():
            assert self.send(kind, "beyond-the-limit", PLACES["command-field"], 1000).status == 400

    def await_summaries(self, kinds: list[str], sorts: list[str]) -> None:
        for kind, sort in itertools.product((kind for kind in kinds if kind.endswith("trimmed")), sorts):
            until(f"{kind}/{sort} has only recent events", lambda: len(self.world.history(kind, sort)) < 24)

    def times_of(self, kind: str) -> dict[str, str]:
        rows = self.world.as_user(f"{kind}?order=@updated&partial=true").json()["entities"]
        return {row["id"]: row["fields"]["@updated"] for row in rows if row["id"] in PLACES}

    def draw(self, place: Place) -> int | str:
        return "hi" if place.name == "hi" else self.random.randrange(1000)

    def send(self, kind: str, entity: str, place: Place, value: int | str) -> Answer:
        return self.world.as_user(f"{kind}/{entity}/{place.command}", {place.argument: value})

    def present(self, name: Any) -> Any:
        return NEW_NAMES.get(name, name) if self.release in ("renamed", "aliased") else name

    def knows_first_names(self) -> bool:
        return self.release in ("first", "aliased")

    def is_named(self, kind: str, pattern: str) -> bool:
        return any(warning["kind"] == kind and re.search(rf"\b{pattern}\b", warning["text"]) for warning in self.warnings)
