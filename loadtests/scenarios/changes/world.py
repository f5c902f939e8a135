"""A cluster that serves the kinds of this test, and takes the steps of a plan. It knows nothing of their entities."""

import hashlib
import itertools
import json
from pathlib import Path
from typing import Any

from harness import Client, Cluster, Node, Shape, ask, until
from harness.scripts import marked
from scenarios.changes.plan import CHANGES, Deploy, Split, Step, Update

SCRIPT = Path(__file__).with_name("kinds.js").read_text()
# Each role has an API key, which is the role's own name.
ROLES = ("write", "use")
PREFERENCE = "BERTH_CLUSTER__PREFERRED_REGIONS"


class World(Cluster):
    def __init__(self, shape: Shape, is_changed: bool, has_retention: bool, place: Path) -> None:
        self.has_retention = has_retention
        keys = place / "keys.toml"

        shape.node_program = "examples/changes"
        shape.node_settings |= {
            "BERTH_APP__IS_CHANGED": json.dumps(is_changed),
            "BERTH_APP__HAS_RETENTION": json.dumps(has_retention),
            "BERTH_CLUSTER__BALANCE": "count",
            "BERTH_CLUSTER__LEAVE_ON_SIGTERM": "false",
            "BERTH_CLUSTER__REPLACE_AFTER": "1h",
            "BERTH_FEED__KEEP": "0s",
            "BERTH_FEED__KINDS": "*",
            "BERTH_SCRIPTS__ENABLED": "true",
            "BERTH_SCRIPTS__TIME_MAX": "5s",
        }
        shape.gateway_settings |= {
            "BERTH_AUTH__ANONYMOUS_ROLES": "write",
            "BERTH_AUTH__KEYS_FILE": str(keys),
            "BERTH_MCP__BUSY_KINDS": "*",
            "BERTH_MCP__KINDS": "*",
        }
        super().__init__(shape, place)

        keys.touch(0o600)
        keys.write_text("".join(map(key_of, ROLES)))
        self.admin = Client(self.gateway.admin)
        for node in self.nodes:
            node.settings["BERTH_REGION"] = f"region-{node.number}"

    def take(self, step: Step) -> None:
        match step:
            case Update():
                self.update(step)
            case Deploy():
                self.deploy(step.changes)
            case Split():
                self.split()

        # While the releases are mixed, each of them then decides commands that the other one has to apply.
        until("every node owns a shard", lambda: self.is_settled() and self.owners() == set(self.nodes))

    def update(self, step: Update) -> None:
        node = old = self.nodes[step.node]
        if step.manner == "transfer":
            node = self.add_node()
            node.settings["BERTH_REGION"] = old.settings["BERTH_REGION"]
        elif step.manner == "crash":
            node.kill()
        else:
            assert node.stop() == 0, node.log_tail()

        node.settings["BERTH_APP__IS_CHANGED"] = json.dumps(step.is_changed)
        self.start()

        if node is not old:
            old.doom()
            ask(old.admin, "POST", "/drain")
            assert old.wait() == 0, old.log_tail()
            self.nodes[step.node] = self.nodes.pop()

    def deploy(self, changes: tuple[str, ...]) -> None:
        release = f"export const changed = {json.dumps(changes)}, hasRetention = {json.dumps(self.has_retention)};"
        # A replay shows values of hidden events, and a rollback leaves values of nested fields.
        self.upload({"kinds.js": SCRIPT, "release.js": release}, [f"script.{change}" for change in CHANGES])

    def upload(self, modules: dict[str, str], accept: list[str]) -> Any:
        """Returns the changes that the deployment names."""
        body = {"modules": marked(modules), "accept": accept}

        def accepted() -> Any:
            status, answer = self.admin.call("PUT", "/v1/deployment", body)
            assert status == 200, answer
            return answer

        # A new cluster refuses families until it has committed its version.
        answer = until("the deployment is accepted", accepted)
        until("all nodes have the deployment", lambda: self.view("/v1/deployment")["complete"])
        return answer.get("changes", [])

    def split(self) -> None:
        body = {"to": 2 * self.shape.shards, "confirm": True}
        until("the split is accepted", lambda: self.admin.call("POST", "/v1/cluster/split", body)[0] == 200)
        until("the shards have doubled", lambda: len(self.view("/v1/deployment")["shards"]) == body["to"])

    def make_owner(self, owner: Node) -> None:
        """Lets one node prefer its own region, and the others none. That moves all owners, and no replica."""
        owner.settings[PREFERENCE] = owner.settings["BERTH_REGION"]
        for node in self.nodes:
            if node is owner or node.settings.pop(PREFERENCE, ""):
                assert node.stop() == 0, node.log_tail()
                self.start()

        until(f"{owner.name} owns all shards", lambda: self.owners() == {owner})

    def owners(self) -> set[Node | None]:
        nodes = self.by_id()
        return {nodes.get(shard["owner"]) for shard in self.view("/v1/cluster/shards")["shards"]}

    def retry_parked(self) -> None:
        """Does at once what the nodes would do within a minute. Old code parks the claims of unique values."""
        for node in self.nodes:
            for parked in Client(node.admin).get("/v1/agenda")["parked"]:
                ask(node.admin, "POST", f"/v1/agenda/{parked['id']}")

    def is_migrated(self) -> bool:
        shards = self.view("/v1/deployment")["shards"]
        is_whole = len(shards) == len(self.view("/v1/cluster/shards")["shards"])
        return is_whole and all(migration["done"] for shard in shards for migration in shard["migrations"])

    def is_trimmed(self, kind: str, entity: str) -> bool:
        return self.get(f"/v1/entities/{kind}/{entity}/events?limit=1")["events"][0]["type"] == "berth-summary"

    def tenants(self, kind: str) -> list[str]:
        """An id of this root kind for each shard."""
        found: dict[int, str] = {}
        names = (f"t{number}" for number in itertools.count())
        while len(found) < self.shape.shards:
            name = next(names)
            found.setdefault(self.view(f"/v1/cluster/explain/{kind}/{name}")["shard"], name)
        return list(found.values())


def key_of(role: str) -> str:
    return f'[[keys]]\nname = "{role}"\nhash = "sha256:{hashlib.sha256(role.encode()).hexdigest()}"\nroles = ["{role}"]\n'
