#!/usr/bin/env python3
"""Runs the containers of the chart's rehearsal Job as Helm renders them, on the encrypted archive of the example shop.

Namespaces stand in for the kubelet: each container has its rendered command, variables and mounts, a read-only root and no network.
Needs Linux with user namespaces, the examples `shop` and `releases`, and the Helm and Python that deploy/check installs.
"""

import argparse
import os
import secrets
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "loadtests"))
from rehearsals import jobs
from support import Object, accepted, cluster
from upgrades import installed

from harness import Cluster, Shape, add_programs_option
from scenarios.calls.provider import Provider

VALUES = (
    "archive.url=/backups,archive.keySecret=key,app.retry_seconds=7,nodes.image.repository=shop,"
    "nodes.extraVolumes[0].name=backups,nodes.extraVolumes[0].persistentVolumeClaim.claimName=backups,"
    "nodes.extraVolumeMounts[0].name=backups,nodes.extraVolumeMounts[0].mountPath=/backups"
)
# The programs are linked dynamically, and one of them finds its own file in /proc.
OF_THE_HOST = [path for path in ("/usr", "/lib", "/lib64", "/proc", "/dev") if os.path.exists(path)]
ENTRYPOINT = "/bin/shop"
FIELDS = {"status.podIP": "127.0.0.1", "metadata.name": "berth-rehearse", "metadata.namespace": "default"}
CODE = accepted("customer/state/code", "shop:shown-secret")
SKIPPED = "Skipped, because the previous program has no `rehearse`"


class Image(NamedTuple):
    program: Path
    variables: dict[str, str]


class Upgrade(NamedTuple):
    name: str
    # The tags of the running image and the new one.
    tags: tuple[str, str]
    code: int
    said: str
    values: str = ""


UPGRADES = [
    Upgrade("a correct release", ("v1", "v2"), 0, "customer: 1 entity, state version 0 as before"),
    Upgrade("a faulty release", ("v1", "new-timer"), 1, "raise STATE_VERSION (customer/ann)"),
    Upgrade("new access", ("v1", "shown-secret"), 1, "pass --accept customer/state/code (customer/ann)"),
    Upgrade("accepted access", ("v1", "shown-secret"), 0, "which is accepted", f",rehearse.accept={{{CODE}}}"),
    Upgrade("a correct release after one without rehearse", ("v0", "v2"), 0, SKIPPED),
    Upgrade("a faulty release after one without rehearse", ("v0", "new-timer"), 1, SKIPPED),
]


def write_archive(programs: str, stored: Path) -> None:
    """Fills the folders `backups` and `key`, which stand for the claim and the Secret of these names."""
    for name in ("backups", "key"):
        (stored / name).mkdir()
    key = stored / "key/archive-key"
    key.write_text(secrets.token_hex(32))
    key.chmod(0o440)
    with Provider(lambda _: (200, {})) as provider:
        settings = {"SHOP_ROLE": "node", "BERTH_ARCHIVE__URL": str(stored / "backups"), "BERTH_ARCHIVE__KEY_FILE": str(key)}
        settings |= provider.as_endpoints("payments", "mail")
        with Cluster(Shape(programs, nodes=1, shards=2, node_program="examples/shop", node_settings=settings)) as shop:
            shop.command("customer", "ann", "register", {"email": "ann@example.com"})
            shop.nodes[0].stop(signal.SIGINT)


def run_container(container: Object, image: Image, volumes: dict[str, Path], root: Path) -> subprocess.CompletedProcess[str]:
    assert container["securityContext"]["readOnlyRootFilesystem"] and "envFrom" not in container
    mounts = [(str(volumes[mount["name"]]), mount["mountPath"], mount.get("readOnly", False)) for mount in container["volumeMounts"]]
    for path in ("/bin", *OF_THE_HOST, *(path for _, path, _ in mounts)):
        Path(f"{root}{path}").mkdir(parents=True)
    Path(f"{root}{ENTRYPOINT}").touch()
    steps = []
    for source, path, is_read_only in [(str(root), "", True), (str(image.program), ENTRYPOINT, False), *mounts]:
        steps.append(["mount", "--bind", source, f"{root}{path}"])
        steps += [["mount", "-o", "remount,bind,ro", f"{root}{path}"]] if is_read_only else []
    steps += [["mount", "--rbind", path, f"{root}{path}"] for path in OF_THE_HOST]
    variables = dict(image.variables)
    for variable in container["env"]:
        variables[variable["name"]] = variable["value"] if "value" in variable else FIELDS[variable["valueFrom"]["fieldRef"]["fieldPath"]]
    words = [*(f"{name}={value}" for name, value in variables.items()), *container.get("command", [ENTRYPOINT]), *container["args"]]
    steps.append(["exec", "unshare", "--root", str(root), "/usr/bin/env", "-i", *words])
    script = "\n".join(map(shlex.join, steps))
    isolated = ["unshare", "--map-root-user", "--mount", "--net", "sh", "-ec", script]
    return subprocess.run(isolated, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def run_pod(pod: Object, images: dict[str, Image], stored: Path) -> subprocess.CompletedProcess[str]:
    """Returns the result of the rehearsal."""
    with tempfile.TemporaryDirectory() as place:
        volumes = {}
        for volume in pod["volumes"]:
            source = volume.get("secret", {}).get("secretName") or volume.get("persistentVolumeClaim", {}).get("claimName")
            volumes[volume["name"]] = stored / source if source else Path(tempfile.mkdtemp(dir=place))
        [previous], [new] = pod["initContainers"], pod["containers"]
        done = run_container(previous, images[previous["image"]], volumes, Path(place, "previous"))
        assert done.returncode == 0, done.stdout
        done = run_container(new, images[new["image"]], volumes, Path(place, "new"))
        assert not any(volumes["copy"].iterdir()), "the copy is left behind"
        return done


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--helm", default="helm", help="the program (default: %(default)s)")
    options = parser.parse_args()
    programs, as_node = Path(options.programs), {"SHOP_ROLE": "node"}
    images = {
        # It stands for a program with its own command line, which has no `rehearse`.
        "shop:v0": Image(programs / "berth-gateway", as_node),
        "shop:v1": Image(programs / "examples/shop", as_node),
        "shop:v2": Image(programs / "examples/releases", as_node),
    }
    for mistake in ("new-timer", "shown-secret"):
        images[f"shop:{mistake}"] = Image(programs / "examples/releases", as_node | {"SHOP_MISTAKE": mistake})
    with tempfile.TemporaryDirectory() as stored:
        write_archive(options.programs, Path(stored))
        for name, (running, new), code, said, values in UPGRADES:
            with cluster({**installed(options.helm, f"{VALUES},nodes.image.tag={running}")}) as online:
                [job] = jobs(options.helm, f"{VALUES},nodes.image.tag={new},rehearse.enabled=true{values}", *online)
            done = run_pod(job["spec"]["template"]["spec"], images, Path(stored))
            print(f"--- {name}: exit code {done.returncode}\n{done.stdout}", flush=True)
            assert done.returncode == code and said in done.stdout and (SKIPPED in done.stdout) == (running == "v0")
    print(f"The Job ends as it should in all {len(UPGRADES)} upgrades.")


if __name__ == "__main__":
    main()
