"""Runs the example tracker on a cluster of real processes, and has what its checks share. It judges only that issues add up."""

import argparse
import hashlib
import json
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from typing import Any, TypeVar

from harness import ROOT, Client, Node, Shape, add_programs_option, shown_id, until
from harness.operated import Operated

KINDS = ROOT / "deploy/local/examples/tracker/kinds"
FAMILY = ("org", "org.billing", "org.invitation", "org.issue", "org.issue.comment", "org.member", "org.project")
FOUNDER = "ann"
PROJECT = "ENG"
# What the kind `org` gives to a new organization.
FREE_CREDITS = 20
WRITERS = 16
SHARDS = 3

Item = TypeVar("Item")
Result = TypeVar("Result")


def parser_of(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    return parser


def add_size(parser: argparse.ArgumentParser, name: str, default: int, least: int = 1) -> None:
    def size(text: str) -> int:
        if int(text) < least:
            raise argparse.ArgumentTypeError(f"it must be at least {least}")
        return int(text)

    parser.add_argument(name, type=size, default=default, help="default: %(default)s")


class Tracker(Operated):
    """A cluster with the feed. Requests without a credential are a server's, and each of `users` has its name as its API key."""

    def __init__(
        self,
        programs: str,
        folder: Path,
        users: Iterable[str] = (),
        nodes: int = 3,
        place: str | Path | None = None,
        shards: int = SHARDS,
        **settings: str,
    ) -> None:
        self.folder, keys = folder, folder / "keys.toml"
        if not keys.exists():
            keys.touch(0o600)
            keys.write_text("".join(key_of(name) for name in (FOUNDER, *users)))
        gateway = {
            "BERTH_AUTH__KEYS_FILE": str(keys),
            "BERTH_AUTH__ANONYMOUS_ROLES": "write,erase,audit",
            # One user stands for many here.
            "BERTH_CALLER_LIMITS__USERS__CREATIONS_PER_MINUTE": "0",
            "BERTH_CALLER_LIMITS__USERS__IDEMPOTENCY_KEYS_PER_DAY": "0",
        }
        settings |= {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_FEED__KINDS": "*"}
        super().__init__(Shape(programs, nodes=nodes, shards=shards, node_settings=settings, gateway_settings=gateway), place)

    def user(self, name: str = FOUNDER) -> Client:
        return Client(self.address, {"authorization": f"Bearer {name}"})

    def deploy(self) -> None:
        self.deploy_folder(KINDS)

    def found(self, org: str, credits: int, seats: int = 0) -> None:
        """Founds an organization with one project, and with at least FREE_CREDITS credits."""
        self.user().command("org", org, "found", {"name": org})
        self.user().command("org.project", f"{org}/{PROJECT}", "create", {"name": "Engineering"})
        self.command("org.billing", f"{org}/plan", "buy", {"seats": seats, "credits": max(credits - FREE_CREDITS, 0)})

    def open_issue(self, org: str, title: str) -> str:
        return create(self.user(), "org.issue", org, "open", {"project": PROJECT, "title": title})

    def assert_adds_up(self, org: str, credits: int) -> list[Any]:
        """Checks that each spent credit has one issue, and that these are numbered without gaps. Returns the issues."""
        issues, spent = list(self.entities("org.issue", f"{org}/")), credits - self.state("org.billing", f"{org}/plan")["credits"]
        keys = sorted(int(issue["state"]["key"].removeprefix(f"{PROJECT}-")) for issue in issues)
        assert keys == list(range(1, spent + 1)), f"{org} has spent {spent} credits, and has the issues {keys}"
        last = self.state("org.project", f"{org}/{PROJECT}")["last"]
        assert last == spent, f"{org} has spent {spent} credits, and has given out {last} numbers"
        return issues

    def owner_of(self, org: str) -> Node:
        owner = until(f"{org} has an owner", lambda: self.view(f"/v1/cluster/explain/org/{org}")["owner"])
        return self.by_id()[shown_id(owner)]

    def restored(self, at: str) -> "Tracker":
        """A copy with one node, which begins with this one's archive up to a time, or "latest"."""
        source = self.shape.node_settings["BERTH_ARCHIVE__URL"]
        settings = {"BERTH_ARCHIVE__RESTORE_FROM": source, "BERTH_ARCHIVE__RESTORE": at, "BERTH_ARCHIVE__COPY": "true"}
        return Tracker(self.shape.programs, self.folder, (), 1, None, SHARDS, **settings)


def start_tracker(
    start_cluster: Callable[..., Tracker],
    users: Iterable[str] = (),
    has_archive: bool = False,
    nodes: int = 3,
    shards: int = SHARDS,
    settings: dict[str, str] | None = None,
) -> Tracker:
    """Starts the nodes and a gateway through the fixture `start_cluster`, and deploys the kinds. An archive has all later times."""

    def new_tracker(shape: Shape, place: Path) -> Tracker:
        place.mkdir()
        archive = {"BERTH_ARCHIVE__URL": f"{place}/archive", "BERTH_ARCHIVE__INTERVAL": "1s"} if has_archive else {}
        return Tracker(shape.programs, place, users, nodes, place, shards, **archive, **(settings or {}))

    tracker = start_cluster(new_tracker)
    tracker.deploy()
    if has_archive:
        tracker.await_first_snapshots()
    return tracker


class Reader:
    """Reads the feed of the tracker's kinds, and keeps its cursor. It can go on in a restored cluster."""

    def __init__(self, prefix: str = "") -> None:
        self.events: list[Any] = []
        self.request = {"kind": FAMILY, "limit": 1000, **({"prefix": prefix} if prefix else {}), "cursor": ""}

    def catch_up(self, server: Client) -> list[Any]:
        """Returns all events so far."""
        while True:
            status, page = server.call("POST", "/v1/feed", self.request)
            if status == 410:
                self.events = [event for event in self.events if moment(event["time"]) <= moment(page["time"])]
                self.request["cursor"] = page["resume"]
                continue
            assert status == 200, page
            self.events += page["events"]
            self.request["cursor"] = page["cursor"]
            if page["caughtUp"]:
                return self.events


def key_of(name: str) -> str:
    digest, claims = hashlib.sha256(name.encode()).hexdigest(), f'{{ email = "{name}@example.com", verified = true }}'
    return f'[[keys]]\nname = {json.dumps(name)}\nhash = "sha256:{digest}"\nroles = ["use"]\nclaims = {claims}\n'


def create(client: Client, kind: str, parent: str, command: str, body: Any) -> str:
    """Creates a child, and returns its id."""
    status, answer = client.call("POST", f"/v1/entities/{kind}?command={command}&prefix={parent}/", body)
    assert status == 201, f"{command} of {kind} in {parent}: {answer}"
    return str(answer["id"])


def in_parallel(work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    with ThreadPoolExecutor(WRITERS) as pool:
        return list(pool.map(work, items))


def moment(text: str) -> datetime:
    return datetime.fromisoformat(text)
