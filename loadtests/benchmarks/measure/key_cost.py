#!/usr/bin/env python3
"""Measures what an API key for each device costs a gateway. Needs Linux and wrk.

Two gateways of one cluster have 3 keys and many. They take turns at serving reads, each with a key that is drawn from all of theirs.
It passes if a read with many keys takes at most 1.25 times the gateway's processor time.
"""

import argparse
import hashlib
import re
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Client, Cluster, Shape, add_programs_option
from harness.cluster import Gateway
from harness.speed import missed_target

COST_RATIO_MAX = 1.25
FEW_KEYS = 3
WRK_SCRIPT = """
function init(arguments) keys = tonumber(arguments[1]) end
function request() return wrk.format(nil, nil, { authorization = "Bearer device-" .. math.random(keys) }) end
"""


def write_keys(file: Path, count: int) -> None:
    """Each key is its device's name."""
    names = (f"device-{number}" for number in range(1, count + 1))
    hashes = ((name, hashlib.sha256(name.encode()).hexdigest()) for name in names)
    file.touch(0o600)
    file.write_text("".join(f'[[keys]]\nname = "{name}"\nhash = "sha256:{digest}"\nroles = ["write"]\n' for name, digest in hashes))


def micros_per_read(gateway: Gateway, keys: int, script: Path, seconds: int) -> float:
    url = "http://{}:{}/v1/entities/counter/a".format(*gateway.public)
    before = gateway.processor_seconds()
    words = ["wrk", "-t1", "-c16", f"-d{seconds}s", "-s", str(script), url, "--", str(keys)]
    output = subprocess.run(words, check=True, capture_output=True, text=True).stdout
    if "Non-2xx" in output or not (found := re.search(r"(\d+) requests in", output)):
        sys.exit(f"wrk reports refusals:\n{output}")
    return (gateway.processor_seconds() - before) * 1e6 / int(found[1])


def cost_ratio(options: argparse.Namespace, folder: Path) -> float:
    script = folder / "reads.lua"
    script.write_text(WRK_SCRIPT)
    cluster = Cluster(Shape(options.programs, nodes=1, gateways=2), folder)
    sides = list(zip(cluster.gateways, (FEW_KEYS, options.keys), strict=True))
    for gateway, keys in sides:
        file = folder / f"{gateway.name}.toml"
        write_keys(file, keys)
        gateway.settings["BERTH_AUTH__KEYS_FILE"] = str(file)

    with cluster:
        Client(cluster.address, {"authorization": "Bearer device-1"}).command("counter", "a", "add", {"by": 1})
        rounds = [[micros_per_read(gateway, keys, script, options.seconds) for gateway, keys in sides] for _ in range(options.rounds)]
        for (gateway, keys), costs in zip(sides, zip(*rounds, strict=True), strict=True):
            print(f"{keys} keys: {statistics.median(costs):.1f} µs for each read, and {gateway.memory_mib():.0f} MiB of memory")

    ratios = [many / few for few, many in rounds]
    print(f"{statistics.median(ratios):.2f} ({min(ratios):.2f} – {max(ratios):.2f}) times the processor time")
    return statistics.median(ratios)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--keys", type=int, default=100_000, help="of the second gateway (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=2, help="of each round (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="default: %(default)s")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        if cost_ratio(options, Path(folder)) > COST_RATIO_MAX:
            missed_target("the target is missed")


if __name__ == "__main__":
    main()
