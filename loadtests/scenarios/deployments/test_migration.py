"""Checks that a migration of many entities survives a failover and a split.

It raises the state version, kills a node while that node migrates, and doubles the shards before the pass has ended. A client asks for
totals by state version throughout.

Passes if each entity has exactly one migration, and every query either sees all entities in one state version or gets 503.
"""

import contextlib
import http.client
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness import Cluster, ask, until
from scenarios.deployments.tally import SETTINGS, deploy, running_passes

WRITERS = 32
SHARDS = 3
MIGRATION_SECONDS_MAX = 900


def fill(cluster: Cluster, ids: range) -> None:
    with contextlib.closing(http.client.HTTPConnection(*cluster.address)) as connection:
        for number in ids:
            path, key = f"/v1/entities/tally/{number}/add", {"idempotency-key": "fill"}
            connection.request("POST", path, b"{}", {"content-type": "application/json", **key})
            response = connection.getresponse()
            response.read()
            if response.status != 200:
                assert cluster.send("POST", path, {}, key).status == 200


def query_until(cluster: Cluster, is_over: threading.Event) -> Counter[str]:
    """Counts the different answers."""
    answers: Counter[str] = Counter()
    while not is_over.wait(0.2):
        answers[shapes(cluster)] += 1
    return answers


def shapes(cluster: Cluster) -> str:
    answer = ask(cluster.address, "GET", "/v1/totals/tally?group=shape", headers={"prefer": "wait=20"})
    if answer.status != 200:
        return f"status {answer.status}"
    return ", ".join(f"{group['count']} in version {group['key']['shape']}" for group in answer.json()["groups"])


def migrate(cluster: Cluster) -> None:
    def begun() -> list[Any]:
        return [each for each in running_passes(cluster) or [] if each["migrated"]]

    deploy(cluster, 2, 1)
    victim = until("a pass is under way", begun)[0]
    next(node for node in cluster.nodes if node.peer == victim["node"]).kill()
    print(f"killed the owner of a shard after {victim['migrated']} of its entities", flush=True)
    until("its shards have new owners", lambda: running_passes(cluster) is not None)
    cluster.start_all()
    split = {"to": 2 * SHARDS, "confirm": True}
    until("the split is accepted", lambda: ask(cluster.gateway.admin, "POST", "/v1/cluster/split", split).status == 200)
    until("a shard has split", lambda: len(cluster.view("/v1/deployment")["shards"]) > SHARDS, MIGRATION_SECONDS_MAX)
    left = until("all shards answer", lambda: (passes := running_passes(cluster)) is not None and [len(passes)])
    assert left != [0], "the migration has ended before the split, which proves nothing; the test needs more entities"
    print("split while the migration ran", flush=True)
    until("the migration has ended", lambda: running_passes(cluster) == [], MIGRATION_SECONDS_MAX)


def test_migrations_survive_failovers_and_splits(start_cluster, full):
    entities = 100_000 if full else 10_000
    before, after = (f"{entities} in version {version}" for version in (0, 1))
    cluster = start_cluster(shards=SHARDS, node_settings=SETTINGS)

    with ThreadPoolExecutor(WRITERS) as pool:
        deploy(cluster, 1, 0)
        list(pool.map(lambda writer: fill(cluster, range(writer, entities, WRITERS)), range(WRITERS)))
        until("queries see all entities", lambda: shapes(cluster) == before)

        is_over, began = threading.Event(), time.monotonic()
        queries = pool.submit(query_until, cluster, is_over)
        try:
            migrate(cluster)
            until("queries see the new states", lambda: shapes(cluster) == after, MIGRATION_SECONDS_MAX)
        finally:
            is_over.set()

        print(f"migrated {entities} entities in {time.monotonic() - began:.0f} s; queries got {dict(queries.result())}")
        assert set(queries.result()) <= {before, after, "status 503"}
        ends = Counter((entity["version"], str(entity["state"]["migrations"])) for entity in cluster.entities("tally"))
        assert ends == {(2, "[1]"): entities}, ends
        cluster.start()
        until("the shards have split", lambda: len(cluster.view("/v1/deployment")["shards"]) == 2 * SHARDS)
