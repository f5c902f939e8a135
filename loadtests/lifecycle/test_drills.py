"""Which archive a restored cluster may write to, and which restores its erasures reach."""

import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest

from harness import WAIT_SECONDS_MAX, Cluster, Local, Shape, ask, environment, until

COPY = "this cluster is a copy, and archive.url names the archive of its original"
OVERTAKEN = "another cluster has written to archive.url since this one was restored"


class Site:
    """Clusters of `berth`, each in a folder with its name. `production` has archived a secret to `backups`, and has stopped."""

    def __init__(self, programs: str, place: Path) -> None:
        self.programs, self.place, self.backups = programs, place, place / "backups"
        self.clusters: list[Local] = []

    def begin(self) -> None:
        production = self.start("production", self.backups)
        production.command("document", "diary", "put", {"value": "secret"})
        until("production has a snapshot", lambda: any(self.backups.glob("*/bases/*/*/*-last")))
        self.moment = datetime.now(UTC).isoformat()
        production.command("document", "later", "put", {"value": "real"})
        stop(production)
        [self.original] = self.backups.iterdir()

    def berth(self, *words: str | Path) -> subprocess.CompletedProcess[str]:
        command = [f"{self.programs}/berth", *map(str, words)]
        return subprocess.run(command, env=environment({}), capture_output=True, text=True, timeout=4 * WAIT_SECONDS_MAX, check=False)

    def restore(self, name: str, source: Path, *options: str) -> str:
        (self.place / name).mkdir()
        result = self.berth("restore", "--from", source, "--data", self.place / name / "data", "--nodes", "1", *options)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def start(self, name: str, archive: Path | None = None) -> Local:
        options = ["--archive", str(archive)] if archive else []
        cluster = Local(Shape(self.programs, nodes=1, shards=1), "berth", *options, place=self.place / name)
        self.clusters.append(cluster)
        cluster.start()
        return cluster

    def has_secret(self, source: Path, *options: str) -> bool:
        result = self.berth("verify", "--from", source, "--entity", "document/diary", *options)
        assert result.returncode == 0, result.stderr
        return "secret" in result.stdout

    def assert_refused(self, name: str, archive: Path, cause: str) -> None:
        """Runs a cluster with an archive that it must leave alone, up to its last attempt at an orderly stop."""
        before = content(archive)
        cluster = self.start(name, archive)
        cluster.command("document", "later", "put", {"value": "junk"})

        def has_decided() -> bool:
            findings = cluster.view("/v1/cluster")["findings"]
            return any(each["code"] == "archive-refused" and cause in each["text"] for each in findings) or content(archive) != before

        until("the cluster refuses the archive, or writes to it", has_decided)
        status = cluster.gateway.stop()
        assert content(archive).keys() == before.keys()
        assert (content(archive), status) == (before, 1)


def stop(cluster: Local) -> None:
    assert cluster.gateway.stop() == 0


def content(archive: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in archive.rglob("*")}


@pytest.fixture
def site(programs, tmp_path):
    site = Site(programs, tmp_path)
    try:
        site.begin()
        yield site
    finally:
        for cluster in site.clusters:
            cluster.kill_all()


def test_a_drill_stays_out_of_its_originals_archive(site):
    said = site.restore("drill", site.backups, "--copy")
    (link := site.place / "link").symlink_to(site.backups)

    site.assert_refused("drill", link, COPY)
    assert "This is a copy" in said


def test_a_released_copy_needs_its_own_archive(site):
    site.restore("staging", site.backups, "--copy")
    staging = site.start("staging", own := site.place / "own")
    assert ask(staging.gateway.admin, "POST", "/v1/calls/release").status == 200
    staging.delete("document", "diary", erase=True)
    stop(staging)
    assert not site.has_secret(own)
    site.assert_refused("staging", site.backups, COPY)

    # Its successor and its copy remember the first original too.
    site.restore("successor", own)
    site.assert_refused("successor", site.backups, COPY)
    site.restore("second", own, "--copy")
    for archive in (site.backups, own):
        site.assert_refused("second", archive, COPY)

    # Even beside its original, it is not chosen, and its erasures do not count.
    [folder] = own.iterdir()
    shutil.move(folder, site.backups)
    assert f"{folder.name} (a copy of {site.original.name}," in site.berth("verify", "--from", site.backups).stderr
    assert site.has_secret(site.original)


def test_a_copy_of_a_renamed_folder_stays_out(site):
    site.restore("drill", shutil.copytree(site.original, site.place / "monday"), "--copy")
    site.assert_refused("drill", site.backups, COPY)


def test_a_drill_stays_away_from_a_successor_of_its_original(site):
    site.restore("drill", site.backups, "--copy")
    site.restore("undeclared", site.backups)
    stop(site.start("successor", site.backups))
    shutil.rmtree(site.original)

    site.assert_refused("drill", site.backups, COPY)
    site.assert_refused("undeclared", site.backups, OVERTAKEN)


def test_an_original_that_came_back_keeps_its_archive(site):
    said = site.restore("undeclared", site.original)
    stop(site.start("production", site.backups))

    site.assert_refused("undeclared", site.backups, OVERTAKEN)
    assert "This is no copy" in said
    assert f"--archive {site.backups}/\n" in said


def test_an_erasure_reaches_the_folders_of_all_ancestors(site):
    """The second cluster has another archive, and the third gets the first one only after the erasure."""
    site.restore("second", site.backups)
    stop(site.start("second", elsewhere := site.place / "elsewhere"))
    site.restore("third", elsewhere)
    third = site.start("third")
    third.delete("document", "diary", erase=True)
    stop(third)
    assert site.has_secret(site.original)

    stop(site.start("third", site.backups))
    assert not site.has_secret(site.original)
    assert not site.has_secret(site.backups, "--at", site.moment)

    # Folders that are put together later know each other too.
    [second] = elsewhere.iterdir()
    assert not site.has_secret(Path(shutil.move(second, site.backups)))


def test_an_erasure_reaches_a_cluster_that_was_given_up(site):
    stop(site.start("given-up", site.backups))
    [given_up] = set(site.backups.iterdir()) - {site.original}

    site.restore("successor", site.backups, "--at", site.moment)
    successor = site.start("successor", site.backups)
    successor.delete("document", "diary", erase=True)
    stop(successor)

    assert not site.has_secret(given_up)
    assert not site.has_secret(site.original)


def test_erasures_count_in_a_successor_of_an_earlier_release(programs, earlier, tmp_path):
    site = Site(programs, tmp_path)
    archive = {"BERTH_ARCHIVE__URL": str(site.backups)}
    with Cluster(Shape(earlier, nodes=1, shards=2, replicas=1, node_settings=archive), tmp_path / "cluster") as cluster:
        [node] = cluster.nodes
        cluster.command("document", "diary", "put", {"value": "secret"})
        assert node.stop() == 0
        [original] = site.backups.iterdir()

        # Like `berth restore`, the node has no archive of its own while it restores.
        node.wipe()
        cluster.kill_all()
        del node.settings["BERTH_ARCHIVE__URL"]
        node.settings |= {"BERTH_ARCHIVE__RESTORE_FROM": str(site.backups), "BERTH_ARCHIVE__RESTORE": "latest"}
        cluster.start()
        node.settings |= archive
        cluster.restart(node)
        cluster.delete("document", "diary", erase=True)
        assert node.stop() == 0
        [successor] = set(site.backups.iterdir()) - {original}
        assert not (successor / "ancestors").exists()
        assert not site.has_secret(original)

        node.use(programs)
        cluster.start()
        until("the upgraded cluster has noted its ancestor", (successor / "ancestors").exists)
        assert not site.has_secret(original)
