"""The scenario in which reads of large entities overload the nodes."""

import time

from benchmarks.capacity.bench import CALM_SECONDS, Bench
from benchmarks.capacity.meter import measure
from benchmarks.capacity.outcomes import OK
from benchmarks.capacity.rig import START_CORES, Rig
from harness import until

DOCUMENTS, ROWS = 48, 5000
CLIENTS, COMMANDS_PER_SECOND = 24, 10
# A node answers the first on its connection's task, the second in a task of its own, and the third from its store.
SUFFIXES = {"states": "", "stale states": "?consistency=stale", "histories": "/events"}


def reads(bench: Bench) -> None:
    """Nodes get three times as many reads of large documents as they can serve, and a few commands."""
    with bench.cluster(bench.size.documents) as rig:
        rig.limit(rig.processes, START_CORES)
        rows = [{"number": number, "text": "x" * 20} for number in range(ROWS)]
        for number in range(DOCUMENTS):
            rig.command("document", f"large-{number}", "put", {"value": {"rows": rows}})
        rig.warm_up()

        for name, suffix in SUFFIXES.items():
            time.sleep(CALM_SECONDS)
            flood(bench, rig, name, [f"/v1/entities/document/large-{number}{suffix}" for number in range(DOCUMENTS)])


def flood(bench: Bench, rig: Rig, name: str, paths: list[str]) -> None:
    report, before = bench.report, rig.owners()
    with rig.load(paths) as load, rig.load() as commands:
        load.offer(clients=CLIENTS)
        # Followers load the documents first.
        time.sleep(bench.seconds(8))
        until("the shards are placed", rig.is_placed)
        owners = rig.owners()
        changed = len(owners.items() - before.items())
        report.expect(f"shards whose owner or term has changed before the flood of {name}", changed, "at most", 0)
        calm = measure(rig, load, bench.seconds(4))
        capacity = calm.window.served
        print(f"  {name} with {CLIENTS} waiting clients: {calm}")
        assert capacity, "the cluster serves nothing"

        load.offer(rate=3 * capacity)
        commands.offer(rate=COMMANDS_PER_SECOND)
        time.sleep(bench.seconds(6))
        measured = measure(rig, load, bench.seconds(8))
        beside = commands.watch(bench.seconds(4))

    print(f"  {name} at {3 * capacity:.0f}/s: {measured}\n  commands beside them: {beside}")
    report.step(reads=name, capacity=capacity, commands=beside.failures(), **measured.figures())
    report.expect(f"served ÷ capacity of {name}", measured.window.served / capacity, "at least", 0.6)
    report.expect(f"share of the commands that is served beside {name}", beside.share(OK), "at least", 0.9)
    report.expect(f"shards whose owner or term has changed under {name}", len(rig.owners().items() - owners.items()), "at most", 0)
