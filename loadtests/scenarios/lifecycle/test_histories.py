"""Clones, a frozen site and older disks, with real processes that archive to MinIO. Needs minio."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import HOST, Cluster, Process, Shape, ask, environment, free_port, until

URL = "s3://backups/berth"


class Bucket:
    """An archive, and the clusters that use it."""

    def __init__(self, programs: str, place: Path, port: int) -> None:
        self.programs, self.place = programs, place
        self.storage = {"AWS_ACCESS_KEY_ID": "berth", "AWS_SECRET_ACCESS_KEY": "a-password", "AWS_ENDPOINT_URL": f"http://{HOST}:{port}"}
        self.clusters: list[Cluster] = []

    def start(self, name: str, disk: Path | None = None, nodes: int = 1) -> Cluster:
        settings = {"BERTH_ARCHIVE__URL": URL, "BERTH_ARCHIVE__RESTORE": "latest", "BERTH_ARCHIVE__INTERVAL": "1s"}
        settings |= self.storage | {"BERTH_CLUSTER__LEAVE_ON_SIGTERM": "false"}
        cluster = Cluster(Shape(self.programs, nodes=nodes, shards=3, node_settings=settings), self.place / name)
        self.clusters.append(cluster)
        if disk:
            shutil.copytree(disk, cluster.nodes[0].data, dirs_exist_ok=True)
        cluster.start(120)
        return cluster

    def berth(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [f"{self.programs}/berth", *words]
        return subprocess.run(command, env=environment(self.storage), capture_output=True, text=True, timeout=120, check=False)

    def values(self, document: str, *options: str, url: str = URL) -> list[str] | str:
        """The values in the restored history of a document, or the refusal."""
        result = self.berth("verify", "--from", url, "--entity", f"document/{document}", *options)
        return result.stderr if result.returncode else re.findall(r"#(\w+)#", result.stdout)

    def await_values(self, document: str, *values: str, url: str = URL) -> None:
        until(f"{url} has {values}", lambda: self.values(document, url=url) == list(values))


def put(cluster: Cluster, document: str, value: str) -> None:
    cluster.command("document", document, "put", {"value": f"#{value}#"})


def critical(cluster: Cluster) -> str:
    return " ".join(each["text"] for each in cluster.view("/v1/cluster")["findings"] if each["severity"] == "critical")


def advised_url(cluster: Cluster, cause: str) -> str:
    until(f"a finding says: {cause}", lambda: cause in critical(cluster) and "berth choose" in critical(cluster))
    return critical(cluster).split("`berth choose ")[1].split("`")[0]


def snapshot(cluster: Cluster, target: Path) -> Path:
    [node] = cluster.nodes
    node.pause()
    shutil.copytree(node.data, target)
    node.resume()
    return target


@pytest.fixture
def bucket(programs: str, tmp_path: Path) -> Iterator[Bucket]:
    port = free_port()
    (tmp_path / "store/backups").mkdir(parents=True)
    server = {"MINIO_ROOT_USER": "berth", "MINIO_ROOT_PASSWORD": "a-password", "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    with Process("minio", ["minio", "server", "--address", f"{HOST}:{port}", str(tmp_path / "store")], server, tmp_path / "minio.log"):
        until("MinIO serves", lambda: ask(port, "GET", "/minio/health/cluster").status == 200)
        bucket = Bucket(programs, tmp_path, port)
        try:
            yield bucket
        finally:
            for cluster in bucket.clusters:
                cluster.kill_all()


def test_every_restore_is_one_history(bucket: Bucket, tmp_path: Path) -> None:
    first = bucket.start("first")
    put(first, "diary", "secret")
    put(first, "a", "one")
    bucket.await_values("a", "one")
    old_disk = snapshot(first, tmp_path / "old-disk")
    put(first, "a", "two")
    bucket.await_values("a", "one", "two")

    # The cluster goes back to a snapshot, and then to its own disk again.
    first.kill_all()
    older = bucket.start("older", old_disk)
    put(older, "a", "older")
    advised_url(older, "older copies of its disks")
    older.kill_all()
    assert bucket.values("a") == ["one", "two"]

    # A clone runs while the cluster is down, so only the operator can tell them apart.
    clone = bucket.start("clone", Path(first.nodes[0].data))
    put(clone, "a", "clone")
    bucket.await_values("a", "one", "two", "clone")
    clone.kill_all()
    first.start()
    put(first, "a", "three")
    own = advised_url(first, "would be refused")
    assert own.removeprefix(f"{URL}/") in bucket.values("a")
    assert bucket.berth("choose", own).returncode == 0
    until("the dispute is over", lambda: not critical(first))
    bucket.await_values("a", "one", "two", "three")

    # The site freezes, is replaced, and comes back.
    first.nodes[0].pause()
    second = bucket.start("second")
    second.delete("document", "diary", erase=True)
    put(second, "a", "four")
    bucket.await_values("a", "one", "two", "three", "four")
    first.nodes[0].resume()
    until("the first site serves again", first.is_settled)
    put(first, "a", "thawed")
    own = advised_url(first, "has taken this one's place")
    bucket.await_values("a", "one", "two", "three", "thawed", url=own)
    assert "are held" not in critical(first)

    first.kill_all()
    first.start()
    advised_url(first, "are held")
    assert not critical(second)
    assert bucket.values("a") == ["one", "two", "three", "four"]
    assert bucket.values("diary") == bucket.values("diary", url=own) == []
