#!/usr/bin/env python3
"""Sends the same random commands of families to these programs and to earlier ones.

The kinds are in families.js. Their commands run and read relatives in several levels, catch exceptions, reject, delete, and let states
grow large. Passes if both releases give the same answers, and end with the same events and states.
"""

import argparse
import collections
import random
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from harness import Cluster, Shape, add_programs_option
from harness.client import entity_path
from scenarios.deployments.tally import upload

SOURCE = Path(__file__).with_name("families.js").read_text()
SETTINGS = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s"}
TEXTS = ["a plain text of some length", 'é😀 "quoted"\n\\', "x" * 300]
# A family is left after this many commands, because its deleted ids cannot be used again.
COMMANDS_PER_FAMILY = 40

Entity = tuple[str, str]


def members_of(firm: int) -> list[Entity]:
    teams = [f"{firm}/{team}" for team in range(3)]
    desks = [f"{team}/{desk}" for team in teams for desk in range(2)]
    return [("firm", str(firm)), *(("firm.team", team) for team in teams), *(("firm.team.desk", desk) for desk in desks)]


def random_steps(numbers: random.Random, members: list[Entity], deciding: list[Entity]) -> list[Any]:
    """The steps for the last entity of `deciding`. The others wait for it, so running one of them is a cycle."""
    weights = {"add": 25, "append": 15, "drop": 3, "read": 25, "run": 30 if len(deciding) < 4 else 0, "reject": 1.5, "delete": 0.5}
    steps: list[Any] = []
    for action in numbers.choices(list(weights), list(weights.values()), k=numbers.randint(1, 4)):
        others = [member for member in members if member not in deciding or action == "read" or numbers.random() < 0.03]
        target = numbers.choice(others)
        step = {"action": action, "kind": target[0], "id": target[1], "amount": numbers.randint(-400, 400) / 10}
        step |= {"count": numbers.randint(2, 30), "text": numbers.choice(TEXTS)}
        if action == "run":
            step["steps"] = random_steps(numbers, members, [*deciding, target])
            step |= {"ifExists": numbers.random() < 0.1, "catches": numbers.random() < 0.3}
        steps.append(step)
    return steps


def random_commands(numbers: random.Random, families: int) -> list[tuple[Entity, Any]]:
    commands: list[tuple[Entity, Any]] = []
    for members in map(members_of, range(families)):
        commands += [(member, [{"action": "add", "amount": 1}]) for member in members[:3]]
        for member in numbers.choices(members, k=COMMANDS_PER_FAMILY):
            commands.append((member, random_steps(numbers, members, [member])))
    return commands


def observe(programs: str, commands: list[tuple[Entity, Any]], families: int) -> dict[str, Any]:
    """All that must not differ, each under a description."""
    seen: dict[str, Any] = {}
    with Cluster(Shape(programs, nodes=1, shards=1, node_settings=SETTINGS)) as cluster:
        upload(cluster, {"families.js": SOURCE})
        for number, (entity, steps) in enumerate(commands):
            status, answer = cluster.call("POST", f"{entity_path(*entity)}/go", {"steps": steps})
            seen[f"command {number}"] = [status, *(answer.get(name) for name in ["version", "reply", "state", "code", "reason"])]
        for entity in (member for firm in range(families) for member in members_of(firm)):
            # The descendants of a deleted entity go in the background, so their last event may be yet to come.
            events = [event for event in cluster.history(*entity) if event["type"] != "berth-deleted"]
            seen[f"the history of {'/'.join(entity)}"] = [(event["version"], event["type"], event["data"]) for event in events]
    return seen


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("earlier", help="the folder with the programs of the earlier release")
    add_programs_option(parser)
    parser.add_argument("--seed", type=int, default=1, help="(default: %(default)s)")
    parser.add_argument("--families", type=int, default=50, help="(default: %(default)s)")
    options = parser.parse_args()

    commands = random_commands(random.Random(options.seed), options.families)
    earlier, present = (observe(programs, commands, options.families) for programs in [options.earlier, options.programs])
    for what, expected in earlier.items():
        if present[what] != expected:
            sys.exit(f"{what} differs with the seed {options.seed}:\n  earlier: {expected!s:.1000}\n  now:     {present[what]!s:.1000}")
    statuses = collections.Counter(seen[0] for what, seen in present.items() if what.startswith("command"))
    assert statuses[200] > len(commands) / 4, f"too few commands were accepted: {statuses}"
    events = sum(len(seen) for what, seen in present.items() if what.startswith("the history"))
    print(f"both releases gave the same {events} events, and the same answers to {len(commands)} commands: {dict(statuses)}")


if __name__ == "__main__":
    main()
