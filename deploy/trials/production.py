"""A step that follows the page "Go to production" with the tracker, and then runs the commands of other pages on that cluster."""

import base64
import http.client
import json
import re
import secrets
import shlex
import shutil
import ssl
import subprocess
import tempfile
import tomllib
from pathlib import Path
from typing import Any

from .issuer import AUDIENCE
from .load import SCRIPT
from .release import CHART, Release, require, run, wait_for
from .security import identity_provider

ROOT = CHART.parents[1]
COMMANDS_MAX = 9
SECRETS = [f"berth-{part}" for part in ("secrets", "keys", "peers", "admin-tls", "ingress", "archive", "storage")]


def blocks(page: str, language: str) -> list[str]:
    """The code blocks of a page of the manual, without those of its special cases."""
    text = (ROOT / "shared/manual" / page).read_text().partition("\n## Special cases")[0]
    return re.findall(rf"(?ms)^```{language}\b.*?\n(.*?)^```", text.replace("\\\n", ""))


def prepare_shell(release: Release, folder: Path) -> None:
    """Makes `folder` look like a clone, with commands that reach the trial's namespace and ingress."""
    options = release.options
    (folder / "deploy").symlink_to(ROOT / "deploy")
    (folder / "bin").mkdir()
    commands = {
        "berth": (options.berth, ""),
        "kubectl": ("kubectl", f"--namespace {options.namespace}"),
        "curl": ("curl", f"--noproxy '*' --connect-to ::{options.https_address}"),
    }
    for name, (program, arguments) in commands.items():
        found = shutil.which(program)
        require(found, f"{program} is not installed")
        (folder / "bin" / name).write_text(f'#!/bin/sh\nexec {shlex.quote(str(Path(found or "").absolute()))} {arguments} "$@"\n')
        (folder / "bin" / name).chmod(0o755)


def scrape(release: Release, service: str, port: int, endpoint: Any) -> str:
    """Reads the metrics of one pod as an endpoint of the ServiceMonitor says. Without its credential, they must be closed."""

    def entry(source: Any) -> str:
        secret = json.loads(release.kubectl("get", "secret", source["name"], "--output=json"))
        return base64.b64decode(secret["data"][source["key"]]).decode()

    def get(local_port: int, headers: dict[str, str]) -> tuple[int, str]:
        connection = http.client.HTTPConnection("127.0.0.1", local_port, timeout=30)
        connection.connect()
        if tls := endpoint.get("tlsConfig"):
            context = ssl.create_default_context(cadata=entry(tls["ca"]["secret"]))
            connection.sock = context.wrap_socket(connection.sock, server_hostname=tls["serverName"])
        connection.request("GET", endpoint["path"], headers=headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()

    command = ["kubectl", "--namespace", release.options.namespace, "port-forward", f"service/{service}", f":{port}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as forward:
        try:
            ports = re.findall(r":(\d+) ->", forward.stdout.readline() if forward.stdout else "")
            require(ports, f"the port of {service} cannot be forwarded")
            require(get(int(ports[0]), {})[0] == 401, f"the metrics of {service} are open")
            status, page = get(int(ports[0]), {"authorization": f"Bearer {entry(endpoint['authorization']['credentials'])}"})
        finally:
            forward.kill()
    require(status == 200, f"Prometheus would get {status} from {service}")
    return page


def production(release: Release) -> None:
    options = release.options
    require(options.archive_url and options.storage and options.https_address, "this step needs --archive-url, --storage, --https-address")
    require(release.name == "berth", "the pages name the release berth")
    release.remove()
    try:
        with tempfile.TemporaryDirectory() as folder:
            follow_pages(release, Path(folder))
    finally:
        release.remove()
        release.kubectl("delete", "secret", "--ignore-not-found", *SECRETS)


def follow_pages(release: Release, folder: Path) -> None:
    options, page = release.options, "start/go-to-production.md"

    def shell(script: str) -> str:
        script = script.replace("--namespace tracker", f"--namespace {options.namespace}")
        return run("bash", "-e", "-o", "pipefail", "-c", f"cd {shlex.quote(str(folder))}; PATH=$PWD/bin:$PATH\n{script}")

    prepare_shell(release, folder)
    shutil.copy(options.storage, folder / "storage.toml")
    archive = f"{options.archive_url.rstrip('/')}/{secrets.token_hex(4)}"
    commands = "".join(blocks(page, "sh")).splitlines()
    require(len(commands) <= COMMANDS_MAX, f"the page has {len(commands)} commands")
    with identity_provider(release) as (issuer, trust):
        values = blocks(page, "yaml")[0].replace("https://id.example.com", issuer.url).replace("s3://backups/tracker", archive)
        (folder / "values.yaml").write_text(values.replace("audience: tracker", f"audience: {AUDIENCE}"))
        # A trial may have only one machine. loadtests/scenarios/scheduler checks the spread.
        own = shlex.join([*release.arguments, f"--set={trust}", "--set=nodes.spread=preferred"])
        commands = [f"{command} {own}" if command.startswith("helm upgrade") else command for command in commands]
        # The trial is given an image and a namespace.
        skipped = ("deploy/image/build", "docker", "kubectl create namespace")
        outputs = [shell(command) for command in commands if not command.startswith(skipped)]
        require('"org.issue"' in outputs[-1], f"the tracker is not served: {outputs[-1]}")
        print(f"the page's {len(commands)} commands serve the tracker")
        curl = f"curl -sS --fail-with-body --cacert private/authority.crt --oauth2-bearer {issuer.token('ann')}"
        shell(f"""{curl} https://api.example.com/v1/entities/org/acme/found --json '{{"name":"Acme"}}'""")

        plain, encrypted = json.loads(release.kubectl("get", "servicemonitor", "berth", "--output=json"))["spec"]["endpoints"]
        for metrics in (scrape(release, "berth-nodes", 7490, plain), scrape(release, "berth-admin", 8090, encrypted)):
            require(re.search(r'berth_certificate_expiry\S*port="peer"', metrics), "a pod has no certificate for its peers")
        variables = tomllib.loads((folder / "storage.toml").read_text())
        (folder / "variables").write_text("".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()))
        verify = f". ./variables; berth verify --from {archive} --key-file private/archive.key --entity org/acme || true"
        wait_for("the organization to be in the backup", lambda: "Acme" in shell(verify))

        print(shell(next(block for block in blocks("operate/kubernetes.md", "sh") if "berth status" in block)))
        shell("\n".join(re.findall(r"(?m)^//   (.*kubectl.*)$", SCRIPT.read_text())))
        require("restartedAt" in release.kubectl("get", "pod", "berth-nodes-0", "--output=json"), "rollout.js has not replaced the nodes")
        shell(next(command for command in commands if command.startswith("helm upgrade")))
        require("Acme" in shell(f"{curl} https://api.example.com/v1/entities/org/acme"), "the organization is lost")
