#!/usr/bin/env python3
"""Floods a cluster with each sort of request at twice its capacity, beside a quiet caller. It needs root and Go, and ends with 1 if a row
collapses or cannot be measured. ../README.md explains the method."""

import argparse
import os
import shutil
import subprocess
import sys
import time
from dataclasses import asdict, replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))
from benchmarks.capacity import cgroups, machine
from benchmarks.capacity.bench import FULL, Bench
from benchmarks.capacity.floods import background, summary
from benchmarks.capacity.floods.figures import Figures
from benchmarks.capacity.floods.flood import Flood
from benchmarks.capacity.floods.rows import ROWS
from benchmarks.capacity.report import Report
from benchmarks.capacity.rig import Programs
from benchmarks.capacity.run import add_settings_options
from harness import TARGET, add_programs_option


def main() -> int:
    options = parse_options()
    if options.operations:
        print(summary.coverage(), end="")
        return 0

    machine.check_requirements()
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    options.output.mkdir(parents=True, exist_ok=True)

    with machine.prepared() as prepared, background.endpoint() as endpoint:
        programs = Programs(options.programs, endpoint | dict(options.node_setting), dict(options.gateway_setting))
        generator = build_generator(prepared.scratch)
        conditions = {"machine": prepared.describe(), "programs": vars(programs), "quotas": options.quotas, "time": options.time_factor}
        report = Report(options.output / "results.json", conditions)
        bench = Bench(prepared, report, replace(FULL, time_factor=options.time_factor), programs, None, options.output / "logs")
        print(prepared.describe())
        results = {name: run_row(bench, name, generator, options.quotas) for name in options.rows or ROWS}

    table = summary.results(results, report.checks)
    (options.output / "table.md").write_text(table, encoding="utf-8")
    print(f"\n{table}", end="")
    return 0 if report.summarize() else 1


def run_row(bench: Bench, name: str, generator: Path, has_quotas: bool) -> Figures | None:
    """A row that breaks its cluster fails the run, but the others still get their turn."""
    row, start = ROWS[name], time.monotonic()
    print(f"\n{name}: {row.about}")
    bench.begin(name)
    try:
        with bench.cluster(row.setup if has_quotas else replace(row.setup, node_cores=None, gateway_cores=None)) as rig:
            figures = Flood(bench, rig, row, generator).run()
    except (AssertionError, RuntimeError, subprocess.TimeoutExpired) as error:
        bench.report.abort(error)
        return None

    bench.report.step(name="figures", **asdict(figures))
    figures.judge(bench.report)
    print(f"  took {time.monotonic() - start:.0f} s")
    return figures


def build_generator(folder: Path) -> Path:
    if shutil.which("go") is None:
        sys.exit("the load generator needs Go: install it, or keep it on the path with `sudo env PATH=$PATH`")

    # The suites' own flags for Go switch optimization off.
    settings = os.environ | {"CGO_ENABLED": "0", "GOFLAGS": "-buildvcs=false"}
    program = folder / "flood-generator"
    subprocess.run(["go", "build", "-o", program], cwd=Path(__file__).with_name("generator"), env=settings, check=True)
    return program


def parse_options() -> argparse.Namespace:
    epilog = "\n".join(["rows:", *(f"  {name:15}{row.about}" for name, row in ROWS.items())])
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help="default: all")
    add_programs_option(parser)
    add_settings_options(parser)
    add("--no-quotas", dest="quotas", action="store_false", help="let the programs use the whole machine")
    add("--time-factor", type=float, default=1, metavar="FACTOR", help="multiplies all durations; below 1, a collapse may not show")
    add("--operations", action="store_true", help="only print each operation of the API with its rows or its reason")
    add("--output", type=Path, default=TARGET / "floods", metavar="FOLDER", help="for the results and logs (default: target/floods)")
    options = parser.parse_args()

    if unknown := [name for name in options.rows if name not in ROWS]:
        parser.error(f"there is no row {unknown[0]}; choose from {', '.join(ROWS)}")
    if options.time_factor <= 0:
        parser.error("--time-factor must be above 0")
    return options


if __name__ == "__main__":
    try:
        sys.exit(main())
    except cgroups.Error as error:
        sys.exit(str(error))
