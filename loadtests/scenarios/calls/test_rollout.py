"""Checks that a rolling update repeats no slow call, with the chart's default settings and grace period.

Three nodes run the example chat. The model takes seconds for an answer, and each answer is followed by a new question, so
calls are pending throughout. With volumes, each node is restarted on its disk, as in a StatefulSet. Without, a new node joins and an old
one drains; as in a Deployment, the next new one does not wait for that.

Passes if every node exits within the grace period, the model gets each question once, and each chat gets its own answer once.
"""

import contextlib
import itertools
import json
import re
import threading
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

from harness import ROOT, Client, Cluster, Node, ask, until
from scenarios.calls.provider import Provider, Reply, Request, echo

CHART = ROOT / "deploy/chart"
# The chart as it is rendered with and without volumes; the mesh changes none of the settings below.
# `deploy/check` keeps these files current.
RENDERED = {"volumes": CHART / "tests/golden/volumes-1.37.yaml", "no-volumes": CHART / "tests/golden/istio-1.37.yaml"}
SETTING = re.compile(r'name: (BERTH_CLUSTER__(?:REPLACE_AFTER|LEAVE_ON_SIGTERM|SUCCESSOR_WAIT|DRAIN_DEADLINE))\n +value: "(\w+)"')


class Questions:
    """The slow model, and the clients that keep it busy. Each question is the id of a new chat."""

    def __init__(self, seconds: float) -> None:
        self.seconds, self.running, self.is_over = seconds, 0, False
        self.received: Counter[str] = Counter()
        self.asked: dict[str, Future[Any]] = {}
        self.numbers, self.lock, self.pool = itertools.count(), threading.Lock(), ThreadPoolExecutor(8)

    def start(self, client: Client, count: int) -> None:
        self.client = client
        for _ in range(count):
            self.ask()

    def ask(self) -> None:
        with self.lock:
            if not self.is_over:
                chat = f"chat-{next(self.numbers)}"
                self.asked[chat] = self.pool.submit(self.client.command, "chat", chat, "ask", {"text": chat})

    def respond(self, request: Request) -> Reply:
        with self.lock:
            self.received[request.body["messages"][-1]["content"]] += 1
            self.running += 1
        time.sleep(self.seconds)
        with self.lock:
            self.running -= 1
        self.ask()
        return echo(request)

    def close(self) -> None:
        with self.lock:
            self.is_over = True
        self.pool.shutdown()


class Rollout:
    """Does to the nodes what Kubernetes does to pods."""

    def __init__(self, cluster: Cluster, questions: Questions, grace: float) -> None:
        self.cluster, self.questions, self.grace = cluster, questions, grace
        self.terminating: dict[Node, float] = {}
        self.killed: list[str] = []

    def restart(self, ready_seconds: float) -> None:
        for node in self.cluster.nodes:
            self.terminate(node)
            until(f"{node.name} has ended", self.reap, 2 * self.grace + 1)
            self.start(node)
            time.sleep(ready_seconds)

    def replace(self) -> None:
        for node in list(self.cluster.nodes):
            self.start(self.cluster.add_node())
            self.terminate(node)
        until("the old nodes have ended", self.reap, 2 * self.grace + 1)

    def start(self, node: Node) -> None:
        def is_ready() -> bool:
            self.reap()
            return ask(node.admin, "GET", "/readyz").status == 200

        node.start()
        until(f"{node.name} is ready", is_ready, 600)

    def terminate(self, node: Node) -> None:
        def count_running() -> int:
            self.reap()
            return self.questions.running

        running = until("a call runs", count_running)
        print(f"  SIGTERM to {node.name}, while {running} calls run", flush=True)
        node.leave()
        self.terminating[node] = time.monotonic()

    def reap(self) -> bool:
        """Kills the nodes whose grace period is over. Returns true if all have ended."""
        for node, since in list(self.terminating.items()):
            took, status = time.monotonic() - since, node.ended_by_itself()
            if status is not None or took > self.grace:
                print(f"  {node.name} {'is killed' if status is None else f'has exited with {status}'} after {took:.0f} s", flush=True)
                self.killed += [node.name] * (status != 0)
                node.kill()
                del self.terminating[node]
        return not self.terminating


def has_no_calls(cluster: Cluster) -> bool:
    calls = cluster.view("/v1/calls")
    assert calls["isComplete"] and not calls["endpoints"][0]["pending"], calls
    return True


def check_rollout(start_cluster, mode, calls, seconds, grace=None):
    defaults = json.loads((CHART / "files/defaults.json").read_text())["nodes"]
    settings, grace = dict(SETTING.findall(RENDERED[mode].read_text())), grace or defaults["terminationGracePeriodSeconds"]
    # Limits are shared by shard, so an uneven shard needs room.
    limits: dict[str, str | int] = {"concurrency": 4 * calls}
    print(f"{mode}: a grace period of {grace} s, {settings}, endpoint {limits}", flush=True)

    questions = Questions(seconds)
    provider = Provider(questions.respond)
    settings |= {"CHAT_ROLE": "node", **provider.as_endpoints("model", **limits)}
    cluster = start_cluster(node_program="examples/chat", node_settings=settings)

    with provider, contextlib.closing(questions):
        questions.start(cluster, calls)
        until(f"{calls} calls run", lambda: questions.running >= calls)
        rollout, began = Rollout(cluster, questions, grace), time.monotonic()
        rollout.restart(defaults["persistence"]["minReadySeconds"]) if mode == "volumes" else rollout.replace()
        took = time.monotonic() - began

        questions.close()
        for command in questions.asked.values():
            command.result()
        # Shards may still return to their planned owners, and wait for their calls to do so.
        until("all calls have ended", lambda: has_no_calls(cluster) and cluster.is_settled(), 120 + 3 * seconds)

        chats = {chat["id"]: (chat["version"], chat["state"]["messages"][1:]) for chat in cluster.entities("chat")}
        wrong = [chat for chat in questions.asked if chats.get(chat) != (2, [{"role": "assistant", "content": chat}])]
        repeated = [chat for chat, count in questions.received.items() if count > 1]
        print(f"  updated in {took:.0f} s: {len(questions.asked)} calls, {len(repeated)} repeated, {len(wrong)} without their answer")
        assert not (repeated or wrong or rollout.killed), f"repeated: {repeated[:5]}, wrong: {wrong[:5]}, no clean exit: {rollout.killed}"


@pytest.mark.parametrize("mode", RENDERED)
def test_rolling_updates_repeat_no_call(start_cluster, mode, full):
    calls, seconds = (200, 5) if full else (10, 2)
    check_rollout(start_cluster, mode, calls, seconds)


@pytest.mark.proof
def test_short_grace_periods_are_noticed(start_cluster):
    with pytest.raises(AssertionError, match="no clean exit"):
        check_rollout(start_cluster, "no-volumes", calls=10, seconds=5, grace=1)
