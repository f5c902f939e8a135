"""Scaling down and rolling updates keep every shard's quorum, even if each stopping node outlasts its grace period.

The tests do what Kubernetes does: they stop a node, kill it while shards still count on it, and stop the next one as soon as a *gate*
opens. The gate is a new pod's readiness, the autoscaler's metric, or the hook that the chart runs before it removes a node.
deploy/chart/tests checks that the chart lets only one node go at a time.
"""

import math
import os
import subprocess

import pytest

from benchmarks.measure.large.checker import COUNTERS, Checker
from benchmarks.measure.large.data import Documents
from harness import ask, environment, metric, shown_id, until
from harness.faults import repeat_until_met

# Copies come as snapshots, and one at a time, so that shards lack replicas for a while.
SLOW_COPIES = {"BERTH_JOURNAL__LIVE_SIZE": "4MiB", "BERTH_CLUSTER__MOVES_PER_NODE": "1"}
VOLUMES = {"BERTH_CLUSTER__LEAVE_ON_SIGTERM": "false", "BERTH_CLUSTER__REPLACE_AFTER": "5s"}
SECONDS_MAX = 300


@pytest.fixture
def start(start_cluster):
    """Starts a cluster with data. The function returns it with a checker, whose writes are proved after the test."""
    started = []

    def start(nodes, has_volumes):
        cluster = start_cluster(nodes=nodes, shards=8, node_settings=SLOW_COPIES | (VOLUMES if has_volumes else {}))
        documents = Documents(400, 20_000)
        documents.load(cluster)
        started.append((cluster, documents, Checker(cluster, documents)))
        return cluster, started[-1][2]

    yield start
    for cluster, documents, checker in started:
        checker.prove()
        documents.prove(cluster, documents.count)


def groups(cluster):
    return [*cluster.view("/v1/cluster/shards")["shards"], cluster.view("/v1/cluster")["system"]]


def live_voters_min(cluster):
    """The fewest voters that any shard has on running nodes."""
    live = {node_id for node_id, node in cluster.by_id().items() if node.is_running()}
    return min(len(live.intersection(group["replicas"])) for group in groups(cluster))


def await_plan_without(cluster, node):
    node_id = shown_id(node.identity()["node"])

    def is_dropped():
        return all(group["planned"] and node_id not in group["planned"]["replicas"] for group in groups(cluster))

    until(f"the plan has dropped {node.name}", is_dropped)


def stop_too_slowly(cluster, node, has_volumes):
    """Returns true if the killed node has left a shard with only two replicas."""
    node.leave()
    if not has_volumes:
        await_plan_without(cluster, node)
    node.kill()
    voters = live_voters_min(cluster)
    assert voters >= 2, f"a shard has lost its quorum with {node.name}"
    return voters == 2


def write_to_every_shard(checker):
    for counter in range(0, COUNTERS, 4):
        checker.add(counter)


def pass_gate(cluster, name, is_open):
    until(name, is_open, SECONDS_MAX)
    assert live_voters_min(cluster) >= 3, f"{name}, although a shard still lacks a replica"


def is_ready(node):
    return ask(node.admin, "GET", "/readyz").status == 200


def hook_succeeds(cluster):
    words = [os.path.join(cluster.shape.programs, "berth"), "status", "--check", "--url", "http://{}:{}".format(*cluster.gateway.admin)]
    variables = environment({"BERTHCLI_ONLY_OWNERS": "true", "BERTHCLI_ALL_REPLICAS": "true"})
    return subprocess.run(words, env=variables, capture_output=True, check=False).returncode == 0


def autoscaler_shrinks(cluster):
    """Kubernetes wants the number of pods times their mean pressure, rounded up. It also waits for a minute or more, which this omits."""
    return math.ceil(sum(metric(node.admin, "berth_node_pressure") for node in cluster.nodes)) < len(cluster.nodes)


@pytest.mark.parametrize(
    ("gate", "has_volumes"),
    [(hook_succeeds, False), (hook_succeeds, True), (autoscaler_shrinks, False)],
    ids=["helm", "helm-with-volumes", "autoscaler"],
)
def test_scaling_down_waits_for_the_replicas(start, gate, has_volumes):
    cluster, checker = start(5, has_volumes)

    def scale_to_three(_):
        while len(cluster.nodes) < 5:
            cluster.add_node()
        cluster.start(SECONDS_MAX)

        for _ in range(2):
            pass_gate(cluster, "the next node may go", lambda: gate(cluster))
            node = cluster.nodes[-1]
            if stop_too_slowly(cluster, node, has_volumes) and len(cluster.nodes) == 5:
                yield "a kill before the second removal"
            cluster.nodes.remove(node)
        write_to_every_shard(checker)

    repeat_until_met(["a kill before the second removal"], scale_to_three, SECONDS_MAX)


def test_update_without_volumes_waits_for_the_replicas(start):
    """A Deployment starts the next pod as soon as it has told an old one to stop."""
    cluster, checker = start(3, has_volumes=False)

    def update(_):
        old, new = list(cluster.nodes), cluster.add_node()
        new.start()
        for node in old:
            pass_gate(cluster, "the new pod is ready", lambda: is_ready(new))
            if node is not old[-1]:
                new = cluster.add_node()
                new.start()
            if stop_too_slowly(cluster, node, has_volumes=False) and node is not old[-1]:
                yield "a kill before the next pod"
            cluster.nodes.remove(node)
        write_to_every_shard(checker)

    repeat_until_met(["a kill before the next pod"], update, SECONDS_MAX)


def test_update_with_volumes_waits_for_the_replicas(start):
    """Each node misses writes, and returns while its replicas are being made anew elsewhere."""
    cluster, checker = start(4, has_volumes=True)

    for node in reversed(cluster.nodes):
        assert stop_too_slowly(cluster, node, has_volumes=True)
        write_to_every_shard(checker)
        await_plan_without(cluster, node)
        node.start()
        pass_gate(cluster, "the restarted pod is ready", lambda: is_ready(node))
