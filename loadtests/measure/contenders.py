"""The systems that compare_builds.py compares: clusters of Berth, and the floor. Knows nothing of loads or tables."""

import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from harness import HOST, Client, Cluster, Process, Shape, ask, free_port, metric, until

FLOOR_SHARDS = 6


class Usage(NamedTuple):
    """What all processes of a system have used since their start. The floor counts no entries."""

    processor_seconds: float
    entries: float = 0
    records: float = 0


class Berth:
    """A cluster of three nodes and a gateway, which `stack` ends. The settings are those of the nodes."""

    def __init__(self, stack: ExitStack, programs: str, settings: dict[str, str]) -> None:
        self.client = stack.enter_context(Cluster(Shape(programs, node_settings=settings)))

    def usage(self) -> Usage:
        entries, records = (self._total(f"berth_node_batch_records_{part}", default=0) for part in ("count", "sum"))
        return Usage(sum(process.processor_seconds() for process in self.client.processes), entries, records)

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
    """The three nodes and the gateway of loadtests/bench/floor, which `stack` ends."""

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
        return Usage(sum(process.processor_seconds() for process in self._processes))

    def finish_deferred_work(self) -> None:
        """The floor defers nothing."""
