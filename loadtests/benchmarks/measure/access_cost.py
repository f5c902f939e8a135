#!/usr/bin/env python3
"""Measures what access rules cost. Needs Linux.

Compares the reads of a room by a member with `use` and by a server with `read`, with wrk. It passes at 0.8 of the rate.
`berth-bench --cost` counts what a request to a kind without rules costs.
"""

import argparse
import hashlib
import http.client
import json
import re
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Cluster, Local, Shape, add_programs_option
from harness.speed import missed_target

RATE_RATIO_MIN = 0.8
ROUNDS = 5
MEMBERS = 10


def keys(**roles: str) -> str:
    """API keys as TOML. Each key is its owner's name."""
    hashes = {name: hashlib.sha256(name.encode()).hexdigest() for name in roles}
    entries = (f'{{name="{name}", hash="sha256:{hashes[name]}", roles=["{role}"]}}' for name, role in roles.items())
    return f"[{', '.join(entries)}]"


def send(cluster: Cluster, caller: str, method: str, path: str, body: object = None) -> None:
    connection = http.client.HTTPConnection(*cluster.address)
    headers = {"authorization": f"Bearer {caller}", "content-type": "application/json", "prefer": "wait=30"}
    connection.request(method, f"/v1/entities/{path}", None if body is None else json.dumps(body), headers)
    answer = connection.getresponse()
    text = answer.read()
    if answer.status != 200:
        sys.exit(f"{method} {path} was answered {answer.status}: {text!r}")
    connection.close()


def read_rate(cluster: Cluster, caller: str, seconds: int) -> tuple[float, float]:
    """Returns the reads per second, and per second of the cluster's processor time. The latter does not depend on other load."""
    url = "http://{}:{}/v1/entities/room/a".format(*cluster.address)
    before = cluster.gateway.processor_seconds()
    words = ["wrk", "-t1", "-c16", f"-d{seconds}s", "-H", f"authorization: Bearer {caller}", url]
    output = subprocess.run(words, check=True, capture_output=True, text=True).stdout
    if "Non-2xx" in output or not (found := re.search(r"(\d+) requests in", output)):
        sys.exit(f"wrk reports refusals:\n{output}")
    return int(found[1]) / seconds, int(found[1]) / (cluster.gateway.processor_seconds() - before)


def rate(options: argparse.Namespace) -> bool:
    with tempfile.TemporaryDirectory() as folder:
        # The room of the manual's page "Who may do what".
        shape = Shape(options.programs, nodes=1, node_settings={"MANUAL_PAGE": "access"})
        config = Path(folder, "users.toml")
        config.write_text(f"[gateway.auth]\nkeys = {keys(member='use', server='read')}\n")
        with Local(shape, "examples/manual", "--config", str(config)) as cluster:
            send(cluster, "member", "POST", "room/a/open", {})
            for number in range(1, MEMBERS):
                send(cluster, "member", "POST", "room/a/invite", {"user": f"jwt:{number:032}"})
            rounds = [[read_rate(cluster, caller, options.seconds) for caller in ("member", "server")] for _ in range(ROUNDS)]
    ratios = []
    for place, unit in enumerate(("second", "processor second")):
        use, read = (statistics.median(pair[side][place] for pair in rounds) for side in (0, 1))
        ratios.append(use / read)
        print(f"reads per {unit}: {use:.0f} with use, {read:.0f} with read: {ratios[-1]:.2f} times")
    return ratios[-1] >= RATE_RATIO_MIN


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--seconds", type=int, default=5, help="of each round (default: %(default)s)")
    if not rate(parser.parse_args()):
        missed_target("the target is missed")


if __name__ == "__main__":
    main()
