"""Checks with real processes that no request harms a node or another entity. Needs Linux and two cores.

hostile    One client sends bodies and commands that once ended or stalled nodes. No node ends or exceeds the chart's memory limit, no
           election happens, and no request of another kind fails.
overload   48 clients on one slow entity store nearly as much as two. No script runs in vain, neighbours pass, and operators see who it is.
crowd      Many slow entities at once start no more workers than the node may have, and each script runs once.
patience   A command that takes longer than the gateway's attempt_timeout succeeds, and runs once.
probes     /livez answers while a large body is checked.
pauses     Pauses of a node and its workers fail no command.
kills      Workers are killed at random under load, and nothing is lost or doubled. No worker outlives its node.
rollout    A node without scripts.enabled is not ready, and owns no shard.
"""

import collections
import contextlib
import itertools
import os
import random
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from harness import Answer, Cluster, Node, ask, metric, until
from harness.speed import missed_target
from scenarios.deployments.tally import SETTINGS, upload

SOURCE = Path(__file__).with_name("isolation.js").read_text()
# The limit of a node in deploy/chart/values.yaml.
MEMORY_MIB_MAX = 1536
IDLE_WORKER_MIB_MAX = 15
WORKER_MIB_MAX = 96
# The gateway's default attempt_timeout.
ATTEMPT_SECONDS = 2
Statuses = collections.Counter[int]


@pytest.fixture
def start_deployed(start_cluster):
    """A function that starts a cluster with the kinds of isolation.js, and waits until its shards are spread evenly."""

    def start(nodes: int = 3, gateway: dict[str, str] | None = None, **settings: str) -> Cluster:
        own = SETTINGS | {"BERTH_SCRIPTS__EXAMPLES": '["counter"]'} | settings
        cluster = start_cluster(nodes=nodes, node_settings=own, gateway_settings=gateway or {})
        upload(cluster, {"isolation.js": SOURCE})
        until("no hand-off is due", lambda: cluster.is_settled() and set(owned(cluster).values()) == {cluster.shape.shards // nodes})
        return cluster

    return start


def owned(cluster: Cluster) -> collections.Counter[Node | None]:
    nodes = cluster.by_id()
    return collections.Counter(nodes.get(shard["owner"]) for shard in cluster.view("/v1/cluster/shards")["shards"])


def post(cluster: Cluster, path: str, body: Any = None) -> Answer:
    return ask(cluster.address, "POST", f"/v1/entities/{path}", body or {}, {"prefer": "wait=10"})


def total(cluster: Cluster, name: str, **labels: str) -> float:
    return sum(metric(node.admin, name, 0, **labels) for node in cluster.nodes)


@contextlib.contextmanager
def clients(count: int, send: Callable[[int], int]) -> Iterator[Statuses]:
    """Calls `send` with rising numbers from `count` threads, and counts the statuses. A client waits after a refusal."""
    statuses: Statuses = collections.Counter()
    numbers, is_over = itertools.count(), threading.Event()

    def run() -> Statuses:
        own: Statuses = collections.Counter()
        while not is_over.is_set():
            own[status := send(next(numbers))] += 1
            is_over.wait(0.005 if status == 200 else 0.5)
        return own

    with ThreadPoolExecutor(count) as threads:
        running: list[Future[Statuses]] = [threads.submit(run) for _ in range(count)]
        try:
            yield statuses
        finally:
            is_over.set()
    for each in running:
        statuses.update(each.result())


def steps_for(cluster: Cluster, seconds: float) -> int:
    """The length of the loop that takes about this much processor time."""
    before = total(cluster, "berth_node_script_seconds_total", command="work")
    cluster.command("slow", "trial", "work", {"steps": 300_000})
    return int(300_000 * seconds / (total(cluster, "berth_node_script_seconds_total", command="work") - before))


def hostile_requests() -> list[tuple[str, Any, int]]:
    tree: Any = {"type": "text", "text": None}
    for sort in ["paragraph", "item", "list", "cell", "row", "table", "doc"]:
        tree = {"type": sort, "content": [tree]}
    return [
        ("tree", {"body": tree}, 400),
        ("flat", {"body": [{"typ": "text"}] * 60_000}, 400),
        ("patterns", {"text": "some words " * 35_000}, 200),
        ("chain", {"length": 150_000}, 500),
        ("chain-later", {"length": 150_000}, 200),
        ("find", {"text": "a" * 600_000 + "€", "word": "a" * 300_000 + "b"}, 500),
        ("sort", {}, 500),
        ("fill", {}, 500),
        ("score", {"player": "__proto__"}, 200),
        ("score", {"player": "constructor"}, 500),
    ]


def test_hostile_requests_harm_no_node(start_deployed, full):
    def other(number: int) -> int:
        return post(cluster, f"note/{number % 50}/touch" if number % 2 else f"counter/{number % 50}/add").status

    cluster = start_deployed()
    terms, peak, sent = total(cluster, "berth_node_terms_led"), 0.0, 0
    with clients(2, other) as statuses:
        end = time.monotonic() + (600 if full else 5)
        while time.monotonic() < end:
            for command, body, expected in hostile_requests():
                # A timer that crashes comes back every minute, so only a few entities get one.
                entity = f"timer-{sent}" if command == "chain-later" and sent < 100 else str(sent)
                if command != "chain-later" or sent < 100:
                    began, answer = time.monotonic(), post(cluster, f"hostile/{entity}/{command}", body)
                    # After an attempt without an answer, the gateway cannot promise that nothing was written.
                    is_late = (expected, answer.status) == (500, 504) and time.monotonic() - began > ATTEMPT_SECONDS
                    assert is_late or answer.status == expected, f"{command} got {answer.status}: {answer.body[:300]!r}"
                sent += 1
            peak = max(peak, *(node.memory_mib("VmHWM") for node in cluster.nodes))
    for process in cluster.processes:
        process.check_alive()
    assert set(statuses) == {200}, f"requests of other kinds got {statuses}"
    assert total(cluster, "berth_node_terms_led") == terms, "a shard has changed its owner"
    assert total(cluster, "berth_node_script_failures_total", command="timer", cause="crash") > 0, "no timer has crashed"
    # A worker that has filled its memory is gone by the time that it could be measured.
    assert peak + 3 * WORKER_MIB_MAX < MEMORY_MIB_MAX, f"a node has taken {peak:.0f} MiB"
    lost = total(cluster, "berth_node_script_workers_lost_total")
    print(f"{sent} requests ended {lost:.0f} workers and no node; {statuses[200]} others succeeded; the largest node took {peak:.0f} MiB")


def test_overload_wastes_no_script_runs(start_deployed, programs):
    cluster = start_deployed(nodes=1)
    body, stored = {"steps": steps_for(cluster, 0.1)}, {}
    waits: list[float] = []
    for count in (2, 48):
        with clients(count, lambda _, count=count: post(cluster, f"slow/{count}/work", body).status) as statuses:
            end = time.monotonic() + 10
            while (began := time.monotonic()) < end:
                assert post(cluster, f"note/{len(waits) % 50}/touch").status == 200, "a neighbour has failed"
                waits.append(time.monotonic() - began)
                time.sleep(0.1)
            stored[count] = cluster.state("slow", str(count))
        assert set(statuses) <= {200, 429}, f"{count} clients got {statuses}"
        assert cluster.state("slow", str(count)) == statuses[200], f"the state does not match {statuses}"
    runs = total(cluster, "berth_node_script_runs_total", command="work")
    assert runs == sum(cluster.state("slow", entity) for entity in ("trial", "2", "48")), "a result was not stored"
    assert stored[48] >= 0.8 * stored[2], f"by the number of clients, these were stored: {stored}"
    assert sorted(waits)[len(waits) * 9 // 10] < 0.2, f"neighbours have waited for slow commands: {sorted(waits)[-20:]}"
    words = [os.path.join(programs, "berth"), "status", "--url", "http://{}:{}".format(*cluster.gateway.admin)]
    assert "slow/48: " in subprocess.run(words, capture_output=True, text=True, check=True).stdout, "status does not name the entity"
    print(f"2 clients stored {stored[2]}, and 48 stored {stored[48]}; the slowest neighbour took {max(waits) * 1000:.0f} ms")


def test_crowd_of_slow_entities_shares_the_workers(start_deployed: Callable[..., Cluster]) -> None:
    cluster = start_deployed(nodes=1)
    body, node = {"steps": steps_for(cluster, 0.02)}, cluster.nodes[0]
    workers_max = len(os.sched_getaffinity(node.pid)) + 1
    entities = [str(number) for number in range(4 * workers_max)]

    def work(entity: str) -> list[float]:
        cluster.command("slow", entity, "work", body)
        return [node.worker_mib(pid, "VmHWM") for pid in node.workers()]

    with ThreadPoolExecutor(len(entities)) as threads:
        samples = list(threads.map(work, entities * 3))

    count, mib = max(map(len, samples)), max(map(sum, samples))
    assert 2 <= count <= workers_max and mib <= count * WORKER_MIB_MAX, f"{count} workers have taken {mib:.0f} MiB"
    assert {cluster.state("slow", entity) for entity in entities} == {3}
    assert total(cluster, "berth_node_script_runs_total", command="work") == 1 + len(samples), "a result was not stored"
    print(f"{len(entities)} slow entities shared {count} workers, which took {mib:.0f} MiB")


def test_patience_lets_slow_commands_run_once(start_deployed):
    hasty = {"BERTH_ATTEMPT_TIMEOUT": "200ms", "BERTH_LATENCY_TARGET": "100ms"}
    cluster = start_deployed(nodes=1, gateway=hasty, BERTH_SCRIPTS__TIME_MAX="5s")
    body = {"steps": steps_for(cluster, 0.8)}
    with ThreadPoolExecutor(2) as threads:
        statuses = list(threads.map(lambda _: post(cluster, "slow/a/work", body).status, range(4)))
    runs = total(cluster, "berth_node_script_runs_total", command="work") - 1
    assert (statuses, cluster.state("slow", "a"), runs) == ([200] * 4, 4, 4), f"{statuses} in {runs} runs"


def test_probes_answer_beside_large_bodies(start_deployed):
    cluster = start_deployed(nodes=1)
    with ThreadPoolExecutor(1) as threads:
        began, waits = time.monotonic(), []
        checking = threads.submit(post, cluster, "hostile/a/patterns", {"text": "some words " * 90_000})
        while not checking.done():
            asked = time.monotonic()
            ask(cluster.nodes[0].admin, "GET", "/livez")
            waits.append(time.monotonic() - asked)
            time.sleep(0.02)
        share = max(waits) / (time.monotonic() - began)
        assert share < 0.3, f"/livez has waited for {share:.0%} of the request's time"
    print(f"/livez waited for at most {share:.0%} of the request's time")


def test_pauses_fail_no_command(start_deployed):
    cluster = start_deployed(nodes=1)
    body, node = {"steps": steps_for(cluster, 0.02)}, cluster.nodes[0]
    with clients(1, lambda _: post(cluster, "slow/a/work", body).status) as statuses:
        for _ in range(4):
            time.sleep(0.5)
            pids = [node.pid, *node.workers()]
            for number in (signal.SIGSTOP, signal.SIGCONT):
                for pid in pids:
                    os.kill(pid, number)
                time.sleep(0.8 if number == signal.SIGSTOP else 0)
    assert set(statuses) == {200}, f"commands got {statuses}"
    print(f"{statuses[200]} commands succeeded")


def test_kills_of_workers_lose_nothing(start_deployed, programs, seed, full):
    def pay(number: int) -> int:
        return cluster.send("POST", f"/v1/entities/note/{number % 20}/forward", {"to": f"copy-{number % 7}"}).status

    def sums() -> tuple[int, int]:
        return tuple(sum(cluster.state("note", f"{prefix}{n}") or 0 for n in range(20)) for prefix in ("", "copy-"))

    cluster = start_deployed()
    idle = max(node.worker_mib(pid) for node in cluster.nodes for pid in node.workers())
    if idle > IDLE_WORKER_MIB_MAX and "debug" not in programs:
        missed_target(f"an idle worker takes {idle:.1f} MiB", pytest.fail)

    killed, chance, end = 0, random.Random(seed), time.monotonic() + (60 if full else 5)
    with clients(8, pay) as statuses:
        while time.monotonic() < end:
            time.sleep(chance.uniform(0, 0.1))
            with contextlib.suppress(IndexError, ProcessLookupError):
                os.kill(chance.choice(chance.choice(cluster.nodes).workers()), signal.SIGKILL)
                killed += 1
    assert killed and statuses[200], f"{killed} kills have met {statuses[200]} commands, which proves nothing"

    # A command fails if its second worker is killed too. Its messages are parked then, and are retried.
    assert set(statuses) <= {200, 500}, f"commands got {statuses}"
    until("each command and message has one effect", lambda: sums() == (statuses[200], statuses[200]), 180)
    with ThreadPoolExecutor(1) as threads:
        threads.submit(post, cluster, "hostile/a/sort")
        time.sleep(0.2)
        workers = [pid for node in cluster.nodes for pid in node.workers()]
        cluster.kill_all()
    until("no worker remains", lambda: not any(map(is_running, workers)), 5)
    print(f"{killed} kills, {dict(statuses)}; all {len(workers)} workers ended with their nodes; an idle one took {idle:.1f} MiB")


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def test_rollout_without_scripts_stays_unready(start_deployed):
    cluster = start_deployed()
    node = cluster.nodes[0]
    node.stop(signal.SIGINT)
    node.settings["BERTH_SCRIPTS__ENABLED"] = "false"
    node.start()
    until("the node says why it is not ready", lambda: b"cannot run the deployed kinds" in ask(node.admin, "GET", "/readyz").body)
    time.sleep(5)
    assert ask(node.admin, "GET", "/readyz").status == 503 and node not in owned(cluster), "the node is ready, or owns a shard"
    assert {post(cluster, f"note/{number}/touch").status for number in range(30)} == {200}, "a command has failed"
    node.settings |= SETTINGS
    cluster.restart(node)
    until("the node owns shards again", lambda: node in owned(cluster))
