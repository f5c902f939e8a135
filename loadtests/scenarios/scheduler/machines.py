"""Machines that run nothing. In place of their kubelets, one thread reports that pods have become ready or have ended."""

import threading
import time
from typing import Self

from harness import until
from scenarios.scheduler.control_plane import PODS, ControlPlane, Object

NODES = "/api/v1/nodes"
HOSTNAME, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
CORES, GIBIBYTES = 16, 64
VOLUMES_PER_MACHINE = 5
# A pod ends more slowly than the next one starts, so the scheduler meets pods that are stopping, as in a real rollout.
START_SECONDS, STOP_SECONDS = 0.3, 1.0


def is_stopping(pod: Object) -> bool:
    return "deletionTimestamp" in pod["metadata"]


def is_ready(pod: Object) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and not is_stopping(pod)


class Machines:
    """The machines of one control plane. The default storage class has only local volumes, so each binds its pod to a machine."""

    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane
        self.zones: dict[str, str | None] = {}
        # Each list of pods that the thread has seen.
        self.samples: list[list[Object]] = []
        self.is_closed = threading.Event()
        self.thread = threading.Thread(target=self.report_pods)

    def __enter__(self) -> Self:
        metadata = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        local = {"metadata": metadata, "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        self.plane.call("POST", "/apis/storage.k8s.io/v1/storageclasses", local)
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_closed.set()
        self.thread.join()

    def add(self, name: str, zone: str | None, percent_used: int) -> None:
        """Adds a machine, of whose processors and memory other applications have requested `percent_used`."""
        self.zones[name] = zone
        for number in range(VOLUMES_PER_MACHINE):
            self.add_volume(name, number)
        # The scheduler would pass over a machine whose volumes the controller has not yet seen.
        until(f"the volumes of {name} are available", lambda: "Pending" not in self.volume_phases(), 120)

        used = {"cpu": f"{CORES * percent_used * 10}m", "memory": f"{GIBIBYTES * 1024 * percent_used // 100}Mi"}
        other = {"nodeName": name, "containers": [{"name": "other", "image": "other", "resources": {"requests": used}}]}
        self.plane.call("POST", PODS, {"metadata": {"name": f"other-{name}", "labels": {"app": "other"}}, "spec": other})

        room = {"cpu": str(CORES), "memory": f"{GIBIBYTES}Gi", "pods": "110"}
        labels = {HOSTNAME: name} | ({ZONE: zone} if zone else {})
        self.plane.call("POST", NODES, {"metadata": {"name": name, "labels": labels}, "status": {"capacity": room, "allocatable": room}})

    def cordon(self, name: str, is_cordoned: bool = True) -> None:
        """Also sets the taint, which is otherwise the work of a controller that would evict the pods of these silent machines."""
        taints = [{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}] if is_cordoned else None
        self.plane.call("PATCH", f"{NODES}/{name}", {"spec": {"unschedulable": is_cordoned, "taints": taints}})

    def evict(self, pod: Object) -> bool:
        """False if a disruption budget forbids it."""
        name = pod["metadata"]["name"]
        eviction = {"apiVersion": "policy/v1" if self.plane.minor >= 22 else "policy/v1beta1", "kind": "Eviction"}
        status, answer = self.plane.ask("POST", f"{PODS}/{name}/eviction", eviction | {"metadata": {"name": name}})
        assert status in (201, 429), answer
        return status == 201

    def add_volume(self, machine: str, number: int) -> None:
        here = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [machine]}]}
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": f"/volumes/{number}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
        }
        self.plane.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"{machine}-{number}"}, "spec": spec})

    def volume_phases(self) -> set[str]:
        return {volume["status"]["phase"] for volume in self.plane.call("GET", "/api/v1/persistentvolumes")["items"]}

    def report_pods(self) -> None:
        """A pod may be gone by the time of its report, so the answers are ignored. The next round repeats what is still due."""
        first_seen: dict[tuple[str, bool], float] = {}
        while not self.is_closed.wait(0.15):
            pods = self.plane.pods()
            self.samples.append(pods)

            for pod in (pod for pod in pods if "nodeName" in pod["spec"]):
                path, uid = f"{PODS}/{pod['metadata']['name']}", pod["metadata"]["uid"]
                seconds = time.monotonic() - first_seen.setdefault((uid, is_stopping(pod)), time.monotonic())
                if is_stopping(pod):
                    if seconds >= STOP_SECONDS:
                        self.plane.ask("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
                elif not is_ready(pod) and seconds >= START_SECONDS:
                    ready = {"type": "Ready", "status": "True", "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
                    status = {"phase": "Running", "conditions": [ready]}
                    self.plane.ask("PATCH", f"{path}/status", {"metadata": {"uid": uid}, "status": status})
