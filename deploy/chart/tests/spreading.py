"""Checks the rules that keep pods apart, and the machine that nodes are told. check.py runs these.

loadtests/scenarios/scheduler shows what Kubernetes' scheduler makes of the rules.
"""

import json

from inputs import Rendered, refused
from kinds import FILE
from support import CHART, PODS, TESTS, Object, cluster, run
from upgrades import VOLUMES, installed, one, uninstalled

HOSTNAME = "kubernetes.io/hostname"
REQUIRED = f"{VOLUMES},nodes.spread=required"
POSTPONED = "only prefers different machines"


def rules(pod: Object) -> tuple[list[Object], list[Object]]:
    """The spread constraints, and the terms of the preferred anti-affinity."""
    preferred = pod["spec"].get("affinity", {}).get("podAntiAffinity", {}).get("preferredDuringSchedulingIgnoredDuringExecution", [])
    return pod["spec"]["topologySpreadConstraints"], [term["podAffinityTerm"] for term in preferred]


def requirements(rendered: Rendered) -> list[Object]:
    constraints, _ = rules(rendered.pod("nodes"))
    assert len({rule["topologyKey"] for rule in constraints}) == len(constraints), "a patch would merge two constraints"
    return [rule for rule in constraints if rule["whenUnsatisfiable"] == "DoNotSchedule"]


def running(helm: str, values: str, machines: str) -> dict[str, Object]:
    """An install with volumes whose pods are on these machines, one letter for each. A blank is a pod without a machine."""
    objects = installed(helm, values)
    template = one(objects, "StatefulSet")["spec"]["template"]
    for number, machine in enumerate(machines):
        metadata = template["metadata"] | {"name": f"berth-nodes-{number}"}
        spec = template["spec"] | ({} if machine == " " else {"nodeName": machine})
        objects[f"{PODS}/berth-nodes-{number}"] = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
    return objects


def only_one_revision_counts(helm: str) -> None:
    for minor in (20, 27, 30, 31):
        before, scaled, updated = (
            Rendered(helm, "existingSecret: own", f"--kube-version=1.{minor}", f"--set={values}")
            for values in ("image.tag=1", "image.tag=1,nodes.replicas=5,gateways.replicas=5", "image.tag=2")
        )
        for component in ("nodes", "gateways"):
            assert before.pod(component) == scaled.pod(component), f"scaling restarts the {component}"
            for since, found in zip((27, 31), rules(updated.pod(component)), strict=True):
                assert HOSTNAME in [rule["topologyKey"] for rule in found], (minor, component)
                for rule in found:
                    assert rule.get("matchLabelKeys") == (["pod-template-hash"] if minor >= since else None), (minor, rule)
                    selected = rule["labelSelector"]["matchLabels"].items()
                    assert selected <= updated.pod(component)["metadata"]["labels"].items(), (minor, rule)
                    assert minor >= 31 or not selected <= before.pod(component)["metadata"]["labels"].items(), (minor, rule)


def all_nodes_with_volumes_count(helm: str) -> None:
    for minor in (20, 37):
        rendered = Rendered(helm, "", f"--kube-version=1.{minor}", f"--set={VOLUMES}")
        for rule in sum(rules(rendered.pod("nodes")), []):
            assert rule["labelSelector"] == rendered.one("StatefulSet", "nodes")["spec"]["selector"] and "matchLabelKeys" not in rule


def production_requires_three_machines(helm: str) -> None:
    assert not requirements(Rendered(helm, "", f"--set={VOLUMES}"))
    own = "{ingress: {hosts: [a.example]}, archive: {url: 's3://backups'}, auth: {jwt: null}}"
    (lenient,) = requirements(Rendered(helm, own, f"--values={CHART}/production.yaml", "--kube-version=1.37"))
    assert (lenient["topologyKey"], lenient["nodeTaintsPolicy"]) == (HOSTNAME, "Honor") and "minDomains" not in lenient

    for minor, fields in ((25, set()), (27, {"nodeTaintsPolicy"}), (28, {"nodeTaintsPolicy", "minDomains"})):
        with cluster({"/version": {"major": "1", "minor": str(minor), "gitVersion": f"v1.{minor}.0"}}) as online:
            (strict,) = requirements(Rendered(helm, "", *online, f"--kube-version=1.{minor}", f"--set={REQUIRED},nodes.replicas=7"))
        assert strict.keys() & {"nodeTaintsPolicy", "minDomains"} == fields and strict.get("minDomains", 3) == 3, (minor, strict)
        assert strict["labelSelector"]["matchExpressions"][0]["values"] == [f"berth-nodes-{number}" for number in range(3)]
    refused(helm, "nodes: {spread: always}", "required")


def only_nodes_that_are_apart_gain_the_requirement(helm: str) -> None:
    def outcome(objects: dict[str, Object], values: str = REQUIRED) -> bool:
        with cluster({**objects}) as online:
            is_required = bool(requirements(Rendered(helm, "", *online, f"--set={values}")))
            notes = run(helm, "install", "berth", str(CHART), *online, "--take-ownership", f"--set={values}")
        assert notes.returncode == 0 and (POSTPONED in notes.stdout) != is_required, notes.stderr
        return is_required

    for machines, expected in {"abc": True, "aab": False, "ab ": False, "ab": False}.items():
        assert outcome(running(helm, VOLUMES, machines)) == expected, machines
    assert not outcome(uninstalled(installed(helm, VOLUMES))), "the kept volumes may be on one machine"
    assert not outcome(running(helm, f"{VOLUMES},nodes.replicas=4", "abcd")), "a node is removed while the others restart"

    waiting = running(helm, REQUIRED, "ab ")
    one(waiting, "ConfigMap")["data"]["machines"] = "3"
    assert outcome(waiting), "a requirement was dropped"
    assert not outcome(waiting, f"{REQUIRED},nodes.replicas=5,cluster.replicas=5"), "there may be only three machines"


def own_rules_win(helm: str) -> None:
    machines: Object = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []}}
    pods = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack"}]}}
    values = {"nodes": {"affinity": {"nodeAffinity": machines}}, "gateways": {"affinity": pods}}
    rendered = Rendered(helm, json.dumps(values))
    assert rendered.pod("nodes")["spec"]["affinity"]["nodeAffinity"] == machines and rules(rendered.pod("nodes"))[1]
    assert rendered.pod("gateways")["spec"]["affinity"] == pods

    own = "nodes: {spread: required, topologySpreadConstraints: [{maxSkew: 2, topologyKey: rack, whenUnsatisfiable: ScheduleAnyway}]}"
    constraints, terms = rules(Rendered(helm, own).pod("nodes"))
    assert [constraint["topologyKey"] for constraint in constraints] == ["rack"] and not terms
    assert "affinity" not in Rendered(helm, "", "--api-versions=cloud.google.com/v1/BackendConfig").pod("nodes")["spec"]


def nodes_learn_their_machine(helm: str) -> None:
    def machines(values: str) -> list[Object]:
        rendered = Rendered(helm, values, "--set=archive.url=s3://backups,rehearse.enabled=true,rehearse.previousImage=old:1")
        assert "BERTH_MACHINE" not in json.dumps(rendered.one("Job", "rehearse"))
        variables = rendered.container("nodes")["env"]
        return [found.get("value") or found["valueFrom"] for found in variables if found["name"] == "BERTH_MACHINE"]

    assert machines("") == [{"fieldRef": {"fieldPath": "spec.nodeName"}}]
    assert machines("nodes: {settings: {machine: own}}") == machines("nodes: {extraEnv: [{name: BERTH_MACHINE, value: own}]}") == ["own"]


def temporary_folders_are_writable(helm: str) -> None:
    """Every container that can read the archive may be asked to copy it."""
    values = "archive.url=s3://backups,archive.credentialsSecret=storage,rehearse.enabled=true,scripts.enabled=true"
    rendered = Rendered(helm, json.dumps({"kinds": {"file": FILE}}), f"--values={TESTS}/values/connect.yaml", f"--set={values}")
    pods = [found["spec"]["template"]["spec"] for found in rendered.objects if "template" in found.get("spec", {})]
    readers = [(pod, container) for pod in pods for container in pod["containers"] if "storage" in json.dumps(container.get("envFrom"))]
    assert sorted(container["name"] for _, container in readers) == ["deploy", "node", "rehearse"]

    for pod, container in readers:
        (folder,) = [variable["value"] for variable in container["env"] if variable["name"] == "TMPDIR"]
        (mount,) = [mount for mount in container["volumeMounts"] if mount["mountPath"] == folder and not mount.get("readOnly")]
        (volume,) = [volume for volume in pod["volumes"] if volume["name"] == mount["name"]]
        assert "medium" not in volume["emptyDir"], "only an emptyDir on disk counts as ephemeral storage"
    assert "TMPDIR" not in Rendered(helm, "nodes: {extraVolumeMounts: [{name: own, mountPath: /tmp}]}").variables("nodes")


SHORT_CHECKS = [nodes_learn_their_machine, all_nodes_with_volumes_count]
CHECKS = [
    only_one_revision_counts,
    production_requires_three_machines,
    only_nodes_that_are_apart_gain_the_requirement,
    own_rules_win,
    temporary_folders_are_writable,
]
