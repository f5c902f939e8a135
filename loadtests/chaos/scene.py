"""Shared parts of the rows of the catalogue: the choice of the processes to hit, the beginning and end of a fault, and its
observed effects. The faults themselves are in `faults_*.py`."""

import asyncio
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass

from harness import Stuck

LOOK_SECONDS = 0.05
# Time limit for a node to refuse its disk, which it does before anything else.
REFUSAL_SECONDS_MAX = 20
# Time limit for a restart, in which a node checks all its files.
START_SECONDS_MAX = 60


@dataclass(frozen=True)
class Row:
    """A row of the catalogue. `nodes` and `gateways` are the most that the fault takes away. If the cluster cannot survive that,
    it need not serve meanwhile. `least` is the minimum share of requests with an outcome during the fault."""

    name: str
    kind: str
    fault: str
    made: str
    outcome: str
    run: Callable
    nodes: int = 0
    gateways: int = 0
    least: float = 0.5
    needs: tuple = ()
    mixes: bool = True  # whether it may overlap with another fault
    ends_cluster: bool = False  # whether it changes the cluster for good, so that later faults get a new one

    def outlives(self, shape):
        """True if a cluster of this shape must serve during the fault."""
        return self.nodes <= (shape.copies - 1) // 2 and self.gateways < shape.gateways


ALL = 99
ROWS = {}


def row(name, kind, **facts):
    """Adds a coroutine function to the catalogue. Its docstring describes the fault."""

    def register(run):
        assert name not in ROWS, name
        ROWS[name] = Row(name, kind, " ".join(run.__doc__.split()).rstrip("."), run=run, **facts)
        return run

    return register


class Scene:
    def __init__(self, trial, load, busy, when_begun=lambda: None):
        """`busy` are processes that a concurrent fault has hit. `when_begun` is called once."""
        self.trial, self.cluster, self.load, self.chance = trial, trial.cluster, load, trial.chance
        self.busy, self.when_begun = busy, when_begun
        self.began = self.ended = None
        self.effects, self.has_acted = [], True
        self.damaged = None  # a node that runs on a disk that may be damaged
        self.has_restarted = False

    # ---- Timing

    def begin(self):
        """Marks the beginning of the fault."""
        if self.began is None:
            self.began = time.monotonic()
            self.when_begun()

    def end(self):
        """Marks the time at which nothing of the fault is left."""
        self.ended = time.monotonic()

    async def hold(self, least, most):
        await asyncio.sleep(self.chance.uniform(least, most))

    def link_kilobits(self) -> int:
        """The width of a narrow link, per second."""
        return self.chance.randrange(200, 2000)

    def processor_share(self):
        """The share of one processor that a starved node gets."""
        return self.chance.uniform(0.05, 0.25)

    async def until(self, condition, seconds):
        """Returns whether the condition became true in time."""
        deadline = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(LOOK_SECONDS)
        return True

    # ---- Targets

    def claim(self, process):
        self.busy.add(process)
        self.effects.append(process.name)
        return process

    def free_nodes(self):
        return [node for node in self.cluster.nodes if node.is_running() and not node.is_leaving and node not in self.busy]

    def some_node(self):
        return self.claim(self.chance.choice(self.free_nodes()))

    def some_nodes(self, count):
        return [self.some_node() for _ in range(count)]

    async def owner(self):
        """The owner of a busy shard, or another node if a fault has already hit that one."""
        owners = await self.cluster.every_shard_owned()
        victim = owners[self.load.shards[self.chance.choice(self.load.hot)]]
        return self.claim(victim) if victim in self.free_nodes() else self.some_node()

    async def follower(self):
        """A node that does not own the busy shards, if there is one."""
        owners = await self.cluster.every_shard_owned()
        busy = {owners[self.load.shards[entity]] for entity in self.load.hot}
        others = [node for node in self.free_nodes() if node not in busy]
        return self.claim(self.chance.choice(others or self.free_nodes()))

    async def system_leader(self):
        placement = await self.trial.placement()
        leader = self.cluster.node_of((placement.system or {}).get("owner"))
        return self.claim(leader) if leader in self.free_nodes() else self.some_node()

    def gateway(self):
        free = [gateway for gateway in self.cluster.gateways if gateway.is_running() and gateway not in self.busy]
        return self.claim(self.chance.choice(free))

    def others(self, node):
        return [other for other in self.cluster.nodes if other is not node]

    # ---- Effects

    def found(self, text):
        """Records an observed effect of the fault."""
        self.effects.append(text)

    def acted(self, hits, what):
        """Records how often the fault has acted. A fault that never did is not counted."""
        self.has_acted = hits > 0
        self.found(f"{hits} {what}")

    def wrong(self, check, text):
        self.trial.add(check, text)

    def must_live(self, node):
        if not node.is_running():
            self.wrong("ended", f"{node.name} has ended by itself; its last lines: {node.log_tail()}")

    async def until_ended(self, node, seconds):
        """Returns whether the process ended by itself in time, and records its last words."""
        node.doom()
        if not await self.until(lambda: not node.is_running(), seconds):
            return False
        status = node.ended_by_itself()
        self.found("ended by SIGKILL" if status == -signal.SIGKILL else f"ended with {status}: {last_word(node)}")
        return True

    async def must_refuse(self, node):
        """Checks that the process ends by itself with an error status."""
        if not await self.until_ended(node, REFUSAL_SECONDS_MAX):
            self.wrong("not-refused", f"{node.name} still runs {REFUSAL_SECONDS_MAX} s after its start: {node.log_tail()}")
            node.kill()
        elif node.ended_by_itself() == 0:
            self.wrong("not-refused", f"{node.name} has ended as if all were well: {node.log_tail()}")

    async def come_back(self, node):
        """Starts a node on its disk, and waits until it is ready."""
        node.start()
        node.is_doomed = node is self.damaged
        deadline = time.monotonic() + START_SECONDS_MAX
        while not await self.cluster.is_ready(node):
            if not node.is_running() and not self.restart_damaged():
                raise Stuck(f"{node.name} has ended with {node.ended_by_itself()} after its start: {node.log_tail()}")
            if time.monotonic() > deadline:
                raise Stuck(f"{node.name} is not ready {START_SECONDS_MAX} s after its start: {node.log_tail()}")
            await asyncio.sleep(LOOK_SECONDS)
        node.is_doomed = False

    def restart_damaged(self) -> bool:
        """Starts a node again that has ended over its damaged files, as a supervisor does. A start reads only what it needs, so
        that may come after the node is ready. The next start must repair them, so this happens once. Returns whether it has."""
        node = self.damaged
        if node is None or self.has_restarted or not node.ended_by_itself() or "is damaged" not in node.log_tail():
            return False
        self.found(f"ended over its disk: {last_word(node)}")
        self.has_restarted = True
        node.start()
        return True

    async def come_back_empty(self, node):
        await asyncio.to_thread(node.wipe)
        self.cluster.start_anew(node)


def last_word(node, most=160):
    """Last line of a process's log."""
    lines = node.log_tail(1).splitlines()
    text = lines[-1] if lines else ""
    return text if len(text) <= most else f"…{text[-most:]}"
