"""Compares each fault of the catalogue that harms one node, or one of its links, with killing that node (`gray`).

Every row gets a new cluster whose nodes have a processor quota, and the same load at 35 % of its capacity. The fault is held until
the watched time is over. One run with the node killed serves all rows, and its cluster also gives the capacity.
"""

import argparse
import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from chaos import catalogue, clients, faults_kinds, gray_rows, limits, shim
from chaos.campaign import DISK_MIB, Campaign
from chaos.elastic import elastic_trial
from chaos.gray_rows import EXCEPTIONS, KILLED, Harm
from chaos.scene import ROWS, Row, Scene
from chaos.transfers import ENDED, Transfers, for_each
from chaos.trial import SUCCESS, Report, percentile
from harness import Node, Stuck

LOAD_SHARE = 0.35
CAPACITY_CLIENTS, CAPACITY_SECONDS = 48, 6
# Unless the busiest node uses this share of its quota, the clients were the limit, and not the cluster.
SATURATED_SHARE = 0.7
QUOTA_PERIOD_MICROS = 20_000
TRANSFER_RATE, TRANSFER_ACCOUNTS = 4, 12
# Transfers that have begun this shortly before the end of the watched time do not count.
TRANSFER_SECONDS = 3
# Clusters that a row gets for its fault to act. From the second on, it may take this long, which covers three flushes of the store.
ATTEMPTS_MAX, STRIKE_SECONDS_MAX = 4, 200
MIX: dict[str, Any] = {"entities": 60, "hot": 0.02}
# For rows that need reads of the disk: nodes with little memory, and documents that do not fit into it.
COLD_DATA = "cold-data"
COLD_SETTINGS = {"BERTH_STORE__CACHE_SIZE": "1MiB", "BERTH_SHARD__RESIDENT_BYTES_MAX": "1MiB", "BERTH_STORE__CHECKPOINT_INTERVAL": "5s"}
COLD_MIX: dict[str, Any] = MIX | {"documents": 2000, "document_bytes": 2000, "reads": 0.8}
# A narrow link carries this much for each request of the whole load, which is less than its node needs.
NARROW_KILOBITS_PER_REQUEST = 2
COLUMNS = [("row", 22), ("failed %", 8), ("unfinished %", 8), ("p99 ms", 8), ("acked", 7), ("violations", 10)]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--cores", type=float, default=0.2, help="gray: the processor quota of each node")
    parser.add_argument("--watch", type=float, nargs=2, default=[30, 60], help="gray: the seconds of a fault that are compared")


class HeldScene(Scene):
    """Makes a row hit the same node as all others, and keeps its fault until `released`."""

    def __init__(self, trial: Campaign, load: clients.Load, row: Row, victim: Node) -> None:
        self.begun, self.released = asyncio.Event(), asyncio.Event()
        super().__init__(trial, load, set(), self.begun.set)
        self.row, self.victim = row, victim

    async def play(self) -> None:
        await self.row.run(self)
        while self.row.name in gray_rows.PULSES and not self.released.is_set():
            await self.row.run(self)

    async def owner(self) -> Node:
        return self.victim

    def some_node(self) -> Node:
        return self.victim

    def link_kilobits(self) -> int:
        return max(200, round(NARROW_KILOBITS_PER_REQUEST * self.trial.options.rate))

    def processor_share(self) -> float:
        return self.trial.options.cores / 5

    async def hold(self, least: float, most: float) -> None:
        await (super().hold(least, most) if self.row.name in gray_rows.PULSES else self.released.wait())

    async def until_ended(self, node: Node, seconds: float) -> bool:
        """A fault that has not ended its node yet goes on. One that waits for a rare operation begins only when it strikes."""
        while not await super().until_ended(node, 1):
            if self.released.is_set():
                return False
        if self.row.kind == "disks" and not self.released.is_set():
            self.began = time.monotonic()
        return True

    async def until_struck(self, seconds: float) -> None:
        """Gives a fault that waits for a rare operation this long to end its node."""
        deadline = time.monotonic() + seconds
        while self.victim.is_running() and time.monotonic() < deadline:
            await asyncio.sleep(0.5)

    async def come_back(self, node: Node) -> None:
        """A damaged disk is a fault only once its node runs. Any other node stays down, like the killed one."""
        if node is not self.damaged:
            await self.released.wait()
        await super().come_back(node)


async def run(options: argparse.Namespace, network: Any) -> int:
    rows, report = chosen(options), Report(options, COLUMNS)
    library = shim.build(options.place) if shim.compiler() else ""
    options.rate = killed = None

    for row in rows:
        for attempt in range(ATTEMPTS_MAX):
            harm = None
            async with cluster_for(options, network, row, library, attempt) as trial:
                options.rate = options.rate or LOAD_SHARE * await capacity(trial)
                harm = await suffer(trial, row, STRIKE_SECONDS_MAX if attempt else 0)
                killed = killed or harm
                judge(trial, row, harm, killed)
                if not harm.has_acted and attempt == ATTEMPTS_MAX - 1:
                    trial.add("harness", f"{row.name} has not acted in {ATTEMPTS_MAX} clusters, so nothing was tested")

            report.last_row(trial, **{"row": row.name, **trial.row})
            if harm is None or harm.has_acted or report.is_over():
                break

        if killed is None or report.is_over():
            break
    return report.summary()


def chosen(options: argparse.Namespace) -> list[Row]:
    """The killed run, and then the rows to compare with it."""
    rows = {row.name: row for row in gray_rows.compared()}
    if unknown := [name for name in options.row if name not in rows]:
        raise SystemExit(f"gray does not compare {', '.join(unknown)}; its rows are {', '.join(rows)}")
    if not limits.has_controller("cpu"):
        raise SystemExit("gray needs root and control groups, to give each node a processor quota")
    if options.watch[1] <= options.watch[0] + TRANSFER_SECONDS:
        raise SystemExit(f"--watch needs a first and a last second, which are more than {TRANSFER_SECONDS} s apart")

    names = [name for name in options.row or rows if name != KILLED]
    missing = {name: why for name in names if (why := catalogue.lacking(rows[name], offered=(*faults_kinds.TRAPS, COLD_DATA)))}
    if missing:
        text = f"cannot be made here: {'; '.join(f'{name} ({why[0]})' for name, why in missing.items())}"
        if options.row:
            raise SystemExit(text)
        print(f"    {text}", flush=True)
    return [ROWS[KILLED], *(rows[name] for name in names if name not in missing)]


@contextlib.asynccontextmanager
async def cluster_for(options: argparse.Namespace, network: Any, row: Row, library: str, attempt: int) -> AsyncIterator[Campaign]:
    # The name seeds the trial's random choices, which must differ in a repetition.
    name = f"{row.name}-{attempt + 1}" if attempt else row.name
    shape: dict[str, Any] = {"shim": library, "disk_mib": DISK_MIB if "mount" in row.needs else 0}
    if row.needs == faults_kinds.TRAPS:
        shape |= {"node_program": faults_kinds.PROGRAM, "node_settings": faults_kinds.SETTINGS}
    if COLD_DATA in row.needs:
        shape["node_settings"] = COLD_SETTINGS

    with contextlib.ExitStack() as groups:
        async with elastic_trial(options, network, name, kind=Campaign, **shape) as trial, trial:
            await trial.until_settled()
            limiting = asyncio.create_task(keep_limited(trial, groups))
            try:
                yield trial
            finally:
                limiting.cancel()
                await asyncio.gather(limiting, return_exceptions=True)


async def keep_limited(trial: Campaign, groups: contextlib.ExitStack) -> None:
    """Gives each process of a node its quota, unless a row has put it into a group of its own."""
    while True:
        for node in trial.cluster.nodes:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if node.is_running() and "berth-chaos" not in Path(f"/proc/{node.pid}/cgroup").read_text():
                    groups.enter_context(limits.Group("cpu", node.pid)).limit_time(trial.options.cores, QUOTA_PERIOD_MICROS)
        await asyncio.sleep(0.5)


async def capacity(trial: Campaign) -> float:
    """The requests per second that clients reach who wait for their answers."""
    load = await trial.new_load("capacity", clients=CAPACITY_CLIENTS, **MIX)
    load.start()
    await asyncio.sleep(2)
    begin, before = time.monotonic(), [node.processor_seconds() for node in trial.cluster.nodes]
    await asyncio.sleep(CAPACITY_SECONDS)
    end, after = time.monotonic(), [node.processor_seconds() for node in trial.cluster.nodes]
    await load.stop()

    rate = sum(one.outcome in SUCCESS and begin <= one.completed < end for one in load.operations) / (end - begin)
    used = max(last - first for first, last in zip(before, after)) / (end - begin) / trial.options.cores
    print(f"    the capacity is {rate:.0f} requests per second, at {used:.0%} of the busiest node's quota", flush=True)
    if not rate:
        raise Stuck("the cluster answers nothing within its quota; raise --cores")
    if used < SATURATED_SHARE:
        trial.too_slow("harness", "the clients cannot saturate the nodes; lower --cores, or use an idle machine")
    return rate


async def suffer(trial: Campaign, row: Row, strike_seconds: float) -> Harm:
    """Holds the fault under load, and measures its harm. Then ends it, and checks that nothing was lost."""
    options, cluster = trial.options, trial.cluster
    mix = COLD_MIX if COLD_DATA in row.needs else MIX
    load = clients.Load(cluster, clients.Mix(rate=options.rate, strict=options.strict, **mix), "gray", options.seed)
    trial.loads.append(load)
    await load.prepare()
    scene = HeldScene(trial, load, row, (await cluster.every_shard_owned())[load.shards[load.hot[0]]])

    with contextlib.closing(Transfers(trial, "money", TRANSFER_ACCOUNTS)) as transfers:
        await transfers.start(TRANSFER_RATE)
        load.start()
        await asyncio.sleep(2)
        playing, begun = asyncio.create_task(scene.play()), asyncio.create_task(scene.begun.wait())
        try:
            await asyncio.wait([playing, begun], return_when=asyncio.FIRST_COMPLETED)
            if not begun.done():
                await playing
            await scene.until_struck(strike_seconds)
            harm = await measure(scene, transfers)
            scene.released.set()
            await playing
        finally:
            playing.cancel()
            begun.cancel()
            await asyncio.gather(playing, begun, return_exceptions=True)

        harm.has_acted = scene.has_acted
        if not scene.has_acted:
            print(f"    {row.name} had no occasion to act: {'; '.join(scene.effects)}", flush=True)
        scene.restart_damaged()
        if row.name == "stuck-disk":
            # Its node ends itself after a minute, which may or may not have passed.
            scene.victim.kill()
            await scene.come_back(scene.victim)
        await transfers.verify()
    trial.row["acked"] = (await trial.verify_history(load)).by_outcome[clients.OK]
    return harm


async def measure(scene: HeldScene, transfers: Transfers) -> Harm:
    """Watches the cluster from the beginning of its fault. Returns once all watched requests have ended."""
    trial, load, findings = scene.trial, scene.load, set[str]()
    began = None
    while began != scene.began:
        began = scene.began
        first, last = (began + second for second in trial.options.watch)
        await observe(scene, first, set())
        if began != scene.began:
            # The fault has struck only meanwhile, which moves the watched time.
            continue
        earlier = len(transfers.made)
        await observe(scene, last - TRANSFER_SECONDS, findings)
        watched = transfers.made[earlier:]
        await observe(scene, last, findings)
    transfers.stop()

    ended: list[bool] = []

    async def read(name: str) -> None:
        with contextlib.suppress(Stuck):
            answer = await transfers.caller.request("GET", f"transfer/{name}", None, 0)
            ended.append(answer.status == 200 and answer.document()["state"]["phase"] in ENDED)

    await asyncio.gather(load.stop(), for_each([transfer.name for transfer in watched], read))

    latencies = [1000 * (one.completed - one.invoked) for one in load.operations if first <= one.invoked < last]
    if not latencies or not watched:
        raise Stuck("nothing was sent in the watched time")
    failed = 100 * len(trial.failed(load, first, last)) / len(latencies)
    harm = Harm(failed, 100 * (1 - sum(ended) / len(watched)), percentile(latencies, 99), findings)
    trial.new_row(**{"failed %": harm.failed_percent, "unfinished %": harm.unfinished_percent, "p99 ms": harm.p99_ms})
    return harm


async def observe(scene: HeldScene, until: float, findings: set[str]) -> None:
    """Collects the codes of the warnings that `berth status` shows. The gateway must stay ready."""
    cluster = scene.cluster
    while (left := until - time.monotonic()) > 0:
        scene.restart_damaged()
        # A row may restart the gateway.
        if not await cluster.is_ready(cluster.gateway) and time.monotonic() > scene.began + 15:
            scene.wrong("unready", f"{cluster.gateway.name} is not ready")
        with contextlib.suppress(Stuck):
            view = await cluster.ask("/v1/cluster", [cluster.gateway])
            findings.update(finding["code"] for finding in view["findings"] if finding["severity"] != "info")
        await asyncio.sleep(min(left, 1))


def judge(trial: Campaign, row: Row, harm: Harm, killed: Harm) -> None:
    print(f"    findings of {row.name}: {', '.join(sorted(harm.findings)) or 'none'}", flush=True)
    if killed is harm and max(harm.failed_percent, harm.unfinished_percent) > 1:
        trial.add("harness", "two nodes do not carry the load, so any fault would pass")

    excesses = list(gray_rows.excesses(row.name, harm, killed))
    if row.name in EXCEPTIONS:
        reasons = "; ".join(text for _, text in excesses) or "it has passed, and may leave the list if it always does"
        print(f"    {row.name} is an exception, because {EXCEPTIONS[row.name]}: {reasons}", flush=True)
        return
    for check, text in excesses:
        (trial.too_slow if check == "too-slow" else trial.add)(check, f"{row.name}: {text}")
