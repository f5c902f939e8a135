"""Checks that an erased organization of the example tracker takes all its children along.

Three organizations are erased. Right after the first, its owner is killed. With the second, the shards double. After the third, the whole
cluster is lost, and is restored: to its end, and to a time before all three erasures. If the kill or the split misses its
erasure, it is repeated with a further organization.

Passes if no child can be read from the erasure on, the feed has one erasure per child, no restore has any of their data, and a fourth
organization keeps all of its own.
"""

import json
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime

from harness import until
from harness.faults import repeat_until_met
from scenarios.families.tracker import FAMILY, Reader, Tracker, create, in_parallel, moment, start_tracker

ERASED = ("failover", "split", "restore")
# Its id begins like that of an erased one.
KEPT = "split-not"
SECRET = "narwhal"
# Children that are read while the erasure goes on. They are the last that it reaches.
SAMPLE = 20
SWEEP_SECONDS_MAX = 600

Key = tuple[str, str]


def fill(tracker: Tracker, org: str, count: int) -> None:
    text = "kept" if org == KEPT else SECRET
    tracker.found(org, count)
    create(tracker.user(), "org.invitation", org, "send", {"email": f"{text}@example.com", "role": "member"})
    issues = in_parallel(lambda _: tracker.open_issue(org, text), range(count))
    in_parallel(lambda issue: create(tracker.user(), "org.issue.comment", issue, "write", {"text": text}), issues)
    if org != KEPT:
        # A deleted child still has its history.
        tracker.delete("org.issue", issues[0])


def keys_of(reader: Reader, org: str) -> list[Key]:
    return sorted({(event["kind"], event["id"]) for event in reader.events if event["id"].split("/")[0] == org})


def erasures(reader: Reader, org: str) -> Counter[Key]:
    erased = (event for event in reader.events if event["type"] == "berth-deleted" and event["data"].get("erased"))
    return Counter((event["kind"], event["id"]) for event in erased if event["id"].split("/")[0] == org)


def assert_unreadable(tracker: Tracker, keys: list[Key]) -> None:
    def check(key: Key) -> None:
        path = "/v1/entities/{}/{}".format(*key)
        answers = [tracker.send("GET", path + rest) for rest in ("", "?version=1", "/events")]
        assert all(answer.status in (404, 410) for answer in answers[:2]), f"{path} is answered with {answers[:2]}"
        assert SECRET.encode() not in answers[2].body, f"the history of {path} has {answers[2].body!r}"

    in_parallel(check, keys)


def await_erasures(tracker: Tracker, reader: Reader, org: str, keys: list[Key]) -> None:
    def has_all() -> bool:
        reader.catch_up(tracker)
        missing = set(keys) - set(erasures(reader, org))
        assert not missing, f"{len(missing)} of {len(keys)} are missing, such as {min(missing)}"
        return True

    until(f"the feed has the erasures of {org}", has_all, SWEEP_SECONDS_MAX)


def assert_once(reader: Reader, org: str) -> None:
    repeated = [key for key, count in erasures(reader, org).items() if count > 1]
    events = [event for event in reader.events if (event["kind"], event["id"]) in repeated[:1]]
    assert not repeated, f"the feed has {len(repeated)} erasures of {org} twice, such as in {events}"


def assert_gone(tracker: Tracker, keys: dict[str, list[Key]], count: int) -> Reader:
    """Checks a restored cluster, and returns a new reader of its feed."""
    reader = Reader()
    for org in keys:
        assert_unreadable(tracker, keys[org][-SAMPLE:])
    for org in keys:
        await_erasures(tracker, reader, org, keys[org])
        assert_unreadable(tracker, keys[org])
    assert SECRET not in json.dumps(Reader().catch_up(tracker)), "the feed has erased data"
    assert {entity["id"].split("/")[0] for kind in FAMILY for entity in tracker.entities(kind)} == {KEPT}
    assert len(tracker.assert_adds_up(KEPT, count)) == len(list(tracker.entities("org.issue.comment"))) == count
    return reader


class Erasures:
    """Each organization is named for the fault that its erasure meets."""

    def __init__(self, tracker: Tracker, issues: int) -> None:
        self.tracker, self.issues, self.reader = tracker, issues, Reader()
        # The entities of the organizations that were erased.
        self.keys: dict[str, list[Key]] = {}

    def prepare(self, org: str) -> str:
        """Notes the entities of an organization. If that is erased already, a new one takes its place."""
        if org in self.keys:
            org = f"{org}-{len(self.keys)}"
            fill(self.tracker, org, self.issues)

        self.reader.catch_up(self.tracker)
        self.keys[org] = keys_of(self.reader, org)
        return org

    def finish(self, org: str) -> None:
        assert_unreadable(self.tracker, self.keys[org][-SAMPLE:])
        await_erasures(self.tracker, self.reader, org, self.keys[org])
        self.tracker.start()

    def with_failover(self, org: str) -> bool:
        """Returns whether children were left for the next owner to erase."""
        owner = self.tracker.owner_of(org)
        self.tracker.user().command("org", org, "close", {})
        owner.kill()
        killed = datetime.now(UTC)

        self.finish(org)
        return any(moment(event["time"]) > killed for event in self.reader.events if event["id"].startswith(f"{org}/"))

    def with_split(self, org: str) -> bool:
        """Returns whether the erasure began before the shards had doubled."""
        shards = self.tracker.begin_split()
        self.tracker.user().command("org", org, "close", {})
        is_met = self.tracker.count_shards() < shards

        self.finish(org)
        until("all shards are there", lambda: self.tracker.count_shards() == shards)
        return is_met

    def with_loss(self, org: str) -> None:
        self.tracker.user().command("org", org, "close", {})
        assert_unreadable(self.tracker, self.keys[org][-SAMPLE:])
        self.tracker.await_archive()
        self.reader.catch_up(self.tracker)
        self.tracker.kill_all()

    def run_round(self, faults: list[str]) -> Iterator[str]:
        for fault in faults:
            erase = self.with_failover if fault == "failover" else self.with_split
            if erase(self.prepare(fault)):
                yield fault


def test_erased_organizations_take_their_children(start_cluster, full):
    issues = 5000 if full else 30
    tracker = start_tracker(start_cluster, has_archive=True)
    for org in (*ERASED, KEPT):
        fill(tracker, org, issues)

    erased = Erasures(tracker, issues)
    before = max((event["time"] for event in erased.reader.catch_up(tracker)), key=moment)
    repeat_until_met(["failover", "split"], erased.run_round)
    erased.with_loss(erased.prepare("restore"))

    with tracker.restored("latest") as restored:
        new_reader = assert_gone(restored, erased.keys, issues)
        for org, keys in erased.keys.items():
            assert_once(new_reader, org)
            await_erasures(restored, erased.reader, org, keys)
            assert_once(erased.reader, org)
        assert restored.user().send("POST", f"/v1/entities/org/{ERASED[0]}/found", {"name": "Mine now"}).status == 403

    # There, each restored event of an erased entity may have become an erasure.
    with tracker.restored(before) as restored:
        assert_gone(restored, {org: erased.keys[org] for org in ERASED}, issues)
