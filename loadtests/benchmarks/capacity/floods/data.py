"""Creates the entities that a row needs. The ids of each kind are numbers from 0."""

import uuid
from collections.abc import Callable
from typing import Any

from benchmarks.capacity.floods.request import Request, command, embedded
from harness import ask, until
from harness.client import Client

# A function may return values for `Request.line`, if only a running cluster can give them.
Data = Callable[[Client], dict[str, Any] | None]

COUNTERS, DOCUMENTS, DIARIES, ORGS, QUIET_ENTITIES, REPLICAS = 2000, 24, 24, 100, 100, 256
BATCH_ITEMS, DIARY_EVENTS, ITEMS_PER_ORG = 100, 1000, 100
REPLICA = "<replica>"
BATCH_SECONDS_MAX = 15


def quiet_entities(client: Client) -> None:
    run_all(client, [command(f"quiet/{number}/add", {"by": 1}) for number in range(QUIET_ENTITIES)])
    client.get("/v1/totals/quiet?where=value:ge:0")  # waits for the index


def counters(client: Client) -> None:
    run_all(client, [command(f"counter/{number}/add", {"by": 1}) for number in range(COUNTERS)])


def documents(client: Client) -> None:
    """Each has 230 kB in many small values."""
    rows = [{"number": number, "text": "x" * 20} for number in range(5000)]
    for number in range(DOCUMENTS):
        client.command("document", str(number), "put", {"value": {"rows": rows}})


def diaries(client: Client) -> None:
    for _ in range(DIARY_EVENTS // 100):
        run_all(client, [command(f"diary/{number}/add", {"by": 100}) for number in range(DIARIES)])


def orgs(client: Client) -> None:
    """Each of their items has a different value."""
    run_all(client, [command(f"org/{org}/add", {"by": 1}) for org in range(ORGS)])
    states = [{"value": value, "org": str(value % ORGS)} for value in range(ORGS * ITEMS_PER_ORG)]
    run_all(client, [command(f"org.item/{state['org']}/{state['value']}/set", state) for state in states])


def replicas(client: Client) -> dict[str, Any]:
    run_all(client, [command(f"crdt-counter/{number}/add", {"by": 1}) for number in range(REPLICAS)])
    return {REPLICA: client.get("/v1/replicas/crdt-counter/0")}


def run_all(client: Client, commands: list[Request]) -> None:
    for start in range(0, len(commands), BATCH_ITEMS):
        run_batch(client, commands[start : start + BATCH_ITEMS])


def run_batch(client: Client, commands: list[Request]) -> None:
    """Repeats the batch until all items have succeeded. Their keys keep them from running twice."""
    items = [embedded(each) | {"headers": {"Idempotency-Key": str(uuid.uuid4())}} for each in commands]

    def attempt() -> bool:
        answer = ask(client.address, "POST", "/v1/batch/commands", {"requests": items})
        assert answer.status == 200, answer.body
        for response in answer.json()["responses"]:
            assert response["status"] == 200, response
        return True

    until("the entities exist", attempt, BATCH_SECONDS_MAX)
