"""The loads of compare_builds.py: their requests, the entities that they need, and the sums that their writes must leave."""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from benchmarks.measure.load import add
from harness import Client, Cluster
from scenarios.deployments import tally

ENTITIES = 1000
NUMBERS = range(1, ENTITIES + 1)
TENANTS = 100
# More than any run spends.
CREDITS = 10**12
BENCH = Path(__file__).resolve().parents[1] / "berth-bench/src"
WITH_SCRIPTS = tally.SETTINGS | {"BERTH_SCRIPTS__EXAMPLES": "counter"}


class Entities(NamedTuple):
    """Entities with a `total`, which is 0 after `create`, and to which each write adds 1."""

    name: str
    create: Callable[[Client], None]
    total: Callable[[Client], int]
    needs_scripts: bool


class Load(NamedTuple):
    method: str
    paths: list[str]  # below /v1/entities
    entities: Entities


def counters(kind: str, needs_scripts: bool) -> Entities:
    def create(client: Client) -> None:
        add(client, ((f"c{number}", f"{kind}-{number}") for number in NUMBERS), 8, kind=kind)

    def total(client: Client) -> int:
        return sum(client.state(kind, f"c{number}")["value"] - 1 for number in NUMBERS)

    return Entities(f"the entities of {kind}", create, total, needs_scripts)


def commands_of_tenants(tenants: list[str]) -> Load:
    """Each command spends a credit of its tenant. The first commands create the issues and the projects."""

    def create(client: Client) -> None:
        for tenant in tenants:
            client.command("org", tenant, "add", {"by": CREDITS})

    def total(client: Client) -> int:
        return sum(CREDITS - client.state("org", tenant)["credits"] for tenant in tenants)

    paths = [f"org.issue/{tenants[number % len(tenants)]}/{number}/number" for number in NUMBERS]
    return Load("POST", paths, Entities("the spent credits", create, total, needs_scripts=True))


def deploy_kinds(cluster: Cluster) -> None:
    """Deploys the kinds of `berth-bench --data` and `--families`."""
    tally.upload(cluster, {file.name: file.read_text() for file in (BENCH / "data/tally.js", BENCH / "families/kinds.js")})


IN_RUST = counters("counter", needs_scripts=False)
LOADS = {
    "reads": Load("GET", [f"counter/c{number}" for number in NUMBERS], IN_RUST),
    "writes": Load("POST", [f"counter/c{number}/add" for number in NUMBERS], IN_RUST),
    "hot": Load("POST", ["counter/c1/add"], IN_RUST),
    "script": Load("POST", [f"tally/c{number}/add" for number in NUMBERS], counters("tally", needs_scripts=True)),
    "family": commands_of_tenants(["acme"]),
    "tenants": commands_of_tenants([f"0-{number}" for number in range(TENANTS)]),
}
