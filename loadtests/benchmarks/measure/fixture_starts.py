#!/usr/bin/env python3
"""Starts `berth --fixture` many times, several at once, as a parallel test suite does.

Each start sends its first command without a retry, which sets a timer of 30 days. It then moves the clock, reads the entity, and closes
the program's input. Ends with 0 if every command worked, every timer had rung in time, and nothing is left behind.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

MONTH_MILLIS = 30 * 24 * 3600 * 1000
RING_SECONDS_MAX = 1.0
RUN_SECONDS_MAX = 180
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def ask(url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with OPENER.open(urllib.request.Request(url, data, {"content-type": "application/json"})) as answer:
        return json.load(answer)


def run_once(berth: Path, kinds: Path, temporary: Path) -> tuple[float, float]:
    """Returns the seconds until the fixture is ready, and from the step until the timer's effect is read."""
    began, pipe, variables = time.monotonic(), subprocess.PIPE, {**os.environ, "TMPDIR": str(temporary)}
    with subprocess.Popen([berth, "--fixture", "--kinds", kinds], stdin=pipe, stdout=pipe, env=variables) as process:
        assert process.stdout
        watchdog = threading.Timer(RUN_SECONDS_MAX, process.kill)
        watchdog.daemon = True
        watchdog.start()
        addresses, ready = json.loads(process.stdout.readline()), time.monotonic()
        seat = f"{addresses['url']}/v1/entities/seat/a1"
        held = ask(f"{seat}/hold", {"guest": "ann"})["state"]
        assert held["until"] > time.time() * 1000 + MONTH_MILLIS / 2, f"the timer is not a month away: {held}"
        moved = time.monotonic()
        ask(f"{addresses['adminUrl']}/v1/clock", {"advanceMillis": MONTH_MILLIS})
        assert ask(seat)["state"]["status"] == "free", "the timer has not rung"
        rung = time.monotonic()
    watchdog.cancel()
    assert process.returncode == 0, f"the fixture ended with {process.returncode}"
    return ready - began, rung - moved


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=Path, default=Path(__file__).resolve().parents[3] / "target/release", metavar="FOLDER")
    parser.add_argument("--starts", type=int, default=100)
    parser.add_argument("--at-once", type=int, default=8)
    options = parser.parse_args()
    berth = options.programs.resolve() / "berth"
    with tempfile.TemporaryDirectory() as folder:
        seat, temporary = Path(folder, "kinds/seat.ts"), Path(folder, "tmp")
        subprocess.run([berth, "init", folder], check=True, stdout=subprocess.DEVNULL)
        seat.write_text(seat.read_text().replace("20_000", str(MONTH_MILLIS)))
        temporary.mkdir()
        with ThreadPoolExecutor(options.at_once) as pool:
            runs = [pool.submit(run_once, berth, seat.parent, temporary) for _ in range(options.starts)]
        left = len(list(temporary.iterdir()))
    failures = [repr(run.exception()) for run in runs if run.exception()]
    print(f"{options.starts} starts, {options.at_once} at a time: {len(failures)} failed, {left} left data behind", *failures, sep="\n")
    if failures or left:
        sys.exit(1)
    starts, rings = zip(*(run.result() for run in runs), strict=True)
    for name, seconds in [("until ready", starts), ("until a timer of 30 days has rung", rings)]:
        print(f"{name}: median {statistics.median(seconds):.3f} s, longest {max(seconds):.3f} s")
    sys.exit(max(rings) > RING_SECONDS_MAX)


if __name__ == "__main__":
    main()
