"""Chargers that repeat, reorder and delay their readings, as over a bad network. They keep a record of the acknowledged ones."""

import itertools
import random
import time
from collections import Counter

from harness import Answer, Client, ask, until
from harness.client import REPEATED_STATUSES
from scenarios.fleet.audit import Reading

WINDOW = 256
ALERT_WATTS = 20_000
READINGS_PER_BURST = 6
AGE_MILLIS_MAX = 3 * 3600 * 1000


class Charger:
    """Only one thread may use it at a time."""

    def __init__(self, name: str, place: int, count: int, seed: int) -> None:
        self.name = name
        self.site = ""
        self.random = random.Random(f"{seed} {name}")
        # Its times leave the remainder `place`, so no two readings of the fleet have the same, and each period has one last value.
        self.place = place
        self.count = count
        self.numbers = itertools.count(1)
        self.measured: dict[int, dict[str, int]] = {}
        self.times: set[int] = set()
        # A reading that is held back until `release`, so that it arrives after a fault.
        self.held: list[int] = []
        self.acknowledged: dict[int, Reading] = {}
        self.seen: Counter[str] = Counter()

    def install(self, server: Client, site: str) -> None:
        server.command("device", self.name, "install", {"site": site, "customer": "Acme", "alertWatts": ALERT_WATTS})
        self.site = site

    def send_burst(self, gateway: Client) -> None:
        """Sends new readings in a random order, together with copies of new and of earlier ones."""
        numbers = [self.measure() for _ in range(READINGS_PER_BURST)]
        numbers += self.random.sample(numbers + list(self.acknowledged)[-4 * READINGS_PER_BURST :], 2)
        self.random.shuffle(numbers)
        for number in numbers:
            self.send(gateway, number)

    def hold(self, gateway: Client) -> None:
        """Leaves a gap in the numbers."""
        self.held.append(self.measure())
        self.send(gateway, self.measure())

    def release(self, gateway: Client) -> None:
        while self.held:
            self.send(gateway, self.held.pop())

    def has_room(self) -> bool:
        """False if a further burst would push a held reading out of the window."""
        return all(len(self.measured) + READINGS_PER_BURST < number + WINDOW for number in self.held)

    def measure(self) -> int:
        age = self.random.randrange(AGE_MILLIS_MAX) if self.random.random() < 0.2 else 0
        at = (time.time_ns() // 1_000_000 - age) // self.count * self.count + self.place - self.count
        while at in self.times:
            at -= self.count
        self.times.add(at)

        number = next(self.numbers)
        self.measured[number] = {"at": at, "wh": self.random.randrange(32), "watts": self.random.randrange(ALERT_WATTS + 2000)}
        return number

    def send(self, gateway: Client, number: int) -> None:
        """Repeats a reading until the cluster has it."""
        headers = {"authorization": f"Bearer {self.name}", "berth-sequence": f"{self.name};n={number};window={WINDOW}"}

        def attempt() -> Answer:
            answer = ask(gateway.address, "POST", f"/v1/entities/device/{self.name}/report", self.measured[number], headers)
            assert answer.status not in REPEATED_STATUSES or answer.status == 409 and answer.json()["code"] == "repeated", answer
            return answer

        answer = until(f"reading {number} of {self.name} is answered", attempt)
        assert answer.status == 200 or answer.status == 409 and "reason" not in answer.json(), answer

        if number in self.acknowledged:
            self.seen["duplicates"] += 1
        elif number < max(self.acknowledged, default=0):
            self.seen["overtaken readings"] += 1
        self.acknowledged.setdefault(number, Reading(self.name, self.site, **self.measured[number]))
