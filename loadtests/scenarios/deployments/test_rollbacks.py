"""Checks that random deployments and rollbacks under load fail no request, with a failover and a split among them.

Each new release adds a field to the state, optional or with a default, and may hide it from end users. Its command writes that field.
Clients write, and read as an end user, and send each request once.

Passes if every request gets 200, each command has exactly one effect, no field is lost, and a user sees only fields that were shown by a
deployment that may have been serving during the request.
"""

import random
import secrets
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from harness import Cluster, ask, until
from harness.faults import repeat_until_met
from scenarios.agents.support import api_keys
from scenarios.deployments.tally import SETTINGS, upload

ENTITIES = 200
SHARDS = 6
HIDDEN_FIELD = "a rollback that hides a stored field"
# The fields are nested, so a rollback could lose them. A failover or a split may leave its trial unfinished.
LOSSES = ("card/drop", "card/untried")
SPLIT = {"to": 2 * SHARDS, "confirm": True}
# The gateway retries within this time, which covers a failover.
PATIENT = {"prefer": "wait=20"}
SERVER, USER = ({"authorization": f"Bearer {name}", **PATIENT} for name in ("server", "user"))


@dataclass(frozen=True)
class Release:
    """Its fields lie in `profile`, which end users see as a whole, or in `hidden`. The last one is its own."""

    fields: tuple[tuple[str, str, bool], ...] = ()  # the object, the name, and whether it has a default

    def shown(self) -> set[str]:
        return {name for within, name, _ in self.fields if within == "profile"}

    def modules(self) -> dict[str, str]:
        def members(of: str, with_default: str, without: str) -> str:
            own = [(name, has_default) for within, name, has_default in self.fields if within == of]
            return ", ".join(f"{name}: {with_default if has_default else without}" for name, has_default in own)

        def both(form: str, with_default: str, without: str) -> str:
            return ", ".join(f"{of}: {form % members(of, with_default, without)}" for of in ("profile", "hidden"))

        within, name, _ = self.fields[-1] if self.fields else ("", "", False)
        source = f"""import {{ allow, kind, t }} from "berth";
            kind({{ name: "card", commands: {{ add: t.object({{}}) }}, events: {{ added: t.object({{}}) }},
              state: t.object({{ total: t.integer(), {both("t.object({%s})", "t.integer({ default: 0 })", "t.optional(t.integer())")} }}),
              initial: {{ total: 0, {both("{%s}", "0", "undefined")} }},
              decide: {{ add: () => ({{ events: [{{ type: "added" }}], reply: "{name}" }}) }},
              evolve: {{ added(card) {{ card.total++; {f"card.{within}.{name} = 1;" if name else ""} }} }},
              access: [allow.read("anyone")], shownState: ["total", "profile"] }});"""
        return {"card.js": source}


class Load:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.is_over = cluster, False
        # The deployments that have begun, and the place of the last one that has reached all nodes.
        self.releases, self.complete = [Release()], 0
        self.failures: list[str] = []
        self.added: Counter[str] = Counter()
        self.written: defaultdict[str, set[str]] = defaultdict(set)
        self.requests, self.with_hidden, self.lock = 0, 0, threading.Lock()

    def run(self, seed: int) -> None:
        draw = random.Random(seed)
        while not self.is_over:
            entity, first = str(draw.randrange(ENTITIES)), self.complete
            path = f"/v1/entities/card/{entity}"
            written = ask(self.cluster.address, "POST", f"{path}/add", {}, {"idempotency-key": secrets.token_hex(8), **SERVER})
            read = ask(self.cluster.address, "GET", path, headers=USER)
            allowed = {name for release in self.releases[first:] for name in release.shown()}
            with self.lock:
                self.requests += 2
                self.failures += [f"{answer.status} {answer.body!r}" for answer in (written, read) if answer.status != 200]
                if written.status == 200:
                    self.added[entity] += 1
                    self.written[entity] |= {written.json()["reply"]} - {""}
                    self.with_hidden += not allowed >= written.json()["state"]["profile"].keys()
                if read.status == 200 and ("hidden" in read.json()["state"] or not allowed >= read.json()["state"]["profile"].keys()):
                    self.failures.append(f"a user saw {read.body!r}, but only {allowed} is shown")


def deploy_all(load: Load, count: int, draw: random.Random) -> int:
    """Returns the number of rollbacks."""
    cluster, rollbacks = load.cluster, 0
    for step in range(1, count + 1):
        present = load.releases[-1]
        earlier = [release for release in load.releases[-19:] if release != present]
        if earlier and draw.random() < 0.5:
            release, rollbacks = draw.choice(earlier), rollbacks + 1
        else:
            release = Release((*present.fields, (draw.choice(["profile", "profile", "hidden"]), f"f{step}", draw.random() < 0.5)))
        if step == count // 3:
            owner = next(shard["node"] for shard in cluster.view("/v1/deployment")["shards"] if shard["shard"] == 0)
            threading.Timer(draw.uniform(0, 0.05), next(node for node in cluster.nodes if node.peer == owner).kill).start()
        if step == count // 2:
            cluster.start()
        if step == 2 * count // 3:
            until("the split is accepted", lambda: ask(cluster.gateway.admin, "POST", "/v1/cluster/split", SPLIT).status == 200)
        load.releases.append(release)
        upload(cluster, release.modules(), ("card/state/profile", *LOSSES))
        load.complete = step
        time.sleep(draw.uniform(0, 0.4))
    until("the shards have split", lambda: len(cluster.view("/v1/deployment")["shards"]) == 2 * SHARDS)
    return rollbacks


def roll_back_a_field(load: Load) -> list[str]:
    """Lets the clients write a new field, and then hides it. On a slow machine, the random rollbacks may have hidden none."""
    present = load.releases[-1]
    for release in (Release((*present.fields, ("profile", f"f{len(load.releases)}", True))), present):
        load.releases.append(release)
        upload(load.cluster, release.modules(), LOSSES)
        load.complete = len(load.releases) - 1
        time.sleep(1)

    return [HIDDEN_FIELD] if load.with_hidden else []


def test_rollbacks_under_load_fail_no_request(start_cluster, seed, full):
    deployments, client_count = (50, 8) if full else (12, 1)
    keys = {"BERTH_AUTH__KEYS": api_keys(server=["write"], user=["use"])}
    cluster = start_cluster(shards=SHARDS, node_settings=SETTINGS, gateway_settings=keys)
    load = Load(cluster)
    upload(cluster, load.releases[0].modules())

    with ThreadPoolExecutor(client_count) as pool:
        clients = [pool.submit(load.run, seed * 1000 + number) for number in range(client_count)]
        try:
            rollbacks = deploy_all(load, deployments, random.Random(seed))
            repeat_until_met([HIDDEN_FIELD], lambda _: roll_back_a_field(load))
        finally:
            load.is_over = True
    for client in clients:
        client.result()

    print(f"{deployments} deployments with {rollbacks} rollbacks: {len(load.failures)} of {load.requests} requests failed")
    print(f"{load.with_hidden} reads were of states with fields that a rollback hides")
    assert not load.failures, load.failures[:5]

    for entity, count in load.added.items():
        state = ask(cluster.address, "GET", f"/v1/entities/card/{entity}", headers=SERVER).json()["state"]
        assert state["total"] == count, f"a command of {entity} was lost, or had two effects"
        assert {name for name, value in (state["profile"] | state["hidden"]).items() if value} == load.written[entity], state
