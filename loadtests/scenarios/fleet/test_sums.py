"""Checks the sums of the example fleet against SQLite's, after duplicates, late readings, a kill, a split and a restore.

Chargers report with their own keys and sequence numbers throughout each fault, and each holds one reading back until it is over.
The restore loses the last readings, which the chargers then send again.

Passes if count, sum, least, greatest and last value are equal for every minute and hour, of the fleet, each site and each charger.
"""

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from harness import until
from scenarios.fleet.audit import Reading, assert_sums
from scenarios.fleet.chargers import Charger
from scenarios.fleet.cluster import EXAMPLE, Fleet
from scenarios.fleet.pager import Pager

SITES = ("harbour", "airport", "station")
# Longer than owners keep sums only in memory, so that the faults meet both saved and unsaved ones.
SAVED_SECONDS = 32
PAUSE_SECONDS = 3


def each(chargers: list[Charger], work: Callable[[Charger], object]) -> None:
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(work, chargers))


def acknowledged(chargers: list[Charger]) -> list[Reading]:
    return [reading for charger in chargers for reading in list(charger.acknowledged.values())]


def check(fleet: Fleet, readings: list[Reading], when: str) -> None:
    periods = assert_sums(fleet.user("office"), fleet.user("manager"), readings)
    print(f"{when}: {len(readings)} readings give the same sums in {periods} periods")


@contextmanager
def reporting(fleet: Fleet, chargers: list[Charger]) -> Iterator[None]:
    """The chargers report from before the block until after it."""
    has_ended = threading.Event()

    def report(charger: Charger) -> None:
        while not has_ended.is_set():
            if not charger.has_room():
                charger.release(fleet)
            charger.send_burst(fleet)
            has_ended.wait(charger.random.uniform(0, PAUSE_SECONDS))
        charger.release(fleet)

    each(chargers, lambda charger: charger.hold(fleet))
    with ThreadPoolExecutor(len(chargers)) as pool:
        running = [pool.submit(report, charger) for charger in chargers]
        try:
            await_readings(chargers)
            yield
            await_readings(chargers)
        finally:
            has_ended.set()
            for future in running:
                future.result()


def await_readings(chargers: list[Charger]) -> None:
    """Waits until each charger has a further reading acknowledged."""
    before = [len(charger.acknowledged) for charger in chargers]
    until("all chargers report", lambda: all(len(charger.acknowledged) > count for charger, count in zip(chargers, before, strict=True)))


def assert_alerts_alternate(pager: Pager, chargers: list[Charger]) -> None:
    assert any(alert["alert"] == "normal" for alert in list(pager.alerts.values())), "no all-clear has arrived"
    for charger, pair in itertools.product(chargers, [("overloaded", "normal"), ("offline", "online")]):
        alerts = [alert for alert in pager.alerts_of(charger.name) if alert in pair]
        assert alerts == list(itertools.islice(itertools.cycle(pair), len(alerts))), f"{charger.name} has sent {alerts}"


def test_sums_outlast_all_faults(start_cluster, tmp_path, seed, full):
    names = [f"charger-{number}" for number in range(60 if full else 9)]
    chargers = [Charger(name, place, len(names), seed) for place, name in enumerate(names)]
    archive = str(tmp_path / "archive")

    with Pager() as pager:
        fleet = start_cluster(Fleet, names, pager.url, node_settings={"BERTH_ARCHIVE__URL": archive, "BERTH_ARCHIVE__INTERVAL": "1s"})
        fleet.deploy_folder(EXAMPLE / "kinds")
        fleet.await_first_snapshots()
        each(chargers, lambda charger: charger.install(fleet.user("office"), SITES[charger.place % len(SITES)]))

        with reporting(fleet, chargers):
            time.sleep(SAVED_SECONDS)
        check(fleet, acknowledged(chargers), "after duplicates and late readings")
        with pytest.raises(AssertionError, match="differ"):
            check(fleet, acknowledged(chargers)[1:], "with one reading less")

        chargers[0].install(fleet.user("office"), SITES[-1])
        with reporting(fleet, chargers):
            fleet.owner_of(names[0]).kill()
        check(fleet, acknowledged(chargers), "after a kill")
        fleet.start()

        with reporting(fleet, chargers):
            shards = fleet.begin_split()
            until("the shards have doubled", lambda: fleet.count_shards() == shards and fleet.is_settled())
        check(fleet, acknowledged(chargers), "after a split")
        assert_alerts_alternate(pager, chargers)

        each(chargers, lambda charger: charger.hold(fleet))
        kept = acknowledged(chargers)
        restore_to = datetime.now(UTC).isoformat(timespec="microseconds")
        each(chargers, lambda charger: charger.send_burst(fleet))
        fleet.await_archive()
        fleet.kill_all()

        settings = {"BERTH_ARCHIVE__RESTORE_FROM": archive, "BERTH_ARCHIVE__RESTORE": restore_to, "BERTH_ARCHIVE__COPY": "true"}
        restored = start_cluster(Fleet, names, pager.url, nodes=1, node_settings=settings)
        check(restored, kept, "after a restore")

        # These numbers include the held reading, the lost ones, and some that the cluster still has.
        each(chargers, lambda charger: [charger.send(restored, number) for number in list(charger.measured)[-20:]])
        check(restored, acknowledged(chargers), "after the lost readings were sent again")

    seen = sum((charger.seen for charger in chargers), Counter[str]())
    assert seen["duplicates"] and seen["overtaken readings"], seen
    print(dict(seen))
