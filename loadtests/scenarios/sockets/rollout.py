#!/usr/bin/env python3
"""Checks that a rolling update fails no command of a socket. Needs k6.

loadtests/k6/sockets.js runs against three nodes and two gateways, behind a real proxy with its file of deploy/proxies. Meanwhile all
five are restarted in turn, again and again. Passes if k6 does, each was restarted, and the gateways have told sockets to leave.
"""

import argparse
import asyncio
import itertools
import re
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from compatibility.proxies.programs import PROXIES, Running, Tools, add_tools_option
from harness import ROOT, Cluster, Process, Shape, add_programs_option, until

# k6's status if a threshold is crossed.
CROSSED = 99


def start_k6(options: argparse.Namespace, cluster: Cluster, port: int) -> Process:
    # The limit for latency suits a debug build on a busy machine.
    settings = {"BASE_URL": f"http://127.0.0.1:{port}", "DURATION": f"{options.seconds}s", "P95_MS": "4000"}
    settings |= {"VUS": str(options.sockets), "RATE": str(options.rate)}
    words = [options.k6, "run", "--quiet", "--no-color", "--no-usage-report", "--address=", str(ROOT / "loadtests/k6/sockets.js")]
    k6 = Process("k6", words, settings, Path(cluster.place, "k6.log"))
    k6.start()
    k6.doom()
    return k6


def restart_while_running(cluster: Cluster, k6: Process) -> int:
    """Returns the number of restarts that have ended under load."""
    turns = itertools.cycle([*cluster.gateways, *cluster.nodes])
    for count in itertools.count():
        cluster.restart(next(turns))
        if not k6.is_running():
            break
    return count


def run(options: argparse.Namespace, name: str) -> None:
    proxy, tools = next(proxy for proxy in PROXIES if proxy.name == name), Tools(options.tools)
    tools.install([proxy])
    with Cluster(Shape(options.programs, gateways=2)) as cluster:
        running = Running(proxy, "deploy", tools, str(Path(cluster.place, name)), [gateway.public[1] for gateway in cluster.gateways])
        with running.process:
            asyncio.run(running.wait())
            with start_k6(options, cluster, running.port) as k6:
                first = until("the load has begun", lambda: next(cluster.entities("counter"), None))
                if options.prove:
                    cluster.command("counter", first["id"], "add", {"by": 1})
                restarts = 0 if options.prove else restart_while_running(cluster, k6)
                status, report = k6.wait(options.seconds + 600), k6.log()
        print(f"{name} {tools.version(proxy)}, {restarts} restarts\n{report}", flush=True)
        if options.prove:
            assert status == CROSSED and re.search("FAILED +end: REST shows", report), "k6 has not noticed the second effect"
            return
        assert status == 0, f"k6 has ended with {status}"
        assert restarts >= len(cluster.processes), "the update has outlasted the load: give more --seconds"
        assert not re.search(r"\b0 told to leave", report), "no gateway has told a socket to leave"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    add_tools_option(parser)
    parser.add_argument("--proxy", action="append", choices=[proxy.name for proxy in PROXIES], help="default: nginx, then Traefik")
    parser.add_argument("--k6", default="k6", metavar="PROGRAM")
    parser.add_argument("--sockets", type=int, default=20, help="default: %(default)s")
    parser.add_argument("--rate", type=int, default=200, help="commands per second (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=60, help="duration of the load (default: %(default)s)")
    parser.add_argument("--prove", action="store_true", help="repeats a command instead, and passes if k6 notices that")
    options = parser.parse_args()
    for name in options.proxy or ["nginx", "Traefik"]:
        run(options, name)


if __name__ == "__main__":
    main()
