#!/usr/bin/env python3
"""Checks that clients which race for the credits of the example tracker get exactly one issue for each.

Each race has an organization of its own. Faults take turns in the middle of the races: its owner is killed, the gateway is killed, and
the shards double. Clients retry, and also repeat commands whose outcome they know. A connector copies the feed to SQLite, and is killed
in every race.

Passes if each organization ends with exactly the acknowledged issues, numbered without gaps, and the connector has each event once.
"""

import contextlib
import random
import secrets
import sqlite3
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from families.tracker import FREE_CREDITS, PROJECT, Tracker, add_size, parser_of, running
from harness import Process, until
from harness.speed import missed_target

# Clients pause for up to this long, so that a race outlasts the start of its fault.
PAUSE_SECONDS = 0.3
SPLITS_MAX = 2
COPIED = {"org.billing": "spent", "org.project": "numbered", "org.issue": "opened"}
FLOW = """url = ["{url}"]
[flows.events]
from = [{{ feed = "org.billing" }}, {{ feed = "org.project" }}, {{ feed = "org.issue" }}]
to = {{ sqlite = "{database}", sql = "insert into events values ($1 ->> 'kind', $1 ->> 'id', $1 ->> 'version', $1 ->> 'type')" }}
"""


class Races:
    def __init__(self, tracker: Tracker, clients: int, credits: int, seed: int) -> None:
        self.tracker, self.clients, self.credits, self.draw = tracker, clients, credits, random.Random(seed)
        self.count, self.repeated = 0, 0
        self.database, flows = tracker.folder / "events.db", tracker.folder / "flows.toml"
        with contextlib.closing(sqlite3.connect(self.database)) as database:
            database.execute("create table events (kind, id, version, type)")
        flows.write_text(FLOW.format(url=tracker.url, database=self.database))
        words = [f"{tracker.shape.programs}/berth-connect", "--config", str(flows), "run"]
        self.connector = Process("connector", words, {}, Path(tracker.place, "connector.log"))

    def compete(self, org: str, won: list[str], draw: random.Random, mark: int, is_marked: threading.Event) -> None:
        """Opens issues until the credits are gone."""
        path, body = f"/v1/entities/org.issue?command=open&prefix={org}/", {"project": PROJECT, "title": "Mine"}
        while True:
            time.sleep(draw.uniform(0, PAUSE_SECONDS))
            key = {"idempotency-key": secrets.token_hex(8)}
            status, answer = self.tracker.user().call("POST", path, body, key)
            assert status == 201 or answer.get("reason") == "no-credit", answer
            if status == 201:
                won.append(answer["id"])
            if len(won) >= mark:
                is_marked.set()
            if draw.random() < 0.25:
                again = self.tracker.user().call("POST", path, body, key)
                assert (again[0], again[1].get("id")) == (status, answer.get("id")), f"{answer} is repeated as {again}"
                self.repeated += 1
            if status != 201:
                return

    def run(self, fault_of: Callable[[str], Callable[[], object]]) -> bool:
        """Runs one race, with a fault for its organization. Returns whether credits were left at the fault."""
        self.count += 1
        org, mark, is_marked = f"race-{self.count}", self.draw.randint(1, self.credits // 3), threading.Event()
        won: list[str] = []
        self.tracker.found(org, self.credits)
        fault = fault_of(org)
        with ThreadPoolExecutor(self.clients) as pool:
            draws = [random.Random(self.draw.random()) for _ in range(self.clients)]
            clients = [pool.submit(self.compete, org, won, draw, mark, is_marked) for draw in draws]
            until("the race is under way", lambda: is_marked.wait(0.5) or all(client.done() for client in clients))
            fault()
            is_met = len(won) < self.credits
            self.connector.kill()
            time.sleep(self.draw.uniform(0, 1.5))
            self.tracker.start_all()
            self.connector.start()
        for client in clients:
            client.result()
        issues = self.tracker.assert_adds_up(org, self.credits)
        assert len(issues) == self.credits and sorted(won) == sorted(issue["id"] for issue in issues), f"{org} has other issues"
        return is_met

    def split(self) -> bool:
        """Runs races until the shards have doubled."""
        wanted: list[int] = []
        is_met = self.run(lambda _: lambda: wanted.append(self.tracker.begin_split()))
        until("the shards have doubled", lambda: self.tracker.count_shards() == wanted[0] or self.run(lambda _: lambda: None) and None)
        return is_met

    def check_copy(self) -> None:
        def rows() -> list[tuple[str, str, int, str]]:
            with contextlib.closing(sqlite3.connect(self.database)) as database:
                return [row for row in database.execute("select * from events") if COPIED[row[0]] == row[3]]

        until("the connector has all events", lambda: len(set(rows())) >= len(COPIED) * self.count * self.credits)
        assert len(rows()) == len(set(rows())), "the connector has an event twice"
        assert Counter(row[0] for row in rows()) == dict.fromkeys(COPIED, self.count * self.credits)


def main() -> None:
    parser = parser_of(__doc__)
    add_size(parser, "--clients", 64)
    add_size(parser, "--credits", 100, FREE_CREDITS)
    add_size(parser, "--rounds", 5)
    add_size(parser, "--seed", 1, 0)
    options = parser.parse_args()
    with running(options.programs) as tracker:
        races, met = Races(tracker, options.clients, options.credits, options.seed), Counter[str]()
        with races.connector:
            for number in range(options.rounds):
                met["kills of the owner"] += races.run(lambda org: tracker.owner_of(org).kill)
                tracker.start()
                met["kills of the gateway"] += races.run(lambda _: tracker.gateway.kill)
                tracker.start()
                if number < SPLITS_MAX:
                    met["splits"] += races.split()
            races.check_copy()
        print(f"{races.count} races of {options.clients} clients each ended with {options.credits} issues, numbered without gaps")
        print(f"faults while credits were left: {dict(met)}; {races.repeated} commands were repeated; the connector has each event once")
        if not all(met.values()):
            missed_target("a kind of fault has met no race, which proves nothing; use more --credits or --rounds")


if __name__ == "__main__":
    main()
