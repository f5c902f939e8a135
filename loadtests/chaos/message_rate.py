"""How quickly entities act together (`message-rate`): messages per second beside writes per second, and how soon a message has its effect
beside how long a write takes. Nothing fails meanwhile. Clients, nodes and gateways share the machine."""

import argparse
import asyncio
import itertools
import statistics
import time
from collections.abc import Awaitable, Callable

from chaos import wire
from chaos.clients import until_answered
from chaos.network import Loopback
from chaos.trial import Report, Trial, conclude, supervised

COLUMNS = [
    ("try", 3),
    ("writes/s", 8),
    ("messages/s", 10),
    ("ratio", 5),
    ("write ms", 8),
    ("effect ms", 9),
    ("times", 5),
    ("violations", 10),
]
WORKERS = 64
SECONDS = 8
SAMPLES = 300
ACCOUNTS = 200
# A transfer asks two accounts, and each answers.
MESSAGES_PER_TRANSFER = 4
RATIO_MIN = 0.4
TIMES_MAX = 2.5


async def message_rate(options: argparse.Namespace, network: type[Loopback]) -> int:
    report = Report(options, COLUMNS)
    trial = Trial(options, network(), "message-rate")
    async with supervised(trial), trial:
        clients = Clients(trial)
        for account in range(ACCOUNTS):
            await clients.call(f"account/a{account}/open")
            await clients.call(f"account/a{account}/deposit", {"amountCents": 10**12})
        for number in range(1, options.repeat + 1):
            cells = await one_round(clients, number)
            if cells["ratio"] < RATIO_MIN:
                trial.too_slow("rate", f"{cells['ratio']:.2f} messages per write are fewer than {RATIO_MIN}")
            if cells["times"] > TIMES_MAX:
                trial.too_slow("latency", f"an effect takes {cells['times']:.2f} times as long as a write, more than {TIMES_MAX}")
            report.row(trial, **cells)
    return conclude(options, report, trial)


class Clients:
    def __init__(self, trial: Trial) -> None:
        self.pool, self.chance, self.numbers = wire.Pool(*trial.cluster.gateways[0].public), trial.chance, itertools.count()

    async def call(self, path: str, body: object = None, method: str = "POST") -> dict:
        answer = await until_answered(self.pool, method, f"/v1/entities/{path}", body)
        assert answer.status == 200, f"{path}: {answer.status} {answer.raw[:200]!r}"
        return answer.document()

    async def write(self) -> None:
        await self.call(f"account/a{self.chance.randrange(ACCOUNTS)}/deposit", {"amountCents": 1})

    async def transfer(self) -> None:
        one, other = self.chance.sample(range(ACCOUNTS), 2)
        path = f"transfer/t{next(self.numbers)}"
        await self.call(f"{path}/start", {"from": f"a{one}", "to": f"a{other}", "amountCents": 1})
        # Its third event is the last.
        while not (await self.call(f"{path}/events?after=2&wait=20", method="GET"))["events"]:
            pass

    async def effect(self) -> None:
        """Starts a transfer and waits until the first account has paid."""
        account = f"a{self.chance.randrange(ACCOUNTS)}"
        version = (await self.call(f"account/{account}", method="GET"))["version"]
        begin = time.monotonic()
        path = f"transfer/t{next(self.numbers)}/start"
        await self.call(path, {"from": account, "to": "nobody", "amountCents": 1})
        await self.call(f"account/{account}/events?after={version}&wait=20", method="GET")
        self.took = time.monotonic() - begin


async def one_round(clients: Clients, number: int) -> dict[str, float]:
    writes = await rate_of(clients.write)
    messages = MESSAGES_PER_TRANSFER * await rate_of(clients.transfer)
    write_times, effect_times = [], []
    for _ in range(SAMPLES):
        begin = time.monotonic()
        await clients.write()
        write_times.append(time.monotonic() - begin)
        await clients.effect()
        effect_times.append(clients.took)
    write, effect = statistics.median(write_times) * 1000, statistics.median(effect_times) * 1000
    return {
        "try": number,
        "writes/s": round(writes),
        "messages/s": round(messages),
        "ratio": messages / writes,
        "write ms": write,
        "effect ms": effect,
        "times": effect / write,
    }


async def rate_of(work: Callable[[], Awaitable[None]]) -> float:
    """How often all workers together get it done in a second."""
    done, end = 0, time.monotonic() + SECONDS

    async def one_worker() -> None:
        nonlocal done
        while time.monotonic() < end:
            await work()
            done += 1

    await asyncio.gather(*(one_worker() for _ in range(WORKERS)))
    return done / SECONDS
