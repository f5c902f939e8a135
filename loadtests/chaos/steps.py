"""Kills a node with kill -9 at a step of a shard move, for every kind of step and every role in it (`steps`). The move must be
completed or reverted: one owner per shard, nothing lost, no group in a joint configuration, all replicas restored."""

import asyncio
import time

from chaos import wire
from chaos.elastic import SPREAD_COLUMNS, elastic_trial
from chaos.logs import JSON_LINES, Step, Tails
from chaos.trial import COUNTS, Report, conclude, counts
from harness import Stuck
from harness.speed import time_limit

# Steps of every move, and steps that follow only a failure.
USUAL = ("add-learner", "catch-up", "promote", "hand-off", "remove-voter")
UNUSUAL = ("finish-change", "remove-learner")
ROLES = ("source", "target", "third")
# Hand-offs come three times, because a kill may hit any of their parts. The target of `remove-learner` is always dead.
CASES = [(step, role) for step in (*USUAL, "hand-off", "hand-off", *UNUSUAL) for role in ROLES]
CASES.remove(("remove-learner", "target"))
# Kill that provokes an unusual step: of a leader during a membership change, or of a node whose replica has no vote yet.
PROVOKED_BY = {"finish-change": ("promote", "source"), "remove-learner": ("catch-up", "target")}
# With as many nodes as replicas, the voter of a leaving node is removed without a replacement.
NODES_LEAST = 2
# The node returns before it is replaced, after that, or with an empty disk.
RETURNS = ("soon", "late", "fresh")
SOON_SECONDS, LATE_SECONDS = 1.0, 7.0
LOOK_SECONDS = 0.004
# Additional delay between the line in the log and the kill.
DELAYS = (0, 0, 0.005, 0.02, 0.1)
STEP_SECONDS_MAX = 45
CHANGES_MAX = 8  # of the membership, until a step is seen
NODES_MOST = 5


async def steps(options, network):
    columns = [("try", 3), ("step", 14), ("part", 6), ("killed", 8), ("shard", 6), ("after ms", 8), ("back", 5), ("settled s", 9), *SPREAD_COLUMNS]
    report = Report(options, [*columns, ("not ok", 6), *COUNTS, ("violations", 10)])
    settings = {**JSON_LINES, **options.replacing}
    async with elastic_trial(options, network, "steps", options.dns, node_settings=settings) as trial, trial:
        for number in range(options.repeat):
            step, role = CASES[number % len(CASES)]
            load = await trial.new_load(f"{step}-{role}-{number}")
            trial.watch_hashes()
            load.start()
            await asyncio.sleep(0.5)
            cells = trial.new_row(step=step, part=role, back=trial.chance.choice(returns(step, role)))
            cells |= await Case(trial, step, role, cells["back"]).run()
            begin = time.monotonic()
            _, placement = await trial.until_settled()
            await check_one_owner(trial)
            cells["settled s"] = time.monotonic() - begin
            await load.stop()
            # Two nodes may be down at once, so some requests may find no majority.
            cells["not ok"] = len(trial.failed(load))
            cells |= trial.spread_cells(placement) | counts(await trial.verify(load))
            report.row(trial, **cells)
            if report.is_over():
                break
        await trial.verify_again()
    return conclude(options, report, trial)


def returns(step, role):
    """Ways in which the node may return. A group of three survives the loss of one disk and a group of two none, so a second
    empty disk would exceed the promise."""
    loses_another = step == "remove-learner" or (step == "remove-voter" and role != "target")
    return [back for back in RETURNS if back != "fresh" or not loses_another]


class Case:
    """Waits for a step and kills a node that takes part in it."""

    def __init__(self, trial, step, role, back):
        self.trial, self.step, self.role, self.back = trial, step, role, back
        self.changes, self.returns = [], []

    async def run(self):
        """Returns the cells for the kill. Afterwards every killed node is back, and every leaving node has left."""
        cells, tails = {}, Tails(self.trial.cluster)
        try:
            for change in range(CHANGES_MAX):
                self.changes.append(asyncio.create_task(self.change_members(change)))
                if self.step in PROVOKED_BY:
                    back = "fresh" if self.step == "remove-learner" else "soon"
                    await self.kill_at(tails, *PROVOKED_BY[self.step], back)
                cells = await self.kill_at(tails, self.step, self.role, self.back)
                await self.everybody_back()
                if cells:
                    return cells
            self.trial.add("harness", f"there was no {self.step} with a living {self.role} in {CHANGES_MAX} changes of members")
            return cells
        finally:
            tails.close()
            for task in (*self.changes, *self.returns):
                task.cancel()
            await asyncio.gather(*self.changes, *self.returns, return_exceptions=True)

    async def change_members(self, change):
        """Adds or removes a node, and waits until the cluster has settled."""
        trial = self.trial
        nodes = [node for node in trial.cluster.nodes if node.is_running() and not node.is_leaving]
        if self.step == "remove-voter":
            grows = len(nodes) <= NODES_LEAST
        else:
            grows = len(nodes) <= trial.options.nodes or len(nodes) < NODES_MOST and change % 2 == 0
        if grows:
            await trial.until_ready(trial.join())
        else:
            await self.leave(trial.some_node())
        await trial.until_settled()

    async def leave(self, node):
        """Waits until the node has left. If it is killed meanwhile, it is a member again after its restart."""
        node.leave()
        until = time.monotonic() + self.trial.options.grace
        while node.is_leaving and node.is_running():
            if time.monotonic() > until:
                raise Stuck(f"{node.name} has not left {self.trial.options.grace:g} s after SIGTERM: {node.log_tail(2)}")
            await asyncio.sleep(LOOK_SECONDS)
        if node.is_leaving:
            self.trial.cluster.check_alive()
            self.trial.cluster.forget(node)

    async def kill_at(self, tails, step, role, back):
        """Kills the node with this role at the step. Returns no cells if the step does not come, or if no running node has the
        role."""
        deadline = time.monotonic() + STEP_SECONDS_MAX
        while time.monotonic() < deadline:
            for event in tails.look():
                victim = self.victim(event, step, role)
                if victim is not None:
                    delay = self.trial.chance.choice(DELAYS)
                    await asyncio.sleep(delay)
                    victim.kill()
                    victim.is_leaving = False
                    self.returns.append(asyncio.create_task(self.come_back(victim, back)))
                    return {"killed": victim.name, "shard": event.shard, "after ms": round(1000 * (time.monotonic() - event.at))}
            if all(task.done() for task in self.changes):
                return {}
            await asyncio.sleep(LOOK_SECONDS)
        return {}

    def victim(self, event, step, role):
        if not isinstance(event, Step) or event.step != step:
            return None
        target = self.trial.cluster.node_of(event.target)
        if role == "third":
            others = [node for node in self.trial.cluster.nodes if node not in (event.by, target) and node.is_running()]
            return self.trial.chance.choice(others) if others else None
        node = event.by if role == "source" else target
        return node if node is not None and node.is_running() else None

    async def come_back(self, node, back):
        await asyncio.sleep({"soon": SOON_SECONDS, "late": LATE_SECONDS}.get(back, LATE_SECONDS))
        if back == "fresh":
            await asyncio.to_thread(node.wipe)
            self.trial.cluster.start_anew(node)
        else:
            node.start()

    async def everybody_back(self):
        """Waits until all killed nodes are back and all membership changes are done."""
        await asyncio.gather(*self.returns, *self.changes)


OWNED = "berth_node_owned_shards"


async def check_one_owner(trial):
    """Checks by the metrics of the nodes that each shard has one owner. The merged view of the cluster would hide a second
    one."""

    async def ask():
        owned = {}
        for node in trial.cluster.nodes:
            answer = await wire.get(node.admin, "/metrics")
            lines = answer[1].splitlines() if answer and answer[0] == 200 else []
            values = [float(line.rpartition(" ")[2]) for line in lines if line.startswith(OWNED)]
            if len(values) != 1:
                raise Stuck(f"{node.name} does not say in /metrics how many shards it owns")
            owned[node.name] = round(values[0])
        if sum(owned.values()) != trial.cluster.shape.shards:
            raise Stuck(f"{owned}, in all {sum(owned.values())}")
        return True

    await trial.cluster.until(f"{trial.cluster.shape.shards} shards have one owner each", ask, time_limit(10), 0.1)
