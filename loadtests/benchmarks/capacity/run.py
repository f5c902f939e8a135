#!/usr/bin/env python3
"""Measures overload and scale-out with real nodes and gateways, each under its own processor quota. It needs root, and ends with 1 if
a check is missed. README.md explains the method."""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.capacity import cgroups, failover, lone, machine, overload, patience, reads, scaling, starvation, tenants
from benchmarks.capacity.bench import FULL, SMALL, Bench
from benchmarks.capacity.report import Report
from benchmarks.capacity.rig import Programs
from chaos import network
from harness import TARGET, add_programs_option

# They run in this order, so that neighbours share a cluster, and the gentler ones come first.
SCENARIOS: dict[str, Callable[[Bench], None]] = {
    "waiting": patience.waiting,
    "burst": patience.burst,
    "slow-disk": patience.slow_disk,
    "tenants": tenants.tenants,
    "nodes": overload.nodes,
    "node-curve": overload.node_curve,
    "recovery": overload.recovery,
    "twice": starvation.twice,
    "hot-entity": starvation.hot_entity,
    "all-starved": starvation.all_starved,
    "starved": starvation.starved,
    "growth": overload.growth,
    "gateway-curve": overload.gateway_curve,
    "gateway": overload.gateway,
    "reads": reads.reads,
    "distance": patience.distance,
    "spread": failover.spread,
    "lone": lone.lone,
    "typescript": scaling.typescript,
    "rust": scaling.rust,
}
SETS = {
    "benchmark": ["nodes", "node-curve", "gateway-curve", "gateway", "typescript", "rust"],
    "acceptance": [name for name in SCENARIOS if not name.endswith("-curve")],
}


def main() -> int:
    options = parse_options()
    machine.check_requirements()
    if "distance" in options.scenarios:
        network.Namespaces.enter()
        network.run("ip", "link", "set", "lo", "up")
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]

    size = SMALL if options.small else FULL
    size = replace(size, runs=options.runs or size.runs)
    programs = Programs(options.programs, dict(options.node_setting), dict(options.gateway_setting))
    earlier = Programs(options.earlier) if options.earlier else None
    options.output.mkdir(parents=True, exist_ok=True)

    with machine.prepared() as prepared:
        conditions = {"machine": prepared.describe(), "programs": vars(programs), "earlier": options.earlier, "small": options.small}
        report = Report(options.output / "results.json", conditions)
        bench = Bench(prepared, report, size, programs, earlier, options.output / "logs")
        print(prepared.describe())
        try:
            for name in options.scenarios:
                run_scenario(bench, name)
        finally:
            bench.discard_shared()
    return 0 if report.summarize() else 1


def run_scenario(bench: Bench, name: str) -> None:
    """A scenario that breaks its cluster fails the run, but the others still get their turn."""
    print(f"\n{name}: {SCENARIOS[name].__doc__}")
    if name == "lone" and bench.earlier is None:
        print("  left out, because --earlier is missing")
        return

    start = time.monotonic()
    bench.begin(name)
    try:
        SCENARIOS[name](bench)
    except (AssertionError, RuntimeError, subprocess.TimeoutExpired) as error:
        bench.report.abort(error)
        bench.discard_shared()
    print(f"  took {time.monotonic() - start:.0f} s")


def parse_options() -> argparse.Namespace:
    lines = [f"  {name:15}{scenario.__doc__}" for name, scenario in SCENARIOS.items()]
    lines += [f"  {name:15}{' '.join(members)}" for name, members in SETS.items()]
    epilog = "\n".join(["scenarios:", *lines])
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("scenarios", nargs="*", metavar="SCENARIO", help="default: all")
    add_programs_option(parser)
    add("--earlier", type=os.path.abspath, metavar="FOLDER", help="the programs with which `lone` compares; they get no settings")
    add_settings_options(parser)
    add("--runs", type=int, choices=range(1, 10), metavar="COUNT", help="of `rust` and `typescript` (default: 3, or 1 with --small)")
    add("--small", action="store_true", help="the size for debug builds")
    add("--output", type=Path, default=TARGET / "capacity", metavar="FOLDER", help="for results.json and logs (default: target/capacity)")
    options = parser.parse_args()

    if unknown := [name for name in options.scenarios if name not in SCENARIOS and name not in SETS]:
        parser.error(f"there is no scenario {unknown[0]}; choose from {', '.join([*SCENARIOS, *SETS])}")
    if "lone" in options.scenarios and not options.earlier:
        parser.error("the scenario lone needs --earlier")
    for folder in filter(None, (options.programs, options.earlier)):
        if missing := [name for name in ("berth", "berth-node", "berth-gateway") if not os.access(os.path.join(folder, name), os.X_OK)]:
            build = "cargo build --release -p berth-local -p berth-node -p berth-gateway"
            parser.error(f"{folder} lacks {missing[0]}: build it with `{build}`, or name another folder")

    chosen = {member for name in options.scenarios or SCENARIOS for member in SETS.get(name, [name])}
    options.scenarios = [name for name in SCENARIOS if name in chosen]
    return options


def add_settings_options(parser: argparse.ArgumentParser) -> None:
    for role in ("node", "gateway"):
        text = f"a setting of every {role}"
        parser.add_argument(f"--{role}-setting", type=setting, action="append", default=[], metavar="NAME=VALUE", help=text)


def setting(text: str) -> tuple[str, str]:
    """Takes a name as in the configuration file or as a variable, and returns the variable and its value."""
    name, equals, value = text.partition("=")
    if not name or not equals:
        raise argparse.ArgumentTypeError(f"expected NAME=VALUE, such as shard.batches_in_flight_max=1, and not {text!r}")
    return f"BERTH_{name.upper().replace('.', '__').removeprefix('BERTH_')}", value


if __name__ == "__main__":
    try:
        sys.exit(main())
    except cgroups.Error as error:
        sys.exit(str(error))
