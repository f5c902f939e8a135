"""One `berth` process with the kinds of this test, as its server and its operator use it. It knows nothing of what users see."""

import hashlib
import json
from dataclasses import asdict
from pathlib import Path
from typing import Any

from harness import Client, Local, Shape, until
from harness.client import entity_path
from harness.scripts import marked
from scenarios.leaks.model import EVENTS, REPLY, USERS, Entity, Release

SCRIPT = Path(__file__).with_name("kinds.js").read_text()
OPERATOR = "operator"
SETTINGS = """
[node.scripts]
time_max = "5s"

[gateway.mcp]
busy_kinds = ["*"]

# Each user keeps a stream open on every path.
[gateway.caller_limits.users]
streams = 0
"""


class World(Local):
    def __init__(self, shape: Shape, place: Path) -> None:
        config = place / "berth.toml"
        super().__init__(shape, "berth", "--scripts", "--config", str(config), place=place)

        keys = [key_of(OPERATOR, OPERATOR, "admin", {}), *(key_of(user.name, user.key, "use", user.claims) for user in USERS)]
        config.touch(0o600)
        config.write_text(SETTINGS + "".join(keys))

        self.admin = Client(self.gateway.admin)
        self.server = Client(self.address, {"authorization": f"Bearer {OPERATOR}"})

    def consents_for(self, release: Release) -> list[str]:
        """The names that a deployment of this release would have to accept."""

        def dry_run() -> Any:
            status, answer = self.admin.call("PUT", "/v1/deployment", {"modules": modules_of(release), "dryRun": True})
            assert status == 200, f"the dry run is refused: {answer}"
            return answer

        # A new cluster refuses families until it has committed its version.
        changes = until("the dry run passes", dry_run, 30).get("changes", [])
        return [change["accept"] for change in changes if change.get("accept")]

    def deploy(self, release: Release, accept: list[str]) -> bool:
        """Returns false if consent is missing. Berth takes a release that has served before as a rollback."""
        status, answer = self.admin.call("PUT", "/v1/deployment", {"modules": modules_of(release), "accept": accept})
        if status == 422 and "--accept" in answer["detail"]:
            return False

        assert status == 200, answer
        until("the deployment is complete", self.is_deployed)
        return True

    def is_deployed(self) -> bool:
        view = self.view("/v1/deployment")
        is_busy = any(shard["building"] or not all(it["done"] for it in shard["migrations"]) for shard in view["shards"])
        return view["complete"] and not is_busy

    def store(self, entity: Entity, secrets: dict[str, str]) -> int | None:
        """Writes the entity's roles and these secrets. Returns its version, or None if its id is retired."""
        state = {
            "owner": f"key:{entity.roles.owner}",
            "members": [f"key:{name}" for name in entity.roles.members],
            "invited": f"{entity.roles.invited}@example.com",
            "peer": entity.peer and entity.peer.id,
            "card": {"name": secrets["card.name"], "number": secrets["card.number"]},
            "lines": [{"item": secrets["lines[].item"], "note": secrets["lines[].note"]}],
            **{name: secrets[name] for name in ("title", "memo", REPLY)},
        }
        body = {"state": state, "texts": {name: secrets[name] for name in EVENTS}}

        status, answer = self.server.call("POST", f"{entity_path(entity.kind, entity.id)}/store", body)
        if answer.get("reason") == "id-retired":
            return None
        assert status == 200, f"{entity}: {answer}"
        return answer["version"]

    def migrated_version(self, entity: Entity) -> int:
        def version() -> int | None:
            answer = self.server.get(entity_path(entity.kind, entity.id))
            return answer["version"] if answer["state"]["title"] == entity.writes[-1].secrets["memo"] else None

        return until(f"{entity} is migrated", version)


def modules_of(release: Release) -> dict[str, str]:
    switches = json.dumps({kind: asdict(rules) for kind, rules in release.items()})
    return marked({"kinds.js": SCRIPT, "release.js": f"export default {switches};"})


def key_of(name: str, key: str, role: str, claims: dict[str, Any]) -> str:
    digest = hashlib.sha256(key.encode()).hexdigest()
    listed = ", ".join(f"{claim} = {json.dumps(value)}" for claim, value in claims.items())
    return f'\n[[gateway.auth.keys]]\nname = "{name}"\nhash = "sha256:{digest}"\nroles = ["{role}"]\nclaims = {{ {listed} }}\n'
