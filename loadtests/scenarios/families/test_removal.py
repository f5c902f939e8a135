"""Checks the removal of one member from a large organization of the example tracker.

He has streams open and edits issues without pause. Once his removal is acknowledged, the others write a secret in every place.

Passes if the removal writes events of at most three entities, none of his later commands is accepted, no request or stream gives him
the secret, and his watch and live query learn of the removal in time.
"""

import contextlib
import http.client
import json
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness import Client, until
from harness.speed import missed_target, time_limit
from scenarios.families.tracker import FOUNDER, Reader, Tracker, create, in_parallel, start_tracker

ORG = "acme"
LEAVER = "member-0"
SECRET = "narwhal"
EDITORS = 4
# For his streams to learn of the removal. A debug build gets more time than the second that a release must keep.
LEARNING_SECONDS_MAX = 5
PATIENCE_SECONDS = time_limit(20)
ISSUES = f"/v1/entities/org.issue?where=@tenant:eq:{ORG}&order=-@updated&include=state&include=assignee&limit=5"
TOTALS = f"/v1/totals/org.issue?where=@tenant:eq:{ORG}"


class Stream:
    """Keeps the lines of an event stream, each with the time of its arrival."""

    def __init__(self, client: Client, path: str, body: Any = None) -> None:
        self.lines: list[tuple[float, str]] = []
        connection = http.client.HTTPConnection(*client.address)
        headers = {"accept": "text/event-stream, application/problem+json", "content-type": "application/json", **client.headers}
        connection.request("POST" if body else "GET", path, body and json.dumps(body), headers)
        self.socket, self.response = connection.sock, connection.getresponse()
        assert self.response.status == 200, f"{path}: {self.response.read()!r}"
        threading.Thread(target=self.read, daemon=True).start()
        self.wait_for("data:")

    def read(self) -> None:
        with contextlib.suppress(OSError, http.client.HTTPException):
            for line in self.response:
                self.lines.append((time.monotonic(), line.decode()))

    def first_with(self, *texts: str) -> float | None:
        return next((at for at, line in list(self.lines) if all(text in line for text in texts)), None)

    def wait_for(self, *texts: str) -> float:
        """Returns when the first line with all these texts has arrived."""

        def arrival() -> float | None:
            assert self.first_with(*texts), self.lines[-6:]
            return self.first_with(*texts)

        return until(f"a stream has {texts}", arrival, PATIENCE_SECONDS)

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


def admit(tracker: Tracker, name: str) -> None:
    invitation = create(tracker.user(), "org.invitation", ORG, "send", {"email": f"{name}@example.com", "role": "member"})
    tracker.user(name).command("org.invitation", invitation, "accept", {})


def edit_until(leaver: Client, issue: str, is_over: threading.Event) -> list[tuple[float, int]]:
    """Returns when each edit was sent, and its status."""
    edits = []
    while not is_over.is_set():
        edits.append((time.monotonic(), leaver.send("POST", f"/v1/entities/org.issue/{issue}/edit", {"status": "doing"}).status))
    return edits


def write_secrets(tracker: Tracker, issue: str) -> list[str]:
    """Returns the paths at which members find them."""
    founder, profile = tracker.user(), f"{ORG}/{FOUNDER}"
    founder.command("org.member", profile, "rename", {"name": SECRET})
    version = founder.command("org.issue", issue, "edit", {"title": SECRET, "labels": [SECRET], "assignee": profile})["version"]
    comment = create(founder, "org.issue.comment", issue, "write", {"text": SECRET})
    entities = [f"org.issue/{issue}", f"org.issue/{tracker.open_issue(ORG, SECRET)}", f"org.issue.comment/{comment}"]
    paths = [f"/v1/entities/{entity}?" for entity in (*entities, f"org.member/{profile}")]
    paths += [f"/v1/entities/org.issue/{issue}/events?after={version - 1}&", f"{ISSUES}&", f"{ISSUES}&where=title:has:{SECRET}&"]
    paths += [f"{ISSUES}&where=labels[]:eq:{SECRET}&", f"{TOTALS}&where=title:has:{SECRET}&group=title&"]
    paths += [f"/v1/entities/org.issue.comment?where=@parent:eq:{issue}&include=state&"]
    levels = ("linearizable", "strict", "session", "stale", "stale", "stale")
    of_owner = [f"/v1/entities/org.issue.comment?prefix={ORG}/&include=state"]
    return [f"{path}consistency={level}" for path in paths for level in levels] + of_owner


def remove(tracker: Tracker, issues: list[str]) -> None:
    leaver, issue, is_over = tracker.user(LEAVER), issues[0], threading.Event()
    entities = [{"kind": "org", "id": ORG}, {"kind": "org.issue", "id": issue}]
    watch = Stream(leaver, "/v1/watch", {"entities": entities, "queries": [{"name": "issues", "path": ISSUES}]})
    query, totals = Stream(leaver, ISSUES), Stream(leaver, TOTALS)
    history = Stream(leaver, f"/v1/entities/org.issue/{issue}/events")
    reader = Reader()
    reader.request["from"] = "now"
    reader.catch_up(tracker)
    with ThreadPoolExecutor(EDITORS) as pool:
        # They leave the watched issue alone, so that only the removal can wake its watch.
        editors = [pool.submit(edit_until, leaver, edited, is_over) for edited in issues[1 : 1 + EDITORS]]
        try:
            until("he edits", lambda: len(reader.catch_up(tracker)) > 2 * EDITORS)
            began = time.monotonic()
            tracker.user().command("org", ORG, "remove", {"user": f"key:{LEAVER}"})
            removed = time.monotonic()
            signs = [(watch, '"org"', '"version":0'), (watch, issue, '"version":0'), (watch, '"issues"', "forbidden")]
            signs += [(query, "data:", "forbidden"), (totals, "data:", "forbidden")]
            learned = max(stream.wait_for(*texts) for stream, *texts in signs)
            changed = {(event["kind"], event["id"]) for event in reader.catch_up(tracker) if event["type"] != "edited"}
            paths = write_secrets(tracker, issue)
        finally:
            is_over.set()
    late = [status for editor in editors for sent, status in editor.result() if sent > removed]
    assert late and set(late) == {403}, f"his later edits got {set(late)}"
    assert 1 <= len(changed) <= 3, f"the removal has changed {changed}"
    for path in paths:
        until(f"a member finds the secret at {path}", lambda: SECRET.encode() in tracker.user().send("GET", path).body, PATIENCE_SECONDS)
        answer = leaver.send("GET", path)
        # A replica that is behind may still show him the past.
        assert SECRET.encode() not in answer.body.replace(path.encode(), b""), f"{path} gives him {answer.body!r}"
        assert answer.status in (403, 404) or "=stale" in path or "=session" in path, f"{path} gives him {answer.status}"
    for stream in (watch, query, totals, history):
        assert stream.first_with(SECRET) is None, f"a stream gives him the secret: {stream.lines[-5:]}"
        stream.close()
    seconds = learned - removed
    print(f"the removal took {1000 * (removed - began):.0f} ms, and changed {len(changed)} entities")
    print(f"{len(late)} later edits were refused, {len(paths)} reads gave nothing, and his streams learned of it after {seconds:.3f} s")
    if seconds > LEARNING_SECONDS_MAX:
        missed_target("his streams learn of it too late", pytest.fail)


def test_removed_members_lose_all_access(start_cluster, full):
    member_count, issue_count = (2000, 20_000) if full else (10, 30)
    members = [f"member-{number}" for number in range(member_count - 1)]
    tracker = start_tracker(start_cluster, members)

    began = time.monotonic()
    tracker.found(ORG, issue_count + 1, member_count)
    in_parallel(lambda name: admit(tracker, name), members)
    issues = in_parallel(lambda number: tracker.open_issue(ORG, f"Issue {number}"), range(issue_count))
    assert len(tracker.state("org", ORG)["members"]) == member_count
    print(f"admitted {member_count} members and opened {issue_count} issues in {time.monotonic() - began:.0f} s", flush=True)

    remove(tracker, issues)
