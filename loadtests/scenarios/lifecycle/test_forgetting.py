"""`forgetAfter` on real programs. The chaos tests' shim moves the clock past the time for which tombstones stay."""

import hashlib
import json
import re
import sqlite3
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from chaos import shim
from harness import Client, Cluster, Process, Shape, ask, metric, until
from harness.scripts import marked

PERIOD = 60
SETTINGS = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s", "BERTH_FEED__KINDS": "*"}
SETTINGS |= {"BERTH_SHARD__KEY_LIFETIME": f"{PERIOD}s", "BERTH_FEED__KEEP": f"{PERIOD}s"}
SESSION = f'define("session", {{ forgetAfter: {PERIOD * 1000} }});'
DEFINE = """
import { allow, kind, t } from "berth";
const define = (name, rest) =>
  kind({
    name,
    state: t.object({ user: t.string(), until: t.integer() }),
    initial: { user: "", until: 0 },
    commands: { open: t.object({ user: t.string(), millis: t.optional(t.integer()) }), expire: t.object({}) },
    events: { opened: t.object({ user: t.string(), until: t.integer() }) },
    decide: {
      open: (_, { user, millis }, { now }) => ({ events: [{ type: "opened", data: { user, until: millis ? now + millis : 0 } }] }),
      expire: () => ({ delete: true }),
    },
    evolve: { opened: (_, opened) => opened },
    due: ({ until }) => (until ? { at: until, command: "expire" } : null),
    ...rest,
  });
"""
SENDER = """
kind({
  name: "sender",
  state: t.object({}),
  initial: {},
  commands: { post: t.object({ to: t.string(), ifExists: t.boolean() }) },
  events: { posted: t.object({}) },
  decide: {
    post: (_, { to, ifExists }, { now }) => ({
      events: [{ type: "posted", data: {} }],
      messages: [{ kind: "session", id: to, command: "open", body: { user: "late" }, at: now + 270_000, ifExists }],
    }),
  },
  evolve: { posted: (state) => state },
});
"""
FAMILY = """
const nothing = t.object({});
kind({
  name: "site",
  state: nothing,
  initial: {},
  commands: { admit: t.object({ id: t.string(), user: t.string(), at: t.optional(t.integer()) }) },
  events: { admitted: nothing },
  decide: {
    admit: (_, { id, user, at }, { run }) => {
      const message = { kind: "site.login", id, command: "open", body: { user } };
      if (!at) run(message);
      return { events: [{ type: "admitted", data: {} }], messages: at ? [{ ...message, at }] : [] };
    },
  },
  evolve: { admitted: (state) => state },
});
define("site.login", {
  forgetAfter: "1m",
  access: [allow.run(["open"], "new"), allow.read({ in: "user" })],
  shownState: ["user"],
  shownPast: true,
  indexes: [{ on: ["@tenant", "user"] }],
});
"""
LINK = """
define("link", {
  due: undefined,
  expiresAt: ({ until }) => until || null,
  forgetAfter: "1d",
  access: [allow.read("anyone")],
  shownState: ["user"],
  shownEvents: ["opened"],
  decide: {
    open: (_, { user, millis }, { id, now }) => ({
      events: [{ type: "opened", data: { user, until: millis ? now + millis : 0 } }],
      messages: millis ? [{ kind: "link", id, command: "open", body: { user }, at: now + 2 * millis }] : [],
    }),
    expire: () => ({ delete: true }),
  },
});
define("note", { forgetAfter: "1m", access: [allow.read("anyone")], shownState: ["user"], shownEvents: ["opened"] });
"""
BADGE = """
const serials = t.object({ wanted: t.nullable(t.string()), serial: t.nullable(t.string()) });
const set = (wanted, serial) => ({ events: [{ type: "set", data: { wanted, serial } }] });
kind({
  name: "badge",
  state: serials,
  initial: { wanted: null, serial: null },
  commands: { open: t.object({ user: t.string() }), claimed: t.object({ outcome: t.outcome() }) },
  internal: ["claimed"],
  events: { set: serials },
  decide: { open: (_, { user }) => set(user, null), claimed: ({ wanted }, { outcome }) => set(null, outcome.rejected ? null : wanted) },
  evolve: { set: (_, data) => data },
  unique: [{ field: "serial", claimedFrom: "wanted", answer: "claimed" }],
  forgetAfter: "1m",
});
"""


class Sessions(Cluster):
    """All its programs share one wall clock."""

    def __init__(self, shape, shim_library, place):
        Path(place).mkdir(exist_ok=True)
        self.clock, self.skipped = shim.Control(f"{place}/clock"), 0
        shape.node_settings = SETTINGS | shape.node_settings | self.clock.settings(shim_library)
        shape.gateway_settings = shape.gateway_settings | self.clock.settings(shim_library)
        super().__init__(shape, place)

    def offer(self, kinds, **options):
        return Client(self.gateway.admin).call("PUT", "/v1/deployment", {"modules": marked({"kinds.js": DEFINE + kinds}), **options})

    def deploy(self, kinds, **options):
        def attempt():
            status, answer = self.offer(kinds, **options)
            assert status == 200, answer
            return True

        until("the kinds are accepted", attempt)
        until("all nodes have the kinds", lambda: self.view("/v1/deployment")["complete"])

    def open(self, name, user, kind="session"):
        return self.command(kind, name, "open", {"user": user})["version"]

    def status_of(self, name, kind="session"):
        return self.call("GET", f"/v1/entities/{kind}/{name}")[0]

    def skip(self, seconds):
        self.skipped += seconds
        self.clock.jump(self.skipped)

    def forget(self, *names, kind="session"):
        self.skip(2 * PERIOD)
        until(f"{names} are forgotten", lambda: all(self.status_of(name, kind) == 404 for name in names))

    def feed(self, cursor=""):
        """The events up to now, and the cursor after them."""
        events = []
        while True:
            status, page = self.call("POST", "/v1/feed", {"cursor": cursor, "limit": 1000})
            assert status == 200, page
            events, cursor = events + page["events"], page["cursor"]
            if page["caughtUp"]:
                return events, cursor

    def await_archive(self):
        began = time.monotonic()
        # The gauge is renewed only about once a second.
        until("all is archived", lambda: metric(self.nodes[0].admin, "berth_node_archive_lag_seconds") + 2 < time.monotonic() - began)

    def store_file(self):
        return next(Path(self.nodes[0].data).rglob("*.redb"))

    def room(self):
        """The bytes of the store on the disk and of memory, and the rows of the feed. The node must have loaded `heap.c`."""
        node = self.nodes[0]
        written, removed = (metric(node.admin, f"berth_node_derived_rows_{name}") for name in ("written", "removed"))
        heap = re.findall(rf"^{node.pid} (\d+)\n", Path(node.settings["HEAP_LOG"]).read_text(), re.MULTILINE)
        return {
            "store": self.store_file().stat().st_blocks * 512,
            "feed": written - removed,
            "node": int(heap[-1]),
            "worker": 2**20 * max(node.worker_mib(pid, "RssAnon") for pid in node.workers()),
            "gateway": 2**20 * self.gateway.memory_mib("RssAnon"),
        }

    def archived(self, pattern):
        return [path for path in Path(self.nodes[0].settings["BERTH_ARCHIVE__URL"]).glob(pattern) if path.is_file()]

    def archived_minutes(self, pattern):
        """The ages of these bases or log objects, whose paths have their times as the first number of 16 digits."""
        times = [int(re.search(r"/([0-9a-f]{16})-", str(path))[1], 16) / 1e6 for path in self.archived(pattern)]
        return [(time.time() + self.skipped - each) / 60 for each in times]


@pytest.fixture(scope="module")
def shim_library(tmp_path_factory):
    return shim.build(str(tmp_path_factory.mktemp("shim")))


@pytest.fixture(scope="module")
def cluster(programs, shim_library, tmp_path_factory):
    with Sessions(Shape(programs, nodes=1, shards=1), shim_library, tmp_path_factory.mktemp("sessions")) as cluster:
        cluster.deploy(SESSION + 'define("plain", {});')
        yield cluster


@pytest.mark.parametrize(
    ("kinds", "cause"),
    [
        ('define("new", { forgetAfter: "2 days" });', 'must be like "90s"'),
        ('define("new", { forgetAfter: 999 });', "between a second and 100 years"),
        ('define("session.tab", {});', "let only the children forget"),
        ('define("new", { forgetAfter: "1d", start: [{ id: "job", command: "open", body: { user: "" } }] });', "would start again"),
    ],
)
def test_wrong_declarations_are_refused(cluster, kinds, cause):
    status, answer = cluster.offer(SESSION + 'define("plain", {});' + kinds)
    assert status == 422 and cause in answer["detail"] and "forgetAfter" in answer["detail"], answer


def test_an_expiring_child_gets_a_warning(cluster: Sessions) -> None:
    for name, is_warned in (("plain.rate", True), ("rate", False)):
        kinds = SESSION + f'define("plain", {{}}); define("{name}", {{ expiresAt: ({{ until }}) => until || null }});'
        status, answer = cluster.offer(kinds, dryRun=True)
        assert status == 200 and ("is retired until it is forgotten" in json.dumps(answer["changes"])) == is_warned, answer


def test_forgetting_sooner_needs_consent(cluster):
    cluster.open("any", "ann")
    cluster.open("any", "ann", "plain")

    def consents(session, plain):
        answer = cluster.offer(f'define("session", {{ {session} }}); define("plain", {{ {plain} }});', dryRun=True)[1]
        return sorted(change["accept"] for change in answer["changes"] if change.get("accept"))

    assert consents('forgetAfter: "59s"', 'forgetAfter: "9d"') == ["plain/forget", "session/forget"]
    assert consents('forgetAfter: "2m"', "") == consents("", "") == []


def test_rollback_to_forgetting_needs_consent(start_cluster, programs, shim_library):
    cluster = start_cluster(Sessions, shim_library, nodes=1, shards=1)
    cluster.deploy(SESSION)
    cluster.deploy('define("session", {});')
    cluster.open("kept", "ann")
    assert cluster.call("DELETE", "/v1/entities/session/kept")[0] == 204

    def roll_back(*options):
        words = [f"{programs}/berth", "rollback", "--url", "http://{}:{}".format(*cluster.gateway.admin), *options]
        return subprocess.run(words, capture_output=True, text=True, check=False)

    status, answer = cluster.offer(SESSION)
    assert status == 422 and "--accept session/forget" in answer["detail"], answer
    refused = roll_back()
    assert refused.returncode == 1 and "--accept session/forget" in refused.stderr, refused
    assert cluster.status_of("kept") == 410

    accepted = roll_back("--accept", "session/forget")
    assert accepted.returncode == 0, accepted
    cluster.forget("kept")


def test_shorter_retention_needs_consent(start_cluster, shim_library):
    cluster = start_cluster(Sessions, shim_library, nodes=1, shards=1)
    short = 'define("session", { retention: { last: 2 } });'
    cluster.deploy(short)
    cluster.deploy('define("session", {});')
    cluster.open("kept", "ann")

    for files in (short, f"{short} // With this comment, it is no rollback."):
        status, answer = cluster.offer(files)
        assert status == 422 and "--accept session/retention" in answer["detail"], answer
    cluster.deploy(short, accept=["session/retention"])


def test_a_forgotten_id_begins_anew(cluster):
    cluster.open("live", "eve")
    behind = cluster.feed()[1]
    for kind in ("session", "plain"):
        version = cluster.open("gone", "ann", kind)
        cluster.delete(kind, "gone")
    assert cluster.status_of("gone") == 410
    current = cluster.feed(behind)[1]

    cluster.forget("gone")
    assert (cluster.status_of("live"), cluster.status_of("gone", "plain"), cluster.history("session", "gone")) == (200, 410, [])

    assert cluster.open("gone", "bob") > version + 2
    history = cluster.history("session", "gone")
    assert [(event["type"], event["data"]["user"]) for event in history] == [("berth-summary", ""), ("opened", "bob")]
    assert history[0]["causation"] == "created"
    past = [cluster.call("GET", f"/v1/entities/session/gone?version={each['version']}")[0] for each in history]
    assert past == [404, 200], "the summary stands for no state that the entity has had"
    assert cluster.call("DELETE", "/v1/entities/session/gone", headers={"if-match": f'"{version}"'})[0] == 412

    # A reader that has seen the deletion goes on, one that has missed it is told so, and a new one can catch up.
    assert [event["version"] for event in cluster.feed(current)[0]] == [event["version"] for event in history]
    status, problem = cluster.call("POST", "/v1/feed", {"cursor": behind})
    assert (status, problem["code"], problem["forgotten"]) == (410, "history-changed", ["session"])
    resumed = [(event["kind"], event["type"]) for event in cluster.feed(problem["resume"])[0]]
    assert resumed == [("plain", "opened"), ("plain", "berth-deleted"), ("session", "berth-summary"), ("session", "opened")]
    users = [event["data"].get("user") for event in cluster.feed()[0] if (event["kind"], event["id"]) == ("session", "gone")]
    assert users == ["", "bob"]


def test_an_export_from_a_time_passes_a_gap(cluster: Sessions, programs: str) -> None:
    cluster.open("exported", "ann")
    cluster.open("exported-gone", "bob")
    cluster.delete("session", "exported-gone")
    cluster.forget("exported-gone")

    words = [f"{programs}/berth-connect", "--url", cluster.url, "export", "session", "--prefix", "exported"]
    done = subprocess.run([*words, "--from", "2020-01-01T00:00:00Z"], capture_output=True, text=True, check=True)
    events = [json.loads(line) for line in done.stdout.splitlines()]
    assert [event["id"] for event in events if event["type"] == "opened"] == ["exported"]
    assert "entities of session are forgotten" in done.stderr


@pytest.fixture(scope="module")
def families(programs: str, shim_library: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sessions]:
    """The end users ann and bob have their names as keys."""
    keys = [f'{{name="{name}", hash="sha256:{hashlib.sha256(name.encode()).hexdigest()}", roles=["use"]}}' for name in ("ann", "bob")]
    auth = {"BERTH_AUTH__MODE": "api-keys", "BERTH_AUTH__KEYS": f"[{','.join(keys)}]", "BERTH_AUTH__ANONYMOUS_ROLES": "write,erase"}
    auth["BERTH_STREAM_SECRET"] = "the same secret on all gateways of this test"
    with Sessions(Shape(programs, nodes=1, shards=1, gateway_settings=auth), shim_library, tmp_path_factory.mktemp("sites")) as cluster:
        cluster.deploy(FAMILY + LINK + BADGE + 'define("session", { forgetAfter: "1d" });')
        yield cluster


def test_a_new_reader_gets_all_events_of_living_entities(families: Sessions) -> None:
    for name in ("old-live", "old-again", "old-gone", "old-late"):
        families.open(name, "ann")
        families.open(name, "bob")
        if name != "old-live":
            families.delete("session", name)
    families.skip(13 * 3600)

    def has_jumped() -> bool:
        families.open("clock", "ann")
        return datetime.fromisoformat(families.history("session", "clock")[-1]["time"]).timestamp() > time.time() + 12 * 3600

    until("the node has taken the new time", has_jumped)
    families.open("old-again", "cat")

    def read(**request: Any) -> Any:
        status, page = families.call("POST", "/v1/feed", {"prefix": "old-", **request})
        assert status == 200, page
        return page

    # What happens after the reader has begun must not change which of the earlier events it gets.
    pages = [read(limit=1)]
    for name in ("old-live", "old-again", "old-late"):
        families.open(name, "dan")
    while not pages[-1]["caughtUp"]:
        pages.append(read(cursor=pages[-1]["cursor"]))

    def users(name: str) -> list[str]:
        own = [event for page in pages for event in page["events"] if event["id"] == name]
        return [event["data"].get("user", "deleted") for event in own]

    assert users("old-live") == ["ann", "bob", "dan"]
    assert users("old-again") == ["ann", "bob", "deleted", "cat", "dan"]
    assert users("old-late") == ["deleted", "dan"]
    assert users("old-gone") == ["deleted"]


def test_the_next_holder_of_a_child_sees_nothing_of_the_former(families: Sessions) -> None:
    ann, bob = (Client(families.address, {"authorization": f"Bearer {name}"}) for name in ("ann", "bob"))
    path, later = "/v1/entities/site.login/acme/desk", int(time.time() + families.skipped + 1000 * PERIOD) * 1000
    families.command("site", "acme", "admit", {"id": "acme/desk", "user": "key:ann"})
    version = ann.get(path)["version"]
    families.delete("site.login", "acme/desk")
    assert families.call("POST", f"{path}/open", {"user": ""})[1]["reason"] == "id-retired"
    families.command("site", "acme", "admit", {"id": "acme/desk", "user": "key:ann", "at": later})
    node = Client(families.nodes[0].admin)
    until("the message waits", lambda: node.get("/v1/agenda")["postponedCount"] == 1)

    families.forget("acme/desk", kind="site.login")
    until("the message is dropped", lambda: node.get("/v1/agenda")["postponedCount"] == 0)
    families.command("site", "acme", "admit", {"id": "acme/desk", "user": "key:bob"})

    history = bob.history("site.login", "acme/desk")
    assert len(history) == 2 and history[0]["version"] > version + 1 and "key:ann" not in json.dumps(history)
    assert bob.call("GET", f"{path}?version={version}")[0] in (404, 410)
    assert (bob.get(path)["state"], ann.call("GET", path)[0]) == ({"user": "key:bob"}, 404)


def test_streams_and_tokens_end_with_their_entity(families: Sessions) -> None:
    path, headers = "/v1/entities/note/taken/events", {"accept": "text/event-stream", "authorization": "Bearer ann"}

    def with_token() -> str:
        return f"{path}?access_token=" + families.call("POST", path)[1]["accessToken"]

    early = with_token()
    version = families.open("taken", "former", "note")
    old = with_token()
    assert families.call("GET", early)[0] == families.call("GET", old)[0] == 200

    with urlopen(Request(families.url + path, headers=headers), timeout=60) as stream:
        families.delete("note", "taken")
        families.forget("taken", kind="note")
        latest = families.open("taken", "successor", "note")
        assert not any(b"successor" in line for line in stream)
    with pytest.raises(HTTPError, match="404"):
        urlopen(Request(f"{families.url}{path}?after={version}", headers=headers), timeout=60)
    assert [families.call("GET", each)[0] for each in (old, f"{old}&after={latest - 1}", with_token())] == [401, 401, 200]


def test_an_expired_link_stays_closed(families: Sessions) -> None:
    ann, node = Client(families.address, {"authorization": "Bearer ann"}), Client(families.nodes[0].admin)
    families.command("link", "shared", "open", {"user": "secret", "millis": 3_600_000})
    assert "secret" in json.dumps(ann.history("link", "shared"))
    until("its own message waits", lambda: node.get("/v1/agenda")["postponedCount"] == 1)

    families.skip(3 * 3600)
    until("the message is settled", lambda: node.get("/v1/agenda")["postponedCount"] == 0)
    assert families.status_of("shared", "link") == ann.call("GET", "/v1/entities/link/shared?version=1")[0] == 410
    assert [event["type"] for event in ann.history("link", "shared")] == ["berth-hidden", "berth-deleted"]
    assert "secret" in json.dumps(families.history("link", "shared"))


def test_an_undeletion_names_forgotten_children(families: Sessions, programs: str) -> None:
    def undelete() -> subprocess.CompletedProcess[str]:
        words = [f"{programs}/berth", "undelete", "site/closed", "--confirm", "--url", Client(families.gateway.admin).url]
        return subprocess.run(words, capture_output=True, text=True, check=False)

    def types() -> list[str]:
        return [event["type"] for event in families.history("site.login", "closed/desk")]

    families.command("site", "closed", "admit", {"id": "closed/desk", "user": "ann"})
    families.delete("site", "closed")
    early = undelete()
    assert early.returncode == 0 and "1 site.login" in early.stdout, early

    families.delete("site", "closed")
    until("the child is deleted too", lambda: types()[-1] == "berth-deleted")
    families.skip(2 * PERIOD)
    until("the child is forgotten", lambda: not types())
    late = undelete()
    assert late.returncode == 4 and "site.login/closed/*" in late.stdout and "forgetAfter" in late.stdout, late
    assert (families.status_of("closed", "site"), families.status_of("closed/desk", "site.login")) == (200, 404)


def test_a_forgotten_child_can_be_erased_after_its_parent(families: Sessions) -> None:
    families.command("site", "left", "admit", {"id": "left/desk", "user": "ann"})
    families.delete("site.login", "left/desk")
    families.forget("left/desk", kind="site.login")

    for key in ("site/left", "site.login/left/desk"):
        assert families.call("DELETE", f"/v1/entities/{key}?erase=true")[0] == 204
    assert families.history("site.login", "left/desk")[-1]["data"] == {"erased": True}


def take_serial(cluster: Sessions, badge: str, serial: str) -> bool:
    cluster.open(badge, serial, "badge")
    until("the claim is answered", lambda: cluster.state("badge", badge)["wanted"] is None)
    return cluster.state("badge", badge)["serial"] == serial


def test_a_released_unique_value_is_forgotten(families: Sessions) -> None:
    assert take_serial(families, "first", "17")
    (claim,) = families.entities("berth-unique")
    families.delete("badge", "first")
    until("the value is released", lambda: families.status_of(claim["id"], "berth-unique") == 410)

    families.forget(claim["id"], kind="berth-unique")
    assert [take_serial(families, badge, "17") for badge in ("second", "third")] == [True, False]


def test_a_steady_store_has_no_row_of_forgotten_entities(start_cluster: Callable[..., Sessions], shim_library: str) -> None:
    """It takes minutes, because idempotency keys age only in real time."""
    cluster = start_cluster(Sessions, shim_library, nodes=1, shards=1)
    cluster.deploy(SESSION + FAMILY + BADGE + 'define("plain", {});')
    cluster.open("lasting", "ann")
    for number in range(300):
        cluster.command("session", "fleeting-long", "open", {"user": f"fleeting {number}" * 20, "millis": 10**9})
    cluster.command("site", "acme", "admit", {"id": "acme/fleeting", "user": "fleeting"})
    assert take_serial(cluster, "fleeting", "fleeting")
    (claim,) = cluster.entities("berth-unique")

    for kind, name in (("session", "fleeting-long"), ("site.login", "acme/fleeting"), ("badge", "fleeting")):
        cluster.delete(kind, name)

    # Expired keys go with later writes.
    for _ in range(20):
        time.sleep(10)
        cluster.open("lasting", "ann")
    assert cluster.status_of("fleeting-long") == 404

    # After an erasure and a restart, the node soon copies the rows that are left into a new file.
    cluster.open("any", "ann", "plain")
    cluster.delete("plain", "any", erase=True)
    store = cluster.store_file()
    file_number = store.stat().st_ino
    cluster.restart(*cluster.nodes)
    until("the store is copied", lambda: store.stat().st_ino != file_number, seconds=300)

    content = store.read_bytes()
    assert b"lasting" in content
    assert set(re.findall(rb".{16}(?:fleeting|%b).{8}" % claim["id"].encode(), content, re.DOTALL)) == set()


def test_a_replay_does_not_reach_the_next_entity(cluster):
    def send(number):
        return cluster.call("POST", "/v1/entities/session/numbered/open", {"user": "ann"}, {"berth-sequence": f"file;n={number}"})[0]

    def send_once(number):
        headers = {"berth-sequence": f"file;n={number}"}
        return ask(cluster.address, "POST", "/v1/entities/session/numbered/open", {"user": "ann"}, headers).status

    assert [send(5), send_once(5)] == [200, 200]
    cluster.delete("session", "numbered")
    cluster.forget("numbered")
    assert [send_once(1), send_once(5), cluster.status_of("numbered")] == [409, 409, 404]
    cluster.open("numbered", "bob")
    assert [send_once(5), send(6), send_once(6)] == [409, 200, 200]


def test_a_late_message_for_the_deleted_entity_does_not_reach_the_next_one(start_cluster, shim_library):
    cluster = start_cluster(Sessions, shim_library, nodes=1, shards=1)
    cluster.deploy(SESSION + SENDER)
    for name in ("reused", "planned"):
        cluster.open(name, "ann")
        cluster.delete("session", name)
    cluster.skip(1)
    cluster.command("sender", "a", "post", {"to": "reused", "ifExists": True})
    cluster.command("sender", "a", "post", {"to": "planned", "ifExists": False})

    def postponed():
        return Client(cluster.nodes[0].admin).get("/v1/agenda")["postponedCount"]

    until("both messages wait", lambda: postponed() == 2)
    cluster.forget("reused", "planned")
    cluster.open("reused", "bob")
    cluster.skip(3 * PERIOD)
    until("no message waits", lambda: postponed() == 0)
    users = [cluster.call("GET", f"/v1/entities/session/{name}")[1]["state"]["user"] for name in ("reused", "planned")]
    assert users == ["bob", "late"]


def test_one_clock_that_is_far_ahead_forgets_nothing(programs, shim_library, tmp_path):
    cluster = Sessions(Shape(programs, nodes=3, shards=1), shim_library, tmp_path)
    for node in cluster.nodes:
        node.control = shim.Control(f"{tmp_path}/{node.name}.clock")
        node.settings |= node.control.settings(shim_library)

    with cluster:
        cluster.deploy(SESSION)
        cluster.open("gone", "ann")
        cluster.delete("session", "gone")
        owner = cluster.by_id()[cluster.view("/v1/cluster/shards")["shards"][0]["owner"]]
        owner.control.jump(100 * PERIOD)
        until("the owner doubts its clock", lambda: "this node's clock is off" in owner.log())
        # An owner looks for old tombstones every two seconds.
        time.sleep(5)
        assert cluster.status_of("gone") == 410

        for node in cluster.nodes:
            node.control.jump(100 * PERIOD)
        cluster.skip(100 * PERIOD)
        until("all clocks agree that it is old", lambda: cluster.status_of("gone") == 404)


def test_open_and_resumed_watches_learn_that_the_entity_is_gone(cluster):
    watched = {"kind": "session", "id": "watched", "version": cluster.open("watched", "ann")}
    cluster.delete("session", "watched")
    body, headers = json.dumps({"entities": [watched]}).encode(), {"content-type": "application/json", "accept": "text/event-stream"}
    request = Request(f"{cluster.url}/v1/watch", body, headers)

    def next_message(stream):
        # Comments keep the stream alive, so their number is the time limit.
        return next(json.loads(line.removeprefix(b"data:")) for line in islice(stream, 24) if line.startswith(b"data:"))

    with urlopen(request, timeout=60) as stream:
        assert next_message(stream)["deleted"]
        cluster.forget("watched")
        assert next_message(stream) == watched | {"version": 0}
    with urlopen(request, timeout=60) as stream:
        assert next_message(stream) == watched | {"version": 0}


def test_a_reset_rebuilds_a_mirror_that_has_missed_a_deletion(cluster, programs, tmp_path):
    database, config = tmp_path / "mirror.db", tmp_path / "flows.toml"
    flow = f'from = [{{ feed = "session", view = "states", prefix = "copied-" }}]\nto = {{ sqlite = "{database}", table = "states" }}'
    config.write_text(f'url = ["{cluster.url}"]\nadmin_listen = ""\n[flows.mirror]\n{flow}')
    words = [f"{programs}/berth-connect", "--config", str(config)]

    def rows(statement="select id from states order by id"):
        try:
            with closing(sqlite3.connect(database, timeout=60, isolation_level=None)) as connection:
                return [name for (name,) in connection.execute(statement)]
        except sqlite3.OperationalError as error:
            raise AssertionError(error) from error

    def run_until(*names):
        with Process("mirror", [*words, "run"], {}, tmp_path / "mirror.log") as connector:
            until(f"the mirror has {names}", lambda: rows() == list(names))
            connector.stop()

    def reset():
        return subprocess.run([*words, "reset", "mirror"], check=True, stdout=subprocess.PIPE, text=True).stdout

    def miss_deletion(name):
        cluster.delete("session", name)
        cluster.forget(name)

    names = ["copied-a", "copied-b", "copied-c"]
    for name in names:
        cluster.open(name, "ann")
    run_until(*names)
    assert "emptied" not in reset() and rows() == names, "rows stay unless the feed refuses a position"

    names.append("copied-d")
    cluster.open(names[-1], "ann")
    run_until(*names)
    miss_deletion("copied-d")
    assert "the table states is emptied" in reset()
    run_until(*names[:3])

    rows("insert into berth_positions values ('other', 'states/states:plain#0/16', '', '')")
    miss_deletion("copied-c")
    assert "not emptied, because the flow other" in reset() and rows() == names[:3]


def test_a_reader_is_told_when_a_kind_has_no_entity_left(cluster):
    """It comes last of those that share the cluster, because it adds a kind."""
    cluster.deploy(SESSION + 'define("plain", {}); define("ticket", { forgetAfter: "1m" });')
    cluster.open("only", "ann", "ticket")
    behind = cluster.feed()[1]
    cluster.delete("ticket", "only")
    cluster.forget("only", kind="ticket")
    # Until a checkpoint, the store still lists the kind.
    cluster.restart(*cluster.nodes)

    assert cluster.call("POST", "/v1/feed", {"cursor": behind})[0] == 410
    assert "ticket" not in [event["kind"] for event in cluster.feed()[0]]


def test_readers_without_audit_learn_that_no_event_is_missing(start_cluster, shim_library):
    auth = {"BERTH_AUTH__MODE": "api-keys", "BERTH_AUTH__KEYS": f'[{{name="unused", hash="sha256:{"0" * 64}", roles=["read"]}}]'}
    cluster = start_cluster(Sessions, shim_library, nodes=1, shards=1, gateway_settings=auth | {"BERTH_AUTH__ANONYMOUS_ROLES": "write"})
    cluster.deploy(SESSION)
    cluster.open("first", "ann")
    cluster.delete("session", "first")
    cluster.forget("first")

    cursor = cluster.feed()[1]
    cluster.open("next", "bob")
    causes = [(event["type"], event.get("causation")) for event in cluster.feed(cursor)[0]]
    assert causes == [("berth-summary", "created"), ("opened", None)]


@pytest.mark.parametrize("shards", [1, 2])
def test_no_restore_undoes_the_erasure_of_a_forgotten_id(start_cluster, shim_library, tmp_path, shards):
    archive = {"BERTH_ARCHIVE__URL": f"{tmp_path}/archive", "BERTH_ARCHIVE__INTERVAL": "1s"}
    cluster = start_cluster(Sessions, shim_library, nodes=1, shards=1, node_settings=archive)
    cluster.deploy(SESSION)
    names = ["kept", "erased", "erased-twice", "reused"]
    for name in names:
        cluster.open(name, f"user of {name}")
    cluster.await_archive()
    moment = datetime.now(UTC).isoformat()

    for name in names:
        cluster.delete("session", name, erase=name == "erased-twice")
    cluster.forget(*names)
    cluster.open("reused", "another user")
    for name in names[1:]:
        cluster.delete("session", name, erase=True)
    # Even the tombstones of the erasures are gone.
    cluster.forget(*names)
    cluster.await_archive()

    cluster.kill_all()
    node = cluster.nodes[0]
    node.wipe()
    node.settings |= {"BERTH_ARCHIVE__RESTORE_FROM": archive["BERTH_ARCHIVE__URL"], "BERTH_ARCHIVE__RESTORE": moment}
    node.settings |= {"BERTH_ARCHIVE__URL": f"{tmp_path}/next", "BERTH_ARCHIVE__COPY": "true", "BERTH_CLUSTER__SHARDS": str(shards)}
    cluster.start()

    assert [each["id"] for each in cluster.entities("session")] == ["kept"]
    events = [event for name in names for event in cluster.history("session", name)]
    assert [event["id"] for event in events if "user" in event["data"]] == ["kept"]


def start_pair(start_cluster, shim_library, place, settings, **shape):
    """Starts two clusters with archives. Only the first forgets, so the second shows that a measure can see growth."""
    clusters = []
    for name, kinds in (("forgetting", SESSION), ("keeping", 'define("session", {});')):
        own = {"BERTH_ARCHIVE__URL": f"{place}/{name}", "BERTH_ARCHIVE__KEEP": "1h", "HEAP_LOG": f"{place}/{name}.heap"}
        clusters.append(start_cluster(Sessions, shim_library, nodes=1, shards=2, node_settings=own | settings, **shape))
        clusters[-1].deploy(kinds)
    return clusters


def session_id(number):
    """It is long and random, so that whatever stays of a session weighs much, even if it is compressed."""
    return hashlib.shake_128(str(number).encode()).hexdigest(200)


def open_sessions(clusters, numbers, seconds):
    def open_one(number):
        name = session_id(number)
        for cluster in clusters:
            path, body = f"/v1/entities/session/{name}/open", {"user": name[:100], "millis": seconds * 1000}
            status, answer = cluster.call("POST", path, body, {"idempotency-key": f'"{number}"'})
            assert status == 200, answer

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(open_one, numbers))


def grown(fifth, tenth):
    """The measures that have grown by 5% or more."""
    return {name for name in fifth if tenth[name] >= 1.05 * fifth[name]}


def test_steady_sessions_need_no_more_room(start_cluster, shim_library, tmp_path):
    """It takes ten periods of real time, because idempotency keys do not age when the clock jumps."""
    rate = 10
    # Caches and logs that are still filling would look like growth.
    small = {"BERTH_STORE__CACHE_SIZE": "1MiB", "BERTH_JOURNAL__TAIL_SIZE": "1MiB", "BERTH_JOURNAL__LIVE_SIZE": "4MiB"}
    # This example is a node with the allocator of glibc, which can tell how much memory is in use.
    probe, program = tmp_path / "heap.so", "examples/next_release"
    subprocess.run([shim.compiler(), "-shared", "-fPIC", "-pthread", "-o", probe, Path(__file__).with_name("heap.c")], check=True)
    clusters = start_pair(start_cluster, f"{shim_library}:{probe}", tmp_path, small, node_program=program)
    began, samples = time.monotonic(), []

    for second in range(10 * PERIOD):
        time.sleep(max(0, began + second - time.monotonic()))
        open_sessions(clusters, range(second * rate, (second + 1) * rate), seconds=10)
        if second % 2 == 0:
            samples.append((second // PERIOD + 1, [cluster.room() for cluster in clusters]))
        if second == 0:
            file_number = clusters[0].store_file().stat().st_ino

    assert time.monotonic() - began < 10.5 * PERIOD, "the machine is too slow for this rate"
    assert clusters[0].store_file().stat().st_ino == file_number, "the store has been copied"

    def median(index, period):
        rooms = [rooms[index] for own, rooms in samples if own == period]
        return {name: round(statistics.median(room[name] for room in rooms)) for name in rooms[0]}

    print(*(f"{index} {period} {median(index, period)}" for index in (0, 1) for period in range(1, 11)), sep="\n")
    assert grown(median(0, 5), median(0, 10)) == set()
    assert grown(median(1, 5), median(1, 10)) >= {"store", "feed", "node"}


def test_steady_sessions_need_no_larger_archive(start_cluster, shim_library, tmp_path):
    """`archive.keep` is at least an hour, so the clock jumps through periods of 72 minutes, each with one base for each shard."""
    clusters = start_pair(start_cluster, shim_library, tmp_path, {"BERTH_ARCHIVE__INTERVAL": "1s"})
    count, sizes = 200, {}

    def pass_minutes(minutes):
        for cluster in clusters:
            cluster.await_archive()
            cluster.skip(minutes * 60)

    def are_pruned():
        return all(max(each.archived_minutes("**/bases/*/*/*") + each.archived_minutes("**/log/*")) < 100 for each in clusters)

    for period in range(1, 11):
        began = time.monotonic()
        if period in (5, 10):
            # A node prunes its archive when its clock shows an hour since its start, and then only once in each real hour.
            for cluster in clusters:
                cluster.restart(*cluster.nodes)
        open_sessions(clusters, range(period * count, (period + 1) * count), seconds=90 * 60)
        pass_minutes(40)
        until("the earlier sessions have expired", lambda: all(len(list(each.entities("session"))) == count for each in clusters))
        clusters[0].forget(*map(session_id, range((period - 1) * count, period * count, 10)))
        clusters[1].skip(2 * PERIOD)
        pass_minutes(30)
        for cluster in clusters:
            until("each shard has a new base", lambda c=cluster: sum(age < 10 for age in c.archived_minutes("**/bases/*/*/*-last")) >= 2)
        # Idempotency keys age only in real time. At this pace, each base has those of two periods.
        time.sleep(max(0, began + 40 - time.monotonic()))

        if period in (5, 10):
            until("the archives are pruned", are_pruned, seconds=120)
            sizes[period] = [{"archive": sum(path.stat().st_size for path in each.archived("**/*"))} for each in clusters]

    print(sizes)
    assert list(map(grown, sizes[5], sizes[10])) == [set(), {"archive"}]
