"""Checks that organizations of the example tracker stay whole while the scripts of one shard run on several workers.

One node has one shard. Batches open issues in all organizations at once, and ask for more issues than there are credits.

Passes if each organization ends with exactly the acknowledged issues, numbered without gaps. The race is repeated until the node has
divided a turn, for which it needs two cores.
"""

import itertools
import secrets
from typing import Any

from harness import ask, until
from harness.faults import repeat_until_met
from scenarios.families.tracker import FOUNDER, FREE_CREDITS, PROJECT, Tracker, in_parallel, start_tracker

DIVIDED = "a turn of scripts is divided"
LOG_FILTER = "info,openraft=error,berth_node_shard::executor::scripts::scheduler=trace"
ORGS_PER_BATCH = 4


def opening(org: str) -> dict[str, Any]:
    path, key = f"/v1/entities/org.issue?command=open&prefix={org}/", {"idempotency-key": secrets.token_hex(8)}
    return {"method": "POST", "path": path, "headers": key, "body": {"project": PROJECT, "title": "Mine"}}


def race(tracker: Tracker, name: str) -> None:
    orgs = [f"{name}-{number}" for number in range(ORGS_PER_BATCH)]
    in_parallel(lambda org: tracker.found(org, FREE_CREDITS), orgs)
    batch = {"requests": [opening(org) for org in orgs * (FREE_CREDITS + 2)]}

    def final_responses() -> list[Any]:
        answer = ask(tracker.address, "POST", "/v1/batch/commands", batch, {"authorization": f"Bearer {FOUNDER}"})
        assert answer.status == 200, answer
        items = answer.json()["responses"]
        return [] if any(item["body"].get("retry") for item in items) else items

    responses = until("all items have an outcome", final_responses)
    assert all(response["status"] == 201 or response["body"].get("reason") == "no-credit" for response in responses), responses

    won = sorted(response["body"]["id"] for response in responses if response["status"] == 201)
    assert len(won) == FREE_CREDITS * len(orgs)
    assert won == sorted(issue["id"] for org in orgs for issue in tracker.assert_adds_up(org, FREE_CREDITS))


def test_families_of_one_shard_stay_whole(start_cluster, full):
    tracker = start_tracker(start_cluster, nodes=1, shards=1, settings={"BERTH_TELEMETRY__FILTER": LOG_FILTER})
    numbers = itertools.count(1)

    def run_round(unmet: list[str]) -> list[str]:
        in_parallel(lambda number: race(tracker, f"race-{number}"), itertools.islice(numbers, 4 if full else 1))
        return [line for line in unmet if line in tracker.nodes[0].log()]

    repeat_until_met([DIVIDED], run_round)
