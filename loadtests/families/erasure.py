#!/usr/bin/env python3
"""Checks that an erased organization of the example tracker takes all its children along.

Three organizations are erased. Right after the first, its owner is killed. With the second, the shards double. After the third, the whole
cluster is lost, and is restored: to its end, and to a time before all three erasures.

Passes if no child can be read from the erasure on, the feed has one erasure per child, no restore has any of their data, and a fourth
organization keeps all of its own.
"""

import json
import sys
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from families.tracker import FAMILY, FREE_CREDITS, Reader, Tracker, add_size, create, in_parallel, parser_of, running
from harness import until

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
    for org in ERASED:
        assert_unreadable(tracker, keys[org][-SAMPLE:])
    for org in ERASED:
        await_erasures(tracker, reader, org, keys[org])
        assert_unreadable(tracker, keys[org])
    assert SECRET not in json.dumps(Reader().catch_up(tracker)), "the feed has erased data"
    assert {entity["id"].split("/")[0] for kind in FAMILY for entity in tracker.entities(kind)} == {KEPT}
    assert len(tracker.assert_adds_up(KEPT, count)) == len(list(tracker.entities("org.issue.comment"))) == count
    return reader


def main() -> None:
    parser = parser_of(__doc__)
    add_size(parser, "--issues", 5000, FREE_CREDITS)
    options = parser.parse_args()
    with running(options.programs, has_archive=True) as tracker:
        for org in (*ERASED, KEPT):
            fill(tracker, org, options.issues)
        reader = Reader()
        before = max(event["time"] for event in reader.catch_up(tracker))
        keys = {org: keys_of(reader, org) for org in ERASED}
        for org in ERASED:
            owner, shards = tracker.owner_of(org), tracker.begin_split() if org == "split" else tracker.count_shards()
            tracker.user().command("org", org, "close", {})
            if org == "failover":
                owner.kill()
            assert_unreadable(tracker, keys[org][-SAMPLE:])
            if org == "restore":
                tracker.await_archive()
            reader.catch_up(tracker)
            print(f"at the {org}, the feed had {len(erasures(reader, org))} of {len(keys[org])} erasures", flush=True)
            if org != "restore":
                await_erasures(tracker, reader, org, keys[org])
                tracker.start()
                until("all shards are there", lambda: tracker.count_shards() == shards)
        tracker.kill_all()
        with tracker.restored("latest") as restored:
            new_reader = assert_gone(restored, keys, options.issues)
            for org in ERASED:
                assert_once(new_reader, org)
                await_erasures(restored, reader, org, keys[org])
                assert_once(reader, org)
            assert restored.user().send("POST", f"/v1/entities/org/{ERASED[0]}/found", {"name": "Mine now"}).status == 403
        # There, each restored event of an erased entity may have become an erasure.
        with tracker.restored(before) as restored:
            assert_gone(restored, keys, options.issues)
        print(f"each of {sum(map(len, keys.values()))} entities has one erasure in the feed, and no restore has their data")


if __name__ == "__main__":
    main()
