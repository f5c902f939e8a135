"""Steps with the nodes' autoscaler, whose windows are shortened to a minute. They need both metrics APIs of Kubernetes."""

import json
import time
from collections.abc import Callable

from .load import load
from .mistakes import ready
from .release import NO_VOLUMES, Counters, Release, require, run, wait_for

WINDOW = 60
WINDOWS = [f"nodes.autoscaling.{name}AfterSeconds={WINDOW}" for name in ("grow", "shrink")]
ON = [NO_VOLUMES, "nodes.autoscaling.enabled=true", *WINDOWS]
# No node reaches this, so processor time always asks for the minimum.
IDLE = "nodes.autoscaling.targetCpu=100"
# Kubernetes removes the pod with the lowest cost first.
COST = "controller.kubernetes.io/pod-deletion-cost"


def size(release: Release) -> int:
    """The number of nodes that the autoscaler has asked for."""
    return int(release.kubectl("get", f"deployment/{release.object_name('nodes')}", "--output", "jsonpath={.spec.replicas}"))


def shards(release: Release) -> int:
    return int(max(release.metric("nodes", "berth_node_cluster_shards"), default=0))


def conditions(release: Release) -> str:
    return release.kubectl("get", "hpa", release.object_name("nodes"), "--output", "jsonpath={.status.conditions[*].reason}")


def follow(release: Release, goal: int, seconds: float) -> list[int]:
    """Waits until there are `goal` ready nodes and no others, and returns the sizes on the way."""
    began, sizes = time.monotonic(), [size(release)]
    while sizes[-1] != goal:
        require(time.monotonic() - began < seconds, f"the sizes were {sizes}:\n{release.kubectl('describe', 'hpa')}")
        time.sleep(5)
        if (now := size(release)) != sizes[-1]:
            sizes.append(now)
            print(f"{now} nodes after {time.monotonic() - began:.0f} s", flush=True)
    release.wait()
    return sizes


def require_for(seconds: float, condition: Callable[[], object], otherwise: str) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(10)
        require(condition(), otherwise)


def autoscale(release: Release) -> None:
    """A light load runs throughout, and that of --busy-rate for the first minutes."""
    options = release.options
    values = ["nodes.autoscaling.maxReplicas=8", f"nodes.autoscaling.targetCpu={options.target_cpu}"]
    release.install_anew(*ON, *values, "cluster.shardsPerNode=1", f"nodes.settings.cluster.split_after={WINDOW}s")
    counters, founded = Counters(release).write(), shards(release)
    with load(release, rate=1, duration=f"{18 * WINDOW}s"):
        with load(release, rate=options.busy_rate, duration=f"{5 * WINDOW}s"):
            grown = follow(release, 8, 5 * WINDOW)
        shrunk = follow(release, 3, 12 * WINDOW)
    require(grown == sorted(grown) and len(grown) > 2, f"the nodes did not grow in steps: {grown}")
    require(shrunk == [8, 7, 6, 5, 4, 3], f"the nodes did not leave one by one: {shrunk}")
    print(f"the {founded} shards have become {shards(release)}")
    require(shards(release) > founded, "the shards have not split")
    counters.require_all()


def autoscale_enable(release: Release) -> None:
    # Prometheus cannot read these nodes, so their pressure is unknown.
    closed = "adminAuth.metricsOpen=false"
    release.install_anew(NO_VOLUMES, closed, "nodes.replicas=4")
    pods = release.pods("nodes")
    release.upgrade(*ON, IDLE, closed)
    require_for(2 * WINDOW, lambda: release.pods("nodes") == pods, "a pod was removed or replaced")
    require("FailedGetPodsMetric" in conditions(release), f"the autoscaler does not miss the pressure: {conditions(release)}")
    # As the autoscaler does it. The field then belongs to another manager than Helm.
    release.scale(5)
    release.wait()
    pods = release.pods("nodes")
    release.upgrade(*ON, IDLE, closed)
    release.refuses("upgrade", [*ON, closed, "nodes.autoscaling.maxReplicas=4"], "there are 5 nodes")
    run(*release.command("upgrade", [*ON, IDLE, closed, "nodes.autoscaling.minReplicas=6"]))
    follow(release, 6, WINDOW)
    release.refuses("upgrade", [NO_VOLUMES, closed, "nodes.autoscaling.enabled=false"], "Set nodes.replicas=6")
    release.upgrade(NO_VOLUMES, closed, "nodes.replicas=6")
    require(size(release) == 6 and set(pods) < set(release.pods("nodes")), "an upgrade has removed or replaced a pod")


def autoscale_blocked(release: Release) -> None:
    """The nodes are in three regions, and Kubernetes removes the only node of one. Berth does not let it go."""
    name = release.object_name("trial-region")
    variable = {"name": "BERTH_REGION", "valueFrom": {"configMapKeyRef": {"name": name, "key": "region"}}}
    release = Release(release.options, [*release.arguments, f"--set-json=nodes.extraEnv={json.dumps([variable])}"])

    def start_next_in(region: str) -> None:
        release.kubectl("patch", "configmap", name, "--patch", json.dumps({"data": {"region": region}}))

    release.remove()
    release.kubectl("create", "configmap", name, "--from-literal=region=a")
    release.kubectl("label", "configmap", name, release.selector)
    release.install(NO_VOLUMES)
    release.wait_until_served()
    counters, first = Counters(release).write(), release.pods("nodes")
    for count, region in ((4, "b"), (5, "c")):
        before = release.pods("nodes")
        start_next_in(region)
        release.scale(count)
        release.wait()
    [last] = set(release.pods("nodes")) - set(before)
    for pod, cost in ((last, -2), (first[0], -1)):
        release.kubectl("annotate", "pod", pod, f"{COST}={cost}")
    release.upgrade(*ON, IDLE)
    wait_for("the autoscaler to remove a node", lambda: size(release) == 4, 5 * WINDOW)
    wait_for("the blocked drain to be reported", lambda: any(release.metric("nodes", "berth_node_drain_blocked")))
    require_for(3 * WINDOW, lambda: size(release) == 4, "a second node was removed while the first could not leave")
    require(last in release.pods("nodes") and "ValidMetricFound" in conditions(release), "something else has held the autoscaler")
    print(f"the size stayed at 4 for {3 * WINDOW} s, with the pressures {release.metric('nodes', 'berth_node_pressure')}")
    counters.require_all()
    # The pod that replaces this one is in the region of the blocked one.
    release.kubectl("delete", "pod", first[1], "--wait=false")
    wait_for("the drain to end", lambda: last not in release.pods("nodes") and len(ready(release, "nodes")) == 4)
    follow(release, 3, 4 * WINDOW)
    counters.require_all()
