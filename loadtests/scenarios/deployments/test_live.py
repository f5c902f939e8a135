"""Checks that open watches follow deployments which change a kind's indexes, rules and shown fields.

An end user watches at each of two gateways, of which the first takes the deployments. No entity is written between a deployment and
its check, so only the deployment can have caused a message.

Passes if each live query and each watched entity comes to equal a fresh read by the same user, or ends with the same refusal.
"""

import contextlib
import json
from typing import Any

from harness import Client, Cluster, ask, until
from harness.speed import time_limit
from harness.watch import Watch
from scenarios.agents.support import api_keys
from scenarios.deployments.tally import SETTINGS, upload

SOURCE = """
import { allow, kind, t } from "berth";

const task = t.object({ owner: t.string(), rank: t.integer(), note: t.string() });

export default kind({
  name: "task",
  state: task,
  initial: { owner: "", rank: 0, note: "" },
  indexes: %s,
  shownState: %s,
  access: [%s],
  commands: { set: task },
  events: { set: task },
  decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) },
  evolve: { set: (_, data) => data },
});
"""
BY_OWNER, BY_RANK = {"on": ["owner", "rank"]}, {"on": ["rank"]}
FIELDS = ["owner", "rank", "note"]
OWNER, ANYONE = 'allow.read({ in: "owner" })', 'allow.read("anyone")'

OWN = "/v1/entities/task?where=owner:eq:key:ann&order=rank&include=state"
TOP = "/v1/entities/task?order=-rank&include=state"
COUNT = "/v1/totals/task?where=owner:eq:key:ann"
QUERIES, ENTITIES = [OWN, TOP, COUNT], ["task/a", "task/b"]
# Less than the 20 s after which a gateway reads a watched entity again anyway.
PROMPT_SECONDS = time_limit(10)


def deploy(cluster: Cluster, indexes: list[Any], shown: list[str], *rules: str) -> None:
    upload(cluster, {"task.js": SOURCE % (json.dumps(indexes), json.dumps(shown), ", ".join(rules))}, ("task/state/note",))


def seen(message: Any) -> Any:
    """A result, a state, the code of a refusal, or None for an entity that the user cannot see."""
    if "problem" in message:
        return message["problem"]["code"]
    return message.get("result", message.get("state", None if message.get("version") == 0 else message))


def fresh(user: Client, name: str) -> Any:
    """Reads what `seen` should be."""
    answer = ask(user.address, "GET", name if name in QUERIES else f"/v1/entities/{name}", headers=user.headers)
    assert answer.status not in (0, 429, 503), answer.body
    if name in QUERIES:
        return answer.json() if answer.status == 200 else answer.json()["code"]
    return answer.json()["state"] if answer.status == 200 else None


class Pages:
    """The same watch at each gateway."""

    def __init__(self, users: list[Client], stack: contextlib.ExitStack) -> None:
        self.users, self.watches = users, [stack.enter_context(Watch(user, QUERIES, ENTITIES)) for user in users]

    def settle(self, step: str) -> dict[str, Any]:
        """Waits until every watch equals a fresh read, and returns what they show."""
        for user, watch in zip(self.users, self.watches, strict=True):
            for name in QUERIES + ENTITIES:

                def is_current(user: Client = user, watch: Watch = watch, name: str = name) -> bool:
                    assert seen(watch.last(name)) == (expected := fresh(user, name)), f"{watch.last(name)} instead of {expected}"
                    return True

                is_prompt = name in QUERIES or user is self.users[0]
                until(f"{name} follows: {step}", is_current, PROMPT_SECONDS if is_prompt else 60)
        print(f"watches follow: {step}", flush=True)
        return {name: seen(self.watches[0].last(name)) for name in QUERIES + ENTITIES}


def check(cluster: Cluster, users: list[Client], stack: contextlib.ExitStack) -> None:
    server = Client(cluster.address, {"authorization": "Bearer server"})

    def write(name: str, owner: str, rank: int) -> None:
        server.command("task", name, "set", {"owner": owner, "rank": rank, "note": "n"})

    def ids(page: Any) -> str:
        return "".join(entity["id"] for entity in page["entities"])

    deploy(cluster, [BY_OWNER, BY_RANK], FIELDS, OWNER, ANYONE)
    for rank, (name, owner) in enumerate([("a", "key:ann"), ("b", "key:bob"), ("c", "key:ann")]):
        write(name, owner, rank)
    pages = Pages(users, stack)
    shown = pages.settle("the start")
    assert (ids(shown[OWN]), ids(shown[TOP]), shown["task/b"]["note"]) == ("ac", "cba", "n"), shown

    deploy(cluster, [BY_OWNER, BY_RANK], FIELDS[:2], OWNER, ANYONE)
    assert "note" not in json.dumps(pages.settle("a field is hidden"))

    deploy(cluster, [BY_OWNER, BY_RANK], FIELDS, OWNER)
    shown = pages.settle("a rule is removed, and the field is shown again")
    assert isinstance(shown[TOP], str) and shown["task/b"] is None and shown[OWN]["entities"][0]["state"]["note"] == "n", shown

    deploy(cluster, [{"on": ["owner", "rank", "note"]}, BY_RANK], FIELDS, OWNER)
    assert "note" in pages.settle("an index is replaced")[OWN]["entities"][0]["fields"]
    write("d", "key:ann", -1)
    write("c", "key:bob", 2)
    assert ids(pages.settle("writes to the new index")[OWN]) == "da"

    deploy(cluster, [BY_RANK], FIELDS, OWNER)
    shown = pages.settle("the index is removed")
    assert (shown[OWN], shown[COUNT]) == ("no-index", "no-index"), shown


def test_open_watches_follow_deployments(start_cluster):
    keys = {"BERTH_AUTH__KEYS": api_keys(server=["write"], ann=["use"])}
    cluster = start_cluster(gateways=2, node_settings=SETTINGS, gateway_settings=keys)

    with contextlib.ExitStack() as stack:
        check(cluster, [Client(gateway.public, {"authorization": "Bearer ann"}) for gateway in cluster.gateways], stack)
