"""Runs the example fleet on a cluster of real processes, with a key for each charger. It judges nothing."""

import hashlib
from pathlib import Path

from harness import ROOT, Client, Node, Shape, shown_id, until
from harness.operated import Operated

EXAMPLE = ROOT / "deploy/local/examples/fleet"
SHARDS = 2


class Fleet(Operated):
    """Each of the `chargers` has its name as its key. So have the users and the server of the example's settings."""

    def __init__(self, shape: Shape, chargers: list[str], alerts_url: str, place: Path) -> None:
        place.mkdir()
        keys = place / "keys.toml"
        settings = (EXAMPLE / "berth.toml").read_text().replace("[[gateway.auth.keys]]", "[[keys]]")
        keys.touch(0o600)
        keys.write_text(settings[settings.index("[[keys]]") :] + "".join(map(key_of, chargers)))

        shape.shards = SHARDS
        shape.gateway_settings["BERTH_AUTH__KEYS_FILE"] = str(keys)
        shape.node_settings |= {
            "BERTH_SCRIPTS__ENABLED": "true",
            "BERTH_ENDPOINTS__ALERTS__URL": alerts_url,
            "BERTH_ENDPOINTS__ALERTS__KEY_HEADER": "idempotency-key",
        }
        super().__init__(shape, place)

    def user(self, name: str) -> Client:
        return Client(self.address, {"authorization": f"Bearer {name}"})

    def owner_of(self, charger: str) -> Node:
        owner = until(f"{charger} has an owner", lambda: self.view(f"/v1/cluster/explain/device/{charger}")["owner"])
        return self.by_id()[shown_id(owner)]


def key_of(name: str) -> str:
    return f'[[keys]]\nname = "{name}"\nhash = "sha256:{hashlib.sha256(name.encode()).hexdigest()}"\nroles = ["use"]\n'
