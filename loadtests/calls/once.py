#!/usr/bin/env python3
"""Checks that calls which are at most once arrive at most once, whatever fails.

The provider ignores idempotency keys. It refuses with 429, fails, hangs and drops connections at random, and is down once. Meanwhile
nodes are killed and restarted in turn, and 6 shards split into 12.

Passes if the provider's ledger has no call twice, none that has ended as unsent, and each that has ended with a response. All three
results must occur.
"""

import argparse
import random
import sys
import threading
import time
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from calls import caller
from calls.provider import Provider, Reply, Request
from harness import Client, Cluster, Shape, add_programs_option, until
from harness.speed import missed_target

CALLS_PER_ENTITY = 10
TIMEOUT_SECONDS = 2
# One call in ten has the short deadline, which passes during the outage.
SHORT_SECONDS, LONG_SECONDS = 3, 600
TWICE = "arrived more than once"


class Mailer:
    """Delivers each request that it does not refuse for its rate."""

    def __init__(self, seed: int) -> None:
        self.ledger: Counter[str] = Counter()
        self.chance, self.lock = random.Random(seed), threading.Lock()

    def respond(self, request: Request) -> Reply:
        with self.lock:
            draw, seconds = self.chance.random(), self.chance.uniform(0, 0.3)
            if draw < 0.005:
                return 429, {}
            self.ledger[request.body["name"]] += 1
        time.sleep(TIMEOUT_SECONDS + 1 if draw < 0.015 else seconds)
        return None if draw < 0.025 else (503, {}) if draw < 0.035 else (202, {})


def send(cluster: Client, options: argparse.Namespace, sent: list[str]) -> None:
    for entity in range(options.calls // CALLS_PER_ENTITY):
        began, calls = time.monotonic(), {}
        for place in range(CALLS_PER_ENTITY):
            name, seconds = f"{entity}.{place}", LONG_SECONDS if place else SHORT_SECONDS
            calls[name] = {"body": {"name": name}, "within": seconds * 1000, "atMostOnce": not options.prove}
        cluster.command("caller", str(entity), "send", {"calls": calls})
        sent.extend(calls)
        time.sleep(max(0, began + CALLS_PER_ENTITY / options.rate - time.monotonic()))


def make_faults(cluster: Cluster, provider: Provider, chance: random.Random, sender: Future[None]) -> Counter[str]:
    """Makes each kind of fault once, and then kills and hand-offs until all calls are made."""

    def kill() -> None:
        chance.choice(cluster.nodes).kill()
        time.sleep(chance.uniform(1, 3))
        cluster.start()

    def hand_off() -> None:
        cluster.restart(chance.choice(cluster.nodes))

    def split() -> None:
        status, answer = Client(cluster.gateway.admin).call("POST", "/v1/cluster/split", {"to": 12, "confirm": True})
        assert status == 200, f"the split was refused: {answer}"
        until("there are 12 shards", lambda: cluster.view("/v1/cluster")["splits"]["shards"] == 12)

    def outage() -> None:
        provider.stop()
        time.sleep(2 * SHORT_SECONDS)
        provider.start()

    steps = [outage, kill, hand_off, split]
    made: Counter[str] = Counter()
    while steps or not sender.done():
        time.sleep(chance.uniform(1, 3))
        fault = steps.pop(0) if steps else chance.choice([kill, hand_off])
        fault()
        made[fault.__name__] += 1
    sender.result()
    return made


def results(cluster: Cluster, sent: list[str]) -> dict[str, str]:
    """Waits until each call has one result, and returns the kinds of these."""

    def ended() -> list[Any]:
        found = [result for entity in cluster.entities("caller") for result in entity["state"]]
        assert len(found) >= len(sent), f"{len(found)} of {len(sent)} calls have ended"
        return found

    found = until("all calls have ended", ended, LONG_SECONDS + 60)
    assert sorted(result["name"] for result in found) == sorted(sent), "a call has several results"
    return {result["name"]: "unsent" if result["result"] == "unsent" else next(iter(result["result"])) for result in found}


def run(options: argparse.Namespace) -> list[str]:
    mailer = Mailer(options.seed)
    provider = Provider(mailer.respond)
    settings = caller.SETTINGS | provider.as_endpoints("api", timeout=f"{TIMEOUT_SECONDS}s")
    sent: list[str] = []
    with provider, Cluster(Shape(options.programs, node_settings=settings)) as cluster, ThreadPoolExecutor(1) as pool:
        caller.deploy(cluster)
        faults = make_faults(cluster, provider, random.Random(options.seed), pool.submit(send, cluster, options, sent))
        ended = results(cluster, sent)
    counts, ledger = Counter(ended.values()), mailer.ledger
    lost = sum(result == "unknown" and not ledger[name] for name, result in ended.items())
    print(f"faults: {dict(faults)}\n{len(ended)} calls: {dict(counts)}; {lost} of the unknown ones never arrived")
    wrong = [f"{name} {TWICE}" for name, count in ledger.items() if count > 1]
    wrong += [f"{name} has ended as unsent, but arrived" for name, result in ended.items() if result == "unsent" and ledger[name]]
    wrong += [f"{name} has a response, but never arrived" for name, result in ended.items() if result == "response" and not ledger[name]]

    # Whether a fault meets a call depends on the machine's speed.
    for result in sorted({"unsent", "unknown"} - counts.keys()):
        missed_target(f"no call has ended as {result}; make more", wrong.append)
    return wrong if counts["response"] else [*wrong, "no call has a response"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--calls", type=int, default=2000, help="a multiple of 10 (default: %(default)s)")
    parser.add_argument("--rate", type=float, default=25, help="calls per second, at most (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="for the faults; their timing differs in each run")
    parser.add_argument("--prove", action="store_true", help="the calls are ordinary ones, and the check must find repeated ones")
    options = parser.parse_args()
    if options.calls < 10 or options.calls % 10 or options.rate <= 0:
        parser.error("--calls must be a positive multiple of 10, and --rate above 0")
    print(f"seed {options.seed}", flush=True)
    wrong = run(options)
    twice = sum(text.endswith(TWICE) for text in wrong)
    print(f"{twice} calls {TWICE}")
    if options.prove and not twice:
        sys.exit("the check has not noticed that calls are repeated")
    if wrong and not options.prove:
        sys.exit("\n".join([f"{len(wrong)} violations:", *wrong[:20]]))


if __name__ == "__main__":
    main()
