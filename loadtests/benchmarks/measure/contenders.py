"""The systems that compare_builds.py compares: clusters of Berth, and the floor. Knows nothing of loads or tables."""

import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from harness import HOST, Client, Cluster, Process, Shape, ask, free_port, metric, until

FLOOR_SHARDS = 6


class Usage(NamedTuple):
    """What all processes of a system have used since their start. The floor counts no entries."""

    gateway_seconds: float
    node_seconds: float
    worker_seconds: float = 0
    entries: float = 0
    records: float = 0


class Berth:
    """A cluster of three nodes and a gateway, which `stack` ends. The gateway gets no variable that begins with BERTH_, because it
    refuses a setting of the nodes."""

    def __init__(self, stack: ExitStack, programs: str, settings: dict[str, str]) -> None:
        of_gateway = {name: value for name, value in settings.items() if not name.startswith("BERTH_")}
        self.client = stack.enter_context(Cluster(Shape(programs, node_settings=settings, gateway_settings=of_gateway)))

    def roles(self) -> dict[int, str]:
        """The role of each process, by its pid."""
        nodes = {node.pid: "node" for node in self.client.nodes}
        workers = {pid: "worker" for node in self.client.nodes for pid in node.workers()}
        return {self.client.gateway.pid: "gateway"} | nodes | workers

    def usage(self) -> Usage:
        entries, records = (self._total(f"berth_node_batch_records_{part}", default=0) for part in ("count", "sum"))
        of_workers = sum(node.worker_seconds() for node in self.client.nodes)
        of_nodes = sum(node.processor_seconds() for node in self.client.nodes) - of_workers
        return Usage(self.client.gateway.processor_seconds(), of_nodes, of_workers, entries, records)

    def finish_deferred_work(self) -> None:
        """Waits until the stores are flushed, so that this work counts, and disturbs no other system's turn."""

        def is_flushed() -> bool:
            # Each look costs the nodes processor time, so there are few.
            time.sleep(0.3)
            return not self._total("berth_node_store_queued_bytes")

        until("the stores are flushed", is_flushed)

    def _total(self, name: str, default: float | None = None) -> float:
        return sum(metric(node.admin, name, default) for node in self.client.nodes)


class Floor:
    """The three nodes and the gateway of loadtests/benchmarks/berth-bench/floor, which `stack` ends."""

    def __init__(self, stack: ExitStack, program: Path, folder: Path, settings: dict[str, str]) -> None:
        self.client = Client((HOST, free_port()))
        words = [str(program), "--shards", str(FLOOR_SHARDS), "--nodes", ",".join(f"{HOST}:{free_port()}" for _ in range(3))]
        roles = {f"floor-node-{number}": ["node", str(number), str(folder / f"floor-{number}")] for number in range(3)}
        roles["floor-gateway"] = ["gateway", "{}:{}".format(*self.client.address)]

        self._processes = [Process(name, words + role, settings, folder / f"{name}.log") for name, role in roles.items()]
        for process in self._processes:
            stack.enter_context(process)
        until("the floor is ready", lambda: ask(self.client.address, "GET", "/v1/entities/counter/c1").status == 200)

    def usage(self) -> Usage:
        *nodes, gateway = self._processes
        return Usage(gateway.processor_seconds(), sum(node.processor_seconds() for node in nodes))

    def finish_deferred_work(self) -> None:
        """The floor defers nothing."""
