"""Checks the nodes' zones, and how pods are spread and evicted. check.py runs these."""

import contextlib
import http.server
import json
import os
import ssl
import subprocess
import tempfile
import threading
import tomllib
from collections.abc import Iterator
from pathlib import Path

import kubernetes_validate
from inputs import Rendered, refused
from support import CHART, TESTS, cluster, run

ZONE = "topology.kubernetes.io/zone"
LOOKUP = "--set=nodes.zoneLookupImage=curl:8"
MACHINES = {"labelled": {"a": "b", ZONE: "eu-1b", "z": "y"}, "bare": {f"other.{ZONE}": "wrong"}}


class Machines(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        labels = MACHINES.get(self.path.removeprefix("/api/v1/nodes/"))
        if labels is None or self.headers["Authorization"] != "Bearer secret":
            return self.send_error(403)
        metadata = {"annotations": {"applied": json.dumps({ZONE: "earlier"})}, "labels": labels, "managedFields": [{f"f:{ZONE}": {}}]}
        body = json.dumps({"metadata": metadata}, indent=2).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


@contextlib.contextmanager
def api_server(account: Path) -> Iterator[dict[str, str]]:
    """Writes the files of a ServiceAccount, and gives the variables with which a pod finds the server."""
    account.mkdir()
    (account / "token").write_text("secret")
    request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1 -keyout key -out ca.crt"
    subprocess.run(request.split(), cwd=account, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(account / "ca.crt", account / "key")

    with http.server.HTTPServer(("127.0.0.1", 0), Machines) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(server.server_port)}
        finally:
            server.shutdown()


def a_node_gets_its_machines_zone(helm: str) -> None:
    rendered = Rendered(helm, "{rehearse: {enabled: true, previousImage: 'old:1'}, archive: {url: 's3://backups'}}", LOOKUP)
    for found in rendered.objects:
        kubernetes_validate.validate(found, "1.34", strict=True)
    variables, (lookup,) = rendered.variables("nodes"), rendered.pod("nodes")["spec"]["initContainers"]
    assert "BERTH_ZONE" not in variables, "it would override the file"
    assert "BERTH_CONFIG" not in json.dumps(rendered.one("Job", "rehearse")), "the Job lacks the file"

    with tempfile.TemporaryDirectory() as folder, api_server(Path(folder, "zone-account")) as address:
        Path(folder, "zone").mkdir()
        command = [word.replace("/etc/berth", folder) for word in lookup["command"]]
        for machine, error in (("bare", "has no label"), ("forbidden", "ClusterRole"), ("labelled", "")):
            environment = {"PATH": os.environ["PATH"], "MACHINE": machine, **address}
            done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            assert bool(done.returncode) == bool(error) and error in done.stderr, done
        assert tomllib.loads(Path(variables["BERTH_CONFIG"].replace("/etc/berth", folder)).read_text()) == {"zone": "eu-1b"}


def only_the_lookup_gets_rights(helm: str) -> None:
    assert "ClusterRole" not in Rendered(helm).text
    roles = set()
    for namespace, given in (("one", ""), ("two", "own")):
        rendered = Rendered(helm, "", LOOKUP, f"--namespace={namespace}", f"--set=nodes.serviceAccountName={given}")
        pod, role, binding = rendered.pod("nodes")["spec"], rendered.one("ClusterRole", ""), rendered.one("ClusterRoleBinding", "")
        assert role["rules"] == [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}]
        assert binding["roleRef"]["name"] == role["metadata"]["name"]
        assert binding["subjects"] == [{"kind": "ServiceAccount", "name": pod["serviceAccountName"], "namespace": namespace}]
        assert pod["serviceAccountName"] == (given or rendered.one("ServiceAccount", "nodes")["metadata"]["name"])
        assert not pod["automountServiceAccountToken"] and "zone-account" not in json.dumps(pod["containers"])
        roles.add(role["metadata"]["name"])
    assert len(roles) == 2


def nodes_without_zones_get_a_warning(helm: str) -> None:
    for minor, values, warns in (
        (34, "nodes.replicas=4", True),
        (34, "nodes.autoscaling.enabled=true", True),
        (34, "nodes.replicas=5,cluster.replicas=5", False),
        (34, "nodes.replicas=6,nodes.zone=a", False),
        (34, "nodes.replicas=6,nodes.zoneLookupImage=curl", False),
        (35, "nodes.replicas=6", False),
    ):
        with cluster({"/version": {"major": "1", "minor": str(minor), "gitVersion": f"v1.{minor}.0-eks-1"}}) as online:
            done = run(helm, "install", "berth", str(CHART), *online, "--set", values)
        assert done.returncode == 0 and ("the nodes have no zone" in done.stdout) == warns, (minor, values, done.stderr)


def spreading_and_eviction_can_be_set(helm: str) -> None:
    strict = {"maxSkew": 1, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule"}
    own = strict | {"topologyKey": "rack", "labelSelector": {"matchLabels": {"team": "a"}}}
    components = ("nodes", "gateways", "connect")
    values = dict.fromkeys(components, {"topologySpreadConstraints": [strict, own], "unhealthyPodEvictionPolicy": "AlwaysAllow"})
    rendered = Rendered(helm, json.dumps(values), "--kube-version=1.27", f"--values={TESTS}/values/connect.yaml")
    for component in components:
        budget = rendered.one("PodDisruptionBudget", component)["spec"]
        assert budget["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
        assert rendered.pod(component)["spec"]["topologySpreadConstraints"] == [strict | {"labelSelector": budget["selector"]}, own]


def values_that_cannot_work_are_refused(helm: str) -> None:
    refused(helm, "nodes: {zone: a}", "only one of them", LOOKUP)
    refused(helm, "nodes: {extraEnv: [{name: BERTH_CONFIG, value: /own.toml}]}", "remove BERTH_CONFIG", LOOKUP)
    refused(helm, "nodes: {command: [/shop, --config=/own.toml]}", "remove --config", LOOKUP)
    refused(helm, "nodes: {topologySpreadConstraints: [{maxSkew: 1}]}", "topologyKey")
    refused(helm, "nodes: {unhealthyPodEvictionPolicy: Always}", "AlwaysAllow")
    refused(helm, "gateways: {unhealthyPodEvictionPolicy: AlwaysAllow}", "needs Kubernetes 1.27", "--kube-version=1.26")


SHORT_CHECKS = [a_node_gets_its_machines_zone, spreading_and_eviction_can_be_set]
CHECKS = [only_the_lookup_gets_rights, nodes_without_zones_get_a_warning, values_that_cannot_work_are_refused]
