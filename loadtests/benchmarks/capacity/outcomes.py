"""The outcomes of commands, and the figures and verdicts that follow from them. Pure."""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

# The first two are no statuses of HTTP. A command is not sent if all connections are busy, or if none can be opened.
NO_ANSWER, NOT_SENT, OK, REFUSED, TIMED_OUT = 0, 1, 200, 429, 504
NAMES = {NO_ANSWER: "no answer", NOT_SENT: "not sent"}
# Load can explain these, and no others. A retry gets 409 while its first attempt still runs, and a body that is read too late gets 408.
EXPLICABLE = {NO_ANSWER, NOT_SENT, OK, 408, 409, REFUSED, 503, TIMED_OUT}


class Command(NamedTuple):
    """A record of generator.c."""

    arrived: float
    ended: float
    number: int
    path: int
    status: int
    attempts: int
    unknown_attempts: int
    connections: int


@dataclass(frozen=True)
class Window:
    """The commands of some seconds."""

    commands: Sequence[Command]
    seconds: float

    @property
    def served(self) -> float:
        """Successes per second."""
        return self.count(OK) / self.seconds

    @property
    def failed(self) -> int:
        return len(self.commands) - self.count(OK)

    def count(self, *statuses: int) -> int:
        return sum(command.status in statuses for command in self.commands)

    def share(self, *statuses: int) -> float | None:
        return self.count(*statuses) / len(self.commands) if self.commands else None

    def latency_ms(self, quantile: float = 0.5, status: int = OK) -> float | None:
        """None if no command had this status."""
        times = sorted(command.ended - command.arrived for command in self.commands if command.status == status)
        return 1000 * times[min(int(quantile * len(times)), len(times) - 1)] if times else None

    def is_served_within(self, median_ms: float) -> bool:
        """Whether every command has succeeded at its first attempt, and half of them this quickly."""
        median = self.latency_ms()
        return median is not None and median <= median_ms and all(each.status == OK and each.attempts == 1 for each in self.commands)

    def failures(self) -> dict[str, int]:
        counts = Counter(command.status for command in self.commands if command.status != OK)
        return {NAMES.get(status, str(status)): count for status, count in sorted(counts.items())}

    def __str__(self) -> str:
        latency = f", median {self.latency_ms():.0f} ms, p99 {self.latency_ms(0.99):.0f} ms" if self.count(OK) else ""
        failures = ", ".join(f"{count} × {name}" for name, count in self.failures().items())
        return f"{self.served:.0f}/s served{latency}; {failures or 'no failure'}"


def arrived_between(commands: Iterable[Command], start: float, end: float) -> Window:
    return Window([command for command in commands if start <= command.arrived < end], end - start)


def ended_between(commands: Iterable[Command], start: float, end: float) -> Window:
    return Window([command for command in commands if start <= command.ended < end], end - start)


def seconds_until_normal(commands: Sequence[Command], start: float, end: float, median_ms: float) -> int | None:
    """The whole seconds after `start` from which the arrivals of every second were served normally. None if the last ones were not."""
    count = math.floor(end - start)
    seconds = (arrived_between(commands, start + second, start + second + 1) for second in range(count))
    last_bad = max((place for place, second in enumerate(seconds) if not second.is_served_within(median_ms)), default=-1)
    return last_bad + 1 if last_bad + 1 < count else None


def audit(commands: Sequence[Command], counters: Mapping[int, int]) -> tuple[int, int]:
    """Compares the answers with the counters, by path. Returns the acknowledged writes that are missing, and the writes too many.

    A counter must include each success once. It may include a command that had an attempt with an unknown outcome, and no other."""
    certain = Counter(command.path for command in commands if command.status == OK)
    possible = Counter(command.path for command in commands if command.status == OK or command.unknown_attempts)
    return (certain - Counter(counters)).total(), (Counter(counters) - possible).total()
