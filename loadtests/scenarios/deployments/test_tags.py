"""Checks that a read gets 304 only if its state is unchanged, for each way in which a state changes without an event.

The test of a rolling update needs `--earlier` with the programs of the last release.
"""

import signal

import pytest

from harness import ask
from scenarios.agents.support import api_keys
from scenarios.deployments.tally import SETTINGS, upload

LAMP = "/v1/entities/lamp/hall"
SERVER, USER = ({"authorization": f"Bearer {name}"} for name in ("server", "user"))


def deploy(cluster, has_watts=False, shown='"on"'):
    field, initial = ("watts: t.integer({ default: 40 })", "watts: 40") if has_watts else ("", "")
    source = f"""import {{ allow, kind, t }} from "berth";
        kind({{ name: "lamp", commands: {{ toggle: t.object({{}}) }}, events: {{ toggled: t.object({{}}) }},
          state: t.object({{ on: t.boolean(), room: t.string(), {field} }}), initial: {{ on: false, room: "hall", {initial} }},
          decide: {{ toggle: () => ({{ events: [{{ type: "toggled" }}] }}) }}, evolve: {{ toggled(lamp) {{ lamp.on = !lamp.on; }} }},
          access: [allow.read("anyone")], shownState: [{shown}] }});"""
    upload(cluster, {"lamp.js": source}, ("lamp/state/room",))


def revalidate(cluster, path, cached, caller=None):
    """The status of a read with the tag of `cached`. A batch must agree, and only an equal state may get 304."""
    caller, condition = caller or {}, {"if-none-match": cached.headers["etag"]}
    status = cluster.send("GET", path, headers=caller | condition).status
    batch = {"requests": [{"method": "GET", "path": path, "headers": condition}]}
    assert ask(cluster.address, "POST", "/v1/batch/reads", batch, caller).json()["responses"][0]["status"] == status

    present = cluster.send("GET", path, headers=caller).json()
    assert present["version"] == cached.json()["version"]
    assert (status == 304) == (present["state"] == cached.json()["state"])
    return status


@pytest.fixture
def cluster(start_cluster):
    keys = api_keys(server=["read", "write"], user=["use"])
    cluster = start_cluster(nodes=1, shards=1, node_settings=SETTINGS, gateway_settings={"BERTH_AUTH__KEYS": keys})
    deploy(cluster)
    assert cluster.send("POST", f"{LAMP}/toggle", {}, SERVER).status == 200
    return cluster


def test_a_default_and_its_rollback_change_tags(cluster):
    paths = (LAMP, f"{LAMP}?version=1")
    before = {path: cluster.send("GET", path, headers=SERVER) for path in paths}

    deploy(cluster, has_watts=True)
    assert [revalidate(cluster, path, before[path], SERVER) for path in paths] == [200, 200]
    with_watts = cluster.send("GET", LAMP, headers=SERVER)
    assert revalidate(cluster, LAMP, with_watts, SERVER) == 304

    deploy(cluster)
    assert [revalidate(cluster, LAMP, cached, SERVER) for cached in (with_watts, before[LAMP])] == [200, 304]
    assert cluster.send("POST", f"{LAMP}/toggle", {}, SERVER | {"if-match": with_watts.headers["etag"]}).status == 200


def test_each_view_has_its_own_tag(cluster):
    whole, view = (cluster.send("GET", LAMP, headers=caller) for caller in (SERVER, USER))
    assert [revalidate(cluster, LAMP, cached, USER) for cached in (view, whole)] == [304, 200]
    assert revalidate(cluster, LAMP, view, SERVER) == 200

    deploy(cluster, has_watts=True)
    assert revalidate(cluster, LAMP, view, USER) == 304, "a tag tells nothing of hidden fields"
    deploy(cluster, has_watts=True, shown='"on", "room"')
    assert revalidate(cluster, LAMP, view, USER) == 200


def test_a_new_rust_program_changes_tags(start_cluster):
    cluster, path = start_cluster(nodes=1, shards=1, node_program="examples/added_field"), "/v1/entities/tab/a"
    paid = cluster.send("POST", f"{path}/pay", {"cents": 1, "times": 1, "note": ""})

    for release, status in (("1", 304), ("2", 200)):
        cluster.nodes[0].stop(signal.SIGINT)
        cluster.nodes[0].settings["TAB_RELEASE"] = release
        cluster.start()
        assert revalidate(cluster, path, paid) == status


def test_all_tags_survive_a_rolling_update(start_cluster, programs, earlier):
    cluster, path = start_cluster(programs=earlier, nodes=1, gateways=2, shards=1), "/v1/entities/counter/a"
    new, old = cluster.gateways
    cluster.command("counter", "a", "add", {"by": 1})

    def tag_at(gateway):
        return ask(gateway.public, "GET", path).headers["etag"]

    def write_at(gateway, tag):
        assert ask(gateway.public, "POST", f"{path}/add", {"by": 1}, {"if-match": tag, "prefer": "wait=30"}).status == 200, tag

    cluster.restart(new, *cluster.nodes, programs=programs)
    for giver, taker in ((new, old), (old, new)):
        write_at(taker, tag_at(giver))

    released = tag_at(old)
    cluster.restart(old, programs=programs)
    statuses = [ask(old.public, "GET", path, headers={"if-none-match": tag}).status for tag in (released, tag_at(new))]
    assert statuses == [304, 304]
    write_at(new, released)
    write_at(old, tag_at(new))
