"""`berth undelete` on real programs: what returns, what stays deleted, and what is refused."""

import json
import sqlite3
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness import Client, Cluster, Process, Shape, ask, metric, shown_id, until
from harness.scripts import marked
from scenarios.calls.provider import Provider

SETTINGS = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s", "BERTH_FEED__KINDS": "*"}
KINDS = """
import { kind, t } from "berth";
const [anything, text] = [t.record(t.any()), t.nullable(t.string())];
const set = (_, data) => ({ events: [{ type: "set", data }] });
const failing = (state) => {
  if (state.name === "unforeseen") throw new Error("this state was not foreseen");
  return state;
};

function define(name, { state, commands, decide, ...rest }) {
  kind({
    name,
    state: t.object({ name: t.string(), sets: t.integer(), mail: text, wanted: text, at: t.integer() }),
    initial: { name: "", sets: 0, mail: null, wanted: null, at: 0 },
    commands: { set: anything, spawn: anything, ...commands },
    events: { set: anything },
    decide: {
      set,
      spawn(_, { kind, ids }, { run }) {
        for (const id of ids) run({ kind, id, command: "set", body: { name: id } });
        return {};
      },
      ...decide,
    },
    evolve: { set: (old, data) => ({ ...old, ...data, sets: old.sets + (name === "org.issue" ? STEP : 1) }) },
    ...rest,
  });
}

define("org", {});
define("org.project", STEP > 1 ? { stateVersion: 1, migrate: failing } : {});
define("org.project.task", { indexes: [{ on: ["name"] }] });
define("org.issue", {
  commands: { claimed: t.object({ outcome: t.outcome() }) },
  internal: ["claimed"],
  decide: { claimed: (old, { outcome }) => set(old, outcome.rejected ? { wanted: null } : { mail: old.wanted, wanted: null }) },
  unique: [{ field: "mail", claimedFrom: "wanted", answer: "claimed" }],
  due: ({ at }) => (at ? { at, command: "set", body: { at: 0, name: "rung" } } : null),
  ...(STEP > 1 && { stateVersion: 1, migrate: "replay" }),
});
define("user", {
  commands: { claimed: t.object({ outcome: t.outcome() }) },
  internal: ["claimed"],
  decide: { claimed: (old, { outcome }) => set(old, outcome.rejected ? { wanted: null } : { mail: old.wanted, wanted: null }) },
  unique: [{ field: "mail", claimedFrom: "wanted", answer: "claimed" }],
});
"""
INVOICES = """
define("org.invoice", {
  endpoints: ["payments"],
  commands: { pay: anything, paid: t.object({ result: t.callResult() }) },
  internal: ["paid"],
  decide: {
    pay: (old, { path }) => ({ ...set(old, { name: "paying" }), calls: [{ endpoint: "payments", path, body: {}, answer: "paid" }] }),
    paid: (old) => set(old, { name: "paid" }),
  },
});
"""


def deploy(cluster, step=1, more=""):
    """The second release counts the events of issues by tens, and has a migration of projects that may fail."""
    body = {"modules": marked({"kinds.js": f"const STEP = {step};{KINDS}{more}"}), "accept": ["org.project", "org.issue"]}
    admin = Client(cluster.gateway.admin)

    def attempt():
        status, answer = admin.call("PUT", "/v1/deployment", body)
        assert status == 200, answer
        return True

    until("the kinds are accepted", attempt)
    until("all nodes have the kinds", lambda: admin.get("/v1/deployment")["complete"])


def undelete_words(cluster, *arguments):
    return [f"{cluster.shape.programs}/berth", "undelete", *arguments, "--url", Client(cluster.gateway.admin).url]


def undelete(cluster, *arguments):
    """The exit code and the output of the command."""
    done = subprocess.run(undelete_words(cluster, *arguments), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    return done.returncode, done.stdout


def mirror(cluster, programs, folder):
    """A connector that copies all states, and a function that reads its copy of a kind."""
    database, config = folder / "mirror.db", folder / "flows.toml"
    flow = f'from = [{{ feed = "*", view = "states" }}]\nto = {{ sqlite = "{database}", table = "states" }}\n'
    config.write_text(f'url = ["{cluster.url}"]\nadmin_listen = ""\n[flows.mirror]\n{flow}')

    def copy_of(kind):
        try:
            with closing(sqlite3.connect(f"file:{database}?mode=rw", timeout=60, uri=True)) as connection:
                rows = connection.execute("select id, state from states where kind = ?", [kind])
                return {name: json.loads(state) for name, state in rows}
        except sqlite3.OperationalError:
            return None

    return Process("mirror", [f"{programs}/berth-connect", "--config", str(config), "run"], {}, folder / "mirror.log"), copy_of


def states_of(cluster, kind):
    return {each["id"]: each["state"] for each in cluster.entities(kind)}


def fill_org(cluster, name):
    """Gives an org so many tasks that its sweep and its undeletion take a while. The tests also hold if they come too late for that."""
    cluster.command("org", name, "set", {})
    cluster.command("org.project", f"{name}/1", "set", {})
    for start in range(0, 200, 50):
        ids = [f"{name}/1/{number}" for number in range(start, start + 50)]
        cluster.command("org.project", f"{name}/1", "spawn", {"kind": "org.project.task", "ids": ids})


def delete_and_sweep(cluster, kind, name):
    """Returns the request that names the tombstone. Of all descendants, tasks are swept first."""
    cluster.delete(kind, name)
    until("the tasks are swept", lambda: not list(cluster.entities("org.project.task", f"{name}/")))
    return {"entity": f"{kind}/{name}", "version": cluster.history(kind, name)[-1]["version"]}


def progress(cluster, request):
    """The stage of an undeletion, or the reason for its refusal."""
    answer = Client(cluster.gateway.admin).call("POST", "/v1/undelete", request)[1]
    return answer.get("stage") or answer["detail"]


def begin_undeletion(cluster, pool, request):
    """Returns as soon as it has begun, with the future answer to its confirmation."""
    answer = pool.submit(progress, cluster, request | {"confirm": True})
    while progress(cluster, request) == "deleted":
        assert not answer.done() or answer.result() != "deleted"
    return answer


def end_of(cluster, request):
    return until("the undeletion has ended", lambda: (stage := progress(cluster, request)) != "undeleting" and stage)


@pytest.fixture(scope="module")
def cluster(programs):
    with Cluster(Shape(programs, nodes=1, shards=1, node_settings=dict(SETTINGS))) as cluster:
        deploy(cluster)
        yield cluster


def test_a_customer_returns_alone(cluster):
    for entity in [("org", "acme"), ("org.issue", "acme/1"), ("org.issue", "acme/2"), ("org.issue", "acme/3")]:
        cluster.command(*entity, "set", {"name": "kept"})
    cluster.delete("org.issue", "acme/2")
    cluster.delete("org.issue", "acme/3", erase=True)
    cluster.delete("org", "acme")
    cluster.command("org", "other", "set", {"name": "later"})
    advice = cluster.call("POST", "/v1/entities/org/acme/set", {})[1]["detail"]
    assert "berth undelete" in advice and "for good" in advice

    code, said = undelete(cluster, "org/acme")
    assert (code, cluster.state("org", "acme")) == (3, None), said
    assert "Unique values that others have taken" in said
    assert "1 org.issue" in said and "org.issue/acme/2" in said and "org.issue/acme/3" in said
    assert "its ancestor org/acme is deleted" in undelete(cluster, "org.issue/acme/1", "--confirm")[1]

    code, said = undelete(cluster, "org/acme", "--confirm")
    assert code == 0, said
    assert {name: state["name"] for name, state in states_of(cluster, "org").items()}.items() >= {("acme", "kept"), ("other", "later")}
    assert [each["id"] for each in cluster.entities("org.issue", "acme/")] == ["acme/1"]
    history = [(event["version"], event["type"], event.get("causation")) for event in cluster.history("org", "acme")]
    assert history == [(1, "set", None), (2, "berth-deleted", None), (3, "berth-summary", "undeleted")]
    assert cluster.get("/v1/entities/org/acme?version=1")["state"]["name"] == "kept"
    assert "undeletion requested" in cluster.gateway.log()

    assert undelete(cluster, "org.issue/acme/2", "--confirm")[0] == 0
    assert cluster.command("org.issue", "acme/2", "set", {})["state"]["sets"] == 2


def test_refusals_name_their_cause(cluster):
    for name in ("erased", "reused"):
        cluster.command("user", name, "set", {})
        cluster.delete("user", name, erase=name == "erased")
    cluster.command("user", "reused", "set", {})

    causes = {"user/erased": "an erasure is final", "user/reused": "it exists", "user/nobody": "no history", "user": "KIND/ID"}
    for entity, cause in causes.items():
        code, said = undelete(cluster, entity, "--confirm")
        assert code == 1 and cause in said, said

    admin = Client(cluster.gateway.admin)
    assert "used again" in admin.call("POST", "/v1/undelete", {"entity": "user/reused", "version": 2, "confirm": True})[1]["detail"]
    assert admin.call("POST", "/v1/undelete", {"entity": "user/reused", "confirmed": True})[0] == 400


def test_newer_holders_keep_their_values(cluster):
    def settled(name):
        return until(f"{name} has its answer", lambda: (state := cluster.state("user", name))["wanted"] is None and state)["mail"]

    for name in ("ann", "bob"):
        cluster.command("user", name, "set", {"wanted": f"{name}@example.com"})
        assert settled(name)
        cluster.delete("user", name)
    until("the value is free", lambda: cluster.command("user", "eve", "set", {"wanted": "bob@example.com"}) and settled("eve"))

    assert undelete(cluster, "user/ann", "--confirm") == (0, "user/ann is back.\n")
    code, said = undelete(cluster, "user/bob", "--confirm")
    assert code == 0 and said.endswith("another entity has taken it meanwhile:\n  user/bob\n"), said
    assert [settled(name) for name in ("ann", "bob", "eve")] == ["ann@example.com", None, "bob@example.com"]


def test_an_acknowledged_deletion_stands(cluster):
    fill_org(cluster, "twice")
    request = delete_and_sweep(cluster, "org", "twice")
    with ThreadPoolExecutor() as pool:
        begin_undeletion(cluster, pool, request)
        cluster.delete("org", "twice")

    assert (end_of(cluster, request), cluster.state("org", "twice")) == ("undeleted", None)


def test_requests_wait_for_an_undeletion(cluster):
    fill_org(cluster, "busy")
    cluster.command("user", "queued", "set", {})
    requests = [delete_and_sweep(cluster, "org", "busy"), delete_and_sweep(cluster, "user", "queued")]
    # A command to a child that has returned and to one that has not, a new child, a deletion, and the reuse of an id.
    commands = ["org/busy", "org.project/busy%2F1", "org.project.task/busy%2F1%2F99", "org.issue/busy%2Fnew", "user/queued"]
    sent = [("POST", f"/v1/entities/{entity}/set", {}) for entity in commands]
    sent.append(("DELETE", "/v1/entities/org.project.task/busy%2F1%2F98", None))

    with ThreadPoolExecutor() as pool:
        # The undeletions of a shard take turns, so the second lasts as long as the first.
        for request in requests:
            begin_undeletion(cluster, pool, request)
        answers = [ask(cluster.address, *each, {"idempotency-key": "waiting"}) for each in sent]

    for answer in answers:
        assert answer.status < 300 or (answer.status == 503 and "being undeleted" in answer.json()["detail"]), answer
    assert [cluster.call(*each, {"idempotency-key": "waiting"})[0] for each in sent] == [200] * 5 + [204]
    assert [end_of(cluster, request) for request in requests] == ["undeleted"] * 2
    assert (cluster.state("user", "queued")["sets"], cluster.state("org.project.task", "busy/1/98")) == (2, None)


@pytest.mark.parametrize(("name", "cause"), [("erased", "an erasure is final"), ("orphaned", "its ancestor org/orphaned is deleted")])
def test_a_removal_ends_an_undeletion(cluster, name, cause):
    fill_org(cluster, name)
    request = delete_and_sweep(cluster, "org.project", f"{name}/1")
    with ThreadPoolExecutor() as pool:
        answer = begin_undeletion(cluster, pool, request)
        if name == "erased":
            cluster.delete("org.project", f"{name}/1", erase=True)
        else:
            cluster.delete("org", name)

    for said in (answer.result(), end_of(cluster, request)):
        assert said in ("undeleting", "undeleted") or cause in said
    until("no task is left", lambda: not list(cluster.entities("org.project.task", f"{name}/")))
    assert cluster.state("org.project", f"{name}/1") is None


def test_an_erasure_is_named_after_reuse(cluster):
    cluster.command("user", "gone", "set", {})
    request = delete_and_sweep(cluster, "user", "gone")
    cluster.delete("user", "gone", erase=True)
    cluster.command("user", "gone", "set", {})
    assert "an erasure is final" in progress(cluster, request | {"confirm": True})


def test_children_stay_with_their_parent(cluster):
    for entity in [("org", "nested"), ("org.project", "nested/1"), ("org.project.task", "nested/1/1")]:
        cluster.command(*entity, "set", {})
    delete_and_sweep(cluster, "org.project", "nested/1")
    cluster.delete("org", "nested")

    staying = json.loads(undelete(cluster, "org/nested", "--json")[1])["descendants"]["staying"]
    reasons = {each["entity"]: each["reason"] for each in staying}
    assert reasons == {"org.project/nested/1": "deleted-earlier", "org.project.task/nested/1/1": "parent-stays"}


def test_only_overdue_timers_ring(cluster):
    fill_org(cluster, "timed")
    soon = int(time.time()) + 2
    times = {"timed/overdue": soon, "timed/later": soon + 8}
    for name, seconds in times.items():
        cluster.command("org.issue", name, "set", {"at": seconds * 1000})
    cluster.delete("org", "timed")
    time.sleep(max(0, soon - time.time()))

    assert undelete(cluster, "org/timed", "--confirm")[0] == 0
    assert cluster.state("org.issue", "timed/overdue")["name"] == "rung"
    is_set = (Client(cluster.gateway.admin).get("/console/api/pending/org.issue/timed%2Flater")["timer"] or {}).get("next")
    assert (is_set and cluster.state("org.issue", "timed/later")["name"] == "") or time.time() >= times["timed/later"]


def test_the_report_names_dropped_results(start_cluster):
    """One result comes before the sweep has reached its entity, and one afterwards."""
    released = {f"/payments/{name}": threading.Event() for name in ("paid", "early", "late")}
    with Provider(lambda request: released[request.path].wait(120) and (200, {})) as provider:
        cluster = start_cluster(nodes=1, shards=1, node_settings=SETTINGS | provider.as_endpoints("payments"))
        deploy(cluster, more=INVOICES)
        fill_org(cluster, "acme")
        for name in ("paid", "early", "late"):
            cluster.command("org.invoice", f"acme/{name}", "pay", {"path": f"/{name}"})
        released["/payments/paid"].set()
        until("one is paid", lambda: cluster.state("org.invoice", "acme/paid")["name"] == "paid")

        assert cluster.call("DELETE", "/v1/entities/org/acme?force=true")[0] == 204
        released["/payments/early"].set()
        until("the invoices are swept", lambda: not list(cluster.entities("org.invoice")))
        released["/payments/late"].set()
        until("both are dropped", lambda: all(f"acme/{name}@" in cluster.nodes[0].log() for name in ("early", "late")))

    for arguments in ([], ["--confirm"]):
        said = undelete(cluster, "org/acme", *arguments)[1]
        assert "never get its result" in said, said
        assert [line.strip() for line in said.splitlines() if line.startswith("  ")] == ["org.invoice/acme/early", "org.invoice/acme/late"]
    assert metric(cluster.nodes[0].admin, "berth_node_orphaned_call_results_total") == 2


def test_migrations_cross_undeletions(cluster):
    """It comes last of those that share the cluster, because it deploys the second release."""
    cluster.command("org", "old", "set", {})
    cluster.command("org.project", "old/1", "set", {"name": "unforeseen"})
    cluster.command("org.project.task", "old/1/1", "set", {})
    # A replay folds 32 events at a time, so one slice ends between the tombstone and the summary.
    for number in range(31):
        cluster.command("org.issue", "old/1", "set", {"name": str(number)})
    cluster.delete("org", "old")
    assert undelete(cluster, "org/old", "--confirm")[0] == 0
    cluster.delete("org", "old")
    until("the sweep has ended", lambda: not list(cluster.entities("org.project", "old/")))
    deploy(cluster, step=10)

    code, said = undelete(cluster, "org/old", "--confirm", "--json")
    staying = {each["entity"]: each["reason"] for each in json.loads(said)["descendants"]["staying"]}
    assert (code, staying) == (4, {"org.project/old/1": "unreadable", "org.project.task/old/1/1": "parent-stays"})
    assert cluster.state("org.issue", "old/1").items() >= {("name", "30"), ("sets", 310)}


@pytest.mark.parametrize("replicas", [1, 3, 5])
def test_a_large_family_outlasts_its_owner(start_cluster, programs, tmp_path, full, replicas):
    cluster = start_cluster(nodes=replicas, replicas=replicas, shards=1, node_settings=dict(SETTINGS))
    deploy(cluster)
    cluster.command("org", "big", "set", {"name": "big"})

    def fill(project):
        cluster.command("org.project", project, "set", {})
        for half in (range(50), range(50, 99)):
            cluster.command("org.project", project, "spawn", {"kind": "org.project.task", "ids": [f"{project}/{it}" for it in half]})

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(fill, [f"big/{number}" for number in range(100 if full else 10)]))
    cluster.delete("org.project", "big/0")
    cluster.delete("org.project.task", "big/1/0", erase=True)
    cluster.command("org.issue", "big/1", "set", {"wanted": "big@example.com"})
    until("the value is granted", lambda: cluster.state("org.issue", "big/1")["mail"])
    until("the earlier deletion has ended", lambda: not list(cluster.entities("org.project.task", "big/0/")))

    def found(name):
        return [each["id"] for each in cluster.get(f"/v1/entities/org.project.task?where=name:eq:{name}")["entities"]]

    before = {kind: states_of(cluster, kind) for kind in ("org", "org.project", "org.project.task")}
    flow, copy_of = mirror(cluster, programs, tmp_path)
    with flow:
        until("the mirror has the family", lambda: copy_of("org.project.task") == before["org.project.task"], 600)
        cluster.delete("org", "big")
        until("the mirror has the deletion", lambda: copy_of("org.project.task") == copy_of("org.project") == {}, 600)
        assert found("big/2/7") == []

        command = subprocess.Popen(undelete_words(cluster, "org/big", "--confirm"), stdout=subprocess.PIPE, text=True)
        owner = cluster.by_id()[shown_id(cluster.view("/v1/cluster/explain/org/big")["owner"])]
        until("a project has returned", lambda: copy_of("org.project"))
        is_unfinished = cluster.state("org", "big") is None
        owner.kill()
        assert is_unfinished or not full
        cluster.start()
        said = command.communicate(timeout=900)[0]
        assert command.returncode == 0, said

        for kind, states in before.items():
            assert states_of(cluster, kind) == states
            until(f"the mirror has each {kind}", lambda kind=kind, states=states: copy_of(kind) == states, 600)
    assert [found(name) for name in ("big/2/7", "big/0/7", "big/1/0")] == [["big/2/7"], [], []]
    assert [event["type"] for event in cluster.history("org.project.task", "big/2/7")] == ["set", "berth-deleted", "berth-summary"]
    until("the value is granted again", lambda: cluster.state("org.issue", "big/1")["mail"] == "big@example.com")
