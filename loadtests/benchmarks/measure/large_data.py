#!/usr/bin/env python3
"""Loads much data into three nodes, and measures the operations whose cost grows with it, beside `cp` of one store.

A client writes and reads meanwhile, and checks every answer. The run fails if a request fails, if an acknowledged write is lost or
doubled, or if a node exceeds the memory of the chart's pods or --disk-limit. The targets of speed are judged from 5 GB on.

Processor seconds and bytes are sums over all nodes and the gateway, and the peaks are those of one node. For `cp` and `verify`, all are
the program's own. Needs Linux, root for control groups, `ss` of iproute2, and eight times the data's size on the disk.
"""

import argparse
import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.large.checker import Checker
from benchmarks.measure.large.data import INDEXES, Documents
from benchmarks.measure.large.memory import MemoryLimits, chart_memory_bytes
from benchmarks.measure.large.report import HEADING, Run, print_report, step_line, targets
from benchmarks.measure.large.steps import STEPS, Benchmark, LimitedCluster
from harness import Shape, add_programs_option
from harness.speed import missed_target

DOCUMENT_BYTES = 2800
SMALL_ENTITY_BYTES = 40
DOCUMENT_BYTES_MAX = 100_000
JUDGED_FROM_BYTES = 4.99e9


def parse_options() -> argparse.Namespace:
    steps = "steps:\n" + "\n".join(f"  {name:16}{step.about}" for name, step in STEPS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=steps, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    add, what = parser.add_argument, parser.add_mutually_exclusive_group(required=True).add_argument
    what("--megabytes", type=int, help="loads this much data as documents")
    what("--entities", type=int, help="loads this many small entities")
    what("--show", type=Path, metavar="FILE", help="only prints a saved run")
    add("--bytes", type=int, help=f"the mean size of a value (default: {DOCUMENT_BYTES}, or {SMALL_ENTITY_BYTES} with --entities)")
    add("--ordered-ids", action="store_true", help="ascending ids, which load faster than random ones, and leave the store in order")
    add("--index", action="store_true", help="gives the documents an index")
    add("--steps", nargs="+", choices=STEPS, default=list(STEPS), metavar="STEP", help="the steps to run (default: all)")
    add("--skip", nargs="+", choices=STEPS, default=[], metavar="STEP", help="the steps to leave out")
    add("--disk-limit", type=int, metavar="MEGABYTES", help="store.disk_limit, the most that a node's folder may hold")
    add("--setting", action="append", default=[], metavar="BERTH_NAME=VALUE", help="another variable of the nodes; may be repeated")
    add("--out", type=Path, metavar="FILE", help="saves the figures here after each step")
    add("--against", type=Path, metavar="FILE", help="a saved smaller run, to compare the cost per gigabyte")
    add("--folder", type=Path, help="the place for the data (default: the temporary folder)")
    options = parser.parse_args()

    if any(number is not None and number < 1 for number in (options.megabytes, options.entities, options.bytes, options.disk_limit)):
        parser.error("sizes and counts must be positive")
    options.bytes = options.bytes or (SMALL_ENTITY_BYTES if options.entities else DOCUMENT_BYTES)
    if options.bytes > DOCUMENT_BYTES_MAX:
        parser.error(f"--bytes must be at most {DOCUMENT_BYTES_MAX}")
    if not all(setting.startswith("BERTH_") and "=" in setting for setting in options.setting):
        parser.error("--setting takes a variable with its value, such as BERTH_JOURNAL__LIVE_SIZE=16MiB")
    for path in filter(None, (options.show, options.against, options.folder, options.out and options.out.parent)):
        if not path.exists():
            parser.error(f"{path} does not exist")

    chosen = (set(options.steps) - set(options.skip) - {"proof-restored"}) | {"load", "proof"}
    options.steps = [name for name in STEPS if name in chosen or (name == "proof-restored" and "restore" in chosen)]
    for name in options.steps:
        if STEPS[name].needs not in (None, *options.steps):
            parser.error(f"the step {name} needs the step {STEPS[name].needs}")
    return options


def save(run: Run, path: Path | None) -> None:
    if path:
        draft = path.with_name(f"{path.name}.new")
        draft.write_text(json.dumps(run, indent=1) + "\n")
        draft.replace(path)


def run_steps(options: argparse.Namespace, documents: Documents, run: Run, place: Path) -> list[str]:
    """Adds each step's figures to `run`, and returns the requests that have failed."""
    settings = dict(setting.split("=", 1) for setting in options.setting)
    if options.index:
        settings["BERTH_INDEXES"] = INDEXES
    if options.disk_limit:
        settings["BERTH_STORE__DISK_LIMIT"] = f"{options.disk_limit}MB"

    with MemoryLimits(run["memory_limit_bytes"]) as limits:
        try:
            with LimitedCluster(Shape(options.programs, node_settings=settings), place, limits) as cluster:
                benchmark = Benchmark(cluster, documents, Checker(cluster, documents))
                print(HEADING, flush=True)
                for name in options.steps:
                    run["steps"][name] = benchmark.measure(name)
                    save(run, options.out)
                    print(step_line(run, name), flush=True)
        finally:
            if exceeded := limits.exceeded():
                sys.exit(f"the kernel has killed {', '.join(exceeded)} at the memory limit of {limits.limit_bytes >> 20} MiB")
    return benchmark.failures()


def measure(options: argparse.Namespace) -> Run:
    count = options.entities or options.megabytes * 1_000_000 // options.bytes
    documents = Documents(count, options.bytes, options.ordered_ids)
    run: Run = {"command": sys.argv[1:], "cores": os.cpu_count(), "count": count, "data_bytes": count * options.bytes, "steps": {}}
    run |= {"memory_limit_bytes": chart_memory_bytes(), "disk_limit_bytes": (options.disk_limit or 0) * 1_000_000}

    place, is_faultless = Path(tempfile.mkdtemp(prefix="berth-large-", dir=options.folder)), False
    try:
        run["failures"] = run_steps(options, documents, run, place)
        save(run, options.out)
        is_faultless = not faults(run)
    finally:
        # The data is too large to keep, even after a failure.
        for folder in [place] if is_faultless else filter(Path.is_dir, place.iterdir()):
            shutil.rmtree(folder)
        if not is_faultless:
            print(f"The logs are in {place}", file=sys.stderr)
    return run


def faults(run: Run) -> list[str]:
    found, limit = [], run["disk_limit_bytes"]
    if "failures" not in run:
        found.append("the run has not reached its end")
    elif failures := run["failures"]:
        found.append(f"{len(failures)} requests have failed; the first: {failures[0]}")
    for name, step in run["steps"].items():
        if limit and step["node_peak_bytes"] > limit:
            found.append(f"in the step {name}, a node has held {step['node_peak_bytes'] / 1e6:.0f} MB, which exceeds --disk-limit")
    return found


def main() -> None:
    options = parse_options()
    smaller = json.loads(options.against.read_text()) if options.against else None
    run = json.loads(options.show.read_text()) if options.show else measure(options)
    print_report(run, smaller)

    if found := faults(run):
        sys.exit("\n".join(found))
    missed = [target.name for target in targets(run, smaller) if target.is_met is False]
    if missed and run["data_bytes"] >= JUDGED_FROM_BYTES:
        missed_target(f"these targets are missed: {'; '.join(missed)}")


if __name__ == "__main__":
    main()
