"""Deploys the kind in tally.js to a cluster."""

import re
from pathlib import Path
from typing import Any

from harness import Cluster, ask, until
from harness.scripts import marked

SOURCE = Path(__file__).with_name("tally.js").read_text()
SETTINGS = {"BERTH_SCRIPTS__ENABLED": "true"}


def deploy(cluster: Cluster, release: int, state_version: int) -> Any:
    """Returns the view of the deployment once all shards have it. Commands then reply with `release`. The trial has one round."""
    numbers = f"export const release = {release}, stateVersion = {state_version};"
    return upload(cluster, {"tally.js": SOURCE, "release.js": numbers}, ("tally/untried",))


def upload(cluster: Cluster, modules: dict[str, str], accept: tuple[str, ...] = ()) -> Any:
    """Deploys any modules. Accepts an incomplete trial, because a shard may stay without an owner."""
    accepted = list(accept)

    def attempt() -> Any:
        answer = ask(cluster.gateway.admin, "PUT", "/v1/deployment", {"modules": marked(modules), "accept": accepted})
        untried = re.findall(r"--accept ([\w.-]+/untried)", answer.json()["detail"]) if answer.status == 422 else []
        accepted.extend(untried)
        if answer.status not in (0, 200, 503) and not untried:
            raise RuntimeError(f"the deployment is refused: {answer.body!r}")
        assert answer.status == 200 and answer.json()["complete"], answer.body
        return answer.json()

    return until("all shards have the deployment", attempt)


def running_passes(cluster: Cluster) -> list[Any] | None:
    """The migrations that have not ended, each with the `node` that runs it. None while a shard does not answer."""
    view = cluster.view("/v1/deployment")
    passes = [{"node": shard["node"], **each} for shard in view["shards"] for each in shard["migrations"] if not each["done"]]
    return passes if view["complete"] else None
