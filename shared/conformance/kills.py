#!/usr/bin/env python3
"""Sends commands with every client while gateways and nodes are killed. Each command must take effect once.

    shared/conformance/kills.py [CLIENT...] [--programs FOLDER] [--commands 5000] [--kills 20]

Each client that has consumer groups also runs two workers, of which one is killed half-way. Together they must see every event.
It needs berth-node, berth-gateway and the example `conformance`, and what run.py needs.
"""

import argparse
import random
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from clients import LACKS, ROOT, Driver, command

sys.path.insert(0, str(ROOT / "loadtests"))
from harness import Cluster, Shape, add_programs_option, until

ENTITIES = 10
# A call outlasts the time in which one process after another is down.
PATIENT = {"deadlineMs": 240_000, "attemptMs": 5000}


class Trial:
    """The writers and workers of one client. A command adds its own number, so the events tell which ones took effect."""

    def __init__(self, client: str, words: list[str], urls: list[str], commands: int, log: Path) -> None:
        self.client, self.job, self.each = client, {"urls": urls, **PATIENT}, commands // ENTITIES
        self.writer = Driver(words, log)
        self.workers = [] if "group" in LACKS[client] else [Driver(words, log), Driver(words, log)]
        self.results: list[Any] = []
        self.seen: list[list[tuple[str, int]]] = [[] for _ in self.workers]
        self.failures: list[Any] = []
        for number in range(len(self.workers)):
            threading.Thread(target=self.work, args=(number,), daemon=True).start()

    def close(self) -> None:
        for driver in (self.writer, *self.workers):
            driver.kill()

    def write(self, entity: int, numbers: range) -> None:
        add = {"op": "execute", "kind": "counter", "id": f"{self.client}/{entity}", "command": "add"}
        lines = self.writer.run(self.job | {"calls": [add | {"body": {"by": number + 1}} for number in numbers]}, 300)
        for line in lines:
            self.results.append(line["result"])

    def work(self, number: int) -> None:
        # With the pause, a worker that is killed has a page in its hands.
        call: dict[str, Any] = {"op": "group", "name": self.client, "kind": "counter", "prefix": f"{self.client}/", "from": "start"}
        call |= {"take": 10**9, "workMs": 50}
        try:
            for line in self.workers[number].run(self.job | {"calls": [call]}, 3600):
                if "item" in line:
                    self.seen[number].append((line["item"]["id"], line["item"]["version"]))
                else:
                    self.failures.append(line["result"])
        except EOFError:
            pass

    def has_joined(self, cluster: Cluster) -> bool:
        return len((cluster.state("berth-consumer", self.client) or {}).get("members", ())) == len(self.workers)

    def missing(self) -> int:
        wanted = {(f"{self.client}/{entity}", version + 1) for entity in range(ENTITIES) for version in range(self.each)}
        return len(wanted.difference(*map(list, self.seen))) if self.workers else 0

    def faults(self, cluster: Cluster) -> Iterator[str]:
        if errors := Counter(result["error"] for result in self.results if "error" in result):
            yield f"commands have failed: {dict(errors)}"
        for entity in range(ENTITIES):
            added = [event["data"]["by"] for event in cluster.history("counter", f"{self.client}/{entity}")]
            if added != list(range(1, self.each + 1)):
                yield f"entity {entity} has {len(added)} events for {self.each} commands, or their order is wrong"
        if self.missing() or self.failures or not all(self.seen):
            yield f"the workers have seen {list(map(len, self.seen))} events, lack {self.missing()}, and ended with {self.failures}"


def disturb(cluster: Cluster, trials: list[Trial], kills: int, chance: random.Random) -> None:
    """Kills one process in each round of commands, as soon as the first tenth of them is answered."""
    each = trials[0].each
    # By the program of the victim, the kills while commands were unanswered.
    met: Counter[str] = Counter()

    def answered() -> int:
        return sum(len(trial.results) for trial in trials)

    with ThreadPoolExecutor(len(trials) * ENTITIES) as pool:
        for kill in range(kills):
            numbers = range(each * kill // kills, each * (kill + 1) // kills)
            due = answered() + len(numbers) * len(trials) * ENTITIES // 10
            writing = [pool.submit(trial.write, entity, numbers) for trial in trials for entity in range(ENTITIES)]
            while answered() < due and not any(future.done() for future in writing):
                time.sleep(0.002)
            victim = cluster.gateways[kill // 2 % 2] if kill % 2 == 0 else chance.choice(cluster.nodes)
            met[victim.program] += answered() < numbers.stop * len(trials) * ENTITIES
            victim.kill()
            if kill == kills // 2:
                for trial in (trial for trial in trials if trial.workers):
                    trial.workers[0].kill()
            print(f"killed {victim.name} after {answered()} commands", flush=True)
            cluster.start(240)
            for future in writing:
                future.result()

    assert all(met.values()), f"a sort of kill has met no command, which proves nothing; use more --commands: {dict(met)}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("clients", nargs="*", metavar="CLIENT", help=f"{', '.join(LACKS)}; by default all")
    parser.add_argument("--commands", type=int, default=5000, help="of each client")
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--seed", type=int, default=1)
    add_programs_option(parser)
    options = parser.parse_args()
    if options.kills < 1 or options.commands < options.kills * ENTITIES or options.commands % ENTITIES:
        parser.error(f"--commands must be a multiple of {ENTITIES}, and at least {ENTITIES} for each of one or more kills")
    shape = Shape(options.programs, gateways=2, shards=3, node_settings={"BERTH_FEED__KINDS": "*"})
    with tempfile.TemporaryDirectory() as folder, Cluster(shape) as cluster, ExitStack() as stack:
        urls, scratch, trials = ["http://{}:{}".format(*gateway.public) for gateway in cluster.gateways], Path(folder), []
        for client in options.clients or LACKS:
            trials.append(Trial(client, command(client, Path(options.programs), scratch), urls, options.commands, scratch / "log"))
            stack.callback(trials[-1].close)
        until("all workers have joined", lambda: all(trial.has_joined(cluster) for trial in trials))
        disturb(cluster, trials, options.kills, random.Random(options.seed))
        deadline = time.monotonic() + 120
        while any(trial.missing() for trial in trials) and time.monotonic() < deadline:
            time.sleep(0.5)
        found = [f"{trial.client}: {fault}" for trial in trials for fault in trial.faults(cluster)]
        for trial in trials:
            replays, seen = sum(result.get("replayed", False) for result in trial.results), list(map(len, trial.seen))
            print(f"{trial.client}: {len(trial.results)} commands, {replays} replayed; workers saw {seen}, and lack {trial.missing()}")
    sys.exit("\n".join(found) or None)


if __name__ == "__main__":
    main()
