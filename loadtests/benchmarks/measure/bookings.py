#!/usr/bin/env python3
"""Measures bookings whose decision asks `query` whether the room is free.

  cost    The processor time of node and gateway per booking: among 100 appointments, with a calendar entity for each day in place of
          the query, and among 100,000 appointments.
  pause   The longest booking while a release with a new stateVersion migrates and indexes 100,000 appointments of 1,000 tenants.

Fails if a booking is refused, if it costs more than twice as much in the large tenant, or if one waits for more than 5 s.
"""

import argparse
import contextlib
import itertools
import random
import statistics
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import add
from harness import Cluster, Shape, add_programs_option, ask, until
from harness.speed import missed_target
from scenarios.deployments.tally import SETTINGS, running_passes, upload

# The appointments of a patient, and of a small tenant.
FEW = 100
RATIO_MAX = 2
PAUSE_SECONDS_MAX = 5
REBUILD_SECONDS_MAX = 1800
ROUNDS = 3
CONNECTIONS = 16
VISIT = "clinic.patient.visit"
# The last segment of a visit's id is its hour. Patients come with visits at even hours, and bookings take the odd ones.
SOURCE = """
import { kind, reject, t } from "berth";
import { stateVersion } from "./release.js";

const VISIT = "clinic.patient.visit";
const add = t.object({ by: t.integer() });
const span = { start: t.integer(), end: t.integer() };
const slot = t.object({ room: t.string(), ...span });
const numberOf = (id) => Number(id.split("/").at(-1));
const parent = { state: t.boolean(), initial: false, commands: { add }, events: { added: t.object({}) }, evolve: { added: () => true } };

kind({ ...parent, name: "clinic", decide: { add: () => ({ events: [{ type: "added" }] }) } });

kind({
  ...parent, name: "clinic.patient",
  decide: {
    add(_, __, { id, run }) {
      for (let n = 0; n < 100; n++) run({ kind: VISIT, id: `${id}/${2 * (100 * numberOf(id) + n)}`, command: "import" });
      return { events: [{ type: "added" }] };
    },
  },
});

kind({
  name: "clinic.calendar", state: t.array(t.object(span)), initial: [],
  commands: { hold: t.object(span) }, events: { held: t.object(span) },
  decide: {
    hold: (held, data) =>
      held.some((each) => each.start < data.end && data.start < each.end) ? reject("taken") : { events: [{ type: "held", data }] },
  },
  evolve: { held: (held, data) => [...held, data] },
});

function book({ id, root, run, query }, checks) {
  const [room, start, end] = ["r1", numberOf(id), numberOf(id) + 1];
  if (root.startsWith("calendar")) {
    run({ kind: "clinic.calendar", id: `${root}/${room}-${Math.floor(start / 24)}`, command: "hold", body: { start, end } });
  } else if (checks) {
    const where = { room, start: { gt: start - 24, lt: end }, end: { gt: start } };
    if (query(VISIT, "room", { where, limit: 1 }).length > 0) return reject("taken");
  }
  return { events: [{ type: "booked", data: { room, start, end } }] };
}

kind({
  name: VISIT, state: slot, initial: { room: "", start: 0, end: 0 }, stateVersion, migrate: (old) => old,
  indexes: [{ name: "room", on: ["@tenant", "room", "start"], with: ["end"] }],
  commands: { add, import: t.object({}) }, events: { booked: slot },
  decide: { add: (_, __, context) => book(context, true), import: (_, __, context) => book(context, false) },
  evolve: { booked: (_, data) => data },
});
"""


@contextlib.contextmanager
def running(programs: str) -> Iterator[Cluster]:
    with Cluster(Shape(programs, nodes=1, node_settings=SETTINGS)) as cluster:
        deploy(cluster, 0)
        yield cluster


def deploy(cluster: Cluster, state_version: int) -> None:
    upload(cluster, {"clinic.js": SOURCE, "release.js": f"export const stateVersion = {state_version};"})


def create(cluster: Cluster, kind: str, ids: Iterable[str], connections: int) -> None:
    add(cluster, ((each, "create") for each in ids), connections, kind=kind)


def found(cluster: Cluster, tenants: list[str], appointments: int) -> None:
    create(cluster, "clinic", tenants, CONNECTIONS)
    create(cluster, "clinic.patient", (f"{tenant}/{number}" for tenant in tenants for number in range(appointments // FEW)), 3)


def visit_id(tenant: str, gap: int) -> str:
    """The id of a visit in the tenant's free hour with this number."""
    return f"{tenant}/0/{2 * gap + 1}"


def cost_ms(cluster: Cluster, bursts: list[list[str]]) -> float:
    """The processor time of one booking. The bookings of a burst are in one tenant, and overlap in time."""

    def used() -> float:
        return sum(process.processor_seconds() for process in cluster.processes)

    before = used()
    for burst in bursts:
        create(cluster, VISIT, burst, CONNECTIONS)
    return (used() - before) / sum(map(len, bursts)) * 1000


def measure_cost(options: argparse.Namespace) -> None:
    draw, bursts = random.Random(1), options.bookings // FEW
    costs: dict[str, list[float]] = {"query": [], "calendar": [], "large": []}
    with running(options.programs) as cluster:
        for number, way in itertools.product(range(ROUNDS), ("query", "calendar")):
            tenants = [f"{way}-{number}-{burst}" for burst in range(bursts)]
            found(cluster, tenants, FEW)
            costs[way].append(cost_ms(cluster, [[visit_id(each, gap) for gap in draw.sample(range(FEW), FEW)] for each in tenants]))
        found(cluster, ["large"], options.appointments)
        # Lets the node write the latest rows to its store.
        time.sleep(2)
        gaps = iter(draw.sample(range(options.appointments), ROUNDS * bursts * FEW))
        for _ in range(ROUNDS):
            costs["large"].append(cost_ms(cluster, [[visit_id("large", next(gaps)) for _ in range(FEW)] for _ in range(bursts)]))
    small, calendar, large = map(statistics.median, costs.values())
    print(f"a booking among {FEW} to {2 * FEW} appointments: {small:.3f} ms with a query, and {calendar:.3f} ms with a calendar")
    print(f"the query costs {small / calendar:.2f} times as much as the calendar")
    print(f"among {options.appointments}: {large:.3f} ms, which is {large / small:.2f} times as much; at most {RATIO_MAX} is allowed")
    if large > RATIO_MAX * small:
        missed_target(f"a booking costs more than {RATIO_MAX} times as much in the large tenant")


def measure_pause(options: argparse.Namespace) -> None:
    tenants, is_over = [f"tenant-{number}" for number in range(options.tenants)], threading.Event()
    gaps, draw = itertools.count(), random.Random(1)
    # When each booking was answered, and how long it took with all its attempts.
    answered: list[tuple[float, float]] = []

    def book() -> None:
        while not is_over.wait(0.01):
            began = time.monotonic()
            cluster.command(VISIT, visit_id(draw.choice(tenants), next(gaps)), "add", {"by": 1})
            answered.append((time.monotonic(), time.monotonic() - began))

    def is_rebuilt() -> bool:
        query = f"/v1/entities/{VISIT}?where=@tenant:eq:{tenants[-1]}&where=room:eq:r1&limit=1"
        return running_passes(cluster) == [] and ask(cluster.address, "GET", query).status == 200

    with running(options.programs) as cluster, ThreadPoolExecutor(4) as pool:
        found(cluster, tenants, options.appointments // options.tenants)
        clients = [pool.submit(book) for _ in range(4)]
        try:
            time.sleep(3)
            released = time.monotonic()
            deploy(cluster, 1)
            until("all appointments are migrated and indexed", is_rebuilt, REBUILD_SECONDS_MAX)
            rebuild = time.monotonic() - released
        finally:
            is_over.set()
        for client in clients:
            client.result()
    before, during = ([seconds for at, seconds in answered if (at > released) == is_later] for is_later in (False, True))
    print(f"the release took {rebuild:.1f} s for {options.appointments} appointments in {options.tenants} tenants")
    for name, seconds in ("before it", before), ("during it", during):
        print(f"{len(seconds)} bookings {name}: median {statistics.median(seconds):.3f} s, longest {max(seconds):.3f} s")
    print(f"the longest pause is {max(during) / rebuild:.1%} of the release, and {max(during) / max(before):.1f} times the longest before")
    if max(during) > PAUSE_SECONDS_MAX:
        missed_target(f"a booking has waited for more than {PAUSE_SECONDS_MAX} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("part", choices=("cost", "pause"))
    parser.add_argument("--appointments", type=int, default=100_000, help="default: %(default)s")
    parser.add_argument("--bookings", type=int, default=2000, help=f"for cost, in each of {ROUNDS} rounds (default: %(default)s)")
    parser.add_argument("--tenants", type=int, default=1000, help="for pause (default: %(default)s)")
    options = parser.parse_args()
    if options.part == "cost" and not FEW <= options.bookings <= options.appointments / ROUNDS:
        parser.error(f"--bookings must be at least {FEW}, and --appointments at least {ROUNDS} times as many")
    if options.part == "pause" and (options.tenants < 1 or options.appointments < 1 or options.appointments % (FEW * options.tenants)):
        parser.error(f"--appointments must give each of the --tenants a multiple of {FEW}")
    (measure_cost if options.part == "cost" else measure_pause)(options)


if __name__ == "__main__":
    main()
