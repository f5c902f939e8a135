"""A trial and a rehearsal name the same harmed entities, for every change of the scripts in this folder.

Kinds in Rust have no trial. A trial gives only a count and an example, so those are compared with the rehearsal's whole list.
"""

import json
import re
import subprocess
from collections import defaultdict
from pathlib import Path

import pytest

from harness import Client, Cluster, Shape, until
from harness.scripts import marked
from scenarios.changes.names import COURSES
from scenarios.changes.plan import CHANGES

HERE = Path(__file__).parent
RELEASES = sorted({release for course in COURSES.values() for release in course} - {"first"})
# For each sort of harm, the words of a trial and those of a rehearsal. The group `at` is the pointer, field or index.
WORDS = {
    "dropped": (r"value at (?P<at>\S+) appears nowhere in (?P<count>\d+) ", r"value at (?P<at>\S+) is dropped"),
    "unique": (r"unique field (?P<at>\S+) has a value in (?P<count>\d+) ", r'unique field "(?P<at>\S+)" would not be claimed'),
    "index": (r"index (?P<at>\S+) would omit (?P<count>\d+) ", r'index "(?P<at>\S+)" omits'),
    "timer": (r"(?P<at>)`due` makes (?P<count>\d+) ", r"(?P<at>)rings at once"),
    "expiry": (r"(?P<at>)`expiresAt` deletes (?P<count>\d+) ", r"(?P<at>)expires at once"),
    "failure": (r"(?P<at>)migration fails for (?P<count>\d+) ", r"(?P<at>)the script (throws|breaks)"),
}
SCORED = {(kind, "dropped", "/best"): {f"{kind}/scored"} for kind in ("script-kept", "script-trimmed")}
# The other changes harm nothing.
HARMED = {
    "unique": {("script.unique", "unique", "email"): {"script.unique/t/finished", "script.unique/t/both"}},
    "due": {("script.due", "timer", ""): {"script.due/t/finished", "script.due/t/both"}},
    "removal": {("script.removal", "dropped", "/legacy"): {"script.removal/t/recorded", "script.removal/t/both"}},
    "removed": SCORED,
    "retired": SCORED,
}
# As the manual says, only a rehearsal reports a value that a migration has converted in its place.
CONVERTED = {"decimal": {("script.decimal", "dropped", "/price")}}


def modules(change=None):
    changed = [change] if change in CHANGES else []
    release = change if change in RELEASES else "first"
    return {
        "kinds.js": (HERE / "kinds.js").read_text(),
        "names.js": (HERE / "names.js").read_text(),
        "release.js": f"export const changed = {json.dumps(changed)}, hasRetention = false, release = {json.dumps(release)};",
    }


def fill(cluster):
    cluster.command("script", "t", "open")
    for change in CHANGES:
        entry = {"token": 4711, "amount": 5, "peer": "t/both", "times": 1, "padding": ""} | ({"level": "high"} if change == "enum" else {})
        for name in ("recorded", "both"):
            cluster.command(f"script.{change}", f"t/{name}", "record", entry)
        for name in ("finished", "both"):
            cluster.command(f"script.{change}", f"t/{name}", "finish", {"email": f"{name}@example.com"})

    for kind in ("script-kept", "script-trimmed"):
        cluster.command(kind, "scored", "score", {"value": 7})
        cluster.command(kind, "spent", "spend", {"value": 8})
    cluster.command("script", "last", "open")


def rehearse(programs, place, change):
    folder = place / f"kinds-{change}"
    folder.mkdir(exist_ok=True)
    for name, source in modules(change).items():
        (folder / name).write_text(source)

    words = ["rehearse", "--kinds", folder, "--from", place / "archive", "--report", place / "report"]
    return subprocess.run([f"{programs}/berth", *words], capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    return tmp_path_factory.mktemp("judged")


@pytest.fixture(scope="module")
def admin(programs, place):
    settings = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s"}
    settings |= {"BERTH_ARCHIVE__URL": str(place / "archive"), "BERTH_ARCHIVE__INTERVAL": "1s"}
    with Cluster(Shape(programs, nodes=1, shards=1, node_settings=settings), place) as cluster:
        admin = Client(cluster.gateway.admin)
        until("the kinds are accepted", lambda: admin.call("PUT", "/v1/deployment", {"modules": marked(modules())})[0] == 200)
        until("the node has the kinds", lambda: cluster.view("/v1/deployment")["complete"])
        fill(cluster)
        until("all is archived", lambda: "script: 2 entities" in rehearse(programs, place, None).stdout)
        yield admin


@pytest.mark.parametrize("change", [*CHANGES, *RELEASES])
def test_trial_and_rehearsal_agree(programs, place, admin, change):
    ended = rehearse(programs, place, change)
    assert ended.returncode in (0, 1), ended.stderr
    rehearsed = defaultdict(set)
    for finding in map(json.loads, (place / "report").read_text().splitlines()):
        for harm, (_, words) in WORDS.items():
            if found := re.search(words, finding["text"]):
                rehearsed[finding["kind"], harm, found["at"]].add(f"{finding['kind']}/{finding['id']}")

    status, answer = admin.call("PUT", "/v1/deployment", {"modules": marked(modules(change)), "dryRun": True})
    assert status == 200, answer
    tried = {}
    for line in answer["changes"]:
        for harm, (words, _) in WORDS.items():
            if found := re.search(words, line["text"]):
                example = re.search(rf"{re.escape(line['kind'])}/[\w/]+", line["text"])[0]
                tried[line["kind"], harm, found["at"]] = int(found["count"]), example

    for converted in CONVERTED.get(change, ()):
        assert rehearsed.pop(converted)
    assert rehearsed == HARMED.get(change, {})
    assert tried.keys() == rehearsed.keys()
    for harm, (count, example) in tried.items():
        assert count == len(rehearsed[harm]) and example in rehearsed[harm], harm
