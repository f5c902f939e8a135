"""Transfers between accounts while everything fails (`messages`): owners are killed, half of them with their disk, links are cut, and
shards move."""

import argparse
import asyncio
import contextlib
import itertools
import time
from collections.abc import Awaitable, Callable

from chaos.elastic import ElasticTrial, elastic_trial
from chaos.network import Loopback
from chaos.transfers import Transfers
from chaos.trial import Report

COLUMNS = [("try", 3), ("transfers", 9), ("refused", 7), ("faults", 30), ("ended s", 7), ("violations", 10)]
ACCOUNTS = 50
LOAD_SECONDS = 60
CUT_SECONDS = 4
BACK_SECONDS = 1


async def messages(options: argparse.Namespace, network: type[Loopback]) -> int:
    report = Report(options, COLUMNS)
    for number in range(1, options.repeat + 1):
        async with elastic_trial(options, network, f"messages-{number}", node_settings=options.replacing) as trial, trial:
            await one_round(trial)
        report.last_row(trial, **trial.row)
        if report.is_over():
            break
    return report.summary()


async def one_round(trial: ElasticTrial) -> None:
    cells = trial.new_row()
    with contextlib.closing(Transfers(trial, "money", ACCOUNTS)) as transfers:
        await transfers.start(trial.options.transfers)
        asyncio.get_running_loop().call_later(LOAD_SECONDS, transfers.stop)
        cells["faults"] = " ".join(await fail_until(trial, time.monotonic() + LOAD_SECONDS))
        last_fault = time.monotonic()
        await transfers.verify()
    cells |= {"ended s": time.monotonic() - last_fault, "transfers": len(transfers.made), "refused": transfers.count("refused")}
    await trial.until_hashes_agree()


async def fail_until(trial: ElasticTrial, end: float) -> list[str]:
    """Lets one thing after the other fail, until the cluster has recovered from the last."""
    done: list[str] = []
    faults: list[Callable[[ElasticTrial], Awaitable[None]]] = [kill, wipe, cut, move]
    trial.chance.shuffle(faults)
    for fault in itertools.cycle(faults):
        if time.monotonic() > end:
            return done
        await asyncio.sleep(trial.chance.uniform(0.5, 2))
        await fault(trial)
        done.append(fault.__name__)
    return done


async def kill(trial: ElasticTrial) -> None:
    node = trial.some_node()
    node.kill()
    await asyncio.sleep(BACK_SECONDS)
    node.start()
    await trial.until_ready(node)


async def wipe(trial: ElasticTrial) -> None:
    node = trial.some_node()
    node.kill()
    await asyncio.to_thread(node.wipe)
    trial.cluster.forget(node)
    trial.join()
    await trial.until_settled()


async def cut(trial: ElasticTrial) -> None:
    node = trial.some_node()
    others = [other for other in trial.cluster.nodes if other is not node]
    for other in others:
        trial.cluster.cut(node, other)
    await asyncio.sleep(CUT_SECONDS)
    for other in others:
        trial.cluster.heal(node, other)


async def move(trial: ElasticTrial) -> None:
    """Another node takes the place of one that leaves."""
    leaving = trial.some_node()
    await trial.until_ready(trial.join())
    await trial.leave(leaving)
