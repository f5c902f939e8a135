"""A load of transfers between accounts of its own, and the check of their money. Each transfer sends messages between three entities,
so money is lost or made if a message is lost or has two effects."""

import asyncio
import itertools
import random
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from chaos import wire
from chaos.histories import Violation
from chaos.trial import Trial
from harness import Stuck
from harness.speed import time_limit

PAID_IN_CENTS = 100_000
# After the last fault, everything that was sent must have arrived within this time.
END_SECONDS_MAX = time_limit(30, on_busy_machine=120)
ANSWER_SECONDS_MAX = 30
RETRY_SECONDS = 0.2
ENDED = ("completed", "refused")


@dataclass
class Transfer:
    """A transfer as its client knows it."""

    name: str
    payer: str
    payee: str
    cents: int
    acknowledged: bool = False
    phase: str | None = None  # at the last read; None if there was no such entity


def check(transfers: list[Transfer], balances: dict[str, int]) -> list[Violation]:
    """Each account has what the completed transfers say, so the sum is what was paid in. The balances are read after the phases: a
    transfer that had not ended may have moved its money since. Pure."""
    found = [Violation("lost", f"{one} does not exist") for one in transfers if one.acknowledged and one.phase is None]
    pending = [one for one in transfers if one.phase not in ENDED]
    completed = [one for one in transfers if one.phase == "completed"]
    if pending:
        found.append(Violation("pending", f"{len(pending)} transfers have not ended in time, such as {pending[:3]}"))
    found += [Violation("money", f"{one} has paid to no account") for one in completed if one.payee not in balances]
    for account, cents in balances.items():
        settled = PAID_IN_CENTS + sum(one.cents * ((one.payee == account) - (one.payer == account)) for one in completed)
        least = settled - sum(one.cents for one in pending if one.payer == account)
        most = settled + sum(one.cents for one in pending if one.payee == account)
        if not least <= cents <= most:
            found.append(Violation("money", f"account {account} has {cents} cents, and {least} to {most} by its transfers"))
    return found


class Caller:
    """Repeats requests at any gateway until they have an outcome. A path is that after `/v1/entities/`. The command's name is its
    idempotency key, so each entity takes each command once."""

    def __init__(self, trial: Trial, name: str) -> None:
        self.pools = [wire.Pool(*gateway.public) for gateway in trial.cluster.gateways]
        self.chance = random.Random(f"{trial.options.seed}-{trial.name}-{name}")
        self.repeated: list[str] = []  # each attempt that had no outcome

    async def post(self, path: str, body: object = None, seconds: float = ANSWER_SECONDS_MAX) -> wire.Answer:
        return await self.request("POST", path, body, seconds)

    async def get(self, path: str) -> dict:
        """Returns the body, or an empty one if there is no such entity."""
        answer = await self.request("GET", path, None, ANSWER_SECONDS_MAX)
        return answer.document() if answer.status == 200 else {}

    async def request(self, method: str, path: str, body: object, seconds: float) -> wire.Answer:
        headers = [("Idempotency-Key", path.rpartition("/")[2])] if method == "POST" else []
        deadline = time.monotonic() + seconds
        while True:
            try:
                answer = await self.chance.choice(self.pools).request(method, f"/v1/entities/{path}", body, headers)
                if answer.status == 200 or (method, answer.status) == ("GET", 404):
                    return answer
                why, may_pass = f"{answer.status} {answer.raw[:200]!r}", answer.status in (409, 429) or answer.status >= 500
            except OSError as error:
                why, may_pass = repr(error), True
            if not may_pass or time.monotonic() > deadline:
                raise Stuck(f"{method} {path}: {why}")
            self.repeated.append(f"{method} {path}: {why}")
            await asyncio.sleep(RETRY_SECONDS)

    async def open_account(self, account: str) -> wire.Answer:
        await self.post(f"account/{account}/open")
        return await self.post(f"account/{account}/deposit", {"amountCents": PAID_IN_CENTS})

    def close(self) -> None:
        for pool in self.pools:
            pool.close()


async def for_each(items: Iterable, work: Callable[..., Awaitable[object]], most: int = 32) -> None:
    """Works on at most `most` items at a time."""
    waiting = iter(items)

    async def one_worker() -> None:
        for item in waiting:
            await work(item)

    await asyncio.gather(*(one_worker() for _ in range(most)))


class Transfers:
    def __init__(self, trial: Trial, name: str, accounts: int) -> None:
        self.trial, self.name, self.caller = trial, name, Caller(trial, name)
        self.accounts = [f"{name}-{number}" for number in range(accounts)]
        self.made: list[Transfer] = []
        self.starting: set[asyncio.Task] = set()
        self.pump: asyncio.Task | None = None

    async def start(self, rate: float) -> None:
        """Opens the accounts, and begins to start transfers at a fixed rate, however long answers take."""
        await for_each(self.accounts, self.caller.open_account)
        self.pump = asyncio.create_task(self.keep_going(rate))

    async def keep_going(self, rate: float) -> None:
        begin, chance = time.monotonic(), self.caller.chance
        for number in itertools.count():
            await asyncio.sleep(max(0, begin + number / rate - time.monotonic()))
            payer, payee = chance.sample(self.accounts, 2)
            # Some go to an account that does not exist, and some are more than an account has.
            self.launch(payer, "nobody" if chance.random() < 0.05 else payee, chance.choice((1, 10, 1_000, PAID_IN_CENTS)))

    def launch(self, payer: str, payee: str, cents: int) -> None:
        self.made.append(Transfer(f"{self.name}-{len(self.made)}", payer, payee, cents))
        task = asyncio.create_task(self.send(self.made[-1]))
        self.starting.add(task)
        task.add_done_callback(self.starting.discard)

    async def send(self, transfer: Transfer) -> None:
        body = {"from": transfer.payer, "to": transfer.payee, "amountCents": transfer.cents}
        try:
            await self.caller.post(f"transfer/{transfer.name}/start", body, float("inf"))
            transfer.acknowledged = True
        except Stuck as refusal:
            self.trial.add("failed-request", str(refusal))

    def stop(self) -> None:
        if self.pump is not None:
            self.pump.cancel()

    async def verify(self) -> None:
        """Stops the load, waits for the end of all transfers, and adds violations to the trial."""
        self.stop()
        deadline, waiting, balances = time.monotonic() + END_SECONDS_MAX, self.made, {}

        async def read_phase(transfer: Transfer) -> None:
            transfer.phase = (await self.caller.get(f"transfer/{transfer.name}")).get("state", {}).get("phase")

        async def read_balance(account: str) -> None:
            balances[account] = (await self.caller.get(f"account/{account}")).get("state", {}).get("balanceCents", 0)

        if self.starting:
            await asyncio.wait(self.starting, timeout=deadline - time.monotonic())
        # A transfer that is acknowledged after it was read would pass for lost.
        for task in self.starting:
            task.cancel()
        while True:
            await for_each(waiting, read_phase)
            waiting = [transfer for transfer in waiting if transfer.phase not in ENDED]
            if not waiting or time.monotonic() > deadline:
                break
            await asyncio.sleep(RETRY_SECONDS)
        await for_each(self.accounts, read_balance)
        self.trial.violations += check(self.made, balances)
        if not self.count("completed"):
            self.trial.add("harness", "no transfer was completed, so nothing was tested")

    def count(self, phase: str) -> int:
        return sum(transfer.phase == phase for transfer in self.made)

    def close(self) -> None:
        self.stop()
        for task in self.starting:
            task.cancel()
        self.caller.close()
