"""Kills every process of a cluster at once under load and restarts it (`all-kill`, `kill9`): separate processes, a whole cluster
in one process, or a model of the contract with planted flaws. With --entities it measures memory instead (memory.py)."""

import argparse
import asyncio
import os
import shlex
import sys
import time

from chaos import memory
from chaos.catalogue import ROWS
from chaos.histories import OK
from chaos.network import Loopback
from chaos.scene import Scene
from chaos.trial import COUNTS, Report, Trial, conclude, counts, supervised
from harness import ROOT

LOCAL = (
    "{programs}/berth --data {data} --nodes {nodes} --gateway-port {port} --admin-port {admin} --node-port {peers} "
    "--resident-cap {cap}"
)
MODEL = "{root}/loadtests/harness/flawed.py --data {data} --gateway-port {port} --flaw "
FLAWS = ("none", "lost-write", "double-effect", "forgets-keys", "unknown-twice", "gap", "stale-read", "server-error")
KILL_COLUMNS = [("try", 3), ("load s", 6), ("start s", 7), *COUNTS, ("events", 7), ("violations", 10)]


class Outage(Scene):
    """Keeps the killed processes away until all requests of the load have ended."""

    async def hold(self, least: float, most: float) -> None:
        await self.load.stop()


async def all_kill(options: argparse.Namespace, network: type[Loopback]) -> int:
    """Kills nodes and gateways with kill -9 under load and restarts them, in one cluster throughout."""
    report, trial = Report(options, KILL_COLUMNS), Trial(options, network(), "all-kill")
    return await kill_in_rounds(report, trial, (0.3 * options.seconds, options.seconds))


async def kill_in_rounds(report: Report, trial: Trial, load_seconds: tuple[float, float], **mix: object) -> int:
    """Kills all processes under load and restarts them, again and again. One load lasts through all rounds, so its entities, keys
    and logs must outlive several kills."""
    async with supervised(trial), trial:
        load = await trial.new_load("load", **mix)
        for _ in range(trial.options.repeat):
            load.start()
            seconds = trial.chance.uniform(*load_seconds)
            await asyncio.sleep(seconds)
            await ROWS["all-kill"].run(Outage(trial, load, busy=set()))
            if not any(operation.command and operation.outcome == OK for operation in load.operations[load.begun_before :]):
                trial.add("harness", "nothing was acknowledged before the kill, so nothing was tested")
            started = await trial.until_serving()
            tally = await trial.verify(load)
            report.row(trial, **{"load s": seconds, "start s": started, "events": tally.events}, **counts(tally))
            if report.is_over():
                break
    return conclude(trial.options, report, trial)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("kill9")
    group.add_argument("--local", dest="command", action="store_const", const=LOCAL, help=f"one process: {LOCAL}")
    group.add_argument("--command", help="one process of another kind, with the same places to fill in")
    group.add_argument("--port", type=int, default=18580, help="of the gateway in one process; the 50 above are used too")
    group.add_argument("--clients", type=int, default=32, help="each of which waits for an answer before it asks again")
    group.add_argument("--spread", type=int, default=200, help="entities of each kind beside the hot ones")
    group.add_argument("--load-seconds", type=float, nargs=2, default=(1.0, 4.0), metavar=("MIN", "MAX"), help="before a kill")
    group.add_argument("--prove", action="store_true", help="show that planted flaws are noticed")
    memory.add_arguments(parser.add_argument_group("kill9 --entities"))


async def kill9(options: argparse.Namespace, network: type[Loopback]) -> int:
    if options.prove:
        return await prove(options, network)
    if not options.entities:
        return await run(options, network, Report(options, KILL_COLUMNS), "kill9", options.command)
    if options.command:
        sys.exit("--entities needs processes of their own, because it sets and watches the memory of nodes")
    return await memory.measure(options, network)


async def prove(options: argparse.Namespace, network: type[Loopback]) -> int:
    """Runs against a model of the contract with planted flaws. Each must be noticed, and nothing without one."""
    wrong = []
    for flaw in FLAWS:
        print(f"\n{flaw}:", flush=True)
        # The model has a single shard.
        found = await run(options, network, Report(options, KILL_COLUMNS), flaw, MODEL + flaw, shards=1)
        if bool(found) != (flaw != "none"):
            wrong.append(flaw)
    print(f"\nnot judged as they must be: {', '.join(wrong)}" if wrong else "\neach flaw was noticed, and nothing without one")
    return 1 if wrong else 0


async def run(options: argparse.Namespace, network: type[Loopback], report: Report, name: str, command: str | None, **shape: int) -> int:
    trial = OneProcess(options, network(), name, command, **shape) if command else Trial(options, network(), name)
    mix = {"clients": options.clients, "entities": options.spread, "documents": options.spread}
    return await kill_in_rounds(report, trial, options.load_seconds, **mix)


class OneProcess(Trial):
    """A trial of a cluster in one process, of which only the public port is known."""

    def __init__(self, options: argparse.Namespace, network: Loopback, name: str, command: str, **shape: int) -> None:
        super().__init__(options, network, name, gateways=1, **shape)
        places = {"root": ROOT, "programs": os.path.abspath(options.programs), "data": os.path.join(self.place, "data")}
        places |= {"port": options.port, "admin": options.port + 1, "peers": options.port + 10}
        places |= {"nodes": options.nodes, "cap": f"{options.resident_cap}B"}
        [process] = self.cluster.gateways
        process.words, process.public = shlex.split(command.format(**places)), ("127.0.0.1", options.port)
        process.settings = self.cluster.shape.gateway_settings
        self.cluster.nodes = []

    async def until_serving(self) -> float:
        begin = time.monotonic()
        await self.cluster.answers(self.options.start_timeout)
        return time.monotonic() - begin

    async def until_hashes_agree(self, *_: object) -> float:
        return 0.0
