#!/usr/bin/env python3
"""Compares the rate, processor time and latency of builds, such as two releases, or one with two settings. Needs wrk.

Each build runs a cluster of its own. They take turns under load, so that a change in the machine's speed affects all alike. Ratios
to the first build are taken within each round, and printed as their median and range. Processor time is that of the gateway, the nodes
and their workers for scripts, until the stores are flushed. In the end, the entities must add up to the acknowledged writes.
"""

import argparse
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import mean, median, stdev
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure import profiles
from benchmarks.measure.compared_loads import ENTITIES, LOADS, WITH_SCRIPTS, Entities, deploy_kinds
from benchmarks.measure.contenders import Berth, Floor, Usage
from chaos import fsyncs
from harness import TARGET

# The first build's capacity is its rate of writes over this many connections.
CAPACITY_CONNECTIONS = 64
PROFILE_SECONDS = 3
# With fewer rounds, a confidence interval would look more certain than it is.
POOLED_ROUNDS_MIN = 5
# The loads that can arrive at random, with their options for `berth-bench arrivals`.
ARRIVING = {"writes": [], "script": ["--kind", "tally"]}
SCRIPT = """
local requests, threads = {}, 0
function setup(thread) threads = threads + 1; thread:set("seed", threads) end
function init(args)
  math.randomseed(seed)
  local body = args[1] == "POST" and '{"by":1}' or nil
  for number = 2, #args do
    requests[number - 1] = wrk.format(args[1], "/v1/entities/" .. args[number], {["Content-Type"] = "application/json"}, body)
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
    processor_micros: float  # per request, like its three parts
    gateway_micros: float
    node_micros: float
    worker_micros: float
    p50_ms: float
    p99_ms: float
    records_per_entry: float
    refused: int


@dataclass
class Contender:
    name: str
    system: Berth | Floor
    # The writes that were acknowledged, and those whose answer wrk may not have waited for.
    acknowledged: Counter[Entities] = field(default_factory=Counter)
    doubtful: Counter[Entities] = field(default_factory=Counter)

    def fill(self, options: argparse.Namespace) -> None:
        """Creates the entities, and warms the system up."""
        if needs_scripts(options) and isinstance(self.system, Berth):
            deploy_kinds(self.system.client)
        for entities in entities_of(options):
            entities.create(self.system.client)
        for load in options.loads:
            # This also starts the workers, and creates most issues.
            self.drive_wrk(load, CAPACITY_CONNECTIONS, 2 if LOADS[load].entities.needs_scripts else 1)

    def measure(self, case: Case, seed: int, options: argparse.Namespace) -> Measured:
        before = self.system.usage()
        if case.rate:
            figures = self.drive_arrivals(options.tools / "berth-bench", case, options.seconds, seed)
        else:
            figures = self.drive_wrk(case.load, case.connections, options.seconds)
        self.system.finish_deferred_work()

        used = Usage(*(now - then for now, then in zip(self.system.usage(), before, strict=True)))
        gateway, nodes, workers = (seconds * 1e6 / figures["requests"] for seconds in used[:3])
        return Measured(
            per_second=figures["requests"] * 1e6 / figures["micros"],
            processor_micros=gateway + nodes + workers,
            gateway_micros=gateway,
            node_micros=nodes,
            worker_micros=workers,
            p50_ms=figures["p50"] / 1000,
            p99_ms=figures["p99"] / 1000,
            records_per_entry=used.records / max(used.entries, 1),
            refused=figures.get("refused", 0),
        )

    def drive_wrk(self, load: str, connections: int, seconds: int) -> dict[str, int]:
        method, paths, entities = LOADS[load]
        with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
            print(SCRIPT, file=script, flush=True)
            words = ["wrk", f"-t{min(2, connections)}", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s", "-s", script.name]
            figures = figures_of([*words, self.system.client.url, "--", method, *paths])
        if figures["failed"] or not figures["requests"]:
            sys.exit(f"{self.name}: {figures['failed']} of {figures['requests']} requests failed ({load}, {connections} connections)")

        if method == "POST":
            self.acknowledged[entities] += figures["requests"]
            self.doubtful[entities] += connections
        return figures

    def drive_arrivals(self, bench: Path, case: Case, seconds: int, seed: int) -> dict[str, int]:
        port = self.system.client.address[1]
        figures = figures_of([bench, "arrivals", port, case.rate, seconds, ENTITIES, seed, *ARRIVING[case.load]])
        self.acknowledged[LOADS[case.load].entities] += figures["requests"]
        return figures

    def profile(self, number: int, options: argparse.Namespace) -> None:
        """Runs each load once more, because sampling would distort the figures of a round."""
        assert isinstance(self.system, Berth), "only builds have a number"
        for load in options.loads:
            for connections in options.connections:
                with profiles.recording(self.system.roles(), options.profiles / f"{number}-{load}-{connections}.data"):
                    self.drive_wrk(load, connections, PROFILE_SECONDS)
                self.system.finish_deferred_work()

    def check_totals(self, options: argparse.Namespace) -> None:
        for entities in entities_of(options):
            total = entities.total(self.system.client)
            acknowledged = self.acknowledged[entities]
            if not acknowledged <= total <= acknowledged + self.doubtful[entities]:
                sys.exit(f"{self.name} has acknowledged {acknowledged} writes, but {entities.name} add up to {total}")


def entities_of(options: argparse.Namespace) -> list[Entities]:
    return list(dict.fromkeys(LOADS[load].entities for load in options.loads))


def needs_scripts(options: argparse.Namespace) -> bool:
    return any(entities.needs_scripts for entities in entities_of(options))


def figures_of(words: list[object]) -> dict[str, int]:
    """Runs a load generator, whose last line is JSON."""
    return json.loads(subprocess.run(list(map(str, words)), stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()[-1])


def cases_for(contenders: list[Contender], options: argparse.Namespace) -> list[Case]:
    cases = [Case(f"{load}, {count}", load, connections=count) for load in options.loads for count in options.connections]
    for load in filter(ARRIVING.__contains__, options.loads if options.arrivals else []):
        # All builds get these turns, or only the first would have grown its memory and files before the rounds.
        turns = [[contender.measure(Case("", load, CAPACITY_CONNECTIONS), 0, options) for contender in contenders] for _ in range(3)]
        capacity = median(first.per_second for first, *_ in turns)
        print(f"The first build's capacity for the load {load} is {capacity:,.0f} a second.\n", flush=True)
        cases += [Case(f"{load}, arriving at {share} %", load, rate=max(1, round(capacity * share / 100))) for share in options.arrivals]
    return cases


def ratio(own: list[Measured], other: list[Measured], figure: str) -> str:
    if own is other:
        return ""
    ratios = [getattr(one, figure) / getattr(two, figure) for one, two in zip(own, other, strict=True)]
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def pooled_ratio(pairs: list[tuple[Measured, Measured]], figure: str) -> str:
    """The geometric mean of the ratios, and two standard errors to either side."""
    logarithms = [math.log(getattr(one, figure) / getattr(two, figure)) for one, two in pairs]
    middle, margin = mean(logarithms), 2 * stdev(logarithms) / math.sqrt(len(logarithms))
    return f"{math.exp(middle):.2f} ({math.exp(middle - margin):.2f} to {math.exp(middle + margin):.2f})"


def print_pooled(contenders: list[Contender], cases: list[Case], rounds: dict[tuple[Case, int], list[Measured]]) -> None:
    """One stall decides the p99 of a turn, so only the turns of all loads together show a small difference."""
    print("\nAll turns together, as geometric means of the ratios to the first build, with their 95 % confidence intervals:\n")
    print("| clients | build | requests/s | processor time | p50 | p99 |\n| --- | --- |" + " ---: |" * 4)
    groups: dict[str, list[Case]] = defaultdict(list)
    for case in cases:
        groups["arriving" if case.rate else f"{case.connections} waiting"].append(case)

    for name, group in groups.items():
        for place, contender in enumerate(contenders[1:], start=1):
            pairs = [pair for case in group for pair in zip(rounds[case, place], rounds[case, 0], strict=True)]
            cells = [pooled_ratio(pairs, figure) for figure in ("per_second", "processor_micros", "p50_ms", "p99_ms")]
            print(f"| {' | '.join([name, contender.name, *cells])} |", flush=True)


def compare(contenders: list[Contender], options: argparse.Namespace) -> None:
    cases = cases_for(contenders, options)
    rounds: dict[tuple[Case, int], list[Measured]] = defaultdict(list)
    for number in range(options.rounds):
        for case in cases:
            # Every other round goes backwards, so that no build always follows the same one.
            for place in sorted(range(len(contenders)), reverse=number % 2 == 1):
                rounds[case, place].append(contenders[place].measure(case, number, options))

    titles = ["requests/s", "× the first", "processor µs", "× the first", "× the floor", "µs of gateway", "of nodes", "of workers"]
    titles += ["p50, ms", "p99, ms", "× the first", "records per entry", "refused"]
    print(f"| load, connections | build | {' | '.join(titles)} |\n| --- | --- |{' ---: |' * len(titles)}")
    for case in cases:
        for place, contender in enumerate(contenders):
            own, first = rounds[case, place], rounds[case, 0]
            floor = rounds[case, len(contenders) - 1] if options.floor else own
            middle = Measured(*map(median, zip(*own, strict=True)))
            cells = [case.name, contender.name, f"{middle.per_second:,.0f}", ratio(own, first, "per_second")]
            cells += [f"{middle.processor_micros:.0f}", ratio(own, first, "processor_micros"), ratio(own, floor, "processor_micros")]
            parts = (middle.gateway_micros, middle.node_micros, middle.worker_micros)
            cells += [f"{part:.1f} ({part / sum(parts) * 100:.0f} %)" if part > 0 else "" for part in parts]
            cells += [f"{middle.p50_ms:.2f}", f"{middle.p99_ms:.1f}", ratio(own, first, "p99_ms")]
            cells += [f"{middle.records_per_entry:.1f}" if middle.records_per_entry else "", str(sum(each.refused for each in own))]
            print(f"| {' | '.join(cells)} |", flush=True)
    if len(contenders) > 1 and options.rounds >= POOLED_ROUNDS_MIN:
        print_pooled(contenders, cases, rounds)


def build_of(text: str) -> Build:
    folder, *settings = text.split(",")
    if not all("=" in setting for setting in settings):
        raise argparse.ArgumentTypeError(f"write each variable in {text} as NAME=VALUE")
    return Build(text, os.path.abspath(folder), dict(setting.split("=", 1) for setting in settings))


def read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    text = "a folder with berth-node and berth-gateway, and variables such as BERTH_CLUSTER__SHARDS=24; only nodes get those of BERTH_"
    parser.add_argument("builds", nargs="+", type=build_of, metavar="FOLDER[,NAME=VALUE...]", help=text)
    text = "hot writes to one counter, and script to counters in TypeScript; the commands of family change three entities of one tenant, "
    text += "and those of tenants do so among 100 tenants (default: reads writes hot)"
    parser.add_argument("--loads", nargs="+", choices=list(LOADS), default=["reads", "writes", "hot"], help=text)
    parser.add_argument("--connections", nargs="*", type=int, default=[1, 64], help="(default: 1 64; none for only --arrivals)")
    text = "also send writes and script at random moments, without waiting for answers, at these shares of the first build's capacity"
    parser.add_argument("--arrivals", nargs="+", type=int, default=[], metavar="PERCENT", help=text)
    parser.add_argument("--fsync-delay", type=float, default=0, metavar="MS", help="added to each fsync; needs a C compiler")
    parser.add_argument("--floor", action="store_true", help="also compare with the floor, which does only the unavoidable work")
    text = "the folder with berth-bench for --arrivals, and with berth-floor for --floor (default: target/release)"
    parser.add_argument("--tools", type=Path, default=TARGET / "release", metavar="FOLDER", help=text)
    text = "afterwards, sample each load with perf, and save the profiles here as BUILD-LOAD-CONNECTIONS.data"
    parser.add_argument("--profiles", type=Path, metavar="FOLDER", help=text)
    text = "with --profiles: only these builds, counted from 1"
    parser.add_argument("--profiled", nargs="+", type=int, default=[], metavar="NUMBER", help=text)
    parser.add_argument("--rounds", type=int, default=7, help="(default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=1, help="of each turn (default: %(default)s)")
    options = parser.parse_args()

    if min(options.rounds, options.seconds, *options.connections, *options.arrivals) < 1 or options.fsync_delay < 0:
        parser.error("--rounds, --seconds, --connections and --arrivals must be above 0, and --fsync-delay must not be negative")
    if not options.connections and not options.arrivals:
        parser.error("--connections needs a number, unless --arrivals is given")
    if options.floor and needs_scripts(options):
        parser.error("the floor has no scripts, so with --floor choose --loads among reads, writes and hot")
    if options.arrivals and not ARRIVING.keys() & options.loads:
        parser.error(f"--arrivals needs {' or '.join(ARRIVING)} among --loads")
    numbers = range(1, len(options.builds) + 1)
    if options.profiled and not (options.profiles and set(options.profiled) <= set(numbers)):
        parser.error(f"--profiled needs --profiles, and takes numbers from 1 to {len(numbers)}")
    options.profiled = options.profiled or list(numbers)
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
    if options.profiles and not shutil.which("perf"):
        sys.exit("--profiles needs perf, which is not installed: it is the Debian package linux-perf")

    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="berth-"))
        print(f"An fsync takes {fsyncs.median_ms(folder):.2f} ms, and is delayed by {options.fsync_delay:g} ms.\n", flush=True)
        delay = fsyncs.Delay(folder, options.fsync_delay) if options.fsync_delay else None
        common = (delay.settings if delay else {}) | (WITH_SCRIPTS if needs_scripts(options) else {})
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
        for number in options.profiled if options.profiles else []:
            contenders[number - 1].profile(number, options)
        for contender in contenders:
            contender.check_totals(options)


if __name__ == "__main__":
    main()
