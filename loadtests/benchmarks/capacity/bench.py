"""What all scenarios get: the sizes, the report, and clusters, of which two are shared and have a measured capacity."""

import contextlib
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.capacity.machine import Machine
from benchmarks.capacity.meter import measure
from benchmarks.capacity.report import Report
from benchmarks.capacity.rig import Programs, Rig, Setup
from chaos.distance import Regions

# Waiting clients with which a capacity is measured. Fewer would gather at the slowest node, and leave the others small batches.
CLIENTS = 256
# The pause between scenarios on one cluster, in which nodes stop refusing.
CALM_SECONDS = 2


@dataclass(frozen=True)
class Size:
    slow_nodes: Setup  # the nodes are the limit
    slow_gateway: Setup  # the gateway is the limit
    documents: Setup  # the nodes are the limit for large reads
    rust: Setup
    typescript: Setup
    scaling_nodes: tuple[int, ...]  # the sizes through which a cluster grows
    absence_nodes: int  # the size at which one node is away
    curve: tuple[float, ...]  # offered loads, in multiples of the capacity
    runs: int  # of each scaling scenario
    time_factor: float  # for warm-ups and measurements


FULL = Size(
    slow_nodes=Setup(node_cores=0.2, gateway_cores=0.25, steps=10_000, gateways=4),
    slow_gateway=Setup(node_cores=0.4, gateway_cores=0.25),
    documents=Setup(node_cores=0.12, gateway_cores=0.8, node_settings={"BERTH_SCRIPTS__EXAMPLES": "document"}),
    rust=Setup(node_cores=0.08, gateway_cores=0.7),
    typescript=Setup(node_cores=0.15, gateway_cores=0.4, steps=60_000),
    scaling_nodes=(3, 4, 6, 9),
    absence_nodes=6,
    curve=(0.5, 1, 1.5, 2, 3),
    runs=3,
    time_factor=1,
)
# Debug builds need larger quotas, so fewer nodes fit.
SMALL = replace(
    FULL,
    slow_nodes=replace(FULL.slow_nodes, gateway_cores=0.4),
    slow_gateway=Setup(node_cores=0.4, gateway_cores=0.15),
    documents=replace(FULL.documents, node_cores=0.2),
    rust=Setup(node_cores=0.2, gateway_cores=0.7),
    typescript=Setup(node_cores=0.2, gateway_cores=0.5, steps=30_000),
    scaling_nodes=(3, 4),
    absence_nodes=4,
    curve=(0.5, 2),
    runs=1,
    time_factor=0.3,
)


@dataclass
class Measured:
    rig: Rig
    capacity: float  # commands per second


class Bench:
    def __init__(self, machine: Machine, report: Report, size: Size, programs: Programs, earlier: Programs | None, logs: Path) -> None:
        self.machine, self.report, self.size, self.programs, self.earlier, self.logs = machine, report, size, programs, earlier, logs
        self._shared: Measured | None = None
        self._stack = contextlib.ExitStack()

    def begin(self, scenario: str) -> None:
        """Drops the logs and figures of the scenario's previous run."""
        for logs in self.logs.glob(f"{scenario}-[0-9]*"):
            shutil.rmtree(logs)
        self.report.begin(scenario)

    def seconds(self, full: float) -> float:
        """The duration of a warm-up or a measurement at this size."""
        return full * self.size.time_factor

    @contextlib.contextmanager
    def cluster(self, setup: Setup, programs: Programs | None = None, regions: Regions | None = None) -> Iterator[Rig]:
        """A new cluster. The shared one ends first, because even idling would disturb it."""
        self.discard_shared()
        with Rig(self.machine, programs or self.programs, setup, self.logs / self.machine.unique(self.report.scenario), regions) as rig:
            rig.begin()
            yield rig

    def shared(self, setup: Setup, measures_anew: bool = False) -> tuple[Rig, float]:
        """A cluster that the next scenario may use too, and its capacity. A ratio needs a new figure, because a machine's speed drifts."""
        if self._shared and self._shared.rig.setup == setup:
            time.sleep(CALM_SECONDS)
            rig = self._shared.rig
        else:
            self.discard_shared()
            rig = self._stack.enter_context(self.cluster(setup))

        if measures_anew or not self._shared:
            self._shared = Measured(rig, self.capacity(rig, "gateways" if setup is self.size.slow_gateway else "nodes"))
        return rig, self._shared.capacity

    def discard_shared(self) -> None:
        self._shared = None
        self._stack.close()

    def capacity(self, rig: Rig, limit: str) -> float:
        """The rate that waiting clients reach. It means little unless the intended programs are the limit, so that is checked."""
        rig.warm_up()
        with rig.load() as load:
            load.offer(clients=CLIENTS)
            time.sleep(2)
            measured = measure(rig, load, self.seconds(8))

        print(f"  capacity with {CLIENTS} waiting clients: {measured}")
        self.report.step(name="capacity", setup=vars(rig.setup), **measured.figures())
        assert measured.window.served, "the cluster serves nothing"
        used = max(measured.usage.gateways if limit == "gateways" else measured.usage.nodes)
        self.report.expect(f"share of its quota that the busiest of the {limit} uses at capacity", used, "at least", 0.9)
        return measured.window.served
