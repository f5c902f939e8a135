"""Targets of speed hold for release builds, full sizes and idle machines. For a small size, loadtests/run sets the variable
LOADTESTS_ANY_SPEED, with which a missed target is only reported. Wrong results and failed requests must never come here."""

import os
import sys
from collections.abc import Callable


def missed_target(text: str, fail: Callable[[str], object] = sys.exit) -> None:
    if os.environ.get("LOADTESTS_ANY_SPEED"):
        print(f"speed is not judged at this size: {text}", flush=True)
    else:
        fail(text)
