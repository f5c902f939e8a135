"""The steps of the benchmark, on one cluster. Each returns its own figures, beside those that are measured for all."""

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from benchmarks.measure.large.checker import Checker
from benchmarks.measure.large.data import Documents
from benchmarks.measure.large.memory import MemoryLimits
from benchmarks.measure.large.meter import Meter, folder_bytes, received_bytes
from harness import WAIT_SECONDS_MAX, Client, Cluster, Node, Shape, ask, environment, metric, until

Figures = dict[str, Any]
STORE = "store.redb"
# A step counts as stuck if it takes this much longer for each gigabyte, or for each million entities.
PATIENCE_SECONDS = 900
# Background work has ended once all nodes together write less than this in a second. The checker causes far less.
CALM_BYTES = 4_000_000
COMPARED_DOCUMENTS = 500
# A node looks once a minute whether to rewrite its store.
REWRITE_LOOK_SECONDS = 65


class LimitedCluster(Cluster):
    """Its nodes have the memory of the chart's pods."""

    def __init__(self, shape: Shape, place: Path, limits: MemoryLimits) -> None:
        self.limits = limits
        super().__init__(shape, place)

    def new_node(self, number: int, seeds: list[str]) -> Node:
        node = super().new_node(number, seeds)
        node.words[:0] = self.limits.launcher(node.name)
        return node


@dataclass
class Benchmark:
    cluster: LimitedCluster
    documents: Documents
    checker: Checker
    # The processes of `cp` and `berth`, while they run.
    tools: list[int] = field(default_factory=list)
    # The nodes from before the join, and the files that their stores then had, by their inodes.
    old_stores: dict[Node, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.archive, self.scratch = os.path.join(self.cluster.place, "archive"), os.path.join(self.cluster.place, "scratch")
        size = max(self.documents.count * self.documents.mean_bytes / 1e9, self.documents.count / 1e6)
        self.patience = WAIT_SECONDS_MAX + PATIENCE_SECONDS * size

    def measure(self, name: str) -> Figures:
        """Runs a step. Its time ends with the step, but its costs include the background work that follows at once."""
        step, latencies, failures = STEPS[name], len(self.checker.latencies), len(self.failures())
        self.meter = Meter(self._pids, lambda: [self.scratch, *(node.data for node in self.cluster.nodes)])
        with self.meter, self.checker if step.is_checked else contextlib.nullcontext():
            began = time.monotonic()
            own = step.run(self)
            figures: Figures = {"seconds": time.monotonic() - began}
            if not step.is_tool:
                self._await_calm()

        peaks = self.meter.folder_peak_bytes
        figures |= self.meter.used()._asdict() | {"memory_peak_bytes": self.meter.memory_peak_bytes}
        figures["node_peak_bytes"] = max(size for folder, size in peaks.items() if folder != self.scratch)
        figures["disk_peak_bytes"] = peaks[self.scratch] if step.is_tool else figures["node_peak_bytes"]
        figures["old_peak_bytes"] = {node.name: peaks[node.data] for node in self.old_stores if node.data in peaks}
        waits = self.checker.latencies[latencies:]
        figures |= {"requests": len(waits), "failed": len(self.failures()) - failures, "latency_seconds_max": max(waits, default=0)}
        return figures | own

    def failures(self) -> list[str]:
        return self.documents.failures + self.checker.failures

    def load(self) -> Figures:
        self.documents.load(self.cluster)
        nodes = self.cluster.nodes
        until("the stores have all documents", lambda: not any(metric(node.admin, "berth_node_store_queued_bytes") for node in nodes))
        return {"requests": self.documents.count, "refused": sum(self.documents.refusals)}

    def copy(self) -> Figures:
        store = Path(self.cluster.nodes[0].data, STORE)
        return {"store_bytes": store.stat().st_blocks * 512} | self._run_tool("cp", "--reflink=never", str(store), self.scratch)

    def restart(self) -> Figures:
        self._kill(self.cluster.nodes[2]).start()
        self._settle()
        return {}

    def replace(self) -> Figures:
        """A new node at the address of a silent one replaces it at once, so this does not wait for `cluster.replace_after`."""
        node = self._kill(self.cluster.nodes[2])
        senders = [other.pid for other in self.cluster.nodes if other is not node]
        node.wipe()
        node.start()
        self._settle()
        return {"senders_read_bytes": self.meter.used(senders).read_bytes, "sent_bytes": received_bytes(node.pid)}

    def join(self) -> Figures:
        self.old_stores = {node: Path(node.data, STORE).stat().st_ino for node in self.cluster.nodes}
        before = {node.name: folder_bytes(node.data) for node in self.old_stores}
        self.cluster.add_node().start()
        self._settle()
        return {"old_bytes": before}

    def rest(self) -> Figures:
        """A rewrite that the join causes by itself begins only after the shards have moved."""
        time.sleep(REWRITE_LOOK_SECONDS)
        return {}

    def clean(self) -> Figures:
        """The old nodes may take a day to clean the pages that the join has freed. An erasure makes that due now."""
        is_rewritten = {node: False for node in self.old_stores}
        blocked: set[str] = set()

        def have_ended() -> bool:
            for node, inode in self.old_stores.items():
                is_rewritten[node] |= Path(node.data, STORE).stat().st_ino != inode
                if not is_rewritten[node] and metric(node.admin, "berth_node_erasure_blocked", cause="no-room"):
                    blocked.add(node.name)
            time.sleep(0.5)
            return all(is_done or node.name in blocked for node, is_done in is_rewritten.items())

        if not have_ended():
            self._erase_on_old_nodes()
            until("the old nodes have rewritten their stores, or lack the room", have_ended, WAIT_SECONDS_MAX + self.patience)
        return {"blocked": sorted(node.name for node, is_done in is_rewritten.items() if not is_done)}

    def drain(self) -> Figures:
        node = self.cluster.nodes[-1]
        node.leave()
        until(f"{node.name} has drained", lambda: not node.is_running(), self.patience)
        assert node.wait() == 0, f"{node.name} has failed:\n{node.log_tail()}"
        self.cluster.nodes.remove(node)
        node.wipe()
        self._settle()
        return {}

    def split(self) -> Figures:
        count = 4 * self.cluster.shape.shards
        status, answer = Client(self.cluster.gateway.admin).call("POST", "/v1/cluster/split", {"to": count, "confirm": True})
        assert status == 200, f"the split to {count} shards was refused: {answer}"
        until(f"it has {count} shards", lambda: self.cluster.view("/v1/cluster")["splits"]["shards"] == count, self.patience)
        self._settle()
        return {}

    def back_up(self) -> Figures:
        """Switches the archive on by a rolling restart, as the manual says."""
        began = time.monotonic()
        for node in self.cluster.nodes:
            node.settings["BERTH_ARCHIVE__URL"] = self.archive
            node.stop(signal.SIGINT)
            node.start()
            self._settle()

        def is_restorable() -> bool:
            # Until a shard has a snapshot in the archive, its lag reaches back at least to the founding.
            time.sleep(0.5)
            return all(metric(node.admin, "berth_node_archive_lag_seconds") < time.monotonic() - began for node in self.cluster.nodes)

        until("the archive has all data", is_restorable, self.patience)
        return {"archive_bytes": folder_bytes(self.archive)}

    def verify(self) -> Figures:
        return self._run_tool(os.path.join(self.cluster.shape.programs, "berth"), "verify", "--from", self.archive)

    def prove(self) -> Figures:
        self.checker.prove()
        self.documents.prove(self.cluster, COMPARED_DOCUMENTS)
        return {"acknowledged": self.documents.count + sum(self.checker.values)}

    def restore(self) -> Figures:
        """The old nodes stop in good order, so the archive must have every write, and the new ones wait only seconds for a sign of life."""
        cluster = self.cluster
        for node in cluster.nodes:
            node.doom()
            node.signal(signal.SIGINT)
        for node in cluster.nodes:
            assert node.wait() == 0, f"{node.name} has not archived its last writes:\n{node.log_tail()}"
            node.wipe()
            node.settings["BERTH_ARCHIVE__RESTORE"] = "latest"
        cluster.gateway.kill()
        del cluster.nodes[cluster.shape.nodes :]

        def serves() -> bool:
            is_ready = ask(cluster.gateway.admin, "GET", "/readyz").status == 200
            shards = cluster.view("/v1/cluster/shards")["shards"] if is_ready else []
            return bool(shards) and all(shard["owner"] for shard in shards)

        began = time.monotonic()
        cluster.start_all()
        until("the restored cluster serves", serves, self.patience)
        serves_after = time.monotonic() - began
        with self.checker:
            self._settle()
        return {"seconds": time.monotonic() - began, "seconds_until_serving": serves_after}

    def _pids(self) -> list[int]:
        # This runs in the meter's thread, and must not reap a process.
        children = [process.child for process in self.cluster.processes]
        return [child.pid for child in children if child and child.returncode is None] + self.tools

    def _kill(self, node: Node) -> Node:
        self.meter.sample()
        node.kill()
        return node

    def _settle(self) -> None:
        def is_settled() -> bool:
            return self.cluster.is_settled() and all(set(each["replicas"]) == set(each["planned"]["replicas"]) for each in self._shards())

        until("every shard has its planned replicas", is_settled, self.patience)

    def _shards(self) -> list[Any]:
        return list(self.cluster.view("/v1/cluster/shards")["shards"])

    def _await_calm(self) -> None:
        def is_calm() -> bool:
            before = self.meter.used().written_bytes
            time.sleep(0.5)
            return 2 * (self.meter.used().written_bytes - before) < CALM_BYTES

        until("the nodes have ended their background work", is_calm, self.patience)

    def _erase_on_old_nodes(self) -> None:
        """Erases a new document in a shard that only the old nodes have, so that the new node has no reason for a rewrite."""
        old = {node_id for node_id, node in self.cluster.by_id().items() if node in self.old_stores}
        shards = [shard["shard"] for shard in self._shards() if set(shard["replicas"]) == old]
        assert shards, "the new node has a replica of every shard"
        names = (f"erased-{number}" for number in itertools.count())
        name = next(name for name in names if self.cluster.view(f"/v1/cluster/explain/document/{name}")["shard"] in shards)
        self.cluster.command("document", name, "put", {"value": 1})
        self.cluster.delete("document", name, erase=True)

    def _run_tool(self, *words: str) -> Figures:
        """Runs a program with the memory of a node, and with an empty folder for its files. Returns its time and its own costs."""
        os.mkdir(self.scratch)
        log, began = Path(self.cluster.place, f"{os.path.basename(words[0])}.log"), time.monotonic()
        launched, variables = [*self.cluster.limits.launcher("tool"), *words], environment({"TMPDIR": self.scratch})
        with log.open("w") as output:
            tool = subprocess.Popen(launched, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=variables)
        self.tools.append(tool.pid)
        with Meter(lambda: [tool.pid], list) as own:
            # Until it is reaped, /proc has its final counts.
            os.waitid(os.P_PID, tool.pid, os.WEXITED | os.WNOWAIT)
        figures = {"seconds": time.monotonic() - began, "memory_peak_bytes": own.memory_peak_bytes}
        figures |= self.meter.used([tool.pid])._asdict()

        self.tools.remove(tool.pid)
        assert tool.wait() == 0, f"{' '.join(words)} has ended with status {tool.returncode}:\n{log.read_text()}"
        shutil.rmtree(self.scratch)
        return figures


@dataclass
class Step:
    run: Callable[[Benchmark], Figures]
    about: str
    needs: str | None = None
    is_checked: bool = True  # the checker runs throughout
    is_tool: bool = False  # the figures are those of one program beside the cluster


# In the order in which they run.
STEPS = {
    "load": Step(Benchmark.load, "writes the data to three nodes with six shards; always runs", is_checked=False),
    "cp": Step(Benchmark.copy, "copies one node's store with cp", is_tool=True),
    "restart": Step(Benchmark.restart, "kills a node, and starts it again"),
    "replace": Step(Benchmark.replace, "kills a node, and starts one with an empty disk"),
    "join": Step(Benchmark.join, "adds a fourth node"),
    "rest": Step(Benchmark.rest, "waits a minute for rewrites that the join has caused", needs="join"),
    "clean": Step(Benchmark.clean, "has the old nodes clean the pages that the join has freed", needs="join"),
    "drain": Step(Benchmark.drain, "lets the fourth node leave", needs="join"),
    "split": Step(Benchmark.split, "splits all shards twice"),
    "resend": Step(Benchmark.replace, "replaces a node again, after the splits", needs="split"),
    "backup": Step(Benchmark.back_up, "switches an archive on, and waits until it has all data"),
    "verify": Step(Benchmark.verify, "runs `berth verify`", needs="backup", is_tool=True),
    "proof": Step(Benchmark.prove, "checks that no write is lost or doubled; always runs", is_checked=False),
    "restore": Step(Benchmark.restore, "deletes all nodes, and restores to three replicas", needs="backup", is_checked=False),
    "proof-restored": Step(Benchmark.prove, "checks the writes again; always runs after a restore", needs="restore", is_checked=False),
}
