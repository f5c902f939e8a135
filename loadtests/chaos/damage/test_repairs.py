"""Damages the files of real nodes, and lets their disks fail or hang. Nobody helps, except that an ended node is started again.

Each test passes if no document is lost or wrong, and the cluster heals or says why it cannot. Needs a C compiler.
"""

import json
import re
import shlex
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from chaos import shim
from chaos.damage.supervised import DOCUMENTS, WAIT_SECONDS, Supervised, flip, mark, overwrite
from harness import ask, metric, until

# The documents fit neither into memory nor into the journal.
SMALL = {"BERTH_STORE__CACHE_SIZE": "1MiB", "BERTH_SHARD__RESIDENT_BYTES_MAX": "1MiB", "BERTH_JOURNAL__LIVE_SIZE": "1MiB"}


class WithFaultyDisks(Supervised):
    def new_node(self, number, seeds):
        node = super().new_node(number, seeds)
        node.control = shim.Control(f"{self.place}/{node.name}.control")
        node.settings |= node.control.settings(shim.build(self.place))
        return node


@pytest.fixture
def start_filled(start_cluster):
    """A function that starts three nodes with the given settings, and writes the documents."""

    def start(settings):
        cluster = start_cluster(WithFaultyDisks, shards=3, node_settings=settings | {"BERTH_CLUSTER__REPLACE_AFTER": "5min"})
        cluster.put(DOCUMENTS)
        cluster.wait("each node owns a shard", lambda: len(set(cluster.owners()) - {None}) == 3)
        return cluster

    return start


def test_flipped_stores(start_filled):
    """A bit flips in the store of every node, each in another shard."""
    cluster = start_filled(SMALL)
    # A shard's first page could also have the last rows of the shard before it, so damage to it costs both.
    chosen = [(node, sorted(cluster.owned_by(node), key=str)[3]) for node in cluster.nodes]
    cluster.stop_nodes()
    for node, number in chosen:
        overwrite(node, "store.redb", number, flip)
    cluster.start_all()
    cluster.heals(*cluster.nodes)
    for node, number in chosen:
        skipped = [line for line in node.log().splitlines() if "shards are not copied from a damaged store" in line]
        shard = cluster.view(f"/v1/cluster/explain/document/{number}")["shard"]
        assert len(skipped) == 1 and f"[{shard}]" in skipped[0], f"{node.name} did not lose just shard {shard}: {skipped}"


def test_flipped_files(start_filled):
    """A bit flips in the journal of one node, and then in each of its other files."""
    cluster = start_filled({})
    node = cluster.nodes[0]
    node.stop(signal.SIGINT)
    overwrite(node, "log.*", 7, flip)
    node.start()
    cluster.heals(node)
    for path in [*Path(node.data).glob("*.json"), Path(node.data, "journal.end"), Path(node.data, "store.redb.sums")]:
        node.stop(signal.SIGINT)
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)
        node.start()
        cluster.heals()


def test_zeroed_end(start_filled):
    """A node loses the end of its journal, and starts beside one that has missed those writes."""
    cluster = start_filled({"BERTH_STORE__CHECKPOINT_INTERVAL": "1h"})
    (damaged, sound, lagging), late = cluster.nodes, range(1000, 1020)
    lagging.kill()
    cluster.put(late)
    time.sleep(3)
    damaged.kill()
    sound.kill()
    overwrite(damaged, "log.*", late[0], lambda rest: bytes(len(rest)))
    damaged.start()
    lagging.start()
    cluster.wait("the node says what it waits for", lambda: "no sound majority" in cluster.check().stdout)
    assert not cluster.serves(late[-1:])
    sound.start()
    cluster.heals(damaged)
    cluster.wait("the late documents are served", lambda: cluster.serves(late))


def test_two_damaged_journals(start_filled, programs):
    """Two journals are damaged, and the sound node still says that it leads a shard. `berth recover` offers each shard on one node."""
    cluster = start_filled({"BERTH_STORE__CHECKPOINT_INTERVAL": "1s"})
    # The stores get all entries, so the three replicas will be equal. The damaged ones have the lower ids.
    time.sleep(4)
    damaged = sorted(cluster.nodes, key=lambda node: node.identity()["node"])[:2]
    for node in damaged:
        node.pause()
    for node in damaged:
        node.kill()
        overwrite(node, "log.*", 7, flip)
    for node in damaged:
        node.start()
    cluster.wait("both say what they wait for", lambda: cluster.check().stdout.count("no sound majority") == 2)

    def is_offered_once() -> bool:
        lost = [shard for node in cluster.nodes for shard in ask(node.admin, "GET", "/v1/recovery").json()["shards"]]
        obstacles = [shard["obstacle"] for shard in lost if shard["obstacle"]]
        assert sorted(shard["shard"] for shard in lost if shard["confirm"]) == ["0", "1", "2", "system"], obstacles
        assert all(obstacle.startswith("recover it on node") for obstacle in obstacles), obstacles
        return True

    until("each shard is offered on one node", is_offered_once, 20)
    for node in cluster.nodes:
        words = [f"{programs}/berth", "recover", "--url", "http://{}:{}".format(*node.admin)]
        if offer := re.search("--confirm .*", subprocess.run(words, capture_output=True, text=True).stdout):
            subprocess.run(words + shlex.split(offer[0]), capture_output=True)
    cluster.heals(*damaged)


def test_older_record_of_erasures(start_cluster):
    """A record from before an erasure is put back. The node cleans its files all the same, but not after an ordinary restart."""
    cluster = start_cluster(Supervised, nodes=1, shards=1)
    node, record = cluster.nodes[0], Path(cluster.nodes[0].data, "erasures.json")
    cluster.put([0, 1])
    until("the record is complete", lambda: record.exists() and json.loads(record.read_bytes())["is_complete"])
    node.stop(signal.SIGINT)
    older = record.read_bytes()
    node.start()
    cluster.wait("it serves", lambda: cluster.serves([1]))
    assert metric(node.admin, "berth_node_erasure_age_seconds") == 0
    cluster.delete("document", "0", erase=True)
    node.stop(signal.SIGINT)
    record.write_bytes(older)
    node.start()
    cluster.wait("it serves", lambda: cluster.serves([1]))
    assert mark(0).encode() in Path(node.data, "log.0").read_bytes()
    assert metric(node.admin, "berth_node_erasure_age_seconds") > 0, "the erasure is forgotten"


def test_identity_of_a_neighbour(start_cluster):
    """Either identity file is replaced by a neighbour's. The node changes neither, and starts once the wrong one is removed."""
    cluster = start_cluster(Supervised, shards=1)
    node, neighbour = cluster.nodes[:2]
    ours, theirs = node.identity()["node"], neighbour.identity()["node"]
    paths = [Path(node.data, "identity.json"), Path(node.data, "identity.copy.json")]
    for path in paths:
        node.stop(signal.SIGINT)
        shutil.copy(Path(neighbour.data, path.name), path)
        before = [each.read_bytes() for each in paths]
        node.start()
        assert node.wait() != 0 and [each.read_bytes() for each in paths] == before, "an identity is overwritten"
        assert all(text in node.log_tail(1) for text in ("identities of two nodes", ours, theirs)), node.log_tail()
        path.unlink()
        node.kill()
        node.start()
        cluster.wait("it is ready", lambda: ask(node.admin, "GET", "/readyz").status == 200)
        assert [json.loads(each.read_bytes())["node"] for each in paths] == [ours, ours]


def test_failed_read(start_filled):
    """An owner's reads fail for a moment. It ends, and finds its store sound."""
    cluster = start_filled(SMALL)
    node = cluster.nodes[0]
    node.doom()
    node.control.add(shim.FAIL, shim.READ, shim.STORE)
    until("other nodes serve", lambda: cluster.serves() and not node.is_running())
    node.control.clear()
    cluster.heals()
    assert metric(node.admin, "berth_node_recent_repairs") == 0


def test_hanging_reads(start_filled):
    """An owner's reads do not return. It gives way, says why, and ends after a minute."""
    cluster = start_filled(SMALL)
    with ThreadPoolExecutor(1) as reader:
        node = cluster.nodes[0]
        node.control.add(shim.HOLD, shim.READ, shim.STORE)
        began, reading = time.monotonic(), reader.submit(cluster.serves)
        cluster.wait("other nodes own its shard", lambda: not {None, node.identity()["node"]} & set(cluster.owners()))
        print(f"other nodes own all shards after {time.monotonic() - began:.1f} s")
        reading.result()
        cluster.wait("they serve", cluster.serves)
        checked = cluster.check()
        assert checked.returncode == 4 and "has not returned" in checked.stdout, checked
        assert ask(node.admin, "GET", "/readyz").status == 503 and metric(node.admin, "berth_node_disk_faults", fault="hangs") == 1
        until("the node ends", lambda: not node.is_running(), WAIT_SECONDS)
        node.control.clear()
        cluster.heals()


def test_common_pauses(start_filled):
    """All disks stall, and later all processes are paused. No node is better off, so none gives way or ends."""
    cluster = start_filled(SMALL)
    with ThreadPoolExecutor(1) as writer:
        for node in cluster.nodes:
            node.control.add(shim.HOLD, shim.SYNC)
        writing = writer.submit(cluster.put, range(1000, 1100))
        time.sleep(9)
        for node in cluster.nodes:
            node.control.clear()
        time.sleep(1)
        for node in cluster.nodes:
            node.pause()
        time.sleep(9)
        for node in cluster.nodes:
            node.resume()
        writing.result()
        cluster.heals()
        assert cluster.ends == 0 and not any("giving up a shard" in node.log() for node in cluster.nodes)


def test_removed_files(start_filled):
    """The data directories of all running nodes are removed. They come back, and the nodes start from them."""
    cluster = start_filled(SMALL)
    for node in cluster.nodes:
        shutil.rmtree(Path(node.data).rename(f"{node.data}.removed"))
    cluster.put(range(1000, 1010))
    cluster.wait("the files are back", lambda: cluster.check().stdout.count("Everything is back in place") == 3)
    assert cluster.check().returncode == 4
    cluster.kill_all()
    cluster.start_all()
    cluster.heals()
    cluster.wait("the late documents are served", lambda: cluster.serves(range(1000, 1010)))


def test_removed_before_a_stop(start_filled):
    """The stores of all nodes are removed, and the nodes are stopped before they would notice."""
    cluster = start_filled(SMALL)
    for node in cluster.nodes:
        Path(node.data, "store.redb").unlink()
        node.stop(signal.SIGINT)
    cluster.start_all()
    cluster.heals()
    assert not any(metric(node.admin, "berth_node_recent_repairs") for node in cluster.nodes)


def test_overwritten_journal(start_filled):
    """An older copy of a journal is written over the files of a running node."""
    cluster = start_filled({})
    node = cluster.nodes[0]
    older = {path: path.read_bytes() for path in Path(node.data).glob("log.*")}
    cluster.put(range(1000, 1010))
    time.sleep(3)
    for path, content in older.items():
        path.write_bytes(content)
    cluster.heals(node)


def test_replaced_store(start_filled):
    """A copy takes the place of a running node's store. The node keeps it, and reports it until it is removed."""
    cluster = start_filled(SMALL)
    node, folder = cluster.nodes[0], Path(cluster.nodes[0].data)
    Path(shutil.copy(folder / "store.redb", folder / "copy")).rename(folder / "store.redb")
    cluster.wait("the alert is raised", lambda: metric(node.admin, "berth_node_erasure_blocked", cause="kept-files"))
    cluster.wait("the file is named", lambda: "foreign.*" in cluster.check().stdout)
    (kept,) = folder.glob("foreign.*")
    kept.unlink()
    cluster.wait("the alert ends", lambda: not metric(node.admin, "berth_node_erasure_blocked", cause="kept-files"))


def test_store_of_another_cluster(start_cluster, start_filled):
    """A node refuses the store of another cluster, and the others stay ready. It heals once that file is gone."""
    other = start_cluster(nodes=1, shards=3)
    other.command("document", "0", "put", {"value": "of another cluster"})
    other.nodes[0].stop(signal.SIGINT)
    foreign = Path(other.nodes[0].data, "store.redb").read_bytes()
    other.kill_all()

    cluster = start_filled(SMALL)
    node, store = cluster.nodes[0], Path(cluster.nodes[0].data, "store.redb")
    node.stop(signal.SIGINT)
    store.write_bytes(foreign)
    node.start()
    assert node.wait() != 0 and "belongs to cluster" in node.log_tail()
    until("the others serve", cluster.serves)
    assert all(ask(sound.admin, "GET", "/readyz").status == 200 for sound in cluster.nodes[1:])
    store.unlink()
    node.start()
    cluster.heals(node)


def test_rolled_back_node(start_cluster, tmp_path):
    """A single node starts from a copy that is older than an erasure. Its archive shows that, and the check fails."""
    Path(tmp_path, "archive").mkdir()
    cluster = start_cluster(Supervised, nodes=1, shards=3, node_settings={"BERTH_ARCHIVE__URL": f"file://{tmp_path}/archive"})
    node = cluster.nodes[0]
    cluster.put([0])
    node.stop(signal.SIGINT)
    shutil.copytree(node.data, f"{tmp_path}/copy")
    node.start()
    cluster.wait("it serves", lambda: cluster.serves([0]))
    cluster.delete("document", "0", erase=True)
    node.stop(signal.SIGINT)
    shutil.rmtree(node.data)
    shutil.copytree(f"{tmp_path}/copy", node.data)
    node.start()
    cluster.wait("the erased value is back", lambda: cluster.serves([0]))
    cluster.wait("the check says so", lambda: "critical cluster-rolled-back" in cluster.check().stdout)
    assert cluster.check().returncode == 4
