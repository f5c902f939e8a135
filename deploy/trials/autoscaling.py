"""Steps with the nodes' autoscaler, whose windows are shortened to a minute. They need both metrics APIs of Kubernetes."""

import json
import re
import time
from collections.abc import Callable

from .demand import Demand, install_with_jobs
from .mistakes import ready
from .release import NO_VOLUMES, Counters, Failure, Release, require, run, wait_for

WINDOW = 60
WINDOWS = [f"nodes.autoscaling.{name}AfterSeconds={WINDOW}" for name in ("grow", "shrink")]
ON = [NO_VOLUMES, "nodes.autoscaling.enabled=true", *WINDOWS]
# No node reaches this, so processor time always asks for the minimum.
IDLE = "nodes.autoscaling.targetCpu=100"
# In the step `autoscale`, the target's share of a node's limit on processor time, and the load as a multiple of what three nodes serve.
TARGET_SHARE = 0.6
OVERLOAD = 1.5
# The overload has ended once no command has been refused for this many seconds.
QUIET = 15
# Kubernetes removes the pod with the lowest cost first.
COST = "controller.kubernetes.io/pod-deletion-cost"


def size(release: Release) -> int:
    """The number of nodes that the autoscaler has asked for."""
    return int(release.kubectl("get", f"deployment/{release.object_name('nodes')}", "--output", "jsonpath={.spec.replicas}"))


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


def with_small_limits(target: str) -> list[str]:
    """Values for nodes that may use little more processor time than the autoscaler's target."""
    match = re.fullmatch(r"(\d*\.?\d+)(m?)", target)
    if not match:
        raise Failure(f"--target-cpu {target}: give the cores as 0.12 or 120m")
    limit = f"{float(match[1]) * (1 if match[2] else 1000) / TARGET_SHARE:.0f}m"
    processors = [f"nodes.autoscaling.targetCpu={target}", *(f"nodes.resources.{part}.cpu={limit}" for part in ("requests", "limits"))]
    # With five shards, the growth halves the work of the busiest node.
    return [*ON, *processors, "cluster.shards=5"]


def autoscale(release: Release) -> None:
    """The autoscaler may add nodes only once three have been overloaded for a while. Otherwise it might be quicker than the overload."""
    install_with_jobs(release, *with_small_limits(release.options.target_cpu), "nodes.autoscaling.maxReplicas=3")
    demand, began = Demand(release), time.monotonic()
    capacity = demand.capacity()
    require(capacity, "no command has succeeded")
    demand.rate = release.options.busy_rate or OVERLOAD * capacity
    print(f"3 nodes serve {capacity:.0f} commands per second, and get {demand.rate:.0f}", flush=True)

    with demand.running():
        wait_for("a node to report its overload", lambda: max(release.metric("nodes", "berth_node_pressure"), default=0) > 1)
        require_for(WINDOW / 2, lambda: size(release) == 3, "the autoscaler has passed its maximum")
        release.kubectl("patch", "hpa", release.object_name("nodes"), "--patch", json.dumps({"spec": {"maxReplicas": 5}}))
        grown = follow(release, 5, 3 * WINDOW)
        wait_for("the shards to spread", lambda: release.metric("nodes", "berth_node_owned_shards") == [1] * 5)
        took = wait_for("the queues to drain", lambda: not demand.statuses(time.monotonic() - QUIET)[429], WINDOW)
        relieved = time.monotonic() - QUIET
        print(f"refusals have ended {max(0, took - QUIET):.0f} s after the last shard had moved", flush=True)
        require_for(WINDOW, lambda: size(release) == 5, "a busy node was removed")
        demand.rate = capacity / 20
        shrunk = follow(release, 3, 8 * WINDOW)
    before, after = demand.statuses(began, relieved), demand.statuses(relieved)
    print(f"the statuses were {dict(before)} until the cluster had grown, and {dict(after)} afterwards")
    demand.require_exact_counts()
    require(set(before) == {200, 429}, "an overloaded cluster must refuse some commands with 429, and fail none")
    require(set(after) == {200}, "a command has failed after the cluster had grown")
    require(grown == sorted(grown), f"the nodes did not only grow: {grown}")
    require(shrunk == [5, 4, 3], f"the nodes did not leave one by one: {shrunk}")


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
