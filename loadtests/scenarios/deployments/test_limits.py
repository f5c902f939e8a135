"""Checks that scripts which never end, or use all their memory, harm only their own commands.

It runs each sort of broken command on three entities, while a client adds to Rust counters. One sort loops around a slow function of
the engine, which the engine cannot interrupt in time.

Passes if the broken commands get 500 and then 503, no other command fails, no shard changes its owner, and the nodes' logs do not
have the hidden field that an error quotes.
"""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Cluster, ask, metric, until
from scenarios.deployments.tally import SETTINGS, upload

SECRET = "hidden-7f3a91"
BROKEN = {
    "loop": "for (;;);",
    "parse": "const text = JSON.stringify(Array(50_000).fill({ a: 1 })); for (;;) JSON.parse(text);",
    "memory": "for (const all = []; ; ) all.push(new Uint8Array(1 << 20));",
    "search": "const text = 'a'.repeat(1 << 19); for (;;) text.indexOf('ab');",
}
FUNCTIONS = {**BROKEN, "blunder": "throw new Error(state.code);", "work": "return {};"}
SOURCE = f"""
import {{ kind, t }} from "berth";

const decide = {{ {", ".join(f"{name}(state) {{ {body} }}" for name, body in FUNCTIONS.items())} }};
const commands = Object.fromEntries(Object.keys(decide).map((name) => [name, t.object({{}})]));
const state = t.object({{ code: t.string() }});
kind({{ name: "broken", state, initial: {{ code: "{SECRET}" }}, commands, events: {{}}, decide, evolve: {{}} }});
"""


def status(cluster: Cluster, entity: str, command: str, seconds: int = 10) -> int:
    return ask(cluster.address, "POST", f"/v1/entities/broken/{entity}/{command}", {}, {"prefer": f"wait={seconds}"}).status


def add_until(cluster: Cluster, is_over: threading.Event) -> tuple[int, float]:
    """Returns the number of commands, and the seconds of the slowest. None is repeated."""
    slowest = 0.0
    for count in itertools.count():
        if is_over.wait(0.01):
            break
        began = time.monotonic()
        answer = ask(cluster.address, "POST", f"/v1/entities/counter/{count % 50}/add", {})
        assert answer.status == 200, f"a command of another kind has failed: {answer.body!r}"
        slowest = max(slowest, time.monotonic() - began)
    return count, slowest


def break_commands(cluster: Cluster) -> None:
    for command in BROKEN:
        for number in range(3):
            entity, began = f"{command}-{number}", time.monotonic()
            first = status(cluster, entity, command)
            seconds = time.monotonic() - began
            statuses = (first, status(cluster, entity, command, seconds=1), status(cluster, entity, "work"))
            assert statuses == (500, 503, 200), f"{command}, its repetition and another command of its entity got {statuses}"
        print(f"{command}: 500 after {seconds:.2f} s, then 503")
    until("the command runs again", lambda: status(cluster, "search-0", "search") == 500)
    assert status(cluster, "a", "blunder") == 500


def test_broken_scripts_harm_only_themselves(start_cluster):
    # On a busy machine, 500 ms of processor time can outlast an attempt. The gateway's retry would then turn the 500 into a 504.
    patient = {"BERTH_ATTEMPT_TIMEOUT": "10s"}
    settings = SETTINGS | {"BERTH_SCRIPTS__EXAMPLES": '["counter"]'}
    cluster = start_cluster(node_settings=settings, gateway_settings=patient)
    upload(cluster, {"broken.js": SOURCE})

    def terms() -> list[float]:
        return [metric(node.admin, "berth_node_terms_led") for node in cluster.nodes]

    def are_balanced() -> bool:
        owners = [shard["owner"] for shard in cluster.view("/v1/cluster/shards")["shards"]]
        return cluster.is_settled() and all(owners.count(owner) * len(cluster.nodes) == len(owners) for owner in owners)

    until("no hand-off is due", are_balanced)
    before, is_over = terms(), threading.Event()
    with ThreadPoolExecutor() as threads:
        adding = threads.submit(add_until, cluster, is_over)
        try:
            break_commands(cluster)
        finally:
            is_over.set()

    count, slowest = adding.result()
    assert terms() == before, f"shards have changed their owners: the terms led were {before}, and are {terms()}"
    logs = "".join(node.log() for node in cluster.nodes)
    assert "it threw an exception" in logs and SECRET not in logs, "the log lacks the error, or quotes its message"
    print(f"no election; {count} other commands succeeded, the slowest in {slowest:.2f} s")
