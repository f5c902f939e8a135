"""`expiresAt` on real programs. The chaos tests' shim moves the clock."""

import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from chaos import shim
from harness import Shape, until
from scenarios.lifecycle.test_forgetting import Sessions

HOUR = 3600
# A node follows so small a step of its clock at once, and its timers notice that only later.
STEP = 4
KINDS = """
const expiring = { due: undefined, expiresAt: ({ until }) => until || null };
define("session", expiring);
define("room", expiring);
define("room.guest", { due: undefined });
define("room.key", expiring);
define("timed", {});
define("mistaken", { expiresAt: ({ until }) => until / 1000 });
const postpone = (_, { user, millis }) => ({
  events: [{ type: "opened", data: { user, until: 0 } }],
  messages: [{ kind: "timed", id: user, command: "expire", at: millis }],
});
define("postponing", { due: undefined, decide: { open: postpone, expire: () => ({}) } });
"""


@pytest.fixture(scope="module")
def shim_library(tmp_path_factory: pytest.TempPathFactory) -> str:
    return shim.build(str(tmp_path_factory.mktemp("shim")))


@pytest.fixture(scope="module")
def cluster(programs: str, shim_library: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sessions]:
    with Sessions(Shape(programs, nodes=1, shards=1), shim_library, tmp_path_factory.mktemp("expiry")) as cluster:
        cluster.deploy(KINDS)
        yield cluster


def hold(cluster: Sessions, entity: str, seconds: int = HOUR, headers: dict[str, str] | None = None) -> tuple[int, Any]:
    return cluster.call("POST", f"/v1/entities/{entity}/open", {"user": "ann", "millis": seconds * 1000}, headers)


def listed(cluster: Sessions, kind: str) -> list[str]:
    """A listing deletes nothing, so it shows what timers have done."""
    return [entity["id"] for entity in cluster.get(f"/v1/entities/{kind}")["entities"]]


def berth(cluster: Sessions, programs: str, *words: str) -> tuple[int, str]:
    command = [f"{programs}/berth", *words, "--url", "http://{}:{}".format(*cluster.gateway.admin)]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    return ended.returncode, ended.stdout + ended.stderr


def test_requests_find_expired_entities_deleted(cluster: Sessions) -> None:
    names = ["session/read", "session/stale", "session/used", "session/idle", "room/a", "room/b", "room.guest/a%2Fann"]
    assert {hold(cluster, name)[0] for name in names} == {200}
    cluster.open("lasting", "ann")
    assert cluster.status_of("read") == 200

    assert {hold(cluster, name, STEP)[0] for name in names[:-1]} == {200}
    cluster.skip(STEP)
    with ThreadPoolExecutor(4) as pool:
        statuses = pool.map(lambda _: hold(cluster, "session/used", headers={"If-None-Match": "*"})[0], range(4))
        assert cluster.status_of("read") == cluster.status_of("stale?consistency=stale") == 410
        assert hold(cluster, "room.guest/b%2Fbob")[0] == 404
        assert cluster.status_of("a%2Fann", "room.guest") == 410
        assert sorted(statuses) == [200, 412, 412, 412]
    until("timers delete the others", lambda: listed(cluster, "session") == ["lasting", "used"])


def test_times_in_seconds_are_named(cluster: Sessions) -> None:
    assert hold(cluster, "mistaken/a")[0] == 500 and cluster.status_of("a", "mistaken") == 404
    assert "looks like seconds" in str(cluster.view("/v1/deployment"))

    now = int(time.time()) + cluster.skipped
    assert hold(cluster, "timed/early", now // 1000 - now)[0] == 500 and cluster.status_of("early", "timed") == 404
    assert "of the timer must be milliseconds since 1970, but it looks like seconds" in str(cluster.view("/v1/deployment"))

    assert hold(cluster, "postponing/a")[0] == 500
    assert "of a message must be milliseconds since 1970, but it looks like a duration" in str(cluster.view("/v1/deployment"))


def test_futile_undeletions_are_named(cluster: Sessions, programs: str) -> None:
    assert hold(cluster, "session/gone")[0] == hold(cluster, "timed/gone")[0] == 200
    cluster.skip(2 * HOUR)
    until("both are deleted", lambda: cluster.status_of("gone") == cluster.status_of("gone", "timed") == 410)

    for entity, cause in [("session/gone", "its expiry has passed"), ("timed/gone", "overdue timer")]:
        code, output = berth(cluster, programs, "undelete", entity, "--confirm")
        assert code == 1 and cause in output, output


def test_expired_children_are_named(cluster: Sessions, programs: str) -> None:
    cluster.open("hall", "ann", "room")
    assert hold(cluster, "room.key/hall%2F1")[0] == hold(cluster, "session/clock")[0] == 200
    cluster.delete("room", "hall")
    until("the child is swept", lambda: len(cluster.get("/v1/entities/room.key/hall%2F1/events")["events"]) == 2)
    cluster.skip(2 * HOUR)
    until("the node follows the clock", lambda: cluster.status_of("clock") == 410)

    code, output = berth(cluster, programs, "undelete", "room/hall", "--confirm")
    assert code == 0 and "or expiry:\n  room.key/hall/1" in output, output


def test_unknown_expiries_serve_nothing(cluster: Sessions) -> None:
    assert hold(cluster, "session/kept")[0] == hold(cluster, "session/removed")[0] == 200
    broken = KINDS.replace('"session", expiring', '"session", { due: undefined, expiresAt: () => 5 }')
    assert cluster.offer(broken)[0] == 422

    cluster.deploy(broken, accept=["session/failing-expiry"])
    assert cluster.status_of("kept") == cluster.call("POST", "/v1/entities/session/kept/expire", {})[0] == 500
    cluster.delete("session", "removed")
    cluster.deploy(KINDS)
    assert cluster.status_of("kept") == 200


def test_lengthened_forgetting_is_named(cluster: Sessions) -> None:
    def warnings(duration: str) -> list[str]:
        kind = f'define("new", {{ forgetAfter: "{duration}", retention: {{ for: "1d" }} }});'
        return [change["text"] for change in cluster.offer(KINDS + kind, dryRun=True)[1]["changes"] if change["warning"]]

    assert warnings("1m") == warnings("1min") == warnings("60000ms") == []
    [warning] = warnings("59s")
    assert "stay for 1min" in warning and "shard.key_lifetime" in warning and "feed.keep" in warning


def test_expiring_stored_entities_needs_consent(cluster: Sessions, programs: str) -> None:
    def kinds(grace_hours: int | None) -> str:
        expiry = "" if grace_hours is None else "expiresAt: ({ until }) => until + GRACE"
        return KINDS + f'const GRACE = {(grace_hours or 0) * HOUR * 1000}; define("note", {{ due: undefined, {expiry} }});'

    def consents(grace_hours: int) -> list[str]:
        changes = cluster.offer(kinds(grace_hours), dryRun=True)[1]["changes"]
        return [change["accept"] for change in changes if change.get("accept")]

    cluster.deploy(kinds(None))
    assert hold(cluster, "note/old", -HOUR)[0] == hold(cluster, "note/young")[0] == 200
    assert (consents(0), consents(2)) == (["note/expiry"] * 2, ["note/expiry"])
    cluster.deploy(kinds(2), accept=["note/expiry"])
    assert set(consents(0)) == {"note/expiry"} and cluster.status_of("old", "note") == 200

    cluster.deploy(kinds(0), accept=["note/expiry"])
    until("a new timer deletes it", lambda: listed(cluster, "note") == ["young"])

    cluster.deploy(kinds(3))
    assert berth(cluster, programs, "undelete", "note/old", "--confirm")[0] == 0
    code, output = berth(cluster, programs, "rollback")
    assert code != 0 and "note/expiry" in output and cluster.status_of("old", "note") == 200, output
