"""After a release, a cluster answers as if the new code had always run.

Three nodes go through ten everyday changes in both languages, under load. A reference cluster has the final code from
the start, and gets the same commands. Both must then answer every read alike, with each of the three nodes as the owner.

The seed chooses the steps, the commands and the reads, but not the timing of the processes. The small size is one run
with all disturbances. The full size adds runs with some of them, and reads more.

A second test crosses renaming and removing with every place that has a name; see names.py.
"""

from collections.abc import Callable
from random import Random

import pytest

from harness import until
from scenarios.changes.comparison import Comparison
from scenarios.changes.load import BULK_EVENTS, Load
from scenarios.changes.names import COURSES, Course, NamesWorld
from scenarios.changes.plan import CHANGES, DISTURBANCES, generate
from scenarios.changes.world import World


def pytest_generate_tests(metafunc):
    is_full = metafunc.config.option.full
    if "course" in metafunc.fixturenames:
        metafunc.parametrize("course", COURSES if is_full else ["late-alias", "final-removal"])
    else:
        metafunc.parametrize("run", range(8 if is_full else 1))


def test_renamed_values_survive_or_are_named(start_cluster: Callable[..., NamesWorld], seed: int, full: bool, course: str) -> None:
    world = start_cluster(NamesWorld, nodes=3 if full else 1, shards=3 if full else 1)
    values = Course(world, Random(f"{seed}/{course}"))
    for release in COURSES[course]:
        print(f"The release {release} begins.")
        values.go_to(release)


def test_changed_cluster_answers_like_reference(start_cluster, seed, full, run):
    random = Random(f"{seed}/{run}")
    disturbances = [name for name in DISTURBANCES if run == 0 or random.random() < 0.5]
    steps = generate(random, disturbances)
    print(f"Run {run} of seed {seed} has the disturbances {disturbances}.")

    changed = start_cluster(World, False, "retention" in disturbances, shards=3)
    reference = start_cluster(World, True, False, nodes=1, shards=1)
    changed.deploy(())
    reference.deploy(tuple(CHANGES))

    load = Load(changed, reference, steps, random, full)
    load.run_round(0)
    if changed.has_retention:
        long = [entity for entity in load.entities if entity.rounds.get(0) == BULK_EVENTS]
        for entity in long:
            until("the old code has written its summaries", lambda: changed.is_trimmed(str(entity.kind), entity.id))

    for number, step in enumerate(steps, 1):
        print(step)
        with load.in_background():
            changed.take(step)
        load.run_round(number)

    # The first comparison sees the nodes as the release has left them. Choosing an owner restarts them.
    comparison = Comparison(load, random, is_exhaustive=full)
    comparison.await_background_work()
    comparison.compare_all("mixed owners")
    for node in changed.nodes:
        print(f"{node.name} becomes the owner.")
        changed.make_owner(node)
        comparison.compare_all(node.name)
    comparison.judge("alarms", comparison.alarms)

    commands = sum(len(entity.writes) for entity in load.entities)
    summary = f"{len(comparison.faults)} of {comparison.checks} checks have failed after {commands} commands."
    print(summary)
    if comparison.faults:
        pytest.fail("\n".join([summary, *sorted(comparison.faults)]), pytrace=False)
