"""Makes a test prove that its faults have met its load. Knows nothing of clusters, and makes no fault itself."""

import time
from collections.abc import Callable, Iterable

from harness.process import WAIT_SECONDS_MAX


class FaultMissed(AssertionError):
    """Some faults never met the load, so the test has proved nothing about them."""

    def __init__(self, unmet: list[str], rounds: int) -> None:
        super().__init__(f"these faults have not met the load by round {rounds}: {', '.join(unmet)}")
        self.unmet = unmet


def repeat_until_met(faults: Iterable[str], run_round: Callable[[list[str]], Iterable[str]], seconds: float = WAIT_SECONDS_MAX) -> None:
    """Runs rounds until each of the named faults has met the load in one of them, and raises FaultMissed at the deadline.

    `run_round` gets the faults that are still unmet, and returns or yields those that it has seen meeting the load. It also checks
    its results. Unlike in `until`, a failed assertion ends the test, so that a repetition cannot hide a wrong result.

    The `seconds` count from the end of the first round, so a slow machine gets a second round too. No round is interrupted.
    """
    unmet, rounds, deadline = list(faults), 0, float("inf")

    while unmet:
        if time.monotonic() >= deadline:
            raise FaultMissed(unmet, rounds)
        if rounds:
            print(f"round {rounds + 1} repeats: {', '.join(unmet)}", flush=True)

        met = set(run_round(list(unmet)))
        unmet = [fault for fault in unmet if fault not in met]
        rounds += 1
        deadline = min(deadline, time.monotonic() + seconds)
