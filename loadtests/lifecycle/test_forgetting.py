"""`forgetAfter` on real programs. The chaos tests' shim moves the clock past the time for which tombstones stay."""

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest

from chaos import shim
from harness import Client, Cluster, Shape, ask, metric, until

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


class Sessions(Cluster):
    """All its programs share one wall clock."""

    def __init__(self, shape, shim_library, place):
        Path(place).mkdir(exist_ok=True)
        self.clock, self.skipped = shim.Control(f"{place}/clock"), 0
        shape.node_settings = SETTINGS | shape.node_settings | self.clock.settings(shim_library)
        shape.gateway_settings = self.clock.settings(shim_library)
        super().__init__(shape, place)

    def offer(self, kinds, **options):
        return Client(self.gateway.admin).call("PUT", "/v1/deployment", {"modules": {"kinds.js": DEFINE + kinds}, **options})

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

    def forget(self, *names, kind="session"):
        self.skipped += 2 * PERIOD
        self.clock.jump(self.skipped)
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
        ('define("session.tab", {});', "ids retire"),
        ('define("plain.tab", { forgetAfter: "1d" });', "ids retire"),
        ('define("new", { forgetAfter: "1d", access: [allow.read({ in: "user" })] });', "ids retire"),
        ('define("new", { forgetAfter: "1d", start: [{ id: "job", command: "open", body: { user: "" } }] });', "would start again"),
    ],
)
def test_wrong_declarations_are_refused(cluster, kinds, cause):
    status, answer = cluster.offer(SESSION + 'define("plain", {});' + kinds)
    assert status == 422 and cause in answer["detail"] and "forgetAfter" in answer["detail"], answer


def test_forgetting_sooner_needs_consent(cluster):
    cluster.open("any", "ann")
    cluster.open("any", "ann", "plain")

    def consents(session, plain):
        answer = cluster.offer(f'define("session", {{ {session} }}); define("plain", {{ {plain} }});', dryRun=True)[1]
        return sorted(change["accept"] for change in answer["changes"] if change.get("accept"))

    assert consents('forgetAfter: "59s"', 'forgetAfter: "9d"') == ["plain/forget", "session/forget"]
    assert consents('forgetAfter: "2m"', "") == consents("", "") == []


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
    assert cluster.call("DELETE", "/v1/entities/session/gone", headers={"if-match": f'"{version}"'})[0] == 412

    # A reader that has seen the deletion goes on, one that has missed it is told so, and a new one can catch up.
    assert [event["version"] for event in cluster.feed(current)[0]] == [event["version"] for event in history]
    status, problem = cluster.call("POST", "/v1/feed", {"cursor": behind})
    assert (status, problem["code"], problem.get("resume")) == (410, "history-changed", None)
    users = [event["data"].get("user") for event in cluster.feed()[0] if (event["kind"], event["id"]) == ("session", "gone")]
    assert users == ["", "bob"]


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


def test_steady_sessions_need_no_more_room(start_cluster, shim_library):
    """It takes ten periods of real time, because idempotency keys do not age when the clock jumps."""
    rate = 100
    # Caches that are still filling would look like growth.
    caches = {"BERTH_STORE__CACHE_SIZE": "1MiB", "BERTH_JOURNAL__LIVE_SIZE": "8MiB", "BERTH_STORE__CHECKPOINT_INTERVAL": "2s"}
    cluster = start_cluster(Sessions, shim_library, nodes=1, shards=2, node_settings=caches)
    cluster.deploy(SESSION)
    node, began, sizes = cluster.nodes[0], time.monotonic(), []

    def measure():
        def value(name):
            return metric(node.admin, f"berth_node_{name}")

        feed_rows = value("derived_rows_written") - value("derived_rows_removed")
        return {"store": value("store_file_bytes"), "memory": node.memory_mib("RssAnon"), "feed": feed_rows}

    def open_session(number):
        cluster.command("session", f"{number * 2654435761 % 2**32:08x}", "open", {"user": "x" * 100, "millis": 10_000})

    with ThreadPoolExecutor(8) as pool:
        for second in range(10 * PERIOD):
            time.sleep(max(0, began + second - time.monotonic()))
            list(pool.map(open_session, range(second * rate, (second + 1) * rate)))
            sizes.append(measure())
            if second == 0:
                store = next(Path(node.data).rglob("*.redb"))
                file_number = store.stat().st_ino

    assert time.monotonic() - began < 10.5 * PERIOD, "the machine is too slow for this rate"
    assert store.stat().st_ino == file_number, "the store has been copied"
    starts = range(0, len(sizes), PERIOD)
    periods = [{name: max(size[name] for size in sizes[start : start + PERIOD]) for name in sizes[0]} for start in starts]
    print(*periods, sep="\n")
    assert {name: size for name, size in periods[9].items() if size > 1.05 * periods[4][name]} == {}
