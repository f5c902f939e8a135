"""The shop's payment service, with faults. Only idempotency keys keep it from charging an order twice."""

import random
import threading
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from scenarios.calls.provider import Reply, Request

FAULTS = ("fail", "act, then fail", "drop", "act, then drop", "hang, then act", "act, then hang")
# Each order gets one of these as the chance that a request about it meets a fault.
FAULT_CHANCES = (0.1, 0.3, 0.5, 0.9)


@dataclass
class Account:
    """What the bank knows about an order."""

    fault_chance: float
    charges: list[int] = field(default_factory=list)  # in cents
    charge_keys: set[str] = field(default_factory=set)
    # A refund has returned the charge, if there was one. No charge is accepted afterwards.
    is_closed: bool = False


class Bank:
    def __init__(self, seed: int, hang_seconds_max: float, ignores_keys: bool) -> None:
        self.chance, self.hang_seconds_max, self.ignores_keys = random.Random(seed), hang_seconds_max, ignores_keys
        self.ledger: dict[str, Account] = defaultdict(lambda: Account(self.chance.choice(FAULT_CHANCES)))
        self.replies: dict[str, Reply] = {}
        self.counts: Counter[str] = Counter()
        self.hanging, self.lock = 0, threading.Lock()

    def respond(self, request: Request) -> Reply:
        if request.path.startswith("/mail/"):
            return 200, {}
        with self.lock:
            account = self.ledger[request.body["order"] if request.body else request.path.rpartition("/")[2]]
            fault = self.chance.choice(FAULTS) if self.chance.random() < account.fault_chance else "none"
            self.counts.update(["requests"] + ["faults"] * (fault != "none"))
            account.charge_keys.update([request.key] if request.path == "/payments/charges" else [])
        if fault.startswith("hang"):
            self.hang()
        with self.lock:
            reply = self.act(request, account) if fault == "none" or "act" in fault else None
            self.hanging -= fault.startswith("hang")
        if fault.endswith("hang"):
            time.sleep(self.hang_seconds_max)
        return None if fault.endswith("drop") else (self.chance.choice((500, 502, 503)), {}) if fault.endswith("fail") else reply

    def hang(self) -> None:
        """Delays a request, at times until its order has expired."""
        with self.lock:
            self.hanging += 1
        time.sleep(self.chance.uniform(0, self.hang_seconds_max))

    def act(self, request: Request, account: Account) -> Reply:
        if request.path == "/payments/refunds":
            account.is_closed = True
            return 200, {"status": "refunded" if account.charges else "voided"}
        if request.path != "/payments/charges":
            return (200, {"status": "refunded" if account.is_closed else "charged"}) if account.charges else (404, {})
        if request.key in self.replies and not self.ignores_keys:
            self.counts["repeated charges"] += 1
        elif account.is_closed or request.body["card"] == "declined":
            self.counts["charges after the refund"] += account.is_closed
            self.replies[request.key] = 402, {}
        else:
            account.charges.append(request.body["cents"])
            self.replies[request.key] = 200, {"status": "charged"}
        return self.replies[request.key]
