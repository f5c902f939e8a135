"""Every disk is lost under load, and a new cluster begins with the archive (`archive`). Sometimes the storage is away before, or an object
is damaged after."""

import argparse
import asyncio
import contextlib
import datetime
import re
import time
from collections.abc import Iterator
from pathlib import Path

from chaos import clients, s3, wire
from chaos.histories import OK, UNKNOWN
from chaos.network import Loopback
from chaos.trial import COUNTS, Report, Trial, clean, counts, supervised
from harness import Stuck

LAG = re.compile(r"^berth_node_archive_lag_seconds\S* (\S+)", re.MULTILINE)
LAG_SECONDS_MAX = 10
SINCE = re.compile(r"later writes of a shard are not restored.* since=(\S+)")
AWAY, DAMAGED = "away", "damaged"
# In ten rounds, these two have something else.
VARIANTS = {3: AWAY, 6: DAMAGED}


async def archive(options: argparse.Namespace, network: type[Loopback]) -> int:
    columns = [("try", 3), ("with", 7), ("lag s", 5), ("lost", 4), ("again s", 7), *COUNTS, ("violations", 10)]
    report = Report(options, columns)
    for number in range(1, options.repeat + 1):
        name = f"archive-{number}"
        folder = Path(options.place, name, "archive")
        storage = contextlib.nullcontext({"BERTH_ARCHIVE__URL": str(folder)}) if options.s3 is None else s3.server(options.s3)
        with storage as settings:
            trial = Trial(options, network(), name, node_settings={**settings, "BERTH_ARCHIVE__RESTORE": "latest"})
            cells = trial.new_row(**{"with": VARIANTS.get(number % 10, "") if options.s3 is None else "s3"})
            async with supervised(trial), trial:
                await lose_everything(trial, folder, cells)
        held = not trial.violations
        report.row(trial, **cells)
        if held:
            clean(options, trial)
        if report.is_over():
            break
    return report.summary()


async def lose_everything(trial: Trial, folder: Path, cells: dict[str, object]) -> None:
    cluster, variant = trial.cluster, cells["with"]
    # Until a new cluster is archived for the first time, its lag is its age.
    await asyncio.sleep(LAG_SECONDS_MAX + 1)
    await cluster.until("everything is archived", lambda: is_archived(trial))
    load = await trial.new_load("load")
    load.start()
    # The archive may lack the last writes, and a damaged object costs what follows it, so there must be something before.
    least = LAG_SECONDS_MAX * (3 if variant == DAMAGED else 1)
    await asyncio.sleep(least + trial.options.seconds * trial.chance.uniform(0.5, 3))
    if variant == AWAY:
        begin = time.monotonic()
        with away(folder):
            await asyncio.sleep(trial.options.away)
        await cluster.until("everything is archived again", lambda: is_archived(trial))
        end = time.monotonic()
        # Requests that began before have an answer by then.
        await asyncio.sleep(clients.DEADLINE_SECONDS + 1)
        trial.must_succeed(load, begin, end)
    when = time.monotonic()
    cells["lag s"] = lag = await lag_of(trial)
    cluster.kill_all()
    await load.stop()
    if lag > LAG_SECONDS_MAX:
        trial.add("lag", f"the archive lacks the writes of {lag:.1f} s")
    safe = when - lag
    if variant == DAMAGED:
        damage(trial.chance.choice(sorted(folder.glob("**/log/*"), key=lambda path: path.name)[-len(cluster.nodes) :]))
        await until_refused(trial)
    begin = time.monotonic()
    begin_anew(trial)
    await trial.until_serving()
    cells["again s"] = time.monotonic() - begin
    if variant == DAMAGED:
        safe = min([safe, *missing_since(trial)])
    cells["lost"] = await forget_lost(load, safe)
    cells |= counts(await trial.verify(load))
    if not cells["replayed"]:
        trial.add("harness", "no command was retried with its key, so nothing was tested")


async def lag_of(trial: Trial) -> float:
    """Seconds of writes that would be lost with all disks, by the nodes' word."""
    lags = []
    for node in trial.cluster.nodes:
        answer = await wire.get(node.admin, "/metrics")
        found = LAG.search(answer[1]) if answer else None
        if found is None:
            raise Stuck(f"{node.name} does not say how far its archive is behind")
        lags.append(float(found[1]))
    return max(lags)


async def is_archived(trial: Trial) -> bool:
    return await lag_of(trial) < LAG_SECONDS_MAX


@contextlib.contextmanager
def away(folder: Path) -> Iterator[None]:
    """Puts a file in the place of the archive, so that nothing can be written there."""
    kept = folder.with_suffix(".away")
    folder.rename(kept)
    folder.touch()
    try:
        yield
    finally:
        folder.unlink()
        kept.rename(folder)


def damage(file: Path) -> None:
    content = bytearray(file.read_bytes())
    content[-1] ^= 1
    file.write_bytes(content)


async def until_refused(trial: Trial) -> None:
    """Without an operator's word, a damaged archive is not restored."""
    begin_anew(trial)
    for node in trial.cluster.nodes:
        node.doom()

    async def refused() -> bool:
        ended = [node for node in trial.cluster.nodes if node.ended_by_itself() is not None]
        return any("not whole" in node.log_tail() for node in ended)

    await trial.cluster.until("a node refuses the damaged archive", refused)
    trial.cluster.kill_all()
    for node in trial.cluster.nodes:
        node.settings["BERTH_ARCHIVE__ACCEPT_LOSS"] = "true"


def begin_anew(trial: Trial) -> None:
    for node in trial.cluster.nodes:
        node.wipe()
    trial.cluster.start_all()


def missing_since(trial: Trial) -> list[float]:
    """When each shard begins to lack writes, by the nodes' logs, as monotonic time."""
    now = time.time() - time.monotonic()
    lines = [line for node in trial.cluster.nodes for line in node.log_since_start()]
    times = [found[1] for line in lines if (found := SINCE.search(line))]
    return [datetime.datetime.fromisoformat(text.strip('"').replace("Z", "+00:00")).timestamp() - now for text in times]


async def forget_lost(load: clients.Load, safe: float) -> int:
    """Forgets what clients were told after `safe`: the cluster of now need not know it. A write of that time may be there or not, like
    one without an answer. Returns how many acknowledged ones are not there."""
    logs, late = await load.logs(), [operation for operation in load.operations if operation.completed > safe]
    told = {id(operation) for operation in late}
    there = {(entity, event["version"]) for entity, log in logs.items() for event in log}
    lost = [o for o in late if o.command and o.outcome == OK and (o.entity, o.version) not in there]
    load.operations[:] = [operation for operation in load.operations if operation.command or id(operation) not in told]
    for operation in load.operations:
        # A restored cluster is another one.
        operation.cluster = None
        if id(operation) in told:
            operation.outcome, operation.completed, operation.version = UNKNOWN, float("inf"), None
            operation.state, operation.has_state, operation.replayed = None, False, False
    load.known.clear()
    return len(lost)
