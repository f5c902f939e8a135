#!/usr/bin/env python3
"""Archives clusters to real object stores, loses all disks, and compares what is restored with what was written.

    cargo build --release --workspace --bins -F berth-node/measure --example retention
    loadtests/compatibility/stores.py [--minio PROGRAM] [--azurite PROGRAM]

The stores run on loopback, check signatures, and have a certificate of a private authority: MinIO (`minio-server` of conda-forge),
also with Object Lock and behind a proxy on port 443, and Azurite (`azurite` of npm). Needs `openssl` and a C compiler. Ends with 0 if
every scenario holds on every store.
"""

import argparse
import asyncio
import contextlib
import datetime
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from chaos import servers, shim, wire
from chaos.archive import LAG
from chaos.cluster import Cluster, Shape
from chaos.network import Loopback
from harness import Stuck, add_programs_option

COUNTERS = [f"counter/c{number}" for number in range(12)]
METER = "meter/m"
# A node removes old events this long after its start (node/src/maintenance/retention.rs).
TRIM_SECONDS = 900
STORAGE_TEST = "storage::tests::a_real_server_lists_and_deletes_in_bulk"


@dataclass(frozen=True)
class Run:
    """One scenario on one store."""

    options: argparse.Namespace
    url: str
    # The variables with which programs reach the store.
    settings: dict[str, str]
    place: Path
    # Raises Stuck unless the store has protected the object of this name.
    check_lock: Callable[[str], None] | None = None

    def archive(self, **more: str) -> dict[str, str]:
        """Settings of nodes that archive here, and begin with what is archived."""
        archive = {"url": self.url, "interval": "1s", "restore": "latest", **more}
        return {**self.settings, **{f"BERTH_ARCHIVE__{name.upper()}": value for name, value in archive.items()}}

    async def execute(self, *words: str, **settings: str) -> tuple[int, str]:
        """Runs a program with the store's variables; returns its exit status and all its output."""
        environment = {**os.environ, **self.settings, **settings}
        done = await asyncio.to_thread(
            subprocess.run, words, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300
        )
        return done.returncode, done.stdout

    async def verify(self, *words: str, **settings: str) -> tuple[int, str]:
        return await self.execute(f"{self.options.programs}/berth", "verify", "--from", self.url, *words, **settings)


class Berth:
    """A cluster with empty disks, as its clients see it."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.pool = cluster, wire.Pool(*cluster.gateways[0].public)

    async def start(self) -> None:
        self.cluster.start_all()
        await self.cluster.settled(120)

    async def call(self, method: str, path: str, body: object = None) -> Any:
        """Repeats a request under one idempotency key until it is answered."""
        headers = [] if method == "GET" else [("Idempotency-Key", f'"{secrets.token_hex(8)}"')]

        async def answered() -> wire.Answer | None:
            with contextlib.suppress(OSError):
                answer = await self.pool.request(method, f"/v1/entities/{path}", body, headers)
                return answer if answer.status not in (429, 503, 504) else None
            return None

        answer = await self.cluster.until(f"{method} {path} is answered", answered, pause=0.2)
        expect(answer.status < 300, f"{method} {path}: {answer.status} {answer.raw!r}")
        return answer.document()

    async def write(self, rounds: int) -> None:
        for number in range(rounds):
            await asyncio.gather(*(self.call("POST", f"{counter}/add", {"by": number + 1}) for counter in COUNTERS))

    async def events(self, entity: str) -> list[dict[str, Any]]:
        return list((await self.call("GET", f"{entity}/events?limit=100"))["events"])

    async def contents(self, entities: list[str]) -> dict[str, object]:
        """The state and the history of each entity."""
        return {entity: ((await self.call("GET", entity))["state"], await self.events(entity)) for entity in entities}

    async def must_have(self, written: dict[str, object]) -> None:
        for entity, found in (await self.contents(list(written))).items():
            expect(found == written[entity], f"{entity} was {written[entity]}, and is restored as {found}")

    async def archived(self) -> None:
        """Waits until every node's lag says that all writes so far are in the archive."""
        since = time.monotonic()

        async def is_archived() -> bool:
            pages = [await wire.get(node.admin, "/metrics") for node in self.cluster.nodes]
            lags = [LAG.search(page[1]) if page else None for page in pages]
            return all(lag is not None and float(lag[1]) + 1 < time.monotonic() - since for lag in lags)

        await self.cluster.until("all writes are archived", is_archived, 120, pause=0.3)


@contextlib.asynccontextmanager
async def new_cluster(run: Run, settings: dict[str, str], nodes: int = 1, **shape: Any) -> AsyncIterator[Berth]:
    """Yields a cluster that is not started yet. At the end its processes are killed, and its disks are never used again."""
    with contextlib.closing(Loopback()) as network:
        place = tempfile.mkdtemp(prefix="cluster-", dir=run.place)
        shape_of_all = Shape(run.options.programs, nodes=nodes, gateways=1, shards=4, node_settings=settings, **shape)
        berth = Berth(Cluster(shape_of_all, network, place))
        try:
            yield berth
        finally:
            berth.pool.close()
            berth.cluster.kill_all()


def expect(condition: bool, otherwise: str) -> None:
    if not condition:
        raise Stuck(otherwise)


async def round_trip(run: Run, settings: dict[str, str], nodes: int) -> None:
    """Writes and loses everything twice, so that the archive of a restored cluster is restored too."""
    written: dict[str, object] = {}
    for rounds in (3, 2, 0):
        async with new_cluster(run, settings, nodes) as berth:
            await berth.start()
            await berth.must_have(written)
            if rounds:
                await berth.write(rounds)
                written = await berth.contents(COUNTERS)
                await berth.archived()
                if run.check_lock:
                    run.check_lock(f"{run.url}/{(await berth.cluster.ask('/v1/cluster'))['cluster']}/cluster")


async def plain(run: Run) -> None:
    await round_trip(run, run.archive(), nodes=3)
    status, output = await run.verify()
    expect(status == 0, f"berth verify fails: {output}")


async def with_key(run: Run) -> None:
    key = run.place / "archive.key"
    key.write_text(secrets.token_hex(32))
    key.chmod(0o600)
    await round_trip(run, run.archive(key_file=str(key)), nodes=1)
    status, output = await run.verify("--key-file", str(key))
    expect(status == 0, f"berth verify fails with the key: {output}")
    status, output = await run.verify()
    expect(status != 0 and "encrypted" in output, f"berth verify does not ask for the key: {output}")


async def erasure(run: Run) -> None:
    """An erased entity stays erased, also in a restore to a time before its erasure."""
    erased, *others = COUNTERS
    async with new_cluster(run, run.archive()) as berth:
        await berth.start()
        await berth.write(3)
        written = await berth.contents(others)
        await berth.archived()
        before = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        await berth.call("DELETE", f"{erased}?erase=true")
        await berth.archived()
    for moment in (before, "latest"):
        # These clusters archive nothing, so both restore the first one.
        async with new_cluster(run, run.archive(url="", restore_from=run.url, restore=moment)) as berth:
            await berth.start()
            await berth.must_have(written)
            events = await berth.events(erased)
            # Versions and times stay.
            is_erased = bool(events) and all((event["type"], event["data"]) == ("berth-deleted", {"erased": True}) for event in events)
            expect(is_erased, f"restored to {moment}, {erased} has {events}")


async def retention(run: Run) -> None:
    """A history whose old events have given way to a summary is archived, continued and restored."""
    program = f"{run.options.programs}/examples/retention"

    async def read(berth: Berth, count: int) -> None:
        for _ in range(count):
            await berth.call("POST", f"{METER}/read", {"units": 2})

    async with new_cluster(run, {}, shim=shim.build(run.place)) as berth:
        [node] = berth.cluster.nodes
        node.words = [program]

        async def is_summarized() -> bool:
            return bool((await berth.events(METER))[0]["type"] == "berth-summary")

        node.control.delay_timers(TRIM_SECONDS)
        await berth.start()
        await read(berth, 40)
        node.control.delay_timers(0)
        await berth.cluster.until("old events are removed", is_summarized, pause=0.2)
        # The archive begins only now, so that its base has the summary. An orderly stop keeps that on the disk.
        node.signal(signal.SIGINT)
        await asyncio.to_thread(node.wait, 60)
        node.settings |= run.archive()
        await berth.start()
        await berth.archived()
        await read(berth, 5)
        written = await berth.contents([METER])
        expect(await is_summarized(), "the summary is gone after a restart")
        await berth.archived()
    async with new_cluster(run, run.archive()) as berth:
        berth.cluster.nodes[0].words = [program]
        await berth.start()
        await berth.must_have(written)
        await read(berth, 1)
        state = (await berth.call("GET", METER))["state"]
        expect(state == {"total": 92}, f"46 readings of 2 units add up to {state}")


async def refusals(run: Run) -> None:
    """The store does check signatures, and Berth does check certificates."""
    wrong = "A" * 43 + "="
    status, output = await run.verify(AWS_SECRET_ACCESS_KEY=wrong, AZURE_STORAGE_KEY=wrong)
    expect(status != 0 and "403" in output, f"a wrong secret is not refused: {output}")
    status, output = await run.verify(AWS_CA_BUNDLE="", SSL_CERT_FILE="")
    expect(status != 0 and "unknown authority" in output, f"an unknown authority is not refused: {output}")


async def bulk(run: Run) -> None:
    """Deletions and paged listings, which a cluster makes only after hours."""
    status, output = await run.execute(run.options.unit_tests, "--ignored", "--exact", STORAGE_TEST, TEST_ARCHIVE_URL=run.url)
    expect(status == 0 and "1 passed" in output, output)


SCENARIOS: list[Callable[[Run], Awaitable[None]]] = [plain, with_key, erasure, retention, refusals, bulk]
STORES = ["minio", "minio-locked", "minio-proxy", "azurite"]


@contextlib.asynccontextmanager
async def store(name: str, options: argparse.Namespace, place: Path) -> AsyncIterator[Run]:
    certificates = servers.Certificates(place / "certificates")
    if name == "azurite":
        azurite = servers.Azurite(certificates)
        with azurite.run(options.azurite, place):
            yield Run(options, "az://backups", azurite.settings(), place)
        return
    minio = servers.Minio(certificates)

    def check_lock(url: str) -> None:
        mode = minio.request("HEAD", url.removeprefix("s3:/")).headers["x-amz-object-lock-mode"]
        expect(mode == "COMPLIANCE", f"{url} has the lock mode {mode}")

    with minio.run(options.minio, place):
        if name == "minio-proxy":
            async with servers.proxy(minio.port) as settings:
                yield Run(options, "s3://backups", minio.settings() | settings, place)
        elif name == "minio-locked":
            yield Run(options, "s3://locked", minio.settings(), place, check_lock)
        else:
            yield Run(options, "s3://backups", minio.settings(), place)


async def run_all(options: argparse.Namespace, place: Path) -> int:
    """Returns the number of failures."""
    failures = 0
    for name in options.store or STORES:
        async with store(name, options, place / name) as of_store:
            for scenario in SCENARIOS:
                title, began, verdict = scenario.__name__, time.monotonic(), "holds"
                if options.scenario and title not in options.scenario:
                    continue
                run = replace(of_store, url=f"{of_store.url}/{title}", place=of_store.place / title)
                run.place.mkdir()
                try:
                    if scenario is bulk and options.unit_tests is None:
                        verdict = "left out, without --unit-tests"
                    else:
                        await scenario(run)
                except Stuck as stuck:
                    failures, verdict = failures + 1, f"FAILS: {stuck}"
                print(f"{name:<13} {title:<10} {time.monotonic() - began:4.0f} s  {verdict}", flush=True)
    return failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--minio", default="minio", help="MinIO's server, if it is not on the path")
    parser.add_argument("--azurite", default="azurite-blob", help="Azurite's blob service, if it is not on the path")
    parser.add_argument("--unit-tests", help="for `bulk`: the executable that `cargo test -p berth-node-archive --lib --no-run` names")
    parser.add_argument("--store", action="append", choices=STORES, help="only this store; may be repeated")
    parser.add_argument("--scenario", action="append", choices=[it.__name__ for it in SCENARIOS], help="only this scenario")
    options = parser.parse_args()
    needed = ["openssl", *(f"{options.programs}/{name}" for name in ("berth", "berth-node", "berth-gateway"))]
    needed += {options.azurite if name == "azurite" else options.minio for name in options.store or STORES}
    needed += [options.unit_tests] if options.unit_tests else []
    if not options.scenario or "retention" in options.scenario:
        needed += [f"{options.programs}/examples/retention", shim.compiler() or "cc"]
    if missing := [program for program in needed if shutil.which(program) is None]:
        parser.error(f"not found: {', '.join(missing)}; --help says where these come from")
    servers.forget_environment()
    place = Path(tempfile.mkdtemp(prefix="berth-stores-"))
    try:
        failures = asyncio.run(run_all(options, place))
    except Stuck as stuck:
        print(stuck)
        failures = 1
    if failures:
        print(f"{failures} failed; logs are in {place}")
        return 1
    shutil.rmtree(place)
    return 0


if __name__ == "__main__":
    sys.exit(main())
