#!/usr/bin/env python3
"""Updates a cluster of release 0.3.0, whose indexes sort times as text, while a client writes and queries without a pause.

    loadtests/compatibility/time_indexes.py FOLDER_OF_EARLIER_PROGRAMS [--programs FOLDER] [--seed NUMBER]

All nodes are updated, go back, and are updated again, while an earlier gateway holds the cluster version. Then that gateway is
replaced. Every query must be answered at its first attempt, with all rows, and wholly in one order: as texts until the version rises,
and as instants once the old rows are removed. The cursors of 0.3.0 must continue throughout. A named index is refused until the
version rises. Takes about three minutes. Needs only Python's standard library.
"""

import argparse
import os
import random
import sys
import threading
import time
import urllib.parse
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path
from typing import Any, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from compatibility.two_releases import Background, check
from deployments import tally
from harness import Answer, Client, Cluster, Shape, add_programs_option, ask, until
from harness.client import Address, metric

SOURCE = """import { kind, t } from "berth";
const visit = t.object({ at: t.string({ format: "date-time" }), room: t.string(), fee: t.integer() });
const members = {
  state: visit, initial: { at: "2030-01-01T00:00:00Z", room: "", fee: 0 }, commands: { put: visit }, events: { put: visit },
  decide: { put: (_, data) => ({ events: [{ type: "put", data }] }) }, evolve: { put: (_, data) => data },
};
kind({ name: "visit", ...members, indexes: [{ on: ["at"] }, { on: ["room", "at"] }, { on: ["fee"] }] });
"""
NAMED = """kind({ name: "desk", ...members });
kind({ name: "desk.visit", ...members, indexes: [{ name: "fee", on: ["@tenant", "fee"] }] });
"""
# The cluster version from which times compare as instants.
INSTANTS_VERSION = 20
VISITS = 200
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
OFFSETS_MINUTES = (-480, -210, 0, 60, 345, 720)
# Nodes look once a minute whether they can remove the old rows.
REMOVAL_SECONDS_MAX = 240

Visit = dict[str, Any]
# A visit with its id, after which a cursor continues.
Place = tuple[str, Visit]


class Query(NamedTuple):
    field: str
    is_descending: bool = False
    room: str | None = None

    def path(self, **more: str | int) -> str:
        where = {"where": f"room:eq:{self.room}"} if self.room else {}
        return "/v1/entities/visit?" + urllib.parse.urlencode({"order": "-" * self.is_descending + self.field, **where, **more})

    def expected(self, visits: dict[str, Visit], as_instants: bool, after: Place | None) -> list[str]:
        def key(place: Place) -> tuple[Any, str]:
            value = place[1][self.field]
            return datetime.fromisoformat(value) if as_instants and self.field == "at" else value, place[0]

        keys = [key(place) for place in visits.items() if self.room in (None, place[1]["room"])]
        if after:
            keys = [each for each in keys if (each < key(after) if self.is_descending else each > key(after))]
        return [name for _, name in sorted(keys, reverse=self.is_descending)]


QUERIES = (Query("at"), Query("at", is_descending=True), Query("at", room="a"), Query("fee"))


def page_of(address: Address, path: str) -> tuple[list[str], str | None]:
    """The ids and the next cursor, without retries."""
    answer = ask(address, "GET", path)
    check(f"GET {path}, with {answer.body[:400]!r}", answer.status, 200)
    return [entity["id"] for entity in answer.json()["entities"]], answer.json()["next"]


class Visits:
    """The only writer, so it knows the right answer to every query."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.random, self.turn = cluster, random.Random(seed), threading.Lock()
        self.addresses = [gateway.public for gateway in cluster.gateways]
        self.stored: dict[str, Visit] = {}
        self.created = 0
        # The values of `as_instants` that an answer may have now.
        self.orders = [False]
        for _ in range(VISITS):
            self.create()
        self.cursors: dict[Query, tuple[str, Place]] = {}
        for query in QUERIES:
            page = cluster.get(query.path(limit=20))
            last = page["entities"][-1]["id"]
            self.cursors[query] = page["next"], (last, self.stored[last])

    def create(self) -> None:
        self.created += 1
        self.put(f"v{self.created}")

    def put(self, name: str) -> None:
        """Some visits share an instant, in different spellings."""
        instant = NOON + timedelta(minutes=15 * self.random.randrange(-48, 48), milliseconds=self.random.choice((0, 0, 500)))
        spelled = instant.astimezone(timezone(timedelta(minutes=self.random.choice(OFFSETS_MINUTES))))
        at = spelled.isoformat(timespec=self.random.choice(("auto", "milliseconds"))).replace("+00:00", "Z")
        self.stored[name] = {"at": at, "room": self.random.choice("ab"), "fee": self.random.randrange(50)}
        self.cluster.command("visit", name, "put", self.stored[name])

    def step(self) -> None:
        """Creates, changes or deletes a visit, and checks one query."""
        with self.turn:
            name, dice = self.random.choice(list(self.stored)), self.random.random()
            if dice < 0.2:
                self.create()
            elif dice < 0.4:
                self.cluster.delete("visit", name)
                del self.stored[name]
            else:
                self.put(name)
            self.check_query(self.random.choice(self.addresses), self.random.choice(QUERIES))

    def check_query(self, address: Address, query: Query) -> None:
        cursor, place = self.cursors[query]
        for path, after in ((query.path(limit=1000), None), (query.path(limit=1000, cursor=cursor), place)):
            found, allowed = page_of(address, path)[0], [query.expected(self.stored, order, after) for order in self.orders]
            if found not in allowed:
                raise RuntimeError(f"GET {path} at {address}: {found} instead of one of {allowed}")

    def check_all(self, moment: str) -> None:
        with self.turn:
            for address in self.addresses:
                for query in QUERIES:
                    self.check_query(address, query)
        print(f"{moment}: all queries and old cursors are right", flush=True)

    def check_instants(self) -> None:
        """Reads each query in small pages, and asks for the visits from noon on."""
        for query in QUERIES:
            found, cursor = page_of(self.cluster.address, query.path(limit=17))
            while cursor:
                names, cursor = page_of(self.cluster.address, query.path(limit=17, cursor=cursor))
                found += names
            check(f"the pages of {query}", found, query.expected(self.stored, True, None))
        later = {name: visit for name, visit in self.stored.items() if datetime.fromisoformat(visit["at"]) >= NOON}
        found = page_of(self.cluster.address, Query("at").path(limit=1000, where="at:ge:2030-01-01T14:00:00+02:00"))[0]
        check("the visits from noon on", found, Query("at").expected(later, True, None))


def deploy_named_index(admin: Address) -> Answer:
    return Client(admin).send("PUT", "/v1/deployment", {"modules": {"visit.js": SOURCE + NAMED}})


def check_refusals(cluster: Cluster) -> None:
    """The owner of shard 0 refuses, whichever release it runs."""
    for gateway in cluster.gateways:
        answer = deploy_named_index(gateway.admin)
        is_explained = any(cause in answer.body.decode() for cause in ("has the unknown member name", "finish the upgrade"))
        check(f"a named index, with {answer.body!r}", (answer.status, is_explained), (422, True))


def committed_version(cluster: Cluster) -> int:
    return int(cluster.view("/v1/cluster")["version"]["committed"])


def update(cluster: Cluster, visits: Visits, earlier: str, now: str) -> None:
    for programs, release in ((now, "this release"), (earlier, "the earlier one again"), (now, "this release again")):
        for node in cluster.nodes:
            cluster.restart(node, programs=programs)
            # Rows that an earlier program leaves behind must not come back with the next update.
            for _ in range(10):
                visits.step()
            visits.check_all(f"{node.name} is {release}")
            check_refusals(cluster)
    with visits.turn:
        check("the version is held", committed_version(cluster) < INSTANTS_VERSION, True)
        visits.orders = [False, True]
        # As a load balancer would.
        visits.addresses.remove(cluster.gateways[1].public)
    cluster.restart(cluster.gateways[1], programs=now)
    until("the cluster version rises", lambda: committed_version(cluster) >= INSTANTS_VERSION)
    visits.addresses.append(cluster.gateways[1].public)
    visits.check_all("the cluster version has risen")


def await_removal(cluster: Cluster, visits: Visits) -> None:
    def removed() -> list[float]:
        return [metric(node.admin, "berth_node_derived_rows_removed") for node in cluster.nodes]

    # Each node has two old rows per visit. The metric also counts deletions and changes, so only queries go on meanwhile.
    before, deadline = removed(), time.monotonic() + REMOVAL_SECONDS_MAX
    while any(count - first < 2 * len(visits.stored) for count, first in zip(removed(), before, strict=True)):
        check(f"the old rows are removed in time, from {before} to {removed()}", time.monotonic() < deadline, True)
        visits.check_query(visits.random.choice(visits.addresses), visits.random.choice(QUERIES))
        time.sleep(0.2)
    visits.orders = [True]
    visits.check_all("the old rows are removed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("earlier", type=os.path.abspath, help="the folder of the earlier programs")
    parser.add_argument("--seed", type=int, default=1, help="selects the visits and their changes")
    add_programs_option(parser)
    options = parser.parse_args()
    with Cluster(Shape(options.earlier, gateways=2, node_settings=tally.SETTINGS)) as cluster:
        until("the cluster has a version", lambda: committed_version(cluster) > 1)
        if committed_version(cluster) >= INSTANTS_VERSION:
            sys.exit(f"this test needs an earlier release with a cluster version below {INSTANTS_VERSION}, such as 0.3.0")
        tally.upload(cluster, {"visit.js": SOURCE})
        visits = Visits(cluster, options.seed)
        check("the two orders differ", len({tuple(QUERIES[0].expected(visits.stored, order, None)) for order in (False, True)}), 2)
        cluster.restart(cluster.gateway, programs=options.programs)
        load = Background(visits.step, 0.05)
        try:
            update(cluster, visits, options.earlier, options.programs)
        finally:
            load.finish()
        print(f"{load.rounds} writes in the background were each followed by right answers", flush=True)
        await_removal(cluster, visits)
        for _ in range(20):
            visits.step()
        visits.check_instants()
        answer = deploy_named_index(cluster.gateway.admin)
        check(f"a named index after the update, with {answer.body!r}", answer.status, 200)
        print("times compare as instants, and an index can have a name")


if __name__ == "__main__":
    main()
