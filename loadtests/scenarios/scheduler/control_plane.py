"""Kubernetes' control plane on loopback. It needs openssl, etcd and the programs of conda-forge's kubernetes-server on the PATH.

It knows nothing of Berth, and has no machines until machines.py adds some.
"""

import contextlib
import http.client
import json
import secrets
import ssl
import subprocess
from pathlib import Path
from typing import Any, Self

from harness import HOST, Process, free_port, until

PODS = "/api/v1/namespaces/default/pods"
CONTROLLERS = "deployment,replicaset,statefulset,disruption,persistentvolume-binder,garbagecollector"
# These need a kubelet, or a controller that does not run here.
UNUSED_ADMISSION = "ServiceAccount,TaintNodesByCondition,StorageObjectInUseProtection"

Object = dict[str, Any]


class ControlPlane:
    """The processes, whose data and logs are in `folder`, and a client of their API."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.port, self.token = folder, free_port(), secrets.token_hex(16)
        self.kubeconfig = folder / "kubeconfig"
        self.processes = contextlib.ExitStack()

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as on_failure:
            on_failure.enter_context(self.processes)
            self.write_credentials()
            self.start_api_server()

            client = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
            # Otherwise earlier versions serve their metrics on a fixed port of all interfaces.
            client += ["--port=0"] if self.minor < 23 else []
            self.run("kube-controller-manager", *client, f"--controllers={CONTROLLERS}", "--pvclaimbinder-sync-period=1s")
            self.run("kube-scheduler", *client)
            on_failure.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.processes.close()

    def ask(self, method: str, path: str, body: Object | None = None) -> tuple[int, Object]:
        """The status and the body of the answer."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        with contextlib.closing(http.client.HTTPSConnection(HOST, self.port, timeout=60, context=self.tls)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            is_json = answer.headers.get_content_type() == "application/json"
            return answer.status, json.load(answer) if is_json else {"message": answer.read().decode()}

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        """The body of an answer that must be a success."""
        status, answer = self.ask(method, path, body)
        assert status < 300, f"{method} {path} is answered {status}: {answer.get('message')}"
        return answer

    def pods(self) -> list[Object]:
        return self.call("GET", PODS)["items"]

    def write_credentials(self) -> None:
        request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:{HOST} -keyout api.key -out api.crt"
        subprocess.run(request.split(), cwd=self.folder, check=True, capture_output=True)
        self.tls = ssl.create_default_context(cafile=self.folder / "api.crt")
        (self.folder / "tokens.csv").write_text(f"{self.token},test,test,system:masters\n")

        server = {"server": f"https://{HOST}:{self.port}", "certificate-authority": str(self.folder / "api.crt")}
        configuration = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "default"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(configuration))

    def start_api_server(self) -> None:
        clients, peers = f"http://{HOST}:{free_port()}", f"http://{HOST}:{free_port()}"
        etcd = {
            "data-dir": self.folder / "etcd",
            "listen-client-urls": clients,
            "advertise-client-urls": clients,
            "listen-peer-urls": peers,
        }
        self.run("etcd", *(f"--{flag}={value}" for flag, value in etcd.items()))

        key, certificate = self.folder / "api.key", self.folder / "api.crt"
        api_server = {
            "etcd-servers": clients,
            "bind-address": HOST,
            "advertise-address": HOST,
            "secure-port": self.port,
            "cert-dir": self.folder,
            "tls-cert-file": certificate,
            "tls-private-key-file": key,
            "token-auth-file": self.folder / "tokens.csv",
            "authorization-mode": "RBAC",
            "service-account-issuer": "test",
            "service-account-key-file": certificate,
            "service-account-signing-key-file": key,
            "service-cluster-ip-range": "127.1.0.0/24",
            "endpoint-reconciler-type": "none",
            "disable-admission-plugins": UNUSED_ADMISSION,
        }
        self.run("kube-apiserver", *(f"--{flag}={value}" for flag, value in api_server.items()))

        until("the API server serves", self.serves, 180)
        self.minor = int(self.call("GET", "/version")["gitVersion"].split(".")[1])

    def serves(self) -> bool:
        """The controller manager ends unless the API server is healthy within 10 s of its start."""
        try:
            return all(self.ask("GET", path)[0] == 200 for path in ("/healthz", "/api/v1/namespaces/default"))
        except OSError:
            return False

    def run(self, program: str, *arguments: str) -> None:
        self.processes.enter_context(Process(program, [program, *arguments], {}, self.folder / f"{program}.log"))
