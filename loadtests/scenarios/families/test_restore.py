"""Checks that a restore of the example tracker to any time keeps each command whole.

Clients open issues in two organizations, while the shards double. Each such command writes three entities. The archive is then restored
to the time of each event of some of these commands, and to the microsecond before it.

Passes if each restored organization has as many issues as spent credits, numbered without gaps, and exactly the commands up to that time.
"""

import random
from datetime import datetime, timedelta
from typing import Any

from harness import until
from scenarios.families.tracker import Reader, Tracker, in_parallel, moment, start_tracker

ORGS = ("acme", "globex")
MICROSECOND = timedelta(microseconds=1)


def groups_of(events: list[Any], org: str) -> list[list[datetime]]:
    """The times of the three events of each command that has opened an issue, in the order of the commands."""
    own = [event for event in events if event["id"].startswith(f"{org}/")]
    times = [sorted(moment(event["time"]) for event in own if event["type"] == name) for name in ("spent", "numbered", "opened")]
    return [list(group) for group in zip(*times, strict=True)]


def check(restored: Tracker, at: datetime, groups: dict[str, list[list[datetime]]], credits: int) -> None:
    for org in ORGS:
        count = len(restored.assert_adds_up(org, credits))
        least, most = (sum(end(group) <= at for group in groups[org]) for end in (max, min))
        assert least <= count <= most, f"at {at}, {org} has {count} issues, and should have {least} to {most}"
        assert len(groups_of(Reader().catch_up(restored), org)) == count, f"at {at}, the feed of {org} has other events"
        if count < credits:
            restored.open_issue(org, "After the restore")
            assert len(restored.assert_adds_up(org, credits)) == count + 1


def test_restores_keep_each_command_whole(start_cluster, seed, full):
    issues, commands = (500, 8) if full else (30, 1)
    tracker = start_tracker(start_cluster, has_archive=True)
    for org in ORGS:
        tracker.found(org, issues)

    orgs = ORGS * issues
    in_parallel(lambda org: tracker.open_issue(org, "Before the split"), orgs[: issues])
    shards = tracker.begin_split()
    in_parallel(lambda org: tracker.open_issue(org, "During the split"), orgs[issues :])
    until("the shards have doubled", lambda: tracker.count_shards() == shards)

    events = Reader().catch_up(tracker)
    tracker.await_archive()
    tracker.kill_all()

    groups = {org: groups_of(events, org) for org in ORGS}
    every = [group for org in ORGS for group in groups[org]]
    chosen = random.Random(seed).sample(every, min(commands, len(every)))
    times = sorted({time - back for group in chosen for time in group for back in (MICROSECOND, timedelta())})
    for at in times:
        with tracker.restored(at.isoformat(timespec="microseconds")) as restored:
            check(restored, at, groups, issues)

    inside = sum(any(min(group) <= at < max(group) for group in every) for at in times)
    shared = sum(len(set(group)) == 1 for group in every)
    print(f"{len(times)} restores had as many issues as spent credits; {inside} were to a time between the events of a command")
    print(f"in {shared} of {len(every)} commands, all events have the same time")
