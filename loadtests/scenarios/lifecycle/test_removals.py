"""Each way to remove an entity, against each way to see one and against a pending call, answer or guard. The kinds are in TypeScript."""

import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from chaos import shim
from harness import Client, Shape, until
from scenarios.calls.provider import Provider
from scenarios.lifecycle.test_forgetting import Sessions
from scenarios.lifecycle.world import key_of

# A node follows so small a step of its clock at once, and its timers notice that only later.
STEP = 4
SECRET = "secret-value"
KINDS = """
const nothing = t.object({});
const state = t.object({ user: t.string(), secret: t.string(), until: t.integer(), guarded: t.boolean(), paying: t.boolean() });
const set = (data) => ({ events: [{ type: "set", data }] });
const part = (name, rest) =>
  kind({
    name,
    state,
    initial: { user: "", secret: "", until: 0, guarded: false, paying: false },
    commands: {
      open: t.object({ secret: t.string(), guarded: t.boolean() }),
      limit: nothing, use: nothing, pay: nothing, paid: t.object({ result: t.callResult() }), end: nothing, purge: nothing,
      read: nothing, query: nothing, run: nothing, soon: nothing, owe: nothing,
      ask: nothing, told: t.object({ outcome: t.outcome() }),
    },
    events: { set: state, paid: nothing },
    decide: {
      open: (old, body) => set({ ...old, ...body, user: "key:ann" }),
      limit: (old, _, { now }) => set({ ...old, until: now }),
      soon: (old, _, { now }) => set({ ...old, until: now + 2000 }),
      owe: (old) => set({ ...old, paying: !old.paying }),
      use: ({ secret }) => ({ reply: secret }),
      pay: (old, _, { id }) => ({ ...set({ ...old, paying: true }),
        calls: [{ endpoint: "bank", path: "", body: { id }, answer: "paid" }] }),
      paid: () => ({ events: [{ type: "paid" }] }),
      ask: (old) => ({ ...set({ ...old, paying: true }), messages: [{ kind: "note", id: "till", command: "fail", answer: "told" }] }),
      told: () => ({ events: [{ type: "paid" }] }),
      end: () => ({ delete: true }),
      purge: () => ({ erase: true }),
      read: (_, __, { id, read }) => ({ reply: read("shop.shelf.item", `${id}/1/1`) }),
      query: (_, __, { query }) => ({ reply: query("shop.shelf.item", "user", { limit: 1 }).map((row) => row.state.secret) }),
      run: (_, __, { id, tryRun }) => ({ reply: tryRun({ kind: "shop.shelf.item", id: `${id}/1/1`, command: "use" }) }),
    },
    evolve: { set: (_, data) => data, paid: (old) => ({ ...old, paying: false }) },
    internal: ["paid", "told"],
    erasing: ["purge"],
    endpoints: ["bank"],
    deletable: ({ guarded, paying }) => !(guarded && paying),
    expiresAt: ({ until }) => until || null,
    access: [allow.run(["use"], { in: "user" }), allow.read({ in: "user" })],
    shownState: ["secret"],
    shownEvents: ["set"],
    ...rest,
  });
part("shop");
part("shop.shelf");
part("shop.shelf.item", { indexes: [{ name: "user", on: ["@tenant", "user"] }] });

const named = t.object({ wanted: t.nullable(t.string()), name: t.nullable(t.string()), until: t.integer() });
kind({
  name: "badge",
  state: named,
  initial: { wanted: null, name: null, until: 0 },
  commands: { open: t.object({ millis: t.integer() }), claimed: t.object({ outcome: t.outcome() }) },
  internal: ["claimed"],
  events: { set: named },
  decide: {
    open: (_, { millis }, { now }) => set({ wanted: "gold", name: null, until: now + millis }),
    claimed: ({ wanted, until }, { outcome }) => set({ wanted: null, name: outcome.rejected ? null : wanted, until }),
  },
  evolve: { set: (_, data) => data },
  unique: [{ field: "name", claimedFrom: "wanted", answer: "claimed" }],
  expiresAt: ({ until }) => until,
});

kind({
  name: "note", state: t.null(), initial: null, commands: { open: nothing, fail: nothing },
    events: { set: nothing }, evolve: { set: () => null },
  decide: { open: () => set({}), fail: () => { throw new Error("planted"); } },
  access: [allow.run(["open", "fail"], "new")],
});
"""
# The method, and the rest of the path.
REMOVALS = {
    "deletion": ("DELETE", ""),
    "erasure": ("DELETE", "?erase=true"),
    "forced-deletion": ("DELETE", "?force=true"),
    "forced-erasure": ("DELETE", "?erase=true&force=true"),
    "own-deletion": ("POST", "/end"),
    "own-erasure": ("POST", "/purge"),
    "expiry": ("POST", "/limit"),
}
# The caller, the method and the path. A server may still read the history of a deleted entity.
SIGHTS = {
    "read": ("server", "GET", "{item}"),
    "strict-read": ("server", "GET", "{item}?consistency=strict"),
    "stale-read": ("server", "GET", "{item}?consistency=stale"),
    "command": ("server", "POST", "{item}/use"),
    "users-read": ("ann", "GET", "{item}"),
    "users-history": ("ann", "GET", "{item}/events"),
    "users-command": ("ann", "POST", "{item}/use"),
    "decisions-read": ("server", "POST", "{shop}/read"),
    "decisions-query": ("server", "POST", "{shop}/query"),
    "decisions-run": ("server", "POST", "{shop}/run"),
}
CART = """
import { kind, t } from "berth";
const cart = t.object({ paying: t.boolean(), until: t.integer() });
const set = (data) => ({ events: [{ type: "set", data }] });
export default kind({
  name: "cart", state: cart, initial: { paying: false, until: 0 }, events: { set: cart }, evolve: { set: (_, data) => data },
  commands: { pay: t.object({}), paid: t.object({ result: t.callResult() }) }, internal: ["paid"], endpoints: ["bank"],
  decide: {
    pay: (_, __, { now }) => ({ ...set({ paying: true, until: now + 1000 }),
      calls: [{ endpoint: "bank", path: "", body: {}, answer: "paid" }] }),
    paid: ({ until }) => set({ paying: false, until }),
  },
  expiresAt: ({ until }) => until,
});
"""


class Bank(Provider):
    """Answers the call of an entity once its gate is open."""

    def __init__(self):
        super().__init__(self.answer)
        self.gates = {}

    def answer(self, request):
        self.gates[request.body["id"]].wait(60)
        return 200, {}


class Family:
    """A shop with a shelf, which has an item."""

    def __init__(self, cluster, name, guarded=False):
        self.cluster, self.item_id = cluster, f"{name}/1/1"
        self.paths = {"shop": f"shop/{name}", "shelf": f"shop.shelf/{name}/1", "item": f"shop.shelf.item/{self.item_id}"}
        for part in self.paths:
            body = {"secret": SECRET if part == "item" else "", "guarded": guarded}
            assert self.send("server", "POST", f"{{{part}}}/open", body).status == 200

    def send(self, caller, method, path, body=None):
        client = Client(self.cluster.address, {"authorization": f"Bearer {caller}"})
        return client.send(method, "/v1/entities/" + path.format(**self.paths), (body or {}) if method == "POST" else None)

    def remove(self, removal, part):
        method, rest = REMOVALS[removal]
        return self.send("server", method, f"{{{part}}}{rest}")

    def shows_item(self, sight):
        return SECRET.encode() in self.send(*SIGHTS[sight]).body

    def has_result(self):
        return b'"type":"paid"' in self.send("server", "GET", "{item}/events").body

    def is_reported(self):
        findings = self.cluster.view("/v1/cluster").get("findings", [])
        return any(each["code"] == "results-dropped" and self.paths["item"] in each["text"] for each in findings)


def outlasts_wait(removal: str, guarded: bool) -> bool:
    """True if an entity that waits for a result or an answer survives this removal."""
    return not removal.startswith("forced") and (guarded or not removal.endswith("erasure"))


@pytest.fixture(scope="module")
def bank():
    with Bank() as bank:
        yield bank


def run_cluster(programs, place, settings):
    keys = place / "keys.toml"
    keys.touch(0o600)
    keys.write_text(key_of("ann", "use") + key_of("bob", "use") + key_of("server", "admin"))

    shape = Shape(programs, nodes=1, shards=1)
    shape.node_settings |= settings
    shape.gateway_settings |= {"BERTH_AUTH__KEYS_FILE": str(keys), "BERTH_AUTH__ANONYMOUS_ROLES": "write"}
    with Sessions(shape, shim.build(str(place)), place) as cluster:
        cluster.deploy(KINDS)
        yield cluster


@pytest.fixture(scope="module")
def cluster(programs, bank, tmp_path_factory):
    yield from run_cluster(programs, tmp_path_factory.mktemp("removals"), bank.as_endpoints("bank", timeout="60s"))


@pytest.fixture(scope="module")
def without_timers(programs, bank, tmp_path_factory):
    """Only a request deletes an expired entity here."""
    settings = bank.as_endpoints("bank") | {"BERTH_SHARD__AGENDA": "false"}
    yield from run_cluster(programs, tmp_path_factory.mktemp("without-timers"), settings)


@pytest.mark.parametrize("part", ["item", "shelf"])
@pytest.mark.parametrize("removal", REMOVALS)
def test_removed_entities_are_never_seen(without_timers, removal, part):
    def outlasts_removal(sight):
        # The first look at an expired entity deletes it, so each has a family of its own.
        family = Family(without_timers, f"{removal}-{part}-{sight}")
        assert family.shows_item(sight) and family.remove(removal, part).status in (200, 204)
        return family.shows_item(sight)

    assert list(filter(outlasts_removal, SIGHTS)) == []


@pytest.mark.parametrize("part", ["item", "shelf"])
@pytest.mark.parametrize("removal", REMOVALS)
def test_results_arrive_or_are_reported(cluster, bank, removal, part):
    families = {guarded: Family(cluster, f"{removal}-{part}-{guarded}", guarded) for guarded in (False, True)}
    for family in families.values():
        bank.gates[family.item_id] = threading.Event()
        assert family.send("server", "POST", "{item}/pay").status == 200
        family.remove(removal, part)

    for guarded, family in families.items():
        stays = outlasts_wait(removal, guarded)
        assert {family.shows_item(sight) for sight in SIGHTS} == {stays}

        bank.gates[family.item_id].set()
        until("the result arrives, or is reported", family.has_result if stays else family.is_reported, 30)
        assert family.is_reported() != stays
        assert family.shows_item("read") == (stays and removal != "expiry")


@pytest.mark.parametrize("part", ["item", "shelf"])
@pytest.mark.parametrize("removal", REMOVALS)
def test_removals_wait_for_answers(cluster, removal, part):
    families = {guarded: Family(cluster, f"asking-{removal}-{part}-{guarded}", guarded) for guarded in (False, True)}
    for family in families.values():
        assert family.send("server", "POST", "{item}/ask").status == 200
        family.remove(removal, part)

    staying = [family for guarded, family in families.items() if outlasts_wait(removal, guarded)]
    assert [family for family in families.values() if family.shows_item("read")] == staying

    # The receiver always fails, so the answers come when an operator drops the messages.
    node = Client(cluster.nodes[0].admin)
    until("the messages are parked", lambda: node.get("/v1/agenda")["parkedCount"] == len(families))
    until("they are dropped", lambda: node.send("DELETE", "/v1/agenda/parked/note:fail").status in (200, 404))
    for family in staying:
        until("the answer arrives", family.has_result, 30)
        assert family.shows_item("read") == (removal != "expiry")


@pytest.mark.parametrize("part", ["item", "shelf"])
@pytest.mark.parametrize("removal", REMOVALS)
def test_only_force_and_own_commands_skip_a_guard(cluster, removal, part):
    family = Family(cluster, f"owing-{removal}-{part}", guarded=True)
    assert family.send("server", "POST", "{item}/owe").status == 200
    family.remove(removal, part)
    skips = removal.startswith("forced") or (part == "item" and removal.startswith("own"))
    assert {family.shows_item(sight) for sight in SIGHTS} == {not skips}

    family.send("server", "POST", "{item}/owe")
    family.remove(removal, part)
    assert not family.shows_item("read")


@pytest.mark.parametrize(("part", "status"), [("item", 422), ("shelf", 404)])
def test_only_owners_learn_of_an_expiry(cluster, part, status):
    family = Family(cluster, f"late-{part}")
    family.remove("expiry", part)
    until("the item has a tombstone", lambda: b"berth-deleted" in family.send("server", "GET", "{item}/events").body)

    owner, stranger, server = (family.send(caller, "POST", "{item}/use") for caller in ("ann", "bob", "server"))
    assert (owner.status, owner.json()["reason"]) == (server.status, server.json()["reason"]) and owner.status == status
    assert owner.json()["detail"].startswith("the entity has expired") == (part == "item")
    absent = family.send("bob", "POST", "{item}0/use")
    assert (stranger.status, stranger.json()["detail"]) == (403, absent.json()["detail"])


def test_expired_holders_keep_no_value(cluster):
    def claim(badge, millis):
        cluster.command("badge", badge, "open", {"millis": millis})
        until("the claim is answered", lambda: not cluster.get(f"/v1/entities/badge/{badge}")["state"]["wanted"])
        return cluster.get(f"/v1/entities/badge/{badge}")["state"]["name"]

    assert claim("first", STEP * 1000) == "gold"
    cluster.skip(STEP)
    assert claim("second", 3_600_000) == "gold"


def test_scenarios_hold_expiries_too(programs, tmp_path):
    (tmp_path / "cart.ts").write_text(CART)
    (tmp_path / "cart.test.ts").write_text("""
        import { equal, scenario, test, world } from "berth/test";
        import cart from "./cart.ts";
        test("a payment holds the expiry back", () => {
          const late = scenario(cart).when("pay").whenTimePasses(5000).thenVersion(1);
          late.whenCallEnds("paid", { response: { status: 200, body: {} } }).thenDeleted().thenVersion(3);
        });
        test("a world shows only what is held", () => {
          const paid = world().when("cart/held", "pay").when("cart/paid", "pay");
          const { entities } = paid.whenCallEnds("cart/paid", "paid", { response: { status: 200, body: {} } }).whenClockMoves(5000);
          equal(entities.all(cart).map(([id]) => id), ["held"]);
        });
    """)
    ended = subprocess.run([f"{programs}/berth", "test", str(tmp_path)], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr


def test_waiting_users_learn_of_an_expiry(cluster):
    family = Family(cluster, "waiting")

    def wait(caller, method, path):
        client = Client(cluster.address, {"authorization": f"Bearer {caller}", "prefer": "wait=8"})
        answer = client.send(method, f"/v1/entities/{path}?until=secret:eq:never", {} if method == "POST" else None)
        return answer.status, answer.json(), time.monotonic()

    with ThreadPoolExecutor() as pool:
        item = family.paths["item"]
        asked = [("ann", "GET", item), ("ann", "POST", f"{item}/use"), ("bob", "GET", item), ("bob", "GET", f"{item}0")]
        waits = [pool.submit(wait, *each) for each in asked]
        # Nothing shows that a wait has begun.
        time.sleep(2)
        family.remove("expiry", "item")
        read, command, stranger, absent = (each.result() for each in waits)

    assert read[0] == 410 and command[0] == 202 and "state" not in command[1]
    assert stranger[:2] == (202, absent[1] | {"id": family.item_id})
    assert max(read[2], command[2]) + 1 < stranger[2]


def test_a_wait_returns_no_expired_state(without_timers):
    family = Family(without_timers, "overdue")
    assert family.send("server", "POST", "{item}/soon").status == 200

    ann = Client(without_timers.address, {"authorization": "Bearer ann", "prefer": "wait=4"})
    assert ann.send("GET", f"/v1/entities/{family.paths['item']}?until=secret:eq:never").status == 410


def berth(cluster, programs, *words):
    command = [f"{programs}/berth", *words, "--url", "http://{}:{}".format(*cluster.gateway.admin)]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    return ended.stdout + ended.stderr


def test_creations_are_not_logged_as_refused(cluster, programs):
    ann = Client(cluster.address, {"authorization": "Bearer ann"})
    assert [ann.send("POST", f"/v1/entities/note/{name}/{name}", {}).status for name in ("open", "fail")] == [200, 500]
    until("the failure is logged", lambda: "failed" in berth(cluster, programs, "logs", "--kind", "note"))
    assert "refused" not in berth(cluster, programs, "logs", "--kind", "note")


def test_trials_do_not_count_held_entities(cluster, bank):
    families = [Family(cluster, f"tried-{guarded}", guarded) for guarded in (False, True)]
    for family in families:
        bank.gates[family.item_id] = threading.Event()
        assert family.send("server", "POST", "{item}/pay").status == 200

    _, answer = cluster.offer(KINDS.replace("({ until }) => until || null", "({ until, paying }) => (paying ? 1e12 : until || null)"))
    for family in families:
        bank.gates[family.item_id].set()
    assert re.search(r"deletes 1 of \d+ tried entities at once, such as shop.shelf.item/tried-False", str(answer)), answer
