#!/usr/bin/env python3
"""Checks decisions that query their family, with the kinds of practice.js on three nodes. Passes if all of these hold:

  limits   While one tenant's commands reach and pass each limit, every request of another tenant in its shard succeeds at once.
  weeks    One command books 52 weeks, or none of them if one is taken.
  races    Of the requests that race for one slot or one address, exactly one wins, through failovers, splits and migrations.
  job      A job shifts every visit of a tenant once, although its owner is killed again and again.
"""

import argparse
import itertools
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import split
from harness import WAIT_SECONDS_MAX, Cluster, Node, Shape, ask, shown_id, until
from harness.speed import is_judged, time_limit
from scenarios.deployments.tally import SETTINGS, running_passes, upload
from scenarios.families.tracker import add_size, parser_of

SOURCE = Path(__file__).with_name("practice.js").read_text()
PATIENT, VISIT = "practice.patient", "practice.patient.visit"
HOUR = 3_600_000
WEEK = 7 * 24 * HOUR
VISITS_PER_PATIENT = 100
# Commands with their counts, and the status of each. An import also involves two ancestors, and a fetch of 0 wants all 1,024 visits.
GREEDY = [("import", 254, 200), ("import", 255, 413), ("fetch", 1000, 200), ("fetch", 0, 413)]
GREEDY += [("scan", 15, 200), ("scan", 17, 413), ("peek", 512, 200), ("peek", 513, 413)]
SHARDS_MAX = 4
DEADLINE = {"prefer": f"wait={time_limit(5, on_busy_machine=30)}"}


class Practices(Cluster):
    """It begins with one shard, which all tenants share."""

    def __init__(self, programs: str) -> None:
        settings = SETTINGS if is_judged() else SETTINGS | {"BERTH_SCRIPTS__TIME_MAX": "5s"}
        super().__init__(Shape(programs, shards=1, node_settings=settings))
        self.state_version, self.shard_count = 0, 1

    def deploy(self) -> None:
        upload(self, {"practice.js": SOURCE, "release.js": f"export const stateVersion = {self.state_version};"})

    def found(self, name: str, visits: int) -> None:
        """Founds a practice with the patient `ann`. Others have one visit an hour in the room `old`."""
        self.command("practice", name, "found", {})
        self.command(PATIENT, f"{name}/ann", "register", {"email": "ann"})

        def fill(first: int) -> None:
            body = {"room": "old", "start": first * HOUR, "count": min(VISITS_PER_PATIENT, visits - first)}
            self.command(PATIENT, f"{name}/{first}", "import", body)

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(fill, range(0, visits, VISITS_PER_PATIENT)))

    def owner_of(self, name: str) -> Node:
        def running_owner() -> Node | None:
            owner = self.view(f"/v1/cluster/explain/practice/{name}")["owner"]
            return self.by_id()[shown_id(owner)] if owner else None

        return until(f"{name} has an owner", running_owner)

    def fail_over(self, name: str) -> None:
        self.owner_of(name).kill()
        self.state("practice", name)
        self.start()

    def double(self) -> None:
        self.shard_count *= 2
        split(self, self.shard_count)

    def migrate(self) -> None:
        self.state_version += 1
        self.deploy()
        until("the migration has ended", lambda: running_passes(self) == [])


def check_limits(cluster: Practices, options: argparse.Namespace) -> None:
    cluster.found("modest", 0)
    cluster.found("greedy", 1024 - 254)
    # Later imports replace these visits.
    cluster.command(PATIENT, "greedy/ann", "import", {"room": "r", "start": 0, "count": 254})
    is_over, numbers = threading.Event(), itertools.count()
    seconds: list[float] = []

    def press(command: str, count: int, expected: int) -> None:
        for _ in range(options.presses):
            status, answer = cluster.call("POST", f"/v1/entities/{PATIENT}/greedy/ann/{command}", {"room": "r", "start": 0, "count": count})
            assert status == expected, f"{command} of {count} is answered with {answer}"

    def book() -> None:
        while not is_over.wait(0.01):
            number, began = next(numbers), time.monotonic()
            body = {"room": "r", "start": number * HOUR}
            answer = ask(cluster.address, "POST", f"/v1/entities/{VISIT}/modest/ann/{number}/book", body, DEADLINE)
            assert answer.status == 200, f"the other tenant's booking is answered with {answer.status} {answer.body!r}"
            seconds.append(time.monotonic() - began)

    with ThreadPoolExecutor(len(GREEDY) + 2) as pool:
        bookings = [pool.submit(book) for _ in range(2)]
        try:
            list(pool.map(lambda each: press(*each), GREEDY))
        finally:
            is_over.set()
    for booking in bookings:
        booking.result()
    assert seconds, "no booking has met the other tenant's commands"
    print(f"limits: beside {options.presses * len(GREEDY)} such commands, {len(seconds)} bookings succeeded within {max(seconds):.2f} s")


def check_weeks(cluster: Practices, _: argparse.Namespace) -> None:
    cluster.found("weekly", 0)
    cluster.command(PATIENT, "weekly/bob", "book-weekly", {"room": "r", "start": 51 * WEEK, "count": 52})
    status, answer = cluster.call("POST", f"/v1/entities/{PATIENT}/weekly/eve/book-weekly", {"room": "r", "start": 0, "count": 52})
    assert (status, answer.get("reason")) == (422, "taken"), f"a series whose last week is taken is answered with {answer}"
    starts = {each["id"]: each["state"]["start"] for each in cluster.entities(VISIT, "weekly/")}
    assert starts == {f"weekly/bob/{week}": (51 + week) * WEEK for week in range(52)}, f"the visits are {starts}"
    print("weeks: one command booked 52, and another booked none because its last was taken")


class Races:
    """Races with even numbers are for a slot, and the others for an address."""

    def __init__(self, cluster: Practices, racers: int, seed: int) -> None:
        self.cluster, self.racers, self.draw = cluster, racers, random.Random(seed)
        self.winners: list[str] = []

    def compete(self, race: int, name: str, start: threading.Barrier) -> str | None:
        """Returns the id of the request's entity if it has won."""
        kind, entity, command = (PATIENT, f"racing/{name}", "register") if race % 2 else (VISIT, f"racing/ann/{name}", "book")
        start.wait()
        status, answer = self.cluster.call(
            "POST", f"/v1/entities/{kind}/{entity}/{command}", {"email": f"race-{race}", "room": "race", "start": race * HOUR}
        )
        assert status == 200 or answer.get("reason") == "taken", f"{command} of {entity} is answered with {answer}"
        return entity if status == 200 else None

    def run(self, at_start: Callable[[], None] | None = None) -> None:
        """Runs one race. Two further requests want what earlier races have given away, which a migration may not have reached."""
        race = len(self.winners)
        wanted = [race] * self.racers + self.draw.sample(range(race), min(race, 2))
        start = threading.Barrier(len(wanted), at_start)
        with ThreadPoolExecutor(len(wanted)) as pool:
            results = list(pool.map(lambda number: self.compete(wanted[number], f"race-{race}-{number}", start), range(len(wanted))))
        winners = [entity for entity in results if entity]
        assert len(winners) == 1 and not any(results[self.racers :]), f"race {race} has the winners {winners}"
        self.winners += winners

    def run_through(self, fault: Callable[[], object]) -> int:
        """Begins a fault with a race, and runs races until it is over. Returns their number."""
        before, has_begun, is_over = len(self.winners), threading.Event(), threading.Event()

        def race() -> None:
            self.run(has_begun.set)
            while not is_over.is_set():
                self.run()

        # The fault stays on this thread, because a process ends with the thread that has started it.
        with ThreadPoolExecutor(1) as pool:
            racing = pool.submit(race)
            try:
                has_begun.wait(WAIT_SECONDS_MAX)
                fault()
            finally:
                is_over.set()
        racing.result()
        return len(self.winners) - before

    def stored(self) -> Iterator[str]:
        yield from (each["id"] for each in self.cluster.entities(PATIENT, "racing/race-"))
        yield from (each["id"] for each in self.cluster.entities(VISIT, "racing/ann/"))


def check_races(cluster: Practices, options: argparse.Namespace) -> None:
    cluster.found("racing", 2 * VISITS_PER_PATIENT)
    races, met = Races(cluster, options.racers, options.seed), Counter[str]()
    for _ in range(options.rounds):
        met["failovers"] += races.run_through(lambda: cluster.fail_over("racing"))
        met["migrations"] += races.run_through(cluster.migrate)
        if cluster.shard_count < SHARDS_MAX:
            met["splits"] += races.run_through(cluster.double)
    assert sorted(races.stored()) == sorted(races.winners), "the stored entities are not the winners"
    print(f"races: each of {len(races.winners)} races of {options.racers} requests had one winner; races during {dict(met)}")


def check_job(cluster: Practices, options: argparse.Namespace) -> None:
    cluster.found("shifting", options.visits)
    # A visit then overlaps the next one, unless that has moved first.
    by, kills = 3 * HOUR // 4, 0

    def job_after(shifted: int) -> Any:
        """Waits until the job has come further than this, or is done."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while (job := cluster.state("practice.job", "shifting/1"))["shifted"] <= shifted and not job["isDone"]:
            assert time.monotonic() < deadline, f"the job stays at {job}"
            time.sleep(0.01)
        return job

    job = cluster.command("practice.job", "shifting/1", "step", {"by": by})["state"]
    while not job["isDone"]:
        if kills < options.kills and options.visits > job["shifted"] >= options.visits * kills / options.kills:
            cluster.owner_of("shifting").kill()
            cluster.start_all()
            kills += 1
        job = job_after(job["shifted"])
    cluster.start()
    visits = sorted((each["state"]["start"], each["state"]["shifts"]) for each in cluster.entities(VISIT, "shifting/"))
    assert visits == [(number * HOUR + by, 1) for number in range(options.visits)], f"shifts: {Counter(count for _, count in visits)}"
    assert job["shifted"] == options.visits, f"the job has counted {job['shifted']} visits"
    assert kills, "the job has met no kill, which proves nothing; use more --visits"
    print(f"job: {options.visits} visits were shifted once each, through {kills} kills")


# The first needs all tenants in one shard. Migrations come before the job's many visits.
CHECKS = {"limits": check_limits, "weeks": check_weeks, "races": check_races, "job": check_job}


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("--only", choices=CHECKS, help="runs one check")
    add_size(parser, "--presses", 20)
    add_size(parser, "--racers", 64, 2)
    add_size(parser, "--rounds", 2)
    add_size(parser, "--visits", 10_000, VISITS_PER_PATIENT)
    add_size(parser, "--kills", 4)
    add_size(parser, "--seed", 1, 0)
    options = parser.parse_args()
    with Practices(options.programs) as cluster:
        cluster.deploy()
        for name in [options.only] if options.only else CHECKS:
            CHECKS[name](cluster, options)


if __name__ == "__main__":
    main()
