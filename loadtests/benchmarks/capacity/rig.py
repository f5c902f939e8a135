"""A cluster whose nodes and gateways each have their own processor quota, and whose disks have a chosen latency."""

import hashlib
import os
import secrets
import shutil
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from benchmarks.capacity.cgroups import Group
from benchmarks.capacity.load import Load
from benchmarks.capacity.machine import Machine
from chaos import network, shim
from chaos.distance import Regions
from harness import Cluster, Gateway, Node, Shape, ask, until
from harness.client import Address
from harness.cluster import Member
from harness.scripts import marked

ENTITIES = 2000
SYNC_SECONDS = 0.001
# Programs start with this quota. That is quicker than with a small one, and gives them as many threads.
START_CORES = 1.0
WARM_UP_CLIENTS, WARM_UP_SECONDS = 64, 1.5


@dataclass(frozen=True)
class Programs:
    folder: str
    node_settings: dict[str, str] = field(default_factory=dict)
    gateway_settings: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Setup:
    """Quotas are in cores, for each program. None is no quota."""

    node_cores: float | None
    gateway_cores: float | None
    steps: int | None = None  # of the loop in kinds.js; without them, the load goes to the example `counter` in Rust
    nodes: int = 3
    gateways: int = 1
    node_settings: dict[str, str] = field(default_factory=dict)
    gateway_settings: dict[str, str] = field(default_factory=dict)
    kinds_file: str = "kinds.js"  # within this folder; it is deployed if there are `steps`

    @property
    def kind(self) -> str:
        return "counter" if self.steps is None else "tally"


class Rig(Cluster):
    """With `regions`, each node is in a region of its own, and the gateways are in that of the first. Logs are finally copied to `logs`."""

    def __init__(self, machine: Machine, programs: Programs, setup: Setup, logs: Path, regions: Regions | None = None) -> None:
        self.machine, self.setup, self.logs, self.regions = machine, setup, logs, regions
        self.groups: dict[Member, Group] = {}
        self.generators = machine.group("generators", None)
        self._sync_seconds, self._admin_key = SYNC_SECONDS, secrets.token_hex(24)

        settings = ({} if setup.steps is None else {"BERTH_SCRIPTS__ENABLED": "true"}) | setup.node_settings | programs.node_settings
        shape = Shape(programs.folder, setup.nodes, setup.gateways, sets_shards=False)
        shape.node_settings, shape.gateway_settings = settings, setup.gateway_settings | programs.gateway_settings
        super().__init__(shape, machine.scratch / machine.unique("cluster"))

    def __exit__(self, failure: object, *_: object) -> None:
        self.kill_all()
        for group in (*self.groups.values(), self.generators):
            group.remove()

        self.logs.mkdir(parents=True, exist_ok=True)
        for log in Path(self.place).glob("*.log"):
            shutil.copy(log, self.logs)
        shutil.rmtree(self.place)

    def begin(self) -> None:
        """Makes a started cluster ready for load."""
        if self.setup.steps is not None:
            until("all shards have the kinds", self._deploy)
        until("the shards are placed", self.is_placed)
        self.apply_quotas()

    def warm_up(self) -> None:
        """Starts the workers and fills the caches, with large quotas. A capacity that is measured too early would flatter every ratio."""
        self.limit(self.processes, START_CORES)
        with self.load() as load:
            load.offer(clients=WARM_UP_CLIENTS)
            time.sleep(WARM_UP_SECONDS)
        self.apply_quotas()

    def apply_quotas(self) -> None:
        self.limit(self.nodes, self.setup.node_cores)
        self.limit(self.gateways, self.setup.gateway_cores)

    def limit(self, members: Sequence[Member], cores: float | None) -> None:
        for member in members:
            self.groups[member].limit(cores)

    def set_sync_seconds(self, seconds: float) -> None:
        """Sets the time that is added to each fsync."""
        self._sync_seconds = seconds
        for node in self.nodes:
            self._delay_syncs(node)

    def paths(self, prefix: str = "entity") -> list[str]:
        return [f"/v1/entities/{self.setup.kind}/{prefix}-{number}/add" for number in range(ENTITIES)]

    def counters(self, prefix: str) -> dict[int, int]:
        """The values of the entities of `paths`, by their place in that list."""
        entities = self.entities(self.setup.kind, f"{prefix}-")
        return {int(entity["id"].rpartition("-")[2]): entity["state"]["value"] for entity in entities}

    def load(self, paths: Sequence[str] | None = None, gateways: Sequence[Gateway] | None = None, retries: int = 0) -> Load:
        generator = [*self.generators.launcher(), str(self.machine.generator)]
        addresses = [gateway.public for gateway in gateways or self.gateways]
        return Load(generator, Path(self.place, self.machine.unique("load")), paths or self.paths(), addresses, retries)

    def shards(self) -> list[Any]:
        return self.view("/v1/cluster/shards")["shards"]

    def owners(self) -> dict[int, tuple[str | None, int | None]]:
        """The owner and the term of each shard. The term also shows an owner that was lost and has returned."""
        return {shard["shard"]: (shard["owner"], shard["term"]) for shard in self.shards()}

    def owned(self) -> dict[str, int]:
        """The number of shards of each running node, by its id."""
        counts = Counter(shard["owner"] for shard in self.shards())
        return {name: counts[name] for name, node in self.by_id().items() if node.is_running()}

    def is_placed(self) -> bool:
        """Whether every running node has a replica, and all shards are where the plan wants them."""
        shards = self.shards()
        for shard in shards:
            planned = shard["planned"]
            if not planned or shard["move"] or shard["owner"] != planned["owner"] or set(shard["replicas"]) != set(planned["replicas"]):
                return False
        return len({name for shard in shards for name in shard["replicas"]}) == sum(node.is_running() for node in self.nodes)

    def addresses(self, role: str, number: int) -> tuple[Address, Address]:
        if self.regions is None:
            return super().addresses(role, number)
        is_node = role == "node"
        host = self.regions.node_host(number) if is_node else self.regions.gateway_host(number)
        return (host, network.PEER_PORT if is_node else network.PUBLIC_PORT), (host, network.ADMIN_PORT)

    def new_node(self, number: int, seeds: list[str]) -> Node:
        node = super().new_node(number, seeds)
        node.control = shim.Control(os.path.join(self.place, f"{node.name}.control"))
        node.settings |= node.control.settings(self.machine.disk_shim)
        self._delay_syncs(node)

        # The kernel hands a quota to each core in slices of 5 ms, so threads on a second core would often find none left.
        if self.setup.node_cores is not None:
            node.words = ["taskset", "--cpu-list", str(self.machine.cores[number % len(self.machine.cores)]), *node.words]
        self._confine(node, f"region-{number}")
        return node

    def new_gateway(self, number: int) -> Gateway:
        gateway = super().new_gateway(number)
        self._confine(gateway, "region-1")
        if self.regions:
            gateway.settings["BERTH_AUTH__ALLOW_ANONYMOUS"] = "true"

        # In a region, the admin port has no loopback address, so a deployment needs a key.
        digest = hashlib.sha256(self._admin_key.encode()).hexdigest()
        gateway.settings["BERTH_ADMIN_AUTH__KEYS"] = f'[{{name = "rig", hash = "sha256:{digest}", roles = ["admin"]}}]'
        gateway.settings["BERTH_ADMIN_AUTH__ANONYMOUS_ROLES"] = "read"
        return gateway

    def _deploy(self) -> bool:
        kinds = Path(__file__).parent / self.setup.kinds_file
        modules = marked({"kinds.js": kinds.read_text(), "cost.js": f"export const steps = {self.setup.steps};"})
        answer = ask(self.gateway.admin, "PUT", "/v1/deployment", {"modules": modules}, {"authorization": f"Bearer {self._admin_key}"})
        if answer.status not in (0, 200, 503):
            raise RuntimeError(f"the deployment is refused: {answer.body!r}")
        return answer.status == 200 and answer.json()["complete"]

    def _confine(self, member: Member, region: str) -> None:
        self.groups[member] = self.machine.group(member.name, None if self.setup.node_cores is None else START_CORES)
        if self.regions:
            member.words = [*self.regions.inside(member.host), *member.words]
            self.regions.locate(member.host, region)
            member.settings |= {"BERTH_REGION": region, "BERTH_PEER__ALLOW_INSECURE": "true", "BERTH_ADMIN_AUTH__ALLOW_ANONYMOUS": "true"}
        member.words = [*self.groups[member].launcher(), *member.words]

    def _delay_syncs(self, node: Node) -> None:
        node.control.clear()
        if self._sync_seconds:
            node.control.add(shim.DELAY, shim.SYNC, seconds=self._sync_seconds)
