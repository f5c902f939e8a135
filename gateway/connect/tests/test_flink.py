"""The manual's recipe for Flink, as written except for its folder. Needs Java 25, `unshare` and `ip`. Flink opens a port on all addresses
whatever its settings, so it runs in a network namespace that has only loopback."""

import collections
import json
import os
import random
import subprocess
import time
import unittest
from pathlib import Path

from cluster import Berth
from connector import Connector
from recipes import recipe
from support import FULL, Program, folder

from harness import TARGET, until

PACKAGE = "apache-flink==2.4.0"
# Flink has no build for a Python after 3.13. `loadtests/run --install flink` installs this one.
PYTHON = TARGET / "conda/python-for-flink/bin/python"
MANUALS_FOLDER = "/data/sales"
SALES_MIN, KILLS = (5000, 20) if FULL else (60, 2)


def flink_python():
    """Flink has an environment of its own, because it takes minutes to install and pins many packages."""
    environment = TARGET / "flink-python"
    stamp = environment / f"{PACKAGE}.installed"
    if not stamp.exists():
        subprocess.run([PYTHON, "-m", "venv", "--clear", environment], check=True)
        subprocess.run([environment / "bin/pip", "install", "--quiet", PACKAGE], check=True)
        stamp.touch()
    return environment / "bin/python"


def isolated(*words):
    """The namespace of process ids ends Java together with the command."""
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    shell = ["sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    return ["unshare", *user, "--net", "--pid", "--kill-child", "--mount-proc", *shell, *map(str, words)]


def minute(text):
    return text[:16].replace(" ", "T")


class Flink(unittest.TestCase):
    def test_sums_per_minute_equal_those_of_the_histories(self):
        blocks, sales, query = recipe("files.md", "Flink"), folder("sales"), folder("query") / "sales.sql"
        query.write_text(blocks["sql"][0].replace(MANUALS_FOLDER, str(sales)))
        words = isolated(flink_python(), Path(__file__).with_name("flink_query.py"), query)
        with Berth() as berth, Connector(berth, blocks["toml"][0].replace(MANUALS_FOLDER, str(sales))) as connector:
            with Program("flink", words, {"TZ": "UTC", "FLINK_LOG_DIR": str(query.parent)}) as flink:
                carts = self.sell(berth, connector)
                expected = collections.Counter()
                for event in (event for cart in carts for event in berth.history("cart", cart)):
                    if event["type"] == "checked-out":
                        expected[minute(event["time"])] += event["data"]["totalCents"]
                until("Flink's sums are right", lambda: self.assertEqual(self.sums(flink), expected) or True, seconds=240)
                # A repetition that was counted twice could still be on its way.
                self.assertEqual(connector.stop(), 0)
                time.sleep(5)
                self.assertEqual(self.sums(flink), expected)
        lines = sum(len(path.read_text().splitlines()) for path in sales.glob("*.ndjson"))
        print(f"{len(carts)} sales in {len(expected)} minutes, of which kills have repeated {lines - len(carts)}: {dict(expected)}")
        self.assertGreater(lines, len(carts), "no kill has repeated a record")

    def sell(self, berth, connector):
        """Checks out carts until at least two minutes have sales, and kills the connector meanwhile."""
        carts, minutes = [], set()
        while len(carts) < SALES_MIN or len(minutes) < 2:
            cart = f"cart-{len(carts)}"
            berth.command("cart", cart, "add-item", {"sku": "tea", "quantity": 2, "unitPriceCents": random.randint(1, 9999)})
            berth.command("cart", cart, "checkout")
            carts.append(cart)
            minutes.add(minute(berth.history("cart", cart)[-1]["time"]))
            if len(carts) > SALES_MIN:
                time.sleep(0.5)
            elif len(carts) % (SALES_MIN // KILLS) == 0:
                connector.kill()
                connector.start()
        return carts

    def sums(self, flink):
        sums = collections.Counter()
        for line in flink.log().splitlines(keepends=True):
            if line.startswith('{"change"') and line.endswith("\n"):
                is_added, start, cents = json.loads(line)["change"]
                sums[minute(start)] += cents if is_added else -cents
        return +sums
