#!/usr/bin/env python3
"""Damages the files of real nodes, and lets their disks fail or hang. Nobody helps, except that an ended node is started again.

Each scenario passes if no document is lost or wrong, and the cluster heals or says why it cannot. Needs a C compiler.
"""

import argparse
import contextlib
import json
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from chaos import shim
from harness import Cluster, Node, Shape, add_programs_option, ask, metric, until

DOCUMENTS = range(150)
# The documents fit neither into memory nor into the journal.
SMALL = {"BERTH_STORE__CACHE_SIZE": "1MiB", "BERTH_SHARD__RESIDENT_BYTES_MAX": "1MiB", "BERTH_JOURNAL__LIVE_SIZE": "1MiB"}
WAIT_SECONDS = 120


def mark(number: int) -> str:
    return f"document-{number:05}"


def value(number: int) -> str:
    return mark(number) + random.Random(number).randbytes(20_000).hex()


class Supervised(Cluster):
    """A cluster with documents, whose nodes are started again when they end."""

    ends = 0

    def wait(self, what: str, holds: Callable[[], object]) -> None:
        def supervise() -> object:
            for node in self.nodes:
                if node.ended_by_itself() is not None:
                    self.ends += 1
                    node.kill()
                    node.start()
                    node.doom()
            return holds()

        for node in self.nodes:
            node.doom()
        until(what, supervise, WAIT_SECONDS)

    def put(self, numbers: Iterable[int]) -> None:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda number: self.command("document", str(number), "put", {"value": value(number)}), numbers))

    def serves(self, numbers: Iterable[int] = DOCUMENTS) -> bool:
        """Reads the documents' histories until one fails. A missing or wrong one ends the scenario."""
        for number in numbers:
            answer = ask(self.address, "GET", f"/v1/entities/document/{number}/events")
            if answer.status == 404 or (answer.status == 200 and value(number).encode() not in answer.body):
                raise RuntimeError(f"document {number} is lost or wrong: {answer.status} {answer.body[:200]!r}")
            if answer.status != 200:
                return False
        return True

    def check(self) -> subprocess.CompletedProcess[str]:
        words = [f"{self.shape.programs}/berth", "status", "--check", "--url", "http://{}:{}".format(*self.gateway.admin)]
        return subprocess.run(words, capture_output=True, text=True)

    def owned_by(self, node: Node) -> list[int]:
        """Documents of the shards that the node owns."""
        owner = node.identity()["node"]
        return [number for number in DOCUMENTS[:40] if self.view(f"/v1/cluster/explain/document/{number}")["owner"] == owner]

    def owners(self) -> list[str | None]:
        return [shard["owner"] for shard in self.view("/v1/cluster/shards")["shards"]]

    def stop_nodes(self) -> None:
        for node in self.nodes:
            node.stop(signal.SIGINT)

    def heals(self, *repaired: Node) -> None:
        def is_whole() -> bool:
            assert self.serves(), "a document is not served"
            assert all(metric(node.admin, "berth_node_recent_repairs", 0) for node in repaired), "a node has repaired nothing"
            assert not list(Path(self.place).glob("*/damaged.*")), "damaged files are kept"
            return self.is_settled() and all(node.is_running() for node in self.nodes) and self.check().returncode == 0

        self.wait("the cluster has healed", is_whole)


@contextlib.contextmanager
def started(programs: str, settings: dict[str, str]) -> Iterator[Supervised]:
    cluster = Supervised(Shape(programs, shards=3, node_settings=settings | {"BERTH_CLUSTER__REPLACE_AFTER": "5min"}))
    for node in cluster.nodes:
        node.control = shim.Control(f"{cluster.place}/{node.name}.control")
        node.settings |= node.control.settings(shim.build(cluster.place))
    with cluster:
        cluster.put(DOCUMENTS)
        cluster.wait("each node owns a shard", lambda: len(set(cluster.owners()) - {None}) == 3)
        yield cluster


def overwrite(node: Node, files: str, number: int, change: Callable[[bytes], bytes]) -> None:
    """Wherever these files have the document, `change` gets the rest of the file, and returns the bytes to write there."""
    contents = {path: path.read_bytes() for path in Path(node.data).glob(files)}
    places = [(path, found.start()) for path, content in contents.items() for found in re.finditer(mark(number).encode(), content)]
    assert places, f"document {number} is not in {files} of {node.name}"
    for path, offset in places:
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(change(contents[path][offset:]))


def flip(rest: bytes) -> bytes:
    return bytes([rest[0] ^ 1])


def flipped_stores(programs: str) -> None:
    """A bit flips in the store of every node, each in another shard."""
    with started(programs, SMALL) as cluster:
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


def flipped_files(programs: str) -> None:
    """A bit flips in the journal of one node, and then in each of its other files."""
    with started(programs, {}) as cluster:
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


def zeroed_end(programs: str) -> None:
    """A node loses the end of its journal, and starts beside one that has missed those writes."""
    with started(programs, {"BERTH_STORE__CHECKPOINT_INTERVAL": "1h"}) as cluster:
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


def two_damaged_journals(programs: str) -> None:
    """Two journals are damaged, and the sound node still says that it leads a shard. `berth recover` offers each shard on one node."""
    with started(programs, {"BERTH_STORE__CHECKPOINT_INTERVAL": "1s"}) as cluster:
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


def older_record_of_erasures(programs: str) -> None:
    """A record from before an erasure is put back. The node cleans its files all the same, but not after an ordinary restart."""
    with Supervised(Shape(programs, nodes=1, shards=1)) as cluster:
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


def identity_of_a_neighbour(programs: str) -> None:
    """Either identity file is replaced by a neighbour's. The node changes neither, and starts once the wrong one is removed."""
    with Supervised(Shape(programs, shards=1)) as cluster:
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


def failed_read(programs: str) -> None:
    """An owner's reads fail for a moment. It ends, and finds its store sound."""
    with started(programs, SMALL) as cluster:
        node = cluster.nodes[0]
        node.doom()
        node.control.add(shim.FAIL, shim.READ, shim.STORE)
        until("other nodes serve", lambda: cluster.serves() and not node.is_running())
        node.control.clear()
        cluster.heals()
        assert metric(node.admin, "berth_node_recent_repairs") == 0


def hanging_reads(programs: str) -> None:
    """An owner's reads do not return. It gives way, says why, and ends after a minute."""
    with started(programs, SMALL) as cluster, ThreadPoolExecutor(1) as reader:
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


def common_pauses(programs: str) -> None:
    """All disks stall, and later all processes are paused. No node is better off, so none gives way or ends."""
    with started(programs, SMALL) as cluster, ThreadPoolExecutor(1) as writer:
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


def removed_files(programs: str) -> None:
    """The data directories of all running nodes are removed. They come back, and the nodes start from them."""
    with started(programs, SMALL) as cluster:
        for node in cluster.nodes:
            shutil.rmtree(Path(node.data).rename(f"{node.data}.removed"))
        cluster.put(range(1000, 1010))
        cluster.wait("the files are back", lambda: cluster.check().stdout.count("Everything is back in place") == 3)
        assert cluster.check().returncode == 4
        cluster.kill_all()
        cluster.start_all()
        cluster.heals()
        cluster.wait("the late documents are served", lambda: cluster.serves(range(1000, 1010)))


def removed_before_a_stop(programs: str) -> None:
    """The stores of all nodes are removed, and the nodes are stopped before they would notice."""
    with started(programs, SMALL) as cluster:
        for node in cluster.nodes:
            Path(node.data, "store.redb").unlink()
            node.stop(signal.SIGINT)
        cluster.start_all()
        cluster.heals()
        assert not any(metric(node.admin, "berth_node_recent_repairs") for node in cluster.nodes)


def overwritten_journal(programs: str) -> None:
    """An older copy of a journal is written over the files of a running node."""
    with started(programs, {}) as cluster:
        node = cluster.nodes[0]
        older = {path: path.read_bytes() for path in Path(node.data).glob("log.*")}
        cluster.put(range(1000, 1010))
        time.sleep(3)
        for path, content in older.items():
            path.write_bytes(content)
        cluster.heals(node)


def replaced_store(programs: str) -> None:
    """A copy takes the place of a running node's store. The node keeps it, and reports it until it is removed."""
    with started(programs, SMALL) as cluster:
        node, folder = cluster.nodes[0], Path(cluster.nodes[0].data)
        Path(shutil.copy(folder / "store.redb", folder / "copy")).rename(folder / "store.redb")
        cluster.wait("the alert is raised", lambda: metric(node.admin, "berth_node_erasure_blocked", cause="kept-files"))
        cluster.wait("the file is named", lambda: "foreign.*" in cluster.check().stdout)
        (kept,) = folder.glob("foreign.*")
        kept.unlink()
        cluster.wait("the alert ends", lambda: not metric(node.admin, "berth_node_erasure_blocked", cause="kept-files"))


def store_of_another_cluster(programs: str) -> None:
    """A node refuses the store of another cluster, and the others stay ready. It heals once that file is gone."""
    with Cluster(Shape(programs, nodes=1, shards=3)) as other:
        other.command("document", "0", "put", {"value": "of another cluster"})
        other.nodes[0].stop(signal.SIGINT)
        foreign = Path(other.nodes[0].data, "store.redb").read_bytes()
    with started(programs, SMALL) as cluster:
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


def rolled_back_node(programs: str) -> None:
    """A single node starts from a copy that is older than an erasure. Its archive shows that, and the check fails."""
    with tempfile.TemporaryDirectory(prefix="berth-") as place:
        shape = Shape(programs, nodes=1, shards=3, node_settings={"BERTH_ARCHIVE__URL": f"file://{place}/archive"})
        Path(place, "archive").mkdir()
        with Supervised(shape) as cluster:
            node = cluster.nodes[0]
            cluster.put([0])
            node.stop(signal.SIGINT)
            shutil.copytree(node.data, f"{place}/copy")
            node.start()
            cluster.wait("it serves", lambda: cluster.serves([0]))
            cluster.delete("document", "0", erase=True)
            node.stop(signal.SIGINT)
            shutil.rmtree(node.data)
            shutil.copytree(f"{place}/copy", node.data)
            node.start()
            cluster.wait("the erased value is back", lambda: cluster.serves([0]))
            cluster.wait("the check says so", lambda: "critical cluster-rolled-back" in cluster.check().stdout)
            assert cluster.check().returncode == 4


SCENARIOS = [
    flipped_stores,
    flipped_files,
    zeroed_end,
    two_damaged_journals,
    older_record_of_erasures,
    identity_of_a_neighbour,
    failed_read,
    hanging_reads,
    common_pauses,
    removed_files,
    removed_before_a_stop,
    overwritten_journal,
    replaced_store,
    store_of_another_cluster,
    rolled_back_node,
]


def main() -> None:
    by_name = {scenario.__name__: scenario for scenario in SCENARIOS}
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"by default all of {', '.join(by_name)}")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(by_name):
        parser.error(f"there is no scenario {min(unknown)}")
    for name in options.scenarios or by_name:
        by_name[name](options.programs)
        print(f"{name}: passed", flush=True)


if __name__ == "__main__":
    main()
