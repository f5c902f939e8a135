"""Steps with a wrong or ill-timed upgrade. It must not stop what was running, and the next right one must repair it."""

import contextlib
import json
import threading
import uuid
from collections.abc import Iterator, Sequence
from typing import Any

from .losses import printed_command
from .release import NO_VOLUMES, VOLUMES, Counters, Release, require, run, wait_for

CHANGE = "nodes.podAnnotations.trial=changed"
COPY = '{kind: "document", id: .id, command: "put", body: {value: {}}}'


def pods(release: Release, component: str) -> dict[str, Any]:
    listed = json.loads(release.kubectl("get", "pods", "--selector", release.component(component), "--output", "json"))
    return {pod["metadata"]["name"]: pod for pod in listed["items"]}


def ready(release: Release, component: str) -> list[str]:
    def is_ready(pod: Any) -> bool:
        conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
        return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]

    return [name for name, pod in pods(release, component).items() if is_ready(pod)]


def wait_for_crash(release: Release, component: str) -> None:
    def has_crashed(pod: Any) -> bool:
        return any(container["restartCount"] for container in pod["status"].get("containerStatuses", []))

    wait_for(f"a pod of the {component} to crash", lambda: any(map(has_crashed, pods(release, component).values())))


def upgrade_at_once(release: Release, values: Sequence[str]) -> str:
    """Returns the notes, without waiting for the pods."""
    return run(*release.command("upgrade", values))


@contextlib.contextmanager
def writing(release: Release) -> Iterator[None]:
    """Writes to entities of all shards around the block, without retries. None may fail."""
    counters, stop = Counters(release), threading.Event()
    statuses: list[int] = []

    def write() -> None:
        while not stop.wait(0.1):
            path = counters.paths[len(statuses) % len(counters.paths)]
            statuses.append(release.ask("POST", f"{path}/add", counters.key, {"by": 1})[0])

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        stop.set()
        writer.join()
    failed = [status for status in statuses if status != 200]
    require(statuses and not failed, f"of {len(statuses)} writes, some were answered with {failed}")
    print(f"all {len(statuses)} writes succeeded")


def node_away(release: Release) -> None:
    release.install_anew(VOLUMES)
    counters = Counters(release).write()
    first, _, last = release.pods("nodes")

    def break_first() -> None:
        image = pods(release, "nodes")[first]["spec"]["containers"][0]["image"]
        release.kubectl("set", "image", f"pod/{first}", f"node={image.partition('@')[0]}-missing")
        wait_for(f"{first} to end", lambda: "running" not in pods(release, "nodes")[first]["status"]["containerStatuses"][0]["state"])

    with writing(release):
        break_first()
        release.refuses("upgrade", [VOLUMES, CHANGE], "would cost shards their quorum")
        notes = upgrade_at_once(release, [VOLUMES, CHANGE, "nodes.persistence.updateStrategy=OnDelete"])
        run("sh", "-c", printed_command(notes, "delete pod"))
        wait_for("all nodes to be ready", lambda: len(ready(release, "nodes")) == 3)
        # A typo stops one node, and the chart must allow the upgrade that corrects it.
        upgrade_at_once(release, [VOLUMES, CHANGE, "nodes.settings.typo=1"])
        wait_for_crash(release, "nodes")
        release.upgrade(VOLUMES, CHANGE)
    # Like `helm rollback`, this passes the chart by.
    break_first()
    release.kubectl("delete", "pod", last, "--wait=false")
    wait_for(f"{last} to wait for {first}", lambda: "waiting for that one" in release.kubectl("logs", last), 15)
    require(release.ask("POST", f"{counters.paths[0]}/add", counters.key, {"by": 1})[0] == 200, "the waiting node does not vote")
    release.kubectl("delete", "pod", first)
    wait_for("all nodes to be ready", lambda: len(ready(release, "nodes")) == 3)
    counters.require_all()


def wrong_flow(release: Release) -> None:
    def with_flow(kind: str, program: str) -> Release:
        flow = {"from": [{"feed": kind, "from": "start"}], "steps": [{"jq": program}], "to": {"commands": True}}
        flow["dead_letters"] = {"folder": "/failed"}
        values = [f"--set={NO_VOLUMES},feed.kinds={{counter}},connect.replicas=1", f"--set-json=connect.flows.copy={json.dumps(flow)}"]
        values.append('--set-json=connect.extraVolumes=[{"name":"failed","emptyDir":{}}]')
        values.append('--set-json=connect.extraVolumeMounts=[{"name":"failed","mountPath":"/failed"}]')
        return Release(release.options, [*release.arguments, *values])

    def require_flow() -> None:
        name = uuid.uuid4().hex
        wait_for("a write", lambda: release.ask("POST", f"/v1/entities/counter/{name}/add", key, {"by": 1})[0] == 200)
        took = wait_for("the flow to copy it", lambda: release.ask("GET", f"/v1/entities/document/{name}", key)[0] == 200)
        print(f"the flow has copied a write after {took:.0f} s")

    def replace_old_pods() -> None:
        for component, count in (("connect", 1), ("gateways", 2), ("nodes", 3)):
            release.kubectl("delete", "pod", ready(release, component)[0])
            wait_for(f"an old pod of the {component} to be replaced", lambda: len(ready(release, component)) == count)
        require_flow()

    right = with_flow("counter", COPY)
    right.install_anew()
    key = release.key()
    require_flow()
    with_flow("cart", COPY).refuses("upgrade", [NO_VOLUMES], 'Add "cart" to feed.kinds')
    upgrade_at_once(with_flow("counter", ".id +"), ["settings.typo=1"])
    wait_for_crash(release, "connect")
    replace_old_pods()
    upgrade_at_once(right, ["existingSecret=missing", "connect.token.secret=missing"])
    replace_old_pods()
    with_flow("counter", f"{COPY} | .").upgrade()
    release.kubectl("rollout", "status", "--timeout=10m", release.workload("connect"))
    require_flow()


def wrong_install(release: Release) -> None:
    for persistence, command in ((VOLUMES, "delete pod"), (NO_VOLUMES, "delete replicaset")):
        release.remove()
        run(*release.command("install", [persistence, "nodes.settings.typo=1"]))
        wait_for_crash(release, "nodes")
        run("sh", "-c", printed_command(upgrade_at_once(release, [persistence]), command))
        release.wait()
        release.wait_until_served()
        Counters(release).write().require_all()
