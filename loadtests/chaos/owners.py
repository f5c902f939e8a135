"""Scenarios that time the catalogue's faults `owner-wipe` and `owner-kill`, in which the owner of busy shards is killed
under load, with or without the loss of its disk."""

import argparse
import asyncio

from chaos.catalogue import ROWS
from chaos.clients import Load
from chaos.failover import check_bounds, failover_cells
from chaos.network import Loopback
from chaos.scene import Scene
from chaos.trial import COUNTS, Report, Trial, conclude, counts, supervised
from harness import Node

COLUMNS = [("try", 3), ("start s", 7), ("shards", 6), ("p50 s", 5), ("max s", 5), ("slowest s", 9), ("not ok", 6), ("back s", 6)]


class Failover(Scene):
    """Notes when the killed owner's shards take writes again. It stays away until then, and for `--back` more seconds."""

    def __init__(self, trial: Trial, load: Load) -> None:
        super().__init__(trial, load, busy=set())
        self.owned: set[int] = set()
        self.first_writes: dict[int, float] = {}

    async def owner(self) -> Node:
        victim = await super().owner()
        self.owned = {shard for shard, owner in (await self.cluster.every_shard_owned()).items() if owner is victim}
        return victim

    async def hold(self, least: float, most: float) -> None:
        self.first_writes = await self.trial.until_recovered(self.load, self.owned, self.began)
        await asyncio.sleep(max(0, self.trial.options.back))

    async def come_back_empty(self, node: Node) -> None:
        if self.trial.options.back >= 0:
            await super().come_back_empty(node)

    async def verify(self, report: Report, replicas: int | None = None) -> dict[str, object]:
        """Ends the load and checks it. Returns the cells of the report."""
        trial, load = self.trial, self.load
        await load.stop()

        cells = failover_cells(report, trial, load, self.first_writes, self.began)
        cells |= {"start s": trial.started, "not ok": trial.must_succeed(load)}
        return cells | counts(await trial.verify(load, replicas))


async def owner_wipe(options: argparse.Namespace, network: type[Loopback]) -> int:
    """Each try has a fresh cluster, so none waits until the lost replicas are replaced."""
    report = Report(options, [*COLUMNS, *COUNTS, ("violations", 10)])

    for number in range(1, options.repeat + 1):
        trial = Trial(options, network(), f"wipe-{number}")
        cells = trial.new_row()
        async with supervised(trial), trial:
            failover = Failover(trial, await trial.start_load("load"))
            await ROWS["owner-wipe"].run(failover)
            cells["back s"] = "never" if options.back < 0 else failover.ended - failover.began

            # The node at the victim's address is a new one, which has no replicas and must disturb nobody.
            await asyncio.sleep(1)
            cells |= await failover.verify(report, replicas=trial.cluster.shape.copies - 1)

        report.last_row(trial, **cells)
        if report.is_over():
            break

    check_bounds(report, trial, options)
    return report.summary()


async def owner_kill(options: argparse.Namespace, network: type[Loopback]) -> int:
    """All rounds share one cluster. The owner is back and has caught up before the next round."""
    report = Report(options, [*COLUMNS, *COUNTS, ("violations", 10)])
    trial = Trial(options, network(), "kill")

    async with supervised(trial), trial:
        for number in range(1, options.repeat + 1):
            failover = Failover(trial, await trial.start_load(f"round-{number}"))
            await ROWS["owner-kill"].run(failover)
            back = await trial.until_hashes_agree()

            report.row(trial, **{"back s": back}, **await failover.verify(report))
            if report.is_over():
                break
        await trial.verify_again()

    check_bounds(report, trial, options)
    return conclude(options, report, trial)
