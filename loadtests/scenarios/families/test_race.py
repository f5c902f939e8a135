"""Checks that clients which race for the credits of the example tracker get exactly one issue for each.

Each race has an organization of its own. Faults take turns in the middle of the races: its owner is killed, the gateway is killed, and
the shards double. Clients retry, and also repeat commands whose outcome they know. A connector copies the feed to SQLite, and is killed
in every race.

Passes if each organization ends with exactly the acknowledged issues, numbered without gaps, and the connector has each event once.
Each sort of fault must strike while credits are left, and is repeated in longer races until it does.
"""

import contextlib
import random
import secrets
import sqlite3
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import WAIT_SECONDS_MAX, Process, until
from harness.faults import FaultMissed, repeat_until_met
from scenarios.families.tracker import PROJECT, Tracker, start_tracker

# Clients pause for up to this long, so that a race outlasts the start of its fault.
PAUSE_SECONDS = 0.3
FAULTS = ["kill of the owner", "kill of the gateway", "split"]
SPLITS_MAX = 2
COPIED = {"org.billing": "spent", "org.project": "numbered", "org.issue": "opened"}
FLOW = """url = ["{url}"]
[flows.events]
from = [{{ feed = "org.billing" }}, {{ feed = "org.project" }}, {{ feed = "org.issue" }}]
to = {{ sqlite = "{database}", sql = "insert into events values ($1 ->> 'kind', $1 ->> 'id', $1 ->> 'version', $1 ->> 'type')" }}
"""


class Races:
    def __init__(self, tracker: Tracker, seed: int, full: bool) -> None:
        self.tracker, self.draw = tracker, random.Random(seed)
        self.clients, self.credits, self.turns = (64, 100, 5) if full else (4, 30, 3)
        self.count, self.spent, self.repeated = 0, 0, 0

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

    def found(self) -> str:
        self.count += 1
        org = f"race-{self.count}"
        self.tracker.found(org, self.credits)
        return org

    def run(self, org: str, fault: Callable[[], bool]) -> bool:
        """Runs one race. `fault` returns whether it has struck. Returns whether it did so while credits were left."""
        mark, is_marked = self.draw.randint(1, self.credits // 3), threading.Event()
        won: list[str] = []

        with ThreadPoolExecutor(self.clients) as pool:
            draws = [random.Random(self.draw.random()) for _ in range(self.clients)]
            clients = [pool.submit(self.compete, org, won, draw, mark, is_marked) for draw in draws]
            until("the race is under way", lambda: is_marked.wait(0.5) or all(client.done() for client in clients))
            is_met = fault() and len(won) < self.credits
            self.connector.kill()
            time.sleep(self.draw.uniform(0, 1.5))
            self.tracker.start_all()
            self.connector.start()
        for client in clients:
            client.result()

        issues = self.tracker.assert_adds_up(org, self.credits)
        assert len(issues) == self.credits and sorted(won) == sorted(issue["id"] for issue in issues), f"{org} has other issues"
        self.spent += self.credits
        return is_met

    def kill(self, victim: Process) -> None:
        victim.kill()

    def run_with_kill(self, of_owner: bool) -> bool:
        org = self.found()
        victim = self.tracker.owner_of(org) if of_owner else self.tracker.gateway

        def strike() -> bool:
            self.kill(victim)
            return not victim.is_running()

        is_met = self.run(org, strike)
        self.tracker.start()
        return is_met

    def run_with_split(self) -> bool:
        """Runs races until the shards have doubled."""
        before = wanted = self.tracker.count_shards()

        def strike() -> bool:
            nonlocal wanted
            wanted = self.tracker.begin_split()
            return wanted > before

        is_met = self.run(self.found(), strike)

        # Races must stay outside `until`, which would take a wrong result for a reason to try again.
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while until("the shards are listed", self.tracker.count_shards) != wanted:
            assert time.monotonic() < deadline, "the shards have not doubled"
            self.run(self.found(), lambda: False)
        return is_met

    def run_round(self, faults: list[str]) -> Iterator[str]:
        for turn in range(self.turns):
            for fault in faults:
                if fault == "split":
                    is_met = turn < SPLITS_MAX and self.run_with_split()
                else:
                    is_met = self.run_with_kill(of_owner=fault == "kill of the owner")
                if is_met:
                    yield fault

        # A longer race is harder to miss.
        self.turns, self.credits = 1, 2 * self.credits

    def check_copy(self) -> None:
        def rows() -> list[tuple[str, str, int, str]]:
            with contextlib.closing(sqlite3.connect(self.database)) as database:
                return [row for row in database.execute("select * from events") if COPIED[row[0]] == row[3]]

        until("the connector has all events", lambda: len(set(rows())) >= len(COPIED) * self.spent)
        assert len(rows()) == len(set(rows())), "the connector has an event twice"
        assert Counter(row[0] for row in rows()) == dict.fromkeys(COPIED, self.spent)


def check_races(start_cluster, seed, full, seconds=WAIT_SECONDS_MAX):
    races = Races(start_tracker(start_cluster), seed, full)
    with races.connector:
        repeat_until_met(FAULTS, races.run_round, seconds)
        races.check_copy()
    print(f"{races.count} races of {races.clients} clients opened {races.spent} issues; {races.repeated} commands were repeated")


def test_each_credit_buys_one_issue(start_cluster, seed, full):
    check_races(start_cluster, seed, full)


@pytest.mark.proof
def test_races_without_faults_fail(start_cluster, seed, monkeypatch):
    monkeypatch.setattr(Races, "kill", lambda *_: None)
    monkeypatch.setattr(Tracker, "begin_split", Tracker.count_shards)

    with pytest.raises(FaultMissed) as missed:
        check_races(start_cluster, seed, full=False, seconds=1)
    print(missed.value)
    assert missed.value.unmet == FAULTS
