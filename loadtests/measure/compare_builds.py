#!/usr/bin/env python3
"""Compares the rate, processor time and latency of builds, such as two releases, or one with two settings. Needs wrk.

Each build runs a cluster of its own. They take turns under load, so that a change in the machine's speed affects all alike. Ratios
to the first build are taken within each round, and printed as their median and range. Processor time is that of all nodes and the
gateway, until the stores are flushed. In the end, the counters must add up to the acknowledged writes.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from chaos import fsyncs
from deployments import tally
from harness import TARGET
from measure.contenders import Berth, Floor
from measure.load import add

COUNTERS = 1000
# The first build's capacity is its rate of writes over this many connections.
CAPACITY_CONNECTIONS = 64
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
function done(summary, latency)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  io.write(string.format('{"requests": %d, "micros": %d, "p50": %d, "p99": %d, "failed": %d}',
    summary.requests, summary.duration, latency:percentile(50), latency:percentile(99), failed))
end
"""


class Build(NamedTuple):
    name: str
    programs: str
    settings: dict[str, str]


class Case(NamedTuple):
    """Clients that wait for their answers on some `connections`, or writes that arrive at random at some `rate`."""

    name: str
    load: str
    connections: int = 0
    rate: int = 0


class Measured(NamedTuple):
    per_second: float
    processor_micros: float  # per request
    p50_ms: float
    p99_ms: float
    records_per_entry: float
    refused: int


@dataclass
class Contender:
    name: str
    system: Berth | Floor
    # The writes to counters that were acknowledged, and those whose answer wrk may not have waited for.
    acknowledged: int = 0
    doubtful: int = 0

    def fill(self, options: argparse.Namespace) -> None:
        """Creates the entities, and warms the system up."""
        add(self.system.client, ((f"c{number}", f"key-{number}") for number in range(1, COUNTERS + 1)), 8)
        self.acknowledged += COUNTERS
        self.drive_wrk("writes", CAPACITY_CONNECTIONS, 1)
        if "family" in options.loads and isinstance(self.system, Berth):
            tally.upload(self.system.client, {"kinds.js": FAMILY_KINDS.read_text()})
            self.system.client.command("org", "acme", "add", {"by": 10**9})
            # This starts the workers, and creates most issues.
            self.drive_wrk("family", 64, 3)

    def measure(self, case: Case, seed: int, options: argparse.Namespace) -> Measured:
        before = self.system.usage()
        if case.rate:
            figures = self.drive_arrivals(options.tools / "berth-bench", case.rate, options.seconds, seed)
        else:
            figures = self.drive_wrk(case.load, case.connections, options.seconds)
        self.system.finish_deferred_work()

        seconds, entries, records = (now - then for now, then in zip(self.system.usage(), before, strict=True))
        requests, p50_ms, p99_ms = figures["requests"], figures["p50"] / 1000, figures["p99"] / 1000
        per_second, per_entry = requests * 1e6 / figures["micros"], records / max(entries, 1)
        return Measured(per_second, seconds * 1e6 / requests, p50_ms, p99_ms, per_entry, figures.get("refused", 0))

    def drive_wrk(self, load: str, connections: int, seconds: int) -> dict[str, int]:
        with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
            print(SCRIPT, file=script, flush=True)
            words = ["wrk", f"-t{min(2, connections)}", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s", "-s", script.name]
            figures = figures_of([*words, self.system.client.url, "--", *LOADS[load]])
        if figures["failed"] or not figures["requests"]:
            sys.exit(f"{self.name}: {figures['failed']} of {figures['requests']} requests failed ({load}, {connections} connections)")

        if load in ("writes", "hot"):
            self.acknowledged += figures["requests"]
            self.doubtful += connections
        return figures

    def drive_arrivals(self, bench: Path, rate: int, seconds: int, seed: int) -> dict[str, int]:
        figures = figures_of([bench, "arrivals", self.system.client.address[1], rate, seconds, COUNTERS, seed])
        self.acknowledged += figures["requests"]
        return figures

    def check_counters(self) -> None:
        total = sum(self.system.client.state("counter", f"c{number}")["value"] for number in range(1, COUNTERS + 1))
        if not self.acknowledged <= total <= self.acknowledged + self.doubtful:
            sys.exit(f"{self.name} has acknowledged {self.acknowledged} writes, but its counters add up to {total}")


def figures_of(words: list[object]) -> dict[str, int]:
    """Runs a load generator, whose last line is JSON."""
    return json.loads(subprocess.run(list(map(str, words)), stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()[-1])


def cases_for(first: Contender, options: argparse.Namespace) -> list[Case]:
    cases = [Case(f"{load}, {count}", load, connections=count) for load in options.loads for count in options.connections]
    if options.arrivals:
        capacity = median(first.measure(Case("", "writes", CAPACITY_CONNECTIONS), 0, options).per_second for _ in range(3))
        print(f"The first build's capacity is {capacity:,.0f} writes a second.\n", flush=True)
        cases += [Case(f"arrivals at {share} %", "writes", rate=max(1, round(capacity * share / 100))) for share in options.arrivals]
    return cases


def ratio(own: list[Measured], other: list[Measured], figure: str) -> str:
    if own is other:
        return ""
    ratios = [getattr(one, figure) / getattr(two, figure) for one, two in zip(own, other, strict=True)]
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def compare(contenders: list[Contender], options: argparse.Namespace) -> None:
    cases = cases_for(contenders[0], options)
    rounds: dict[tuple[Case, int], list[Measured]] = defaultdict(list)
    for number in range(options.rounds):
        for case in cases:
            # Every other round goes backwards, so that no build always follows the same one.
            for place in sorted(range(len(contenders)), reverse=number % 2 == 1):
                rounds[case, place].append(contenders[place].measure(case, number, options))

    titles = ["requests/s", "× the first", "processor µs", "× the first", "× the floor", "p50, ms", "p99, ms", "× the first"]
    titles += ["records per entry", "refused"]
    print(f"| load, connections | build | {' | '.join(titles)} |\n| --- | --- |{' ---: |' * len(titles)}")
    for case in cases:
        for place, contender in enumerate(contenders):
            own, first = rounds[case, place], rounds[case, 0]
            floor = rounds[case, len(contenders) - 1] if options.floor else own
            middle = Measured(*map(median, zip(*own, strict=True)))
            cells = [case.name, contender.name, f"{middle.per_second:,.0f}", ratio(own, first, "per_second")]
            cells += [f"{middle.processor_micros:.0f}", ratio(own, first, "processor_micros"), ratio(own, floor, "processor_micros")]
            cells += [f"{middle.p50_ms:.2f}", f"{middle.p99_ms:.1f}", ratio(own, first, "p99_ms")]
            cells += [f"{middle.records_per_entry:.1f}" if middle.records_per_entry else "", str(sum(each.refused for each in own))]
            print(f"| {' | '.join(cells)} |", flush=True)


def build_of(text: str) -> Build:
    folder, *settings = text.split(",")
    if not all("=" in setting for setting in settings):
        raise argparse.ArgumentTypeError(f"write each variable in {text} as NAME=VALUE")
    return Build(text, os.path.abspath(folder), dict(setting.split("=", 1) for setting in settings))


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    text = "a folder with berth-node and berth-gateway, and variables for its nodes, such as BERTH_CLUSTER__SHARDS=24"
    parser.add_argument("builds", nargs="+", type=build_of, metavar="FOLDER[,NAME=VALUE...]", help=text)
    text = "hot writes to one counter; family changes three entities of one tenant, in a script (default: all but family)"
    parser.add_argument("--loads", nargs="+", choices=list(LOADS), default=["reads", "writes", "hot"], help=text)
    parser.add_argument("--connections", nargs="+", type=int, default=[1, 64], help="(default: 1 64)")
    text = "also send writes at random moments, without waiting for answers, at these shares of the first build's capacity"
    parser.add_argument("--arrivals", nargs="+", type=int, default=[], metavar="PERCENT", help=text)
    parser.add_argument("--fsync-delay", type=float, default=0, metavar="MS", help="added to each fsync; needs a C compiler")
    parser.add_argument("--floor", action="store_true", help="also compare with the floor, which does only the unavoidable work")
    text = "the folder with berth-bench for --arrivals, and with berth-floor for --floor (default: target/release)"
    parser.add_argument("--tools", type=Path, default=TARGET / "release", metavar="FOLDER", help=text)
    parser.add_argument("--rounds", type=int, default=7, help="(default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=1, help="of each turn (default: %(default)s)")
    options = parser.parse_args()

    if min(options.rounds, options.seconds, *options.connections, *options.arrivals) < 1 or options.fsync_delay < 0:
        parser.error("--rounds, --seconds, --connections and --arrivals must be above 0, and --fsync-delay must not be negative")
    if options.floor and "family" in options.loads:
        parser.error("the floor has only counters, so it cannot run the load family")
    needed = [Path(build.programs, name) for build in options.builds for name in ("berth-node", "berth-gateway")]
    needed += [options.tools / name for name, wanted in (("berth-bench", options.arrivals), ("berth-floor", options.floor)) if wanted]
    for program in needed:
        if not program.is_file():
            parser.error(f"{program} is missing")
    return options


def main() -> None:
    options = read_options()
    if not shutil.which("wrk"):
        sys.exit("wrk is not installed: it is the Debian package wrk")

    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="berth-"))
        print(f"An fsync takes {fsyncs.median_ms(folder):.2f} ms, and is delayed by {options.fsync_delay:g} ms.\n", flush=True)
        delay = fsyncs.Delay(folder, options.fsync_delay) if options.fsync_delay else None
        common = (delay.settings if delay else {}) | (WITH_SCRIPTS if "family" in options.loads else {})
        contenders = [Contender(build.name, Berth(stack, build.programs, common | build.settings)) for build in options.builds]
        if delay and not delay.has_acted():
            sys.exit("no fsync was delayed: --fsync-delay needs programs that are linked dynamically")
        if options.floor:
            contenders.append(Contender("the floor", Floor(stack, options.tools / "berth-floor", Path(folder), common)))

        for contender in contenders:
            contender.fill(options)
        for contender in contenders:
            contender.system.finish_deferred_work()
        compare(contenders, options)
        for contender in contenders:
            contender.check_counters()


if __name__ == "__main__":
    main()
