"""Checks that the example shop and its payment service agree on every order, whatever fails.

The service fails, hangs and drops connections at random, before or after it has acted, and is once down for longer than an order
waits. Meanwhile nodes are killed, and 6 shards split into 12 and 24.

Passes if each order was charged at most once and under one key, and has ended as paid, unpaid or refunded as the ledger says. The stock
must lack only what was paid for, and no call may be left. All three ends must occur, and each sort of fault must meet an open order.
Further rounds make up for those that are missing.
"""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness import WAIT_SECONDS_MAX, Client, Cluster, until
from harness.faults import FaultMissed, repeat_until_met
from scenarios.calls.bank import Account, Bank
from scenarios.calls.faults import Faults
from scenarios.calls.provider import Provider

# Each customer orders each product once, and again with later ones as long as it is not paid for.
PRODUCTS = [f"product-{number}" for number in range(10)]
STOCK = 1_000_000
PAYMENT_SECONDS = 8
CUSTOMERS_AT_ONCE = 16
DECLINED_CHANCE = 0.05
FINAL = ("paid", "unpaid", "refunded", "rejected")
END_SECONDS_MAX = 600
TWICE = "charged more than once"
ORDERS_PER_SECOND = 20
FAULTS = ["kill", "split", "outage"]
# The faults between the kills, each with the share of a round's orders that are placed before it.
STEPS = [(0.1, "split"), (0.3, "outage"), (0.5, "split")]
# These ends depend on chance and timing. An outage makes both likely.
OUTCOMES = ["unpaid", "refunded"]


def buy(shop: Client, customer: str, seed: int, placed: list[str]) -> None:
    """Registers a customer, and places an order for each product."""
    chance = random.Random(f"{seed} {customer}")
    code = shop.command("customer", customer, "register", {"email": f"{customer}@example.com"})["state"]["code"]
    shop.command("customer", customer, "verify", {"code": code})
    wait_for(shop, f"customer/{customer}", "status:eq:active")
    for product in PRODUCTS:
        began, order = time.monotonic(), f"{customer}-{product}"
        shop.command("cart", customer, "set", {"product": product, "quantity": 1})
        card = "declined" if chance.random() < DECLINED_CHANCE else "good"
        shop.command("order", order, "checkout", {"customer": f"user:{customer}", "card": card})
        wait_for(shop, f"order/{order}", "status:ne:placed")
        placed.append(order)
        time.sleep(max(0, began + chance.uniform(0, 2 * CUSTOMERS_AT_ONCE / ORDERS_PER_SECOND) - time.monotonic()))


def wait_for(shop: Client, entity: str, condition: str) -> None:
    def holds() -> bool:
        status, answer = shop.call("GET", f"/v1/entities/{entity}?until={condition}")
        assert status == 200, answer
        return True

    until(f"{entity} has {condition}", holds)


def make_faults(faults: Faults, steps: list[tuple[float, str]], progress: Callable[[], float]) -> Counter[str]:
    """Kills one node after another until all orders are placed and all steps are made. Counts the faults that met an open order."""
    met: Counter[str] = Counter()
    actions = {
        "kill": lambda: faults.kill(faults.chance.uniform(0, 3)),
        "split": faults.begin_split,
        "outage": lambda: faults.outage(1.5 * PAYMENT_SECONDS),
    }

    def has_calls() -> bool:
        calls = until("the calls are listed", lambda: faults.cluster.view("/v1/calls"))
        return any(endpoint["pending"] for endpoint in calls["endpoints"])

    def make(fault: str) -> None:
        has_open_orders = 0 < progress() < 1 or has_calls()
        if actions[fault]() and has_open_orders:
            met[fault] += 1

    while progress() < 1 or steps:
        if steps and progress() >= steps[0][0]:
            make(steps.pop(0)[1])
        time.sleep(faults.chance.uniform(0, 3))
        make("kill")

    faults.await_splits()
    print(f"faults that met an open order: {dict(met)}", flush=True)
    return met


def final_orders(cluster: Cluster, bank: Bank) -> dict[str, Any]:
    """Waits until no call is left, in the cluster or in the bank, and returns the orders' states."""

    def ended() -> dict[str, Any]:
        calls = cluster.view("/v1/calls")
        assert calls["isComplete"] and not any(endpoint["pending"] for endpoint in calls["endpoints"]) and not bank.hanging, calls
        orders = {order["id"]: order["state"] for order in cluster.entities("order")}
        assert not (left := {name: order for name, order in orders.items() if order["status"] not in FINAL}), left
        return orders

    return until("all orders have ended", ended, END_SECONDS_MAX)


def disagreements(order: Any, account: Account | None) -> Iterator[str]:
    account = account or Account(0)
    if len(account.charges) > 1:
        yield TWICE
    if len(account.charge_keys) > 1:
        yield "sent under several keys"
    if any(cents != order["cents"] for cents in account.charges):
        yield "charged with another amount"
    expected = "unpaid" if not account.charges else "refunded" if account.is_closed else "paid"
    if order["status"] != expected:
        yield f"{order['status']}, but {expected} by the ledger"


def check(cluster: Cluster, bank: Bank, placed: list[str]) -> Counter[str]:
    """Returns how many orders have each status."""
    orders = final_orders(cluster, bank)
    outcomes = Counter(order["status"] for order in orders.values())
    unsent = len(orders.keys() - bank.ledger.keys())
    print(f"{len(orders)} orders: {', '.join(f'{count} {name}' for name, count in outcomes.most_common())}; {unsent} were never sent")
    print(f"the service: {', '.join(f'{count} {name}' for name, count in bank.counts.most_common())}")

    wrong = [f"{name}: {text}" for name, order in orders.items() for text in disagreements(order, bank.ledger.get(name))]
    wrong += [f"{name}: lost, or never placed" for name in (orders.keys() ^ set(placed)) | (bank.ledger.keys() - orders.keys())]
    twice = sum(text.endswith(TWICE) for text in wrong)
    assert not twice, f"{twice} orders were {TWICE}; the first violations are {wrong[:20]}"
    assert not wrong, "\n".join([f"{len(wrong)} violations:", *wrong[:20]])
    assert outcomes["paid"], "no order is paid"

    # A result that is applied twice would return an order's stock twice.
    sold = Counter(product for order in orders.values() if order["status"] == "paid" for product in order["items"])
    for product in PRODUCTS:
        wait_for(cluster, f"product/{product}", f"stock:eq:{STOCK - sold[product]}")
    return outcomes


class Orders:
    def __init__(self, faults: Faults, bank: Bank, seed: int, per_round: int) -> None:
        self.cluster, self.faults, self.bank, self.seed, self.per_round = faults.cluster, faults, bank, seed, per_round
        self.placed: list[str] = []

    def run_round(self, unmet: list[str]) -> list[str]:
        before, pool = len(self.placed), ThreadPoolExecutor(CUSTOMERS_AT_ONCE)
        customers = range(before // len(PRODUCTS), (before + self.per_round) // len(PRODUCTS))
        buyers = [pool.submit(buy, self.cluster, f"customer-{number}", self.seed, self.placed) for number in customers]

        def progress() -> float:
            for buyer in buyers:
                if buyer.done():
                    buyer.result()
            return (len(self.placed) - before) / self.per_round

        wanted = {"outage" if name in OUTCOMES else name for name in unmet}
        try:
            met = make_faults(self.faults, [(share, fault) for share, fault in STEPS if fault in wanted], progress)
        finally:
            pool.shutdown(wait=False, cancel_futures=True)
        return [*met, *check(self.cluster, self.bank, self.placed)]


def check_orders(start_cluster, seed, full=False, ignores_keys=False, has_faults=True, seconds=WAIT_SECONDS_MAX):
    bank = Bank(seed, hang_seconds_max=3 * PAYMENT_SECONDS, ignores_keys=ignores_keys)
    with Provider(bank.respond) as provider:
        settings = {"SHOP_ROLE": "node", "BERTH_APP__PAYMENT_SECONDS": str(PAYMENT_SECONDS), "BERTH_APP__RETRY_SECONDS": "1"}
        settings |= provider.as_endpoints("payments", "mail", timeout="2s", concurrency=1000)
        cluster = start_cluster(node_program="examples/shop", node_settings=settings)
        for number, product in enumerate(PRODUCTS):
            cluster.command("product", product, "describe", {"name": product, "cents": 100 + number, "tags": []})
            cluster.command("product", product, "restock", {"quantity": STOCK})

        orders = Orders(Faults(cluster, provider, seed, are_off=not has_faults), bank, seed, per_round=500 if full else 100)
        repeat_until_met(FAULTS + OUTCOMES, orders.run_round, seconds)


def test_shop_and_bank_always_agree(start_cluster, seed, full):
    check_orders(start_cluster, seed, full)


@pytest.mark.proof
def test_double_charges_are_noticed(start_cluster, seed):
    with pytest.raises(AssertionError, match=TWICE):
        check_orders(start_cluster, seed, ignores_keys=True)


@pytest.mark.proof
def test_orders_without_faults_fail(start_cluster, seed, monkeypatch):
    monkeypatch.setattr("scenarios.calls.bank.FAULT_CHANCES", [0])

    with pytest.raises(FaultMissed) as missed:
        check_orders(start_cluster, seed, has_faults=False, seconds=1)
    print(missed.value)
    assert set(missed.value.unmet) >= {*FAULTS, "refunded"}
