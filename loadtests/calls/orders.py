#!/usr/bin/env python3
"""Checks that the example shop and its payment service agree on every order, whatever fails.

The service fails, hangs and drops connections at random, before or after it has acted, and is once down for longer than an order
waits. Meanwhile nodes are killed, and 6 shards split into 12 and 24.

Passes if each order was charged at most once and under one key, and has ended as paid, unpaid or refunded as the ledger says. All three
must occur, the stock must lack only what was paid for, and no call may be left.
"""

import argparse
import random
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from calls.bank import Account, Bank
from calls.provider import Provider
from harness import Client, Cluster, Shape, add_programs_option, until
from harness.speed import missed_target

# Each customer orders each product once, and again with later ones as long as it is not paid for.
PRODUCTS = [f"product-{number}" for number in range(10)]
STOCK = 1_000_000
PAYMENT_SECONDS = 8
CUSTOMERS_AT_ONCE = 16
DECLINED_CHANCE = 0.05
FINAL = ("paid", "unpaid", "refunded", "rejected")
END_SECONDS_MAX = 600
TWICE = "charged more than once"


def buy(shop: Client, customer: str, seed: int, pause: float, placed: list[str]) -> None:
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
        time.sleep(max(0, began + chance.uniform(0, 2 * pause) - time.monotonic()))


def wait_for(shop: Client, entity: str, condition: str) -> None:
    def holds() -> bool:
        status, answer = shop.call("GET", f"/v1/entities/{entity}?until={condition}")
        assert status == 200, answer
        return True

    until(f"{entity} has {condition}", holds)


def make_faults(cluster: Cluster, provider: Provider, chance: random.Random, progress: Callable[[], float]) -> int:
    """Kills one node after another until all orders are placed and the shards have split. Returns the number of kills."""

    def split(count: int) -> None:
        status, answer = Client(cluster.gateway.admin).call("POST", "/v1/cluster/split", {"to": count, "confirm": True})
        assert status == 200, f"the split to {count} shards was refused: {answer}"

    def outage() -> None:
        provider.stop()
        time.sleep(1.5 * PAYMENT_SECONDS)
        provider.start()

    steps: list[tuple[float, Callable[[], None]]] = [(0.1, lambda: split(12)), (0.3, outage), (0.5, lambda: split(24))]
    kills = 0
    while progress() < 1 or steps:
        if steps and progress() >= steps[0][0]:
            steps.pop(0)[1]()
        time.sleep(chance.uniform(0, 3))
        victim = chance.choice(cluster.nodes)
        victim.kill()
        kills += 1
        time.sleep(chance.uniform(0, 3))
        cluster.start()
        print(f"{progress():4.0%} placed, {victim.name} was killed, {cluster.view('/v1/cluster')['splits']['shards']} shards", flush=True)
    until("there are 24 shards", lambda: cluster.view("/v1/cluster")["splits"]["shards"] == 24)
    return kills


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


def check(cluster: Cluster, bank: Bank, placed: list[str]) -> list[str]:
    orders = final_orders(cluster, bank)
    outcomes = Counter(order["status"] for order in orders.values())
    unsent = len(orders.keys() - bank.ledger.keys())
    print(f"{len(orders)} orders: {', '.join(f'{count} {name}' for name, count in outcomes.most_common())}; {unsent} were never sent")
    print(f"the service: {', '.join(f'{count} {name}' for name, count in bank.counts.most_common())}")
    wrong = [f"{name}: {text}" for name, order in orders.items() for text in disagreements(order, bank.ledger.get(name))]
    wrong += [f"{name}: lost, or never placed" for name in (orders.keys() ^ set(placed)) | (bank.ledger.keys() - orders.keys())]
    wrong += [] if outcomes["paid"] else ["no order is paid"]
    # Whether a fault meets an order depends on the machine's speed.
    for outcome in sorted({"unpaid", "refunded"} - outcomes.keys()):
        missed_target(f"no order is {outcome}; place more", wrong.append)
    # A result that is applied twice would return an order's stock twice.
    sold = Counter(product for order in orders.values() if order["status"] == "paid" for product in order["items"])
    for product in PRODUCTS:
        wait_for(cluster, f"product/{product}", f"stock:eq:{STOCK - sold[product]}")
    return wrong


def run(options: argparse.Namespace) -> list[str]:
    bank = Bank(options.seed, hang_seconds_max=3 * PAYMENT_SECONDS, ignores_keys=options.prove)
    provider = Provider(bank.respond)
    settings = {"SHOP_ROLE": "node", "BERTH_APP__PAYMENT_SECONDS": str(PAYMENT_SECONDS), "BERTH_APP__RETRY_SECONDS": "1"}
    settings |= provider.as_endpoints("payments", "mail", timeout="2s", concurrency=1000)
    placed: list[str] = []
    with provider, Cluster(Shape(options.programs, node_program="examples/shop", node_settings=settings)) as cluster:
        for number, product in enumerate(PRODUCTS):
            cluster.command("product", product, "describe", {"name": product, "cents": 100 + number, "tags": []})
            cluster.command("product", product, "restock", {"quantity": STOCK})
        pool, customers = ThreadPoolExecutor(CUSTOMERS_AT_ONCE), range(options.orders // len(PRODUCTS))
        buyers = [pool.submit(buy, cluster, f"customer-{n}", options.seed, CUSTOMERS_AT_ONCE / options.rate, placed) for n in customers]

        def progress() -> float:
            for buyer in buyers:
                if buyer.done():
                    buyer.result()
            return len(placed) / options.orders

        try:
            print(f"{make_faults(cluster, provider, random.Random(options.seed), progress)} kills")
        finally:
            pool.shutdown(wait=False, cancel_futures=True)
        wrong = check(cluster, bank, placed)
        assert options.prove or not wrong, "\n".join([f"{len(wrong)} violations:", *wrong[:20]])
        return wrong


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--orders", type=int, default=2000, help="a multiple of 10 (default: %(default)s)")
    parser.add_argument("--rate", type=float, default=20, help="orders per second, at most (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="for the faults; their timing differs in each run")
    parser.add_argument("--prove", action="store_true", help="the service ignores keys, and the check must find double charges")
    options = parser.parse_args()
    if options.orders < 10 or options.orders % 10 or options.rate <= 0:
        parser.error("--orders must be a positive multiple of 10, and --rate above 0")
    print(f"seed {options.seed}", flush=True)
    twice = sum(text.endswith(TWICE) for text in run(options))
    print(f"{twice} orders were {TWICE}")
    if options.prove and not twice:
        sys.exit("the check has not noticed that the service ignores keys")


if __name__ == "__main__":
    main()
