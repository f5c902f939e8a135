#!/usr/bin/env python3
"""Crosses all work that can be pending with each event of the life cycle, on real programs.

Each sequence of events gets a cluster. The test arms every pending thing, sees that it is pending, and applies the events. It then lets
the work run into whatever they have left, heals that, and retries parked messages. Further work is armed after each event, and after
the healing. Passes if these invariants come to hold:

  Work       Each piece of work took effect once, unless the table in shared/manual/concepts/life-cycle.md cancels it. None is left.
  Value      Charges equal postings, and written fields survive, except for reported losses.
  Ownership  Each child and unique value has a living owner, and exactly the documented guards refuse a removal.
  Secrecy    Erased data appears nowhere, and users read only what the serving rules grant.
  Copies     Indexes, streams, groups and mirrors equal the source, or were told of a loss. A mirror always balances.
"""

import argparse
import contextlib
import itertools
import random
import shutil
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from chaos import shim
from harness import WAIT_SECONDS_MAX, Shape, Stuck, add_programs_option
from scenarios.lifecycle.events import EVENTS, FIRST_RELEASE, Event, RemovalEvent, ShardEvent
from scenarios.lifecycle.family import Family
from scenarios.lifecycle.population import Population
from scenarios.lifecycle.world import Release, Service, World


def cross(population: Population, events: list[Event]) -> None:
    world = population.world
    world.deploy(FIRST_RELEASE)
    world.deploy(Release())
    population.arm_early(
        spares=len(events) + 1,
        has_removals=any(isinstance(event, RemovalEvent) for event in events),
        moves_shards=any(isinstance(event, ShardEvent) for event in events),
    )
    for event in events:
        event.arm()
    for event in events:
        event.apply()
        population.for_cases(lambda case: case.probe())
        population.arm_late()
    release_work(world)
    for event in reversed(events):
        event.heal()
    world.service.gate.clear()
    population.arm_late()
    release_work(world)
    check(population)
    population.for_cases(lambda case: case.probe())
    if any("deleted" in family.lives.values() for family in population.families):
        population.for_families(erase_deleted)
        check(population)


def erase_deleted(family: Family) -> None:
    for entity in (family.org, family.order):
        if family.lives[entity] == "deleted":
            family.remove(entity, erases=True)


def release_work(world: World) -> None:
    """Makes all work due, and waits until Berth has tried it."""
    world.service.gate.set()
    world.advance()

    def is_tried() -> bool:
        for agenda in world.agendas():
            assert not agenda["postponedCount"], agenda["postponedCauses"]
            assert all(each["pending"] == each["held"] for each in agenda["endpoints"]), agenda["endpoints"]
        return True

    with world.judging("Work"):
        world.wait("no message is postponed, and no call is under way", is_tried)


def check(population: Population) -> None:
    """Waits until the invariants hold, and otherwise records what is still wrong."""
    world, faults = population.world, list[str]()

    def holds() -> bool:
        world.retry_parked()
        try:
            faults[:] = [f"Work: {each} is left" for agenda in world.agendas() for each in agenda["parked"] + agenda["waiting"]]
            faults.extend(population.faults())
        except AssertionError as error:
            faults.append(str(error))
        if faults:
            # Reading everything is costly.
            time.sleep(1)
        return not faults

    with contextlib.suppress(Stuck):
        world.wait("the invariants hold", holds)
    world.faults += faults


def run(options: argparse.Namespace, shim_library: str, sequence: str) -> bool:
    """Runs one sequence of events, and prints its result."""
    began, place = time.monotonic(), Path(tempfile.mkdtemp(prefix="berth-lifecycle-"))
    events, shape = [EVENTS[name] for name in sequence.split(",")], Shape(options.programs, nodes=1, shards=2)
    for event in events:
        event.prepare(shape, str(place))
    with Service() as service, World(shape, place, shim_library, service, options.patience) as world:
        population = Population(world, random.Random(f"{options.seed} {sequence}"))
        try:
            with world.judging("the run has ended early"):
                cross(population, [event(population) for event in events])
        finally:
            service.gate.set()
            population.for_cases(lambda case: case.close())
    if world.faults:
        head = f"{sequence} FAILED with --seed {options.seed}; data and logs are in {place}"
        print("\n  ".join([head, *dict.fromkeys(world.faults)]), flush=True)
    else:
        print(f"{sequence}: {population.observed} cases were pending, and all hold ({time.monotonic() - began:.0f} s)", flush=True)
        shutil.rmtree(place)
    return not world.faults


def sequence_of(text: str) -> str:
    if unknown := [name for name in text.split(",") if name not in EVENTS]:
        raise argparse.ArgumentTypeError(f"{unknown[0]!r} is none of the events {', '.join(EVENTS)}")
    return text


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("sequences", nargs="*", type=sequence_of, metavar="EVENT[,EVENT]", help=f"default: each of {', '.join(EVENTS)}")
    parser.add_argument("--pairs", action="store_true", help="also run all ordered pairs of events")
    parser.add_argument("--seed", type=int, default=1, help="chooses the routes of removals (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=6, help="clusters at the same time (default: %(default)s)")
    parser.add_argument("--patience", type=float, default=WAIT_SECONDS_MAX, help="seconds to wait for an outcome (default: %(default)s)")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if not shim.compiler():
        parser.error("moving the clock needs a C compiler")
    pairs = [",".join(pair) for pair in itertools.product(EVENTS, repeat=2) if options.pairs]
    sequences = [*(options.sequences or EVENTS), *pairs]
    with tempfile.TemporaryDirectory(prefix="berth-shim-") as folder, ProcessPoolExecutor(options.jobs) as pool:
        passed = sum(pool.map(partial(run, options, shim.build(folder)), sequences))
    print(f"{passed} of {len(sequences)} sequences have passed")
    sys.exit(passed < len(sequences))


if __name__ == "__main__":
    main()
