"""Which archive a restored cluster may write to, and which restores its erasures reach."""

import json
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest

from compatibility.samples import unpack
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
    said = site.restore("drill", site.backups)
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
    site.restore("successor", own, "--successor")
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
    site.restore("late", site.backups, "--successor")
    stop(site.start("successor", site.backups))
    shutil.rmtree(site.original)

    site.assert_refused("drill", site.backups, COPY)
    site.assert_refused("late", site.backups, OVERTAKEN)


def test_an_original_that_came_back_keeps_its_archive(site):
    said = site.restore("late", site.original, "--successor")
    stop(site.start("production", site.backups))

    site.assert_refused("late", site.backups, OVERTAKEN)
    assert "This is no copy" in said
    assert f"--archive {site.backups}/\n" in said


def test_a_replaced_cluster_counts_again_once_it_is_chosen(site):
    site.restore("successor", site.backups, "--successor")
    successor = site.start("successor", site.backups)
    successor.delete("document", "diary", erase=True)
    stop(successor)
    [folder] = set(site.backups.iterdir()) - {site.original}

    production = site.start("production", site.backups)
    production.command("document", "later", "put", {"value": "junk"})
    until("it is held", lambda: "consumer groups are held" in str(production.view("/v1/cluster")["findings"]))
    stop(production)
    assert f"Cluster {folder.name}" in site.berth("verify", "--from", site.backups).stdout
    assert not site.has_secret(site.original)

    assert " document/diary\n" in site.berth("choose", site.original).stdout
    assert not site.has_secret(site.backups)
    assert site.berth("choose", site.original, "--confirm").returncode == 0
    stop(site.start("production", site.backups))
    assert "junk" in site.berth("verify", "--from", site.backups, "--entity", "document/later").stdout


def test_a_start_that_may_be_a_clones_is_named(site: Site) -> None:
    assert "a drill" not in site.berth("verify", "--from", site.backups).stdout
    shutil.copytree(site.place / "production/data", site.place / "clone/data")
    clone = site.start("clone", site.backups)
    clone.delete("document", "diary", erase=True)
    stop(clone)
    assert not site.has_secret(site.backups)

    said = site.berth("verify", "--from", site.backups).stdout
    shutil.move(site.backups / said.split("move the folder ")[1].split()[0], site.place)
    assert site.has_secret(site.backups)


def test_a_cluster_that_went_on_beside_a_successor_keeps_archiving(site):
    site.restore("late", site.backups, "--successor")
    stop(site.start("production", site.backups))
    # The drill has written last.
    stop(site.start("late", elsewhere := site.place / "elsewhere"))
    [folder] = elsewhere.iterdir()
    shutil.move(folder, site.backups)

    production = site.start("production", site.backups)
    production.command("document", "later", "put", {"value": "newest"})
    stop(production)
    assert "newest" in site.berth("verify", "--from", site.original, "--entity", "document/later").stdout


def test_a_copy_keeps_its_own_archive_and_takes_no_other(site):
    stop(site.start("unrelated", theirs := site.place / "theirs"))
    site.restore("staging", site.backups, "--copy")
    site.assert_refused("staging", theirs, COPY)

    stop(site.start("staging", own := site.place / "own"))
    [folder] = theirs.iterdir()
    shutil.move(folder, own)
    staging = site.start("staging", own)
    staging.command("document", "later", "put", {"value": "archived"})
    stop(staging)


def test_a_cluster_that_is_passed_over_is_named(site):
    """The empty cluster stands for one that an earlier release has begun beside the backup."""
    stop(site.start("empty", elsewhere := site.place / "elsewhere"))
    assert "passed over" not in site.berth("verify", "--from", site.backups).stdout
    [folder] = elsewhere.iterdir()
    shutil.move(folder, site.backups)

    for said in (site.berth("verify", "--from", site.backups).stdout, site.restore("restored", site.backups)):
        assert f"passed over:\n  {site.original.name} (" in said
        assert f"--from {site.backups}/ID" in said
    assert site.has_secret(site.original)


def test_a_restore_to_a_time_is_not_repeated_after_a_loss(site):
    once = {"BERTH_ARCHIVE__RESTORE_FROM": str(site.backups), "BERTH_ARCHIVE__RESTORE": site.moment}
    settings = once | {"BERTH_ARCHIVE__SUCCESSOR": "true", "BERTH_ARCHIVE__URL": str(own := site.place / "own")}
    with Cluster(Shape(site.programs, nodes=1, shards=1, replicas=1, node_settings=settings), site.place / "second") as cluster:
        [node] = cluster.nodes
        cluster.delete("document", "diary", erase=True)
        assert node.stop() == 0
        cluster.kill_all()
        node.wipe()

        before = content(own)
        node.start()
        node.doom()
        until("the node ends, or writes to its archive", lambda: not node.is_running() or content(own) != before)
        assert content(own).keys() == before.keys()
        assert "was restored before" in node.log()

        # The remedy that the message names.
        for name in ("RESTORE_FROM", "SUCCESSOR", "RESTORE"):
            del node.settings[f"BERTH_ARCHIVE__{name}"]
        cluster.start()
        assert node.stop() == 0
        assert not site.has_secret(own)


def test_a_declared_copy_is_refreshed_with_the_same_settings(site):
    settings = {"BERTH_ARCHIVE__RESTORE_FROM": str(site.backups), "BERTH_ARCHIVE__RESTORE": "latest", "BERTH_ARCHIVE__COPY": "true"}
    settings["BERTH_ARCHIVE__URL"] = str(own := site.place / "own")
    for name in ("monday", "tuesday"):
        with Cluster(Shape(site.programs, nodes=1, shards=1, replicas=1, node_settings=settings), site.place / name) as cluster:
            cluster.command("document", "later", "put", {"value": name})
            assert cluster.nodes[0].stop() == 0
    assert "tuesday" in site.berth("verify", "--from", own, "--entity", "document/later").stdout


def test_an_erasure_reaches_the_folders_of_all_ancestors(site):
    """The second cluster has another archive, and the third gets the first one only after the erasure."""
    site.restore("second", site.backups, "--successor")
    stop(site.start("second", elsewhere := site.place / "elsewhere"))
    site.restore("third", elsewhere, "--successor")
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

    site.restore("successor", site.backups, "--at", site.moment, "--successor")
    successor = site.start("successor", site.backups)
    successor.delete("document", "diary", erase=True)
    stop(successor)

    assert not site.has_secret(given_up)
    assert not site.has_secret(site.original)


def test_erasures_count_in_a_stored_successor(programs, tmp_path):
    """Release 0.4.0 has restored this cluster, and wrote no file `ancestors`."""
    site = Site(programs, tmp_path / "sample")
    unpack("0.4.0/successor", site.place)
    [successor] = site.backups.glob(json.loads((site.place / "data/node-1/identity.json").read_text())["cluster"])
    [original] = set(site.backups.iterdir()) - {successor}
    assert site.has_secret(shutil.copytree(original, tmp_path / "alone" / original.name))
    assert not site.has_secret(original)

    # The sample grows older every day, and its ancestor's folder must stay.
    (config := tmp_path / "berth.toml").write_text(f'[node.archive]\nurl = "{site.backups}"\nkeep = "3650d"\n')
    with Local(Shape(programs, nodes=1, shards=2), "berth", "--config", str(config), place=site.place):
        until("the cluster has noted its ancestor", (successor / "ancestors").exists)
        assert not site.has_secret(original)
