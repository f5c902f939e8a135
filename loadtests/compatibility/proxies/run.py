#!/usr/bin/env python3
"""Tests Berth behind nginx, HAProxy, Traefik, Caddy and Envoy, each with default settings and with those of deploy/proxies.
Prints a table of what works, and compares it with shared/manual/operate/proxies.md.

    cargo build --release -p berth-local -p berth-node -p berth-gateway
    loadtests/compatibility/proxies/run.py
    loadtests/compatibility/proxies/run.py --only nginx,Envoy --settings default --checks SSE,'lost answers'

The proxies have the versions of requirements.txt and are installed into a separate folder (BERTH_PROXIES_TOOLS, by default .venv
in this folder). HAProxy comes from the PATH or from Debian's packages. Between a proxy and each gateway is a relay that can lose
responses. The check smoke.js needs k6 on the PATH. Everything runs on this machine.

Ends with 0 if everything is as shared/manual/operate/proxies.md says, with 1 otherwise.
"""

import argparse
import asyncio
import contextlib
import os
import resource
import shutil
import socket
import sys
import time

# Imports the packages `proxies` and `chaos` from their parent folder: modules of this folder could shadow the standard library.
sys.path[0] = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from chaos import wire  # noqa: E402  pylint: disable=wrong-import-position
from chaos.cluster import Cluster, Shape  # noqa: E402  pylint: disable=wrong-import-position
from chaos.network import Loopback  # noqa: E402  pylint: disable=wrong-import-position
from chaos.places import empty_folder  # noqa: E402  pylint: disable=wrong-import-position
from compatibility.proxies.checks import CHECKS as HTTP_CHECKS, Site, Wrong  # noqa: E402  pylint: disable=wrong-import-position
from compatibility.proxies.clients import CLIENT_CHECKS  # noqa: E402  pylint: disable=wrong-import-position
from compatibility.proxies.programs import PROXIES, SETTINGS, Running, Tools, add_tools_option  # noqa: E402  pylint: disable=wrong-import-position
from compatibility.proxies.relay import Losses, Relay  # noqa: E402  pylint: disable=wrong-import-position
from compatibility.proxies.routing import PREFIX, ROUTING_CHECKS  # noqa: E402  pylint: disable=wrong-import-position
from compatibility.proxies.sockets import SOCKET_CHECKS  # noqa: E402  pylint: disable=wrong-import-position
from harness import Stuck, add_programs_option, free_port  # noqa: E402  pylint: disable=wrong-import-position

CHECKS = CLIENT_CHECKS | HTTP_CHECKS | SOCKET_CHECKS | ROUTING_CHECKS
# Failures that shared/manual/operate/proxies.md documents. Any other failure, or a success in place of one, fails the run.
KNOWN = {
    ("nginx", "default", "1 MiB"): "its own 413",
    ("nginx", "default", "smoke.js"): "failed",  # also because of its own 413
    **{(name, "default", "headers"): "refused" for name in ("nginx", "HAProxy", "Caddy", "Envoy")},
    ("Envoy", "default", "SSE held"): "cut after",
    ("Envoy", "default", "wait="): "504 after",
    **{(name, "default", check): "no upgrade" for name in ("nginx", "Envoy") for check in [*SOCKET_CHECKS, "prefix"]},
    **{(proxy.name, "default", "not ready"): "kept" for proxy in PROXIES},
    ("nginx", "deploy", "not ready"): "kept",
    ("none", "", "not ready"): "kept",
}
# The most shards that a session token lists, so that the token has its greatest length.
SHARDS = 128
START_SECONDS_MAX = 120
# These checks mostly wait, so they run in parallel.
TOGETHER = ("SSE held", "wait=", "socket held")
NONE = "none"


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = [proxy.name for proxy in PROXIES]
    add_programs_option(parser)
    add_tools_option(parser)
    parser.add_argument("--haproxy", help="the program, when it is not to come from the PATH or from Debian's packages")
    parser.add_argument("--only", default=",".join(names), help="names of proxies, separated by commas; 'none' stands for no proxy at all")
    parser.add_argument("--settings", default=",".join(SETTINGS), help="'default', 'deploy' or both")
    parser.add_argument("--checks", default=",".join(CHECKS), help="columns of the table, separated by commas")
    parser.add_argument("--shards", type=int, default=SHARDS)
    parser.add_argument("--hold", type=float, default=20, help="seconds that a stream is silent and a long poll waits, at most 30")
    parser.add_argument("--load", type=float, default=3, help="seconds of load around a kill")
    parser.add_argument("--place", help="where data and logs go; a new folder when not given")
    parser.add_argument("--keep", action="store_true", help="keep data and logs also when everything held")
    parser.add_argument("--install", action="store_true", help="only install the proxies")
    options = parser.parse_args()
    for what, known in (("only", [NONE, *names]), ("settings", SETTINGS), ("checks", CHECKS)):
        chosen = getattr(options, what).split(",")
        if not set(chosen) <= set(known):
            parser.error(f"--{what} knows {', '.join(known)}")
        setattr(options, what, chosen)
    return options


class Bench:
    """A cluster with two gateways, and the relays in front of them."""

    def __init__(self, options):
        self.options = options
        shape = Shape(programs=options.programs, nodes=1, gateways=2, shards=options.shards, gateway_settings={"BERTH_PATH_PREFIX": PREFIX})
        self.network = Loopback()
        self.cluster = Cluster(shape, self.network, os.path.join(options.place, "cluster"))
        self.losses = Losses()
        self.relays = [Relay(free_port(), gateway.public, self.losses) for gateway in self.cluster.gateways]
        self.token, self.rows = "", 0

    async def start(self):
        self.cluster.start_all()
        await self.cluster.settled(START_SECONDS_MAX)
        for relay in self.relays:
            await relay.up()
        self.token = await self.longest_token()

    async def longest_token(self):
        """A session token that covers every shard, or nearly."""
        pool, token = wire.Pool(*self.cluster.gateways[0].public), ""
        try:
            for number in range(6 * self.options.shards):
                headers = [("Berth-Session", token)] if token else []
                answer = await pool.request("POST", wire.entity_path(("counter", f"seen-{number}")) + "/add", {"by": 1}, headers)
                token = answer.headers.get("berth-session", token)
        finally:
            pool.close()
        return token

    async def kill(self):
        self.cluster.gateways[1].kill()
        await self.relays[1].down()

    async def revive(self):
        gateway = self.cluster.gateways[1]
        gateway.start()
        await self.cluster.until(f"{gateway.name} is ready", lambda: self.cluster.is_ready(gateway))
        await self.relays[1].up()

    @contextlib.asynccontextmanager
    async def stranded(self):
        """Within the block, one gateway runs but reaches no node."""
        gateway = self.cluster.gateways[1]
        nodes = gateway.settings["BERTH_NODES"]
        await self.kill()
        with socket.create_server(("127.0.0.1", 0)) as silent:
            try:
                gateway.settings["BERTH_NODES"] = f"127.0.0.1:{silent.getsockname()[1]}"
                gateway.start()
                await self.cluster.until(f"{gateway.name} answers", lambda: wire.get(gateway.admin, "/livez"))
                await self.relays[1].up()
                yield
            finally:
                await self.kill()
                gateway.settings["BERTH_NODES"] = nodes
                await self.revive()

    def site(self, proxy):
        return Site(
            proxy=proxy,
            gateway=self.cluster.gateways[0].public,
            relays=self.relays,
            losses=self.losses,
            token=self.token,
            kill=self.kill,
            revive=self.revive,
            stranded=self.stranded,
            hold_seconds=self.options.hold,
            load_seconds=self.options.load,
        )

    async def row(self, proxy, settings, tools):
        """Runs the checks behind one proxy. Returns the cells of its row, and notes."""
        self.rows += 1
        ports = [relay.port for relay in self.relays]
        running = Running(proxy, settings, tools, os.path.join(self.options.place, f"{self.rows}-{proxy.name}"), ports) if proxy else None
        try:
            if running:
                await running.start()
            site = self.site(("127.0.0.1", running.port if running else ports[1]))
            try:
                return await self.cells(site), site.notes
            finally:
                site.close()
        finally:
            if running:
                running.stop()

    async def cells(self, site):
        found = {}

        async def run(name):
            try:
                found[name] = f"ok {await CHECKS[name](site) or ''}".strip()
            except Wrong as wrong:
                found[name] = wrong.label
                site.notes.append(f"{name}: {wrong}")
            except (OSError, ValueError, KeyError) as error:
                found[name] = "failed"
                site.notes.append(f"{name}: {error!r}")
            self.losses.disarm()
            print(f"    {name}: {found[name]}", flush=True)

        chosen = [name for name in CHECKS if name in self.options.checks]
        for name in chosen:
            if name not in TOGETHER:
                await run(name)
        await asyncio.gather(*(run(name) for name in chosen if name in TOGETHER))
        return {name: found[name] for name in chosen}

    async def stop(self):
        for relay in self.relays:
            await relay.down()
        self.cluster.kill_all()
        self.network.close()


def surprises(name, settings, cells):
    """Differences from what shared/manual/operate/proxies.md says."""
    for check, cell in cells.items():
        expected = KNOWN.get((name, settings, check), "ok")
        if not cell.startswith(expected):
            yield f"{name}, {settings}: {check} is {cell!r} and not {expected!r}"


def table(rows, checks):
    lines = [["proxy", "version", "settings", *checks], *rows]
    lines.insert(1, ["-" * 3] * len(lines[0]))
    widths = [max(len(line[column]) for line in lines) for column in range(len(lines[0]))]
    for line in lines:
        print("| " + " | ".join(cell.ljust(width, "-" if cell == "---" else " ") for cell, width in zip(line, widths)) + " |")


async def run_all(options):
    tools = Tools(options.tools, options.haproxy)
    proxies = [proxy for proxy in PROXIES if proxy.name in options.only]
    tools.install(proxies)
    tools.lend_libraries()
    bench = Bench(options)
    rows, wrong, notes = [], [], []
    try:
        await bench.start()
        # Baseline: without a proxy everything must hold, or the table says nothing about proxies.
        for proxy, settings in [(None, "")] + [(proxy, settings) for proxy in proxies for settings in options.settings]:
            name, version = (proxy.name, tools.version(proxy)) if proxy else (NONE, "")
            print(f"{name} {version} {settings}", flush=True)
            cells, said = await bench.row(proxy, settings, tools)
            rows.append([name, version, settings, *cells.values()])
            notes += [f"{name}{', ' if settings else ''}{settings}: {note}" for note in said]
            wrong += surprises(name, settings, cells)
    finally:
        await bench.stop()
    print()
    table(rows, [name for name in CHECKS if name in options.checks])
    print("\n" + "\n".join(f"- {note}" for note in notes))
    if wrong:
        print("\nnot as shared/manual/operate/proxies.md says:\n" + "\n".join(f"- {line}" for line in wrong))
    return 1 if wrong else 0


def main():
    options = arguments()
    if options.install:
        return Tools(options.tools, options.haproxy).install(PROXIES)
    # Each socket takes three files here, and two in the proxy, which inherits the limit.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    made = options.place is None
    options.place = empty_folder(options.place, "berth-proxies-")
    begin = time.monotonic()
    try:
        result = asyncio.run(run_all(options))
    except Stuck as stuck:
        sys.exit(f"{stuck}\ndata and logs are in {options.place}")
    if result == 0:
        print(f"\neverything is as shared/manual/operate/proxies.md says, after {time.monotonic() - begin:.0f} s")
    if made and not result and not options.keep:
        shutil.rmtree(options.place, ignore_errors=True)
    return result


if __name__ == "__main__":
    sys.exit(main())
