#!/usr/bin/env python3
"""Measures operations at two sizes, and prints the costs as tables in Markdown. Needs Linux.

Fails if a cost grows faster than its job. loadtests/benchmarks/growth/README.md explains the method.
"""

import argparse
import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.growth.meter import Meter
from benchmarks.growth.row import Row, Setup, Work
from benchmarks.growth.rows import changes, clients, commands, grpc, kinds, reads, sockets, tools
from benchmarks.growth.venue import Venue
from harness import add_programs_option
from harness.speed import missed_target

GROUPS = [module.GROUP for module in (changes, commands, reads, kinds, grpc, sockets, clients, tools)]
# A preparation that costs more than this may have left work for the background.
LIGHT_SECONDS_MAX = 0.1


def prepared(row: Row, venue: Venue, size: int) -> Work:
    before = venue.meter.seconds()
    work = row.prepare(venue, size)
    if venue.meter.seconds() - before > LIGHT_SECONDS_MAX:
        venue.meter.await_calm()
    if row.repeats:
        work()
    return work


def cost(row: Row, venue: Venue, work: Work, seconds: float) -> float:
    if row.unit != "µs":
        return work()
    meter = venue.meter
    if row.client:
        meter = Meter([venue.driver(row.client).process.pid])
    elif row.counts_idling:
        meter = Meter(venue.meter.pids)
    return 1e6 * meter.cost(work, seconds if row.repeats else 0)


def measure(row: Row, venues: list[Venue], options: argparse.Namespace) -> list[float]:
    """The sizes take turns, and the cheapest round of each counts, because other work on the machine only ever adds to a cost."""
    works = [prepared(row, venue, size) for venue, size in zip(venues, row.sizes)]
    count = options.rounds if row.repeats else 1
    rounds = [[cost(row, venue, work, options.seconds) for venue, work in zip(venues, works)] for _ in range(count)]
    return [min(costs) / (size if row.each else 1) for costs, size in zip(zip(*rounds), row.sizes)]


def measure_all(rows: list[Row], options: argparse.Namespace) -> Iterator[tuple[Row, list[float] | Exception]]:
    """Each size has a cluster of its own, so that the smaller one lacks the data of the larger."""
    with contextlib.ExitStack() as lasting:
        venues: dict[Setup, list[Venue]] = {}
        for row in rows:
            if row.setup not in venues:
                venues[row.setup] = [Venue(options.programs, row.setup, lasting) for _ in row.sizes]
            try:
                yield row, measure(row, venues[row.setup], options)
            except (EOFError, RuntimeError) as error:
                yield row, error
            for venue in venues[row.setup]:
                venue.of_row.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--only", nargs="+", metavar="TEXT", help="the groups of these names, and the rows whose names have these texts")
    parser.add_argument("--list", action="store_true", help="print the groups and their rows, and measure nothing")
    parser.add_argument("--rounds", type=int, default=3, help="for each size (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.3, help="of each round (default: %(default)s)")
    options = parser.parse_args()

    names = [group.name for group in GROUPS]

    def selects(text: str, group: str, row: Row) -> bool:
        return text == group if text in names else text in row.name

    for text in options.only or []:
        if not any(selects(text, group.name, row) for group in GROUPS for row in group.rows):
            parser.error(f"no group or row matches {text!r}; --list shows them")

    grown = []
    failed = []
    for group in GROUPS:
        rows = [row for row in group.rows if any(selects(text, group.name, row) for text in options.only or [group.name])]
        if options.list:
            print("".join(f"{group.name}: {row.name}\n" for row in rows), end="")
        elif rows:
            print(f"\n## {group.name}\n\n| operation | sizes | first | second |\n| --- | --- | ---: | ---: |", flush=True)
            for row, costs in measure_all(rows, options):
                if isinstance(costs, Exception):
                    failed.append(row.name)
                    print(f"{row.name} has failed: {costs}", file=sys.stderr)
                    continue
                print(row.line(*costs), flush=True)
                grown += [] if row.holds(*costs) else [row.line(*costs)]
    if failed:
        sys.exit("\n".join(["these rows have failed:", *failed, *(["these have grown too fast:", *grown] if grown else [])]))
    if grown:
        missed_target("\n".join(["these costs grow faster than their jobs:", *grown]))


if __name__ == "__main__":
    main()
