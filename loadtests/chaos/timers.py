"""Reminders that become due at a fixed rate: in a cluster that runs (`timers`), and while all its processes are dead
(`timers-outage`). Each must ring once, and not before its time. All processes have the clock of this machine."""

import argparse
import asyncio
import contextlib
import time
from datetime import UTC, datetime

from chaos.histories import Violation
from chaos.network import Loopback
from chaos.transfers import Caller, for_each
from chaos.trial import Report, Trial, percentile, supervised
from harness import Stuck

COLUMNS = [("try", 3), ("timers", 6), ("rang", 6), ("p50 ms", 8), ("p99 ms", 8), ("max ms", 8), ("seen p99 ms", 11), ("violations", 10)]
P99_MS_MAX = 100
# Time from the setting of the last reminder until the first is due.
LEAD_SECONDS = 10
# Time after which a reminder that could have rung counts as lost.
LOST_SECONDS = 30
# A client waits for one of so many reminders. The time of an event is that of its decision; the client also sees the commit.
WATCHED_EVERY = 100


async def timers(options: argparse.Namespace, network: type[Loopback]) -> int:
    report = Report(options, COLUMNS)
    scenario = outage if options.scenario == "timers-outage" else running
    for number in range(1, options.repeat + 1):
        trial, cells = Trial(options, network(), f"timers-{number}"), {}
        async with supervised(trial), trial:
            with contextlib.closing(Caller(trial, "timers")) as caller:
                cells = await scenario(trial, caller)
            await trial.until_hashes_agree()
        report.last_row(trial, **cells)
        if report.is_over():
            break
    return report.summary()


async def running(trial: Trial, caller: Caller) -> dict[str, float]:
    """Reminders are set at the rate at which they ring. With a short `--lead` both happen at once, which doubles the writes."""
    count = trial.options.timers or 100_000
    lead = trial.options.lead or LEAD_SECONDS + count / trial.options.rate
    first, seen = time.time() + lead, []
    due = [first + number / trial.options.rate for number in range(count)]

    async def set_in_turn(number: int) -> None:
        await sleep_until(due[number] - lead)
        await set_one(caller, number, due[number])

    async def watch(number: int) -> None:
        await sleep_until(due[number] - 1)
        await until_rung(caller, number, due[number] + LOST_SECONDS)
        seen.append((time.time() - due[number]) * 1000)

    await asyncio.gather(for_each(range(len(due)), set_in_turn, 64), for_each(range(0, len(due), WATCHED_EVERY), watch))
    await sleep_until(due[-1] + 1)
    cells = await verify(trial, caller, due, 0) | {"seen p99 ms": percentile(seen, 99)}
    if min(seen) < 0:
        trial.add("early", f"a client saw a reminder ring {-min(seen):.1f} ms before its time")
    for name in ("p99 ms", "seen p99 ms"):
        if cells[name] > P99_MS_MAX:
            trial.too_slow("too-slow", f"{name} is {cells[name]:.0f}, above {P99_MS_MAX}")
    return cells


async def outage(trial: Trial, caller: Caller) -> dict[str, float]:
    """Everything is killed while reminders ring, and the others become due before the restart. Lateness counts from the restart."""
    count, down = trial.options.timers or 10_000, trial.options.down
    first = time.time() + LEAD_SECONDS + count / trial.options.rate
    due = [first + down * number / count for number in range(count)]
    await for_each(range(count), lambda number: set_one(caller, number, due[number]), 64)
    await sleep_until(first + down / 50)
    trial.cluster.kill_all()
    await asyncio.sleep(down)
    restarted = time.time()
    trial.cluster.start_all()
    await trial.until_serving()
    # The last ones ring last. The others are read afterwards, so that a second call would show.
    await for_each(range(count)[-1000:], lambda number: until_rung(caller, number, restarted + LOST_SECONDS))
    await asyncio.sleep(1)
    return await verify(trial, caller, due, restarted)


async def verify(trial: Trial, caller: Caller, due: list[float], restarted: float) -> dict[str, float]:
    """Checks the events of all reminders. Returns the cells of the report."""
    late, deadline = [], max(due[-1], restarted) + LOST_SECONDS

    async def look(number: int) -> None:
        events = await until_rung(caller, number, deadline)
        if violation := check(number, due[number], events):
            trial.violations.append(violation)
            return
        rang = datetime.fromisoformat(events[0]["data"]["rangAt"]).timestamp()
        late.append((rang - (max(due[number], restarted) if rang > restarted else due[number])) * 1000)

    await for_each(range(len(due)), look)
    if not late:
        raise Stuck("no reminder rang as it should")
    return {"timers": len(due), "rang": len(late), "p50 ms": percentile(late, 50), "p99 ms": percentile(late, 99), "max ms": max(late)}


def check(number: int, due: float, events: list[dict]) -> Violation | None:
    """Checks the events that follow the setting of a reminder. Pure."""
    if not events:
        return Violation("lost", f"reminder {number} has not rung")
    if [event["type"] for event in events] != ["rang"]:
        return Violation("twice", f"reminder {number} has the events {events}")
    if datetime.fromisoformat(events[0]["data"]["rangAt"]) < datetime.fromtimestamp(due, UTC):
        return Violation("early", f"reminder {number} rang before its time: {events[0]}")
    return None


async def set_one(caller: Caller, number: int, due: float) -> None:
    await caller.post(f"reminder/r{number}/set", {"dueAt": datetime.fromtimestamp(due, UTC).isoformat()})
    if time.time() > due:
        raise Stuck(f"reminder {number} was set after its time: the machine is too slow for the rate")


async def until_rung(caller: Caller, number: int, deadline: float) -> list[dict]:
    """Returns the events after the first, or none at the deadline."""
    while True:
        wait = "&wait=5" if time.time() < deadline else ""
        events = (await caller.get(f"reminder/r{number}/events?after=1{wait}")).get("events", [])
        if events or not wait:
            return events


async def sleep_until(moment: float) -> None:
    await asyncio.sleep(max(0, moment - time.time()))
