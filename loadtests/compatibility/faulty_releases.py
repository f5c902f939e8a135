#!/usr/bin/env python3
"""Rehearses six faulty releases of the example shop on the archive of a running one.

Passes if `rehearse` names each mistake with an entity, finds nothing else, shows no stored value, and passes the correct release.
It also rehearses the example `next_release`, which must give only notes. Needs the examples `shop`, `releases` and `next_release`.
"""

import argparse
import json
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from harness import Cluster, Shape, add_programs_option, environment, until
from scenarios.calls.provider import Provider, Reply, Request

# For each mistake, the checks that must find it, and the entity that they name.
MISTAKES = {
    "renamed-field": ({"history"}, "order/paid"),
    "removed-event": ({"history"}, "order/declined"),
    "rounding": ({"state", "index"}, "order/paid"),
    "new-timer": ({"timer"}, "customer/bob"),
    # The faulty kinds have no guard, which the check of states notices.
    "message-body": ({"message", "state"}, "order/broken"),
    "shown-secret": ({"access"}, "customer/bob"),
}
ORDERS = {"paid": "paid", "declined": "unpaid", "broken": "refunding"}


def respond(request: Request) -> Reply:
    """An order's card is named like the order. With `broken`, its refund fails too, and is tried again later."""
    if "broken" in request.path + json.dumps(request.body):
        return 400, {}
    return (402 if "declined" in json.dumps(request.body) else 200), {}


def trade(shop: Cluster) -> str:
    """Returns a stored secret."""
    shop.command("product", "tea", "describe", {"name": "Tea", "cents": 449, "tags": []})
    shop.command("product", "tea", "restock", {"quantity": 100})
    codes = [shop.command("customer", name, "register", {"email": f"{name}@example.com"})["state"]["code"] for name in ("ann", "bob")]
    shop.command("customer", "ann", "verify", {"code": codes[0]})
    until("the customer is active", lambda: shop.state("customer", "ann")["status"] == "active")
    for order, status in ORDERS.items():
        shop.command("cart", "ann", "set", {"product": "tea", "quantity": 2})
        shop.command("order", order, "checkout", {"card": order, "customer": "jwt:ann"})
        until(f"the order is {status}", lambda: shop.state("order", order)["status"] == status)
        if status == "paid":
            until("the cart is empty", lambda: not shop.state("cart", "ann")["items"])
    until("the refund is postponed", lambda: shop.history("order", "broken")[-1]["type"] == "moved")
    return str(codes[1])


def rehearse(program: Path, arguments: list[str], variables: dict[str, str]) -> tuple[int, str, list[dict[str, str]]]:
    """The exit code, the output, and the findings."""
    with tempfile.NamedTemporaryFile("r") as report:
        words = [str(program), "rehearse", *arguments, "--report", report.name]
        done = subprocess.run(words, env=environment(variables), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return done.returncode, done.stdout, [json.loads(line) for line in report]


def check_shop(examples: Path, archive: str) -> None:
    with Provider(respond) as provider:
        settings = {"SHOP_ROLE": "node", "BERTH_APP__RETRY_SECONDS": "3600", "BERTH_ARCHIVE__URL": archive}
        settings |= provider.as_endpoints("payments", "mail") | {"BERTH_ARCHIVE__INTERVAL": "1s"}
        with Cluster(Shape(str(examples.parent), nodes=1, shards=2, node_program="examples/shop", node_settings=settings)) as shop:
            secret, arguments = trade(shop), ["--from", archive, "--against", str(examples / "shop")]
            # The last write is the message that this mistake is about.
            until("all is archived", lambda: rehearse(examples / "releases", arguments, {"SHOP_MISTAKE": "message-body"})[0] == 1)
            code, text, findings = rehearse(examples / "releases", arguments, {})
            print(f"--- the correct release\n{text}")
            assert (code, findings) == (0, []) and "order: 3 entities" in text
            for mistake, (checks, entity) in MISTAKES.items():
                code, text, findings = rehearse(examples / "releases", arguments, {"SHOP_MISTAKE": mistake})
                print(f"--- {mistake}", *(line for line in text.splitlines() if line.startswith("  ")), "", sep="\n")
                assert code == 1 and entity in text and secret not in text + json.dumps(findings), text
                assert {finding["check"] for finding in findings} == checks, findings


def check_next_release(examples: Path) -> None:
    shape = Shape(str(examples.parent), nodes=1, shards=2, node_program="examples/next_release", node_settings={"STOCK_RELEASE": "before"})
    with Cluster(shape) as cluster:
        cluster.command("stock", "tea", "receive", {"pieces": 3})
        cluster.nodes[0].stop(signal.SIGINT)
        arguments = ["--data", cluster.nodes[0].data, "--against", f"env STOCK_RELEASE=before {examples / 'next_release'}"]
        code, text, findings = rehearse(examples / "next_release", arguments, {})
        print(f"--- next_release\n{text}")
        assert code == 0 and {finding["level"] for finding in findings} == {"note"} and "stock/tea" in text


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    examples = Path(parser.parse_args().programs, "examples")
    with tempfile.TemporaryDirectory() as archive:
        check_shop(examples, archive)
    check_next_release(examples)
    print(f"All {len(MISTAKES)} mistakes are found, and both correct releases pass.")


if __name__ == "__main__":
    main()
