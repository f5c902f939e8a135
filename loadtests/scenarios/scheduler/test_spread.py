"""Nodes and gateways stay apart through installs, updates, scaling and drains, on machines that other applications fill unevenly.

Helm, the API server, the controllers and the scheduler are real. No container runs, so nothing here checks Berth's programs.
"""

import json
import subprocess
from collections import Counter

import pytest

from harness import ROOT, until
from scenarios.scheduler.control_plane import ControlPlane
from scenarios.scheduler.machines import Machines, is_ready
from scenarios.scheduler.release import Release, of_component, production

# The previous release.
EARLIER = "f1ea1b59"
NO_VOLUMES = "--set=nodes.disposableData=true"
PREFERRED = "--set=nodes.spread=preferred"
REQUIRED = "--set=nodes.spread=required"
POSTPONED = "this upgrade only prefers different machines"

# The name, the zone and the used percentage of each machine.
THREE = [("a", "one", 5), ("b", "two", 45), ("c", "three", 70)]
LAYOUTS = {
    "three-zones": THREE,
    "no-zones": [(name, None, used) for name, _, used in THREE],
    "six-machines": [("a", "one", 0), ("b", "one", 0), ("c", "two", 60), ("d", "two", 70), ("e", "three", 80), ("f", "three", 85)],
}
MODES = {"no-volumes": [NO_VOLUMES], "no-volumes-required": [NO_VOLUMES, REQUIRED], "volumes": [], "production": production()}


@pytest.fixture
def machines(tmp_path):
    with ControlPlane(tmp_path) as plane, Machines(plane) as machines:
        yield machines


@pytest.fixture
def release(machines):
    return Release(machines.plane)


@pytest.fixture(scope="session")
def earlier_chart(tmp_path_factory):
    folder = tmp_path_factory.mktemp("earlier")
    archive = subprocess.run(["git", "archive", EARLIER, "deploy/chart"], cwd=ROOT, check=True, capture_output=True).stdout
    subprocess.run(["tar", "--extract"], input=archive, cwd=folder, check=True)
    return folder / "deploy/chart"


def add(machines, layout):
    for machine in layout:
        machines.add(*machine)


def assert_apart(machines, release, components=("nodes", "gateways")):
    for component in components:
        used = release.machines(component)
        zones = [machines.zones[name] or name for name in used]
        assert len(set(zones)) == len(zones), f"the {component} are on the machines {used}, in the zones {zones}"


def ready_nodes(pods):
    return [pod for pod in of_component(pods, "nodes") if is_ready(pod)]


def drain(machines, release, machine):
    """Evicts the release's pods from a machine, each as soon as its budget allows."""
    machines.cordon(machine)
    for pod in release.pods("nodes") + release.pods("gateways"):
        if pod["spec"]["nodeName"] == machine:
            until(f"{pod['metadata']['name']} may be evicted", lambda pod=pod: machines.evict(pod))


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("mode", MODES)
def test_updates_keep_the_pods_apart(machines, release, mode, layout):
    add(machines, LAYOUTS[layout])
    release.deploy(*MODES[mode])
    assert_apart(machines, release)

    machines.samples.clear()
    for tag in ("1.0.1", "1.0.2"):
        release.deploy(*MODES[mode], f"--set=image.tag={tag}")
        assert_apart(machines, release)

    # A node with a volume stops before its successor starts.
    least = 3 if mode.startswith("no-volumes") else 2
    assert min(len({pod["spec"]["nodeName"] for pod in ready_nodes(pods)}) for pods in machines.samples) == least


@pytest.mark.proof
def test_plain_constraints_gather_nodes(machines, release):
    keys = ("topology.kubernetes.io/zone", "kubernetes.io/hostname")
    rules = [{"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway"} for key in keys]
    plain = [NO_VOLUMES, f"--set-json=nodes.topologySpreadConstraints={json.dumps(rules)}"]

    add(machines, THREE)
    release.deploy(*plain)
    release.deploy(*plain, "--set=image.tag=1.0.1")
    with pytest.raises(AssertionError, match="the nodes are on"):
        assert_apart(machines, release)

    release.deploy(NO_VOLUMES)
    assert_apart(machines, release)


@pytest.mark.parametrize("layout", ["three-zones", "no-zones"])
def test_restarts_keep_the_pods_apart(machines, release, layout):
    if machines.plane.minor < (27 if layout == "three-zones" else 31):
        pytest.skip("only Helm can tell the revisions apart on this Kubernetes")
    add(machines, LAYOUTS[layout])
    release.deploy(NO_VOLUMES)

    for component in ("nodes", "gateways"):
        release.restart(component)
    assert_apart(machines, release)


@pytest.mark.parametrize("mode", MODES)
def test_scaling_keeps_the_nodes_even(machines, release, mode):
    add(machines, THREE)
    release.deploy(*MODES[mode])
    first = {pod["metadata"]["uid"] for pod in release.pods("nodes")}

    release.deploy(*MODES[mode], "--set=nodes.replicas=5")
    assert first < {pod["metadata"]["uid"] for pod in release.pods("nodes")}, "scaling has restarted a node"
    assert sorted(Counter(release.machines("nodes")).values()) == [1, 2, 2]

    for count in (4, 3):
        release.deploy(*MODES[mode], f"--set=nodes.replicas={count}")
    assert_apart(machines, release)


@pytest.mark.parametrize("count", [1, 2])
def test_the_default_uses_few_machines(machines, release, count):
    add(machines, THREE[:count])
    release.deploy()
    before = release.machines("nodes")
    assert len(set(before)) == count

    # A requirement would now keep the nodes that share a machine from returning to their volumes.
    add(machines, THREE[count:])
    release.deploy("--set=image.tag=1.0.1")
    assert release.machines("nodes") == before


def test_a_new_machine_strands_no_volume(machines, release):
    add(machines, THREE)
    release.deploy(*production(), "--set=nodes.replicas=5")
    before = release.machines("nodes")

    machines.add("d", "four", 0)
    release.deploy(*production(), "--set=nodes.replicas=5,image.tag=1.0.1")
    assert release.machines("nodes") == before


@pytest.mark.parametrize("mode", ["no-volumes", "no-volumes-required"])
def test_a_drained_node_takes_a_free_machine(machines, release, mode):
    add(machines, THREE)
    release.deploy(*MODES[mode])
    machines.add("d", "two", 85)

    drain(machines, release, "b")
    release.wait()
    assert release.machines("nodes") == ["a", "c", "d"]
    assert_apart(machines, release)


@pytest.mark.parametrize("mode", ["volumes", "production"])
def test_a_second_drain_waits_for_the_first(machines, release, mode):
    add(machines, THREE)
    release.deploy(*MODES[mode])

    drain(machines, release, "a")
    until("the node waits for its machine", lambda: release.refusals("nodes"))
    assert not any(machines.evict(pod) for pod in ready_nodes(machines.plane.pods()))

    machines.cordon("a", False)
    release.wait()
    drain(machines, release, "b")
    machines.cordon("b", False)
    release.wait()
    assert_apart(machines, release, ["nodes"])


def test_production_waits_for_a_third_machine(machines, release):
    add(machines, [*THREE[:2], ("full", "three", 99)])
    release.deploy(*production(), wait=False)
    until("two nodes run, and one waits", lambda: release.refusals("nodes") and release.machines("nodes") == ["a", "b"])

    # Repeating the command must not drop the requirement.
    assert POSTPONED not in release.deploy(*production(), wait=False)
    machines.add(*THREE[2])
    release.wait()
    assert_apart(machines, release, ["nodes"])


def test_production_refuses_a_single_machine(machines, release):
    if machines.plane.minor < 28:
        pytest.skip("this Kubernetes cannot require a number of machines")
    add(machines, THREE[:1])
    release.deploy(*production(), wait=False)
    until("two nodes wait", lambda: len(release.refusals("nodes")) == 2 and release.machines("nodes") == ["a"])


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("how", ["no-volumes", "no-volumes-reused", "production", "reused-values", "no-access"])
def test_earlier_releases_upgrade_on_few_machines(machines, release, earlier_chart, how, count):
    has_volumes = not how.startswith("no-volumes")
    add(machines, THREE[:count])
    release.deploy(*([*production(earlier_chart), PREFERRED] if has_volumes else []), chart=earlier_chart)

    if how == "no-access":
        release.deploy_without_access(*production(), "--set=nodes.persistence.minReadySeconds=0")
    else:
        arguments = {"no-volumes": [], "production": production()}.get(how, ["--reuse-values"])
        assert (POSTPONED in release.deploy(*arguments)) == (how == "production")

    owners = {pod["metadata"]["ownerReferences"][0]["kind"] for pod in release.pods("nodes")}
    assert owners == {"StatefulSet" if has_volumes else "ReplicaSet"}


@pytest.mark.parametrize("is_reinstalled", [False, True])
def test_volumes_on_one_machine_still_upgrade(machines, release, earlier_chart, is_reinstalled):
    add(machines, THREE[:1])
    release.deploy(*production(earlier_chart), PREFERRED, chart=earlier_chart)
    add(machines, THREE[1:])
    if is_reinstalled:
        release.uninstall()

    for tag in ("1.0.1", "1.0.2"):
        assert POSTPONED in release.deploy(*production(), f"--set=image.tag={tag}")
        assert release.machines("nodes") == ["a"] * 3


def test_earlier_releases_gain_the_requirement(machines, release, earlier_chart):
    add(machines, THREE)
    release.deploy(*production(earlier_chart), PREFERRED, chart=earlier_chart)

    release.deploy(*production())
    for pod in release.pods("nodes"):
        assert "DoNotSchedule" in [constraint["whenUnsatisfiable"] for constraint in pod["spec"]["topologySpreadConstraints"]]


def test_an_own_affinity_still_decides(machines, release):
    add(machines, LAYOUTS["six-machines"])
    term = '{"matchExpressions":[{"key":"kubernetes.io/hostname","operator":"In","values":["b","d","f"]}]}'
    own = f'--set-json=nodes.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution={{"nodeSelectorTerms":[{term}]}}'

    for tag in ("1.0.1", "1.0.2"):
        release.deploy(own, NO_VOLUMES, REQUIRED, f"--set=image.tag={tag}")
        assert release.machines("nodes") == ["b", "d", "f"]
