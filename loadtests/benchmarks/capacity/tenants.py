"""The scenario in which one tenant overloads a shard that it shares with quiet ones."""

import contextlib
import itertools
import time

from benchmarks.capacity.bench import Bench
from benchmarks.capacity.meter import print_findings
from benchmarks.capacity.outcomes import OK
from benchmarks.capacity.rig import Rig

CHILDREN = 50
# The rate of each quiet tenant, as a share of the cluster's capacity. An even share of their shard's owner would be about a ninth.
QUIET_SHARE = 0.03


def tenants(bench: Bench) -> None:
    """A family and then a plain entity overload a shard, on which a quiet family and a quiet entity live too."""
    rig, capacity = bench.shared(bench.size.slow_nodes)
    quiet = {"family": family(rig, "quiet"), "entity": entity(rig, "quiet")}
    for sort, paths in {"family": family(rig, "noisy"), "entity": entity(rig, "noisy")}.items():
        with contextlib.ExitStack() as stack:
            # A gateway is fair only among the tenants that it sees. So they share the third, and the node must do the rest.
            noisy = stack.enter_context(rig.load(paths, rig.gateways[:3]))
            loads = {name: stack.enter_context(rig.load(its, rig.gateways[2:])) for name, its in quiet.items()}
            noisy.offer(rate=1.5 * capacity)
            for load in loads.values():
                load.offer(rate=QUIET_SHARE * capacity)
            time.sleep(bench.seconds(12))
            findings = print_findings(rig, "nodes")

        print(f"  the noisy {sort}: {noisy.total()}")
        bench.report.require(f"share of the noisy {sort} that is served, which shows the overload", noisy.total().share(OK), "below", 0.9)
        for name, load in loads.items():
            total, who = load.total(), f"the quiet {name} beside a noisy {sort}"
            print(f"  the quiet {name}: {total}")
            bench.report.step(noisy=sort, quiet=name, median_ms=total.latency_ms(), failures=total.failures(), findings=findings)
            bench.report.expect(f"share that is served of {who}", total.share(OK), "at least", 0.99)
            bench.report.expect(f"median in ms of {who}", total.latency_ms(), "below", 1000)


def entity(rig: Rig, name: str) -> list[str]:
    return [f"/v1/entities/tally/{id_on_first_shard(rig, 'tally', name)}/add"]


def family(rig: Rig, name: str) -> list[str]:
    root = id_on_first_shard(rig, "firm", name)
    rig.command("firm", root, "add", {"by": 1})
    return [f"/v1/entities/firm.tally/{root}%2F{number}/add" for number in range(CHILDREN)]


def id_on_first_shard(rig: Rig, kind: str, name: str) -> str:
    candidates = (f"{name}-{number}" for number in itertools.count())
    return next(each for each in candidates if rig.view(f"/v1/cluster/explain/{kind}/{each}")["shard"] == 0)
