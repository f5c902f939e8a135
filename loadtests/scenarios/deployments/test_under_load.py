"""Checks that deployments under load fail no request, while nodes are killed.

Clients write and read without pause, and send each request once. Every tenth deployment raises the state version, and every twentieth
races with the kill of a node, which is started again some deployments later.

Passes if every request gets 200, no command runs on code that a finished deployment has replaced, and each has exactly one effect.
"""

import random
import secrets
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from harness import Cluster, ask, until
from scenarios.deployments.tally import SETTINGS, deploy, running_passes

ENTITIES = 200
# The gateway retries within this time, which covers a failover.
PATIENT = {"prefer": "wait=20"}


class Load:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.release, self.is_over = cluster, 1, False
        self.failures: list[str] = []
        self.added: Counter[str] = Counter()
        self.requests, self.lock = 0, threading.Lock()

    def run(self, seed: int) -> None:
        draw = random.Random(seed)
        while not self.is_over:
            entity, release = str(draw.randrange(ENTITIES)), self.release
            path = f"/v1/entities/tally/{entity}"
            written = ask(self.cluster.address, "POST", f"{path}/add", {}, {"idempotency-key": secrets.token_hex(8), **PATIENT})
            read = ask(self.cluster.address, "GET", path, headers=PATIENT)
            with self.lock:
                self.requests += 2
                self.failures += [f"{answer.status} {answer.body!r}" for answer in (written, read) if answer.status != 200]
                if written.status == 200:
                    self.added[entity] += 1
                    if written.json()["reply"]["release"] < release:
                        self.failures.append(f"after release {release}: {written.body!r}")


def deploy_all(load: Load, count: int, draw: random.Random) -> int:
    """Returns the number of kills."""
    cluster, kills = load.cluster, 0
    for release in range(2, count + 2):
        killer = threading.Timer(draw.uniform(0, 0.05), cluster.nodes[kills % len(cluster.nodes)].kill)
        if release % 20 == 10:
            killer.start()
        deploy(cluster, release, release // 10)
        load.release = release
        if release % 20 == 10:
            killer.join()
            kills += 1
        if release % 20 == 15:
            cluster.start_all()
        if release % 20 == 9:
            cluster.start()
        time.sleep(draw.uniform(0, 0.2))
    return kills


def test_deployments_under_load_fail_no_request(start_cluster, seed, full):
    deployments, client_count = (100, 8) if full else (20, 1)
    cluster = start_cluster(node_settings=SETTINGS)
    deploy(cluster, 1, 0)
    load, began = Load(cluster), time.monotonic()

    with ThreadPoolExecutor(client_count) as pool:
        clients = [pool.submit(load.run, seed * 1000 + number) for number in range(client_count)]
        try:
            kills = deploy_all(load, deployments, random.Random(seed))
        finally:
            load.is_over = True
    for client in clients:
        client.result()

    took = time.monotonic() - began
    print(f"{deployments} deployments, {kills} kills, {took:.0f} s: {len(load.failures)} of {load.requests} requests failed")
    assert not load.failures, load.failures[:5]

    cluster.start()
    until("all entities are migrated", lambda: running_passes(cluster) == [])
    states = {entity["id"]: entity["state"] for entity in cluster.entities("tally")}
    assert {entity: state["total"] for entity, state in states.items()} == load.added, "a command was lost, or had two effects"
    assert {state["shape"] for state in states.values()} == {(deployments + 1) // 10}
