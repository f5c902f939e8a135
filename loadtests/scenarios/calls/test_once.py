"""Checks that calls which are at most once arrive at most once, whatever fails.

The provider ignores idempotency keys. It refuses with 429, fails, hangs and drops connections at random, and is down once. Meanwhile
nodes are killed and restarted in turn, and 6 shards split into 12.

Passes if the provider's ledger has no call twice, none that has ended as unsent, and each that has ended with a response. All three
results must occur, and each fault must begin as a call arrives. Further rounds make up for those that are missing.
"""

import random
import threading
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

from harness import WAIT_SECONDS_MAX, Cluster, until
from harness.faults import FaultMissed, repeat_until_met
from scenarios.calls import caller
from scenarios.calls.faults import Faults
from scenarios.calls.provider import Provider, Reply, Request

CALLS_PER_ENTITY = 10
TIMEOUT_SECONDS = 2
# One call in ten has the short deadline, which passes during the outage.
SHORT_SECONDS, LONG_SECONDS = 3, 600
TWICE = "arrived more than once"
FAULTS = ["outage", "kill", "hand-off", "split"]
# Only a fault leads to these results. An outage causes both, because it also cuts the requests that are under way.
RESULTS = ["unsent", "unknown"]
ARRIVAL_SECONDS_MAX = 30


class Mailer:
    """Delivers each request that it does not refuse for its rate."""

    def __init__(self, seed: int, has_faults: bool) -> None:
        self.ledger: Counter[str] = Counter()
        self.chance, self.lock = random.Random(seed), threading.Lock()
        self.has_faults, self.has_request = has_faults, threading.Event()

    def respond(self, request: Request) -> Reply:
        with self.lock:
            draw = self.chance.random() if self.has_faults else 1
            seconds = self.chance.uniform(0, 0.3)
            if draw < 0.005:
                return 429, {}
            self.ledger[request.body["name"]] += 1

        self.has_request.set()
        time.sleep(TIMEOUT_SECONDS + 1 if draw < 0.015 else seconds)
        return None if draw < 0.025 else (503, {}) if draw < 0.035 else (202, {})

    def await_request(self) -> bool:
        self.has_request.clear()
        return self.has_request.wait(ARRIVAL_SECONDS_MAX)


def results(cluster: Cluster, sent: list[str]) -> dict[str, str]:
    """Waits until each call has one result, and returns the kinds of these."""

    def ended() -> list[Any]:
        found = [result for entity in cluster.entities("caller") for result in entity["state"]]
        assert len(found) >= len(sent), f"{len(found)} of {len(sent)} calls have ended"
        return found

    found = until("all calls have ended", ended, LONG_SECONDS + 60)
    assert sorted(result["name"] for result in found) == sorted(sent), "a call has several results"
    return {result["name"]: "unsent" if result["result"] == "unsent" else next(iter(result["result"])) for result in found}


class Calls:
    def __init__(self, faults: Faults, mailer: Mailer, full: bool, at_most_once: bool) -> None:
        self.cluster, self.faults, self.mailer, self.at_most_once = faults.cluster, faults, mailer, at_most_once
        self.count_min, self.rate = (2000, 25) if full else (300, 20)
        self.sent: list[str] = []

    def send_until(self, is_over: threading.Event) -> None:
        while not is_over.is_set():
            began, entity, calls = time.monotonic(), len(self.sent) // CALLS_PER_ENTITY, {}
            for place in range(CALLS_PER_ENTITY):
                name, seconds = f"{entity}.{place}", LONG_SECONDS if place else SHORT_SECONDS
                calls[name] = {"body": {"name": name}, "within": seconds * 1000, "atMostOnce": self.at_most_once}

            self.cluster.command("caller", str(entity), "send", {"calls": calls})
            self.sent.extend(calls)
            is_over.wait(began + CALLS_PER_ENTITY / self.rate - time.monotonic())

    def make_faults(self, steps: list[str], sender: Future[None]) -> Counter[str]:
        """Makes each of these faults once, and then kills and hand-offs until there are enough calls. Counts those that met a call."""
        faults, chance, met = self.faults, self.faults.chance, Counter[str]()
        actions = {
            "outage": lambda: faults.outage(2 * SHORT_SECONDS),
            "kill": lambda: faults.kill(chance.uniform(1, 3)),
            "hand-off": faults.hand_off,
            "split": faults.begin_split,
        }

        while (steps or len(self.sent) < self.count_min) and not sender.done():
            time.sleep(chance.uniform(0.5, 1.5))
            fault = steps.pop(0) if steps else chance.choice(["kill", "hand-off"])
            if self.mailer.await_request() and actions[fault]():
                met[fault] += 1
            faults.await_splits()
        return met

    def run_round(self, unmet: list[str]) -> list[str]:
        wanted = {"outage" if name in RESULTS else name for name in unmet}
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            sender = pool.submit(self.send_until, is_over)
            try:
                met = self.make_faults([fault for fault in FAULTS if fault in wanted], sender)
            finally:
                is_over.set()
        sender.result()

        print(f"faults that met a call: {dict(met)}")
        return [*met, *check_ledger(self.mailer.ledger, results(self.cluster, self.sent))]


def check_ledger(ledger: Counter[str], ended: dict[str, str]) -> Counter[str]:
    """Returns how often each kind of result has occurred."""
    counts = Counter(ended.values())
    lost = sum(result == "unknown" and not ledger[name] for name, result in ended.items())
    print(f"{len(ended)} calls: {dict(counts)}; {lost} of the unknown ones never arrived")

    wrong = [f"{name} {TWICE}" for name, count in ledger.items() if count > 1]
    wrong += [f"{name} has ended as unsent, but arrived" for name, result in ended.items() if result == "unsent" and ledger[name]]
    wrong += [f"{name} has a response, but never arrived" for name, result in ended.items() if result == "response" and not ledger[name]]
    assert not wrong, "\n".join([f"{len(wrong)} violations:", *wrong[:20]])
    assert counts["response"], "no call has a response"
    return counts


def check_calls(start_cluster, seed, full=False, at_most_once=True, has_faults=True, seconds=WAIT_SECONDS_MAX):
    mailer = Mailer(seed, has_faults)
    with Provider(mailer.respond) as provider:
        cluster = start_cluster(node_settings=caller.SETTINGS | provider.as_endpoints("api", timeout=f"{TIMEOUT_SECONDS}s"))
        caller.deploy(cluster)

        calls = Calls(Faults(cluster, provider, seed, are_off=not has_faults), mailer, full, at_most_once)
        repeat_until_met(FAULTS + RESULTS, calls.run_round, seconds)


def test_calls_arrive_at_most_once(start_cluster, seed, full):
    check_calls(start_cluster, seed, full)


@pytest.mark.proof
def test_repeated_ordinary_calls_are_noticed(start_cluster, seed):
    with pytest.raises(AssertionError, match=TWICE):
        check_calls(start_cluster, seed, at_most_once=False)


@pytest.mark.proof
def test_calls_without_faults_fail(start_cluster, seed):
    with pytest.raises(FaultMissed) as missed:
        check_calls(start_cluster, seed, has_faults=False, seconds=1)
    print(missed.value)
    assert set(missed.value.unmet) >= set(FAULTS)
