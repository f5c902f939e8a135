#!/usr/bin/env python3
"""Measures how long `berth --kinds` takes from a save to the first answer of the new code, with the example shop on three nodes.

Passes if every save is served within a second, and no command fails meanwhile. Needs an idle machine.
"""

import argparse
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import ROOT, WAIT_SECONDS_MAX, Local, Shape, add_programs_option, ask, until
from harness.speed import missed_target

SECONDS_MAX = 1
# The text of a rejection in cart.ts, which each save replaces.
DETAIL = "this is no product id"


def save(cluster: Local, file: Path, source: str, detail: str) -> float:
    """Saves by renaming, as many editors do, and returns the seconds until a command is rejected with `detail`."""
    began = time.monotonic()
    file.with_suffix(".tmp").write_text(source.replace(DETAIL, detail))
    file.with_suffix(".tmp").rename(file)
    while time.monotonic() - began < WAIT_SECONDS_MAX:
        answer = ask(cluster.address, "POST", "/v1/entities/cart/ann/set", {"product": "", "quantity": 1})
        if answer.status != 422:
            sys.exit(f"a command during a reload has failed: {answer}")
        if answer.json()["detail"] == detail:
            return time.monotonic() - began
        time.sleep(0.01)
    sys.exit(f"the save was never served:\n{cluster.gateway.log_tail()}")


def measure(programs: str, saves: int) -> list[float]:
    with tempfile.TemporaryDirectory(prefix="berth-kinds-") as folder:
        cart = shutil.copytree(ROOT / "deploy/local/examples/shop/typescript", Path(folder, "kinds")) / "cart.ts"
        source, times = cart.read_text(), []
        with Local(Shape(programs), "berth", "--kinds", str(cart.parent), "--types", f"{folder}/kinds.d.ts") as cluster:
            until("the shop is deployed", lambda: "Ctrl-C stops." in cluster.gateway.log())
            for number in range(saves):
                # Spreads the saves over the pause between two looks at the folder.
                time.sleep(0.5 + number % 10 / 100)
                times.append(save(cluster, cart, source, f"save {number}"))
    return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--saves", type=int, default=20, help="default: %(default)s")
    options = parser.parse_args()
    if options.saves < 1:
        parser.error("--saves must be at least 1")
    times = measure(options.programs, options.saves)
    print(f"{len(times)} saves were served after {statistics.median(times):.2f} s at the median, and {max(times):.2f} s at most")
    if max(times) > SECONDS_MAX:
        missed_target(f"a save took more than {SECONDS_MAX} s")


if __name__ == "__main__":
    main()
