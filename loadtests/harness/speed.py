"""Targets of speed hold for release builds, full sizes and idle machines. For a small size, loadtests/run sets the variable
LOADTESTS_ANY_SPEED, with which a missed target is only reported. Wrong results and failed requests must never come here, and
neither may a fault that has missed its load: see `harness.faults`."""

import os
import sys
from collections.abc import Callable


def is_judged() -> bool:
    return not os.environ.get("LOADTESTS_ANY_SPEED")


def time_limit(seconds: int, on_busy_machine: int = 60) -> int:
    """A limit for something that must happen. Where speed is not judged, it only tells a slow run from a stuck one."""
    return seconds if is_judged() else max(seconds, on_busy_machine)


def missed_target(text: str, fail: Callable[[str], object] = sys.exit) -> None:
    if is_judged():
        fail(text)
    else:
        print(f"speed is not judged at this size: {text}", flush=True)
