"""Separate clusters, and the connectors that replicate between them."""

import hashlib
import json
import secrets
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any

from cluster import Berth
from connector import PROGRAM, run
from replicate_link import Link
from support import REGION_NODES, Program, folder

from harness import HOST, ask, free_port, metric, until

KINDS = ("crdt-counter", "crdt-map", "crdt-set")
# The roles of each region's API keys. Requests without a key may write and erase, but not replicate.
ROLES = ("replicate", "replicate:crdt-counter", "write")


class Region(Berth):
    """A cluster with an archive and API keys of its own. Its settings do not switch the feed on. It may still be starting when the
    constructor returns, so that several can start at once."""

    def __init__(self, name: str) -> None:
        self.name, self.archive, self.keys = name, folder("archive"), folder("keys") / "keys.toml"
        self.tokens = {role: secrets.token_hex(24) for role in ROLES}
        self.keys.write_text(
            "".join(
                f'[[keys]]\nname = "key{number}"\nhash = "sha256:{hashlib.sha256(token.encode()).hexdigest()}"\nroles = ["{role}"]\n'
                for number, (role, token) in enumerate(self.tokens.items())
            )
        )
        super().__init__(
            nodes=REGION_NODES,
            shards=2 * REGION_NODES,
            node_settings={"BERTH_FEED__KINDS": "", "BERTH_ARCHIVE__URL": str(self.archive), "BERTH_ARCHIVE__INTERVAL": "1s"},
            gateway_settings={"BERTH_AUTH__KEYS_FILE": str(self.keys), "BERTH_AUTH__ANONYMOUS_ROLES": "write,erase"},
            waits=False,
        )

    def states(self) -> dict[tuple[str, str], Any]:
        """What clients see of every entity of a replicated kind."""
        return {(kind, entity["id"]): entity["state"] for kind in KINDS for entity in self.entities(kind)}

    def replicas(self) -> dict[tuple[str, str], Any]:
        """The same with version vectors, stamps and tombstones."""
        headers = {"authorization": f"Bearer {self.tokens['replicate']}", "content-type": "application/json"}

        def call(method: str, path: str, body: Any = None) -> Any:
            status, answer, _ = ask(self.port, method, path, body and json.dumps(body).encode(), headers)
            assert status == 200, f"{method} {path}: {answer!r}"
            return json.loads(answer)

        replicas: dict[tuple[str, str], Any] = {}
        for kind in KINDS:
            query = "limit=256"
            while query:
                page = call("GET", f"/v1/replicas/{kind}?{query}")
                results = call("POST", f"/v1/replicas/{kind}", {"ids": page["ids"]})["results"] if page["ids"] else []
                replicas |= {(kind, entity): result["state"] for entity, result in zip(page["ids"], results, strict=True)}
                query = page["next"] and f"limit=256&cursor={page['next']}"
        return replicas

    def copy_archive(self) -> Path:
        """Waits until everything so far is archived, and returns a copy of the archive, which will lack all later writes."""
        began, copy = time.monotonic(), folder("copy") / "archive"

        def is_archived() -> bool:
            waited = time.monotonic() - began
            return all(metric(node.admin, "berth_node_archive_lag_seconds") < waited for node in self.nodes)

        until(f"{self.name} is archived", is_archived)
        # The first attempts may meet an upload, whose temporary file vanishes.
        until("the archive is copied", lambda: _copy(self.archive, copy))
        return copy

    def restore(self, archive: Path) -> None:
        """Loses all disks, and starts a new cluster from `archive` under the same addresses."""
        self.kill_all()
        self.archive = archive
        for node in self.nodes:
            shutil.rmtree(node.settings["BERTH_DATA_DIR"])
            node.settings |= {"BERTH_ARCHIVE__URL": str(archive), "BERTH_ARCHIVE__RESTORE": "latest"}
        self.start()


def _copy(source: Path, copy: Path) -> bool:
    """True if nothing has changed in `source` while it was copied."""
    shutil.rmtree(copy, ignore_errors=True)
    try:
        before = set(source.rglob("*"))
        shutil.copytree(source, copy)
        return before == set(source.rglob("*"))
    except OSError:
        return False


class Replicate(Program):
    """A connector that runs beside its target, and reaches its source through `link`."""

    def __init__(self, source: Region, target: Region, round_trip_seconds: float, *more: str) -> None:
        self.source, self.target = source, target
        self.link, self.admin_port, place = Link(source.port, round_trip_seconds), free_port(), folder("replicate")
        self.token_file = place / "source.token"
        self.token_file.write_text(source.tokens["replicate"] + "\n")
        words = ["replicate", "--from", self.link.url, "--to", target.url, "--from-token-file", str(self.token_file), *more]
        settings = {"BERTH_CONNECT_ADMIN_LISTEN": f"{HOST}:{self.admin_port}", "BERTH_TO_TOKEN": target.tokens["replicate"]}
        super().__init__(f"{source.name}-to-{target.name}", [PROGRAM, *words], settings, place)

    def metric(self, name: str) -> float:
        return metric(self.admin_port, f"berth_connect_replication_{name}")

    def has_passed(self, moment: float) -> bool:
        """Whether the lag says that everything from before this moment of `time.monotonic` has arrived."""
        age = time.monotonic() - moment
        return self.metric("lag_seconds") < age

    def status(self, tokens: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """Asks as an operator would, and not through the link."""
        variables = {"BERTH_FROM_TOKEN": self.source.tokens["replicate"], "BERTH_TO_TOKEN": self.target.tokens["replicate"]}
        variables |= tokens or {}
        return run(self.target, "replicate", "--from", self.source.url, "--to", self.target.url, "--status", variables=variables)
