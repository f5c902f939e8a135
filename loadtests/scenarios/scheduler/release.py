"""A release of the chart, which the real Helm installs and upgrades. It needs Helm 4 on the PATH."""

import os
import subprocess
import time
from pathlib import Path

from harness import ROOT, until
from scenarios.scheduler.control_plane import ControlPlane, Object
from scenarios.scheduler.machines import is_ready

CHART = Path(ROOT, "deploy/chart")
WORKLOADS = "/apis/apps/v1/namespaces/default"
# What production.yaml leaves to its user. Nothing here has the Prometheus operator's resources, or runs a Job.
PRODUCTION = "ingress.hosts={api.example.com},archive.url=s3://backups,auth.jwt=null,rehearse.enabled=false"
PRODUCTION += ",serviceMonitor.enabled=false,prometheusRule.enabled=false"


def of_component(pods: list[Object], component: str) -> list[Object]:
    return [pod for pod in pods if pod["metadata"]["labels"].get("app.kubernetes.io/component") == component]


def production(chart: Path = CHART) -> list[str]:
    return [f"--values={chart}/production.yaml", f"--set={PRODUCTION}"]


class Release:
    """The release `berth` in the default namespace."""

    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane
        # Helm 4 applies on the server, which earlier versions of Kubernetes cannot do for a port without a protocol.
        self.upgrade = ["upgrade", "berth", "--install", f"--server-side={str(plane.minor >= 22).lower()}"]

    def deploy(self, *arguments: str, chart: Path = CHART, wait: bool = True) -> str:
        """Installs or upgrades the release, and returns Helm's notes."""
        notes = self.helm(*self.upgrade, str(chart), "--set=nodes.persistence.minReadySeconds=0", *arguments)
        if wait:
            self.wait()
        return notes

    def deploy_without_access(self, *arguments: str) -> None:
        """Applies the objects as they are rendered without access to Kubernetes, as Argo CD does."""
        version = f"--kube-version=1.{self.plane.minor}.0"
        rendered = self.helm("template", "berth", str(CHART), version, "--skip-tests", *arguments)

        # A chart of plain manifests spares this suite a parser of YAML and kubectl.
        plain = self.plane.folder / "plain"
        (plain / "templates").mkdir(parents=True)
        (plain / "Chart.yaml").write_text("{apiVersion: v2, name: plain, version: 1.0.0}")
        (plain / "templates/all.yaml").write_text(rendered.replace("{{", '{{ "{{" }}'))
        self.helm(*self.upgrade, str(plain))
        self.wait()

    def uninstall(self) -> None:
        self.helm("uninstall", "berth")
        until("all nodes are gone", lambda: not self.pods("nodes"), 120)

    def restart(self, component: str) -> None:
        """Does what `kubectl rollout restart` does to a Deployment."""
        template = {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": str(time.time())}}}
        self.plane.call("PATCH", f"{WORKLOADS}/deployments/berth-{component}", {"spec": {"template": template}})
        self.wait()

    def wait(self) -> None:
        until("all pods are up to date and ready", self.is_rolled_out, 120)

    def pods(self, component: str) -> list[Object]:
        return of_component(self.plane.pods(), component)

    def machines(self, component: str) -> list[str]:
        """The machine of each pod that has one."""
        return sorted(pod["spec"]["nodeName"] for pod in self.pods(component) if "nodeName" in pod["spec"])

    def refusals(self, component: str) -> list[str]:
        """The scheduler's reason for each pod that it cannot place."""
        conditions = [condition for pod in self.pods(component) for condition in pod["status"].get("conditions", [])]
        return [condition["message"] for condition in conditions if condition.get("reason") == "Unschedulable"]

    def is_rolled_out(self) -> bool:
        for kind in ("deployments", "statefulsets"):
            for workload in self.plane.call("GET", f"{WORKLOADS}/{kind}")["items"]:
                component, status = workload["metadata"]["labels"]["app.kubernetes.io/component"], workload["status"]
                assert status.get("observedGeneration") == workload["metadata"]["generation"], f"the {component} have just changed"

                pods, wanted = self.pods(component), workload["spec"]["replicas"]
                counts = [len(pods), sum(map(is_ready, pods)), status.get("updatedReplicas"), status.get("replicas")]
                assert counts == [wanted] * 4, f"the {component} are on {self.machines(component)}: {self.refusals(component)}"
        return True

    def helm(self, *arguments: str) -> str:
        """Runs Helm without the user's settings and cluster."""
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.plane.folder), "KUBECONFIG": str(self.plane.kubeconfig)}
        done = subprocess.run(["helm", *arguments], env=variables, capture_output=True, text=True, timeout=300, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout
