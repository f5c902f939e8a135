"""How soon messages have their effect after an owner was killed (`message-failover`). Right after kill -9, a transfer begins from an
account on each of the victim's shards. A try takes as long as the last of these withdrawals."""

import argparse
import asyncio
import contextlib
import time

from chaos.clients import read_token
from chaos.elastic import ElasticTrial, elastic_trial
from chaos.network import Loopback
from chaos.transfers import END_SECONDS_MAX, Transfers, for_each
from chaos.trial import Report, conclude, percentile
from harness import Stuck

COLUMNS = [("try", 3), ("shards", 6), ("p50 s", 5), ("max s", 5), ("violations", 10)]
P99_SECONDS_MAX = 3
# Enough that nearly every shard has one.
ACCOUNTS_PER_SHARD = 6
# Other transfers per second, so that deliveries are under way at the kill.
RATE = 50


async def message_failover(options: argparse.Namespace, network: type[Loopback]) -> int:
    report, slowest = Report(options, COLUMNS), []
    async with elastic_trial(options, network, "message-failover") as trial, trial:
        probes, others = Transfers(trial, "probe", ACCOUNTS_PER_SHARD * options.shards), Transfers(trial, "other", 50)
        with contextlib.closing(probes), contextlib.closing(others):
            payers = await open_accounts(probes)
            await others.start(RATE)
            for _ in range(options.repeat):
                times = await one_try(trial, probes, payers)
                slowest.append(max(times))
                report.row(trial, **{"shards": len(times), "p50 s": percentile(times, 50), "max s": max(times)})
            await others.verify()
            await probes.verify()
        if percentile(slowest, 99) > P99_SECONDS_MAX:
            trial.too_slow("too-slow", f"p99 of kill to effect is {percentile(slowest, 99):.2f} s, above {P99_SECONDS_MAX} s")
    report.sample("kill to effect on the last shard, per try", slowest)
    return conclude(options, report, trial)


async def open_accounts(probes: Transfers) -> dict[int, str]:
    """Returns an account of each shard that has one."""
    payers = {}

    async def open_one(account: str) -> None:
        _, shard = read_token((await probes.caller.open_account(account)).headers["berth-session"])
        payers[shard] = account

    await for_each(probes.accounts, open_one)
    return payers


async def one_try(trial: ElasticTrial, probes: Transfers, payers: dict[int, str]) -> list[float]:
    """Returns the seconds from the kill to each withdrawal. The victim stays dead until the last."""
    await trial.until_settled()
    await asyncio.sleep(trial.chance.uniform(0.5, 1))
    owners = await trial.cluster.every_shard_owned()
    victim = owners[trial.chance.choice(sorted(payers))]
    payee = next(account for account in probes.accounts if account not in payers.values())
    hit = [payer for shard, payer in payers.items() if owners[shard] is victim]
    versions = {payer: (await probes.caller.get(f"account/{payer}"))["version"] for payer in hit}
    killed = time.monotonic()
    victim.kill()

    async def withdraw(payer: str) -> float:
        probes.launch(payer, payee, 1)
        while not (await probes.caller.get(f"account/{payer}/events?after={versions[payer]}&wait=5")).get("events"):
            if time.monotonic() > killed + END_SECONDS_MAX:
                raise Stuck(f"account {payer} has not paid {END_SECONDS_MAX} s after the kill")
        return time.monotonic() - killed

    times = await asyncio.gather(*map(withdraw, hit))
    victim.start()
    await trial.until_ready(victim)
    return times
