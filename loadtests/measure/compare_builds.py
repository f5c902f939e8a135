#!/usr/bin/env python3
"""Compares the rates of builds, such as two releases, or one with and without a change. Needs wrk.

Each build runs a cluster of its own. They take turns under load, so that a change in the machine's speed affects all alike. Ratios
to the first build are taken within each round, and printed as their median and range.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from deployments import tally
from harness import Cluster, Shape
from measure.load import add

COUNTERS = 1000
# The method, the path with a place for an entity's number, and the number of entities.
LOADS = {
    "reads": ("GET", "counter/c%d", COUNTERS),
    "writes": ("POST", "counter/c%d/add", COUNTERS),
    "hot": ("POST", "counter/c%d/add", 1),
    "family": ("POST", "org.issue/acme/%d/number", COUNTERS),
}
FAMILY_KINDS = Path(__file__).resolve().parents[1] / "bench/src/families/kinds.js"
WITH_SCRIPTS = tally.SETTINGS | {"BERTH_SCRIPTS__EXAMPLES": "counter"}
SCRIPT = """
local requests, threads = {}, 0
function setup(thread) threads = threads + 1; thread:set("seed", threads) end
function init(args)
  math.randomseed(seed)
  local body = args[1] == "POST" and '{"by":1}' or nil
  for number = 1, tonumber(args[3]) do
    requests[number] = wrk.format(args[1], "/v1/entities/" .. args[2]:format(number), {["Content-Type"] = "application/json"}, body)
  end
end
function request() return requests[math.random(#requests)] end
function done(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  io.write(string.format("[%d, %d, %d]", summary.requests, summary.duration, failed))
end
"""


class Measured(NamedTuple):
    per_second: float
    processor_seconds: float  # per request, over all processes


def measure(cluster: Cluster, load: str, connections: int, seconds: int) -> Measured:
    def used() -> float:
        return sum(process.processor_seconds() for process in cluster.processes)

    script = Path(cluster.place, "load.lua")
    script.write_text(SCRIPT)
    url, before = "http://{}:{}".format(*cluster.address), used()
    words = ["wrk", f"-t{min(2, connections)}", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s", "-s", str(script), url, "--"]
    printed = subprocess.run([*words, *map(str, LOADS[load])], stdout=subprocess.PIPE, text=True, check=True).stdout
    requests, micros, failed = json.loads(printed.splitlines()[-1])
    if failed or not requests:
        sys.exit(f"{cluster.shape.programs}: {failed} of {requests} requests failed ({load}, {connections} connections)")
    return Measured(requests * 1e6 / micros, (used() - before) / requests)


def create_family(cluster: Cluster) -> None:
    tally.upload(cluster, {"kinds.js": FAMILY_KINDS.read_text()})
    cluster.command("org", "acme", "add", {"by": 10**9})
    # This starts the workers, and creates most issues.
    measure(cluster, "family", 64, 3)


def spread(ratios: list[float]) -> str:
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def compare(clusters: list[Cluster], options: argparse.Namespace) -> None:
    rounds: dict[tuple[str, int, int], list[Measured]] = defaultdict(list)
    cases = [(load, connections) for load in options.loads for connections in options.connections]
    for number in range(options.rounds):
        for load, connections in cases:
            # Every other round goes backwards, so that no build always follows the same one.
            for place in sorted(range(len(clusters)), reverse=number % 2 == 1):
                rounds[load, connections, place].append(measure(clusters[place], load, connections, options.seconds))
    print("| load | connections | build | requests/s | rate, relative to the first | processor time, relative to the first |")
    print("| --- | ---: | --- | ---: | ---: | ---: |")
    for load, connections in cases:
        for place, cluster in enumerate(clusters):
            pairs = list(zip(rounds[load, connections, place], rounds[load, connections, 0], strict=True))
            rate = median(own.per_second for own, _ in pairs)
            rates = spread([own.per_second / first.per_second for own, first in pairs])
            times = spread([own.processor_seconds / first.processor_seconds for own, first in pairs])
            print(f"| {load} | {connections} | {cluster.shape.programs} | {rate:,.0f} | {rates} | {times} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("builds", nargs="+", type=os.path.abspath, metavar="FOLDER", help="with berth-node and berth-gateway")
    text = "hot writes to one counter; family changes three entities of one tenant, in a script (default: all but family)"
    parser.add_argument("--loads", nargs="+", choices=list(LOADS), default=["reads", "writes", "hot"], help=text)
    parser.add_argument("--connections", nargs="+", type=int, default=[1, 64], help="(default: 1 64)")
    parser.add_argument("--rounds", type=int, default=7, help="(default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=1, help="of each turn (default: %(default)s)")
    options = parser.parse_args()
    if min(options.rounds, options.seconds, *options.connections) < 1:
        parser.error("--rounds, --seconds and --connections must be above 0")
    for program in (Path(build, name) for build in options.builds for name in ("berth-node", "berth-gateway")):
        if not program.is_file():
            parser.error(f"{program} is missing")
    if not shutil.which("wrk"):
        sys.exit("wrk is not installed: it is the Debian package wrk")
    with ExitStack() as stack:
        settings = WITH_SCRIPTS if "family" in options.loads else {}
        clusters = [stack.enter_context(Cluster(Shape(build, node_settings=settings))) for build in options.builds]
        for cluster in clusters:
            add(cluster, ((f"c{number}", f"key-{number}") for number in range(1, COUNTERS + 1)), 8)
            if "family" in options.loads:
                create_family(cluster)
        compare(clusters, options)


if __name__ == "__main__":
    main()
