"""Shared parts of all scenarios: a cluster under load, the checks of what its clients saw, and the printed table."""

import asyncio
import contextlib
import os
import random
import shutil
import signal
import time
from collections import defaultdict
from collections.abc import AsyncIterator

from chaos import clients, feed_checks, histories
from chaos.cluster import Cluster, Gateway
from chaos.histories import OK, REFUSED, REJECTED, MISMATCH, UNKNOWN, UNSENT, Violation
from harness import Stuck
from harness.speed import missed_target, time_limit

LIST_MAX = 3  # printed violations of each check
LAG_SECONDS_MAX = 1
FAILOVER_SECONDS_MAX = time_limit(20)
PROBE_SECONDS = 0.1
SUCCESS = (OK, REJECTED, MISMATCH)


class Trial:
    """A cluster from its first start to its end, with its load and its violations."""

    def __init__(self, options, network, name, **shape):
        self.options, self.network, self.name = options, network, name
        self.place = os.path.join(options.place, name)
        self.cluster = Cluster(options.shape(**shape), network, self.place)
        self.chance = random.Random(f"{options.seed}-{name}")
        self.violations = []
        self.loads, self.earlier, self.reported = [], {}, set()
        self.watcher, self.compared = None, 0
        self.row = {}

    async def __aenter__(self):
        self.cluster.start_all()
        try:
            self.started = await self.until_serving()
            if self.cluster.nodes:
                await self.cluster.settled(self.options.start_timeout)
        except BaseException:
            self.cluster.kill_all()
            raise
        return self

    async def __aexit__(self, *_):
        await self.stop_watching()
        for load in self.loads:
            if load.pump is not None:
                load.pump.cancel()
            for task in list(load.under_way):
                task.cancel()
            load.close()
        self.cluster.kill_all()
        self.cluster.unmount_all()
        self.check_log_files()

    async def until_serving(self):
        """Waits until every shard answers through every gateway. Returns the seconds."""
        begin = time.monotonic()
        await self.cluster.every_shard_owned(seconds=self.options.start_timeout)
        await self.cluster.answers(self.options.start_timeout)
        return time.monotonic() - begin

    async def killed(self, processes):
        """Kills all processes with kill -9 at once."""
        for process in processes:
            process.signal(signal.SIGKILL)
        for process in processes:
            process.kill()

    def add(self, check, text):
        self.violations.append(Violation(check, text))

    def too_slow(self, check: str, text: str) -> None:
        """Adds a violation, unless speed is not judged in this run."""
        missed_target(text, lambda text: self.add(check, text))

    def new_row(self, **cells):
        """Cells of the next row. They are printed even if the scenario cannot continue."""
        self.row = cells
        return cells

    # ---- Load

    async def new_load(self, name, gateways=None, **mix):
        """Creates entities on all shards for a new load. The stream of requests is not started yet."""
        given = {"rate": self.options.rate, "strict": self.options.strict, **mix}
        load = clients.Load(self.cluster, clients.Mix(**given), f"{self.name}-{name}", self.options.seed, gateways)
        self.loads.append(load)
        await load.prepare()
        return load

    async def start_load(self, name: str, gateways: list[Gateway] | None = None, least: float = 0.5) -> clients.Load:
        """Starts a load, and the comparison of replicas, and returns after some of `--seconds`, at least the share `least`."""
        load = await self.new_load(name, gateways)
        self.watch_hashes()
        load.start()
        await asyncio.sleep(self.options.seconds * self.chance.uniform(least, 1))
        return load

    def failed(self, load, since=0.0, until=float("inf")):
        """Requests that began in this span and got no outcome within their deadline."""
        late = clients.DEADLINE_SECONDS + 0.5  # margin for the harness, which shares the machine
        return [
            operation
            for operation in load.operations
            if since <= operation.invoked < until
            and (operation.outcome not in SUCCESS or operation.completed - operation.invoked > late)
        ]

    def must_succeed(self, load, since=0.0, until=float("inf")):
        failed = self.failed(load, since, until)
        for operation in failed:
            self.add("failed-request", str(operation))
        return len(failed)

    def first_successes(self, load, shards, since):
        """Shard → seconds from `since` to the first acknowledged write that began after it."""
        first = {}
        for operation in load.operations:
            shard = load.shards.get(operation.entity)
            if shard in shards and operation.command and operation.outcome == OK and operation.invoked >= since:
                first[shard] = min(first.get(shard, float("inf")), operation.completed - since)
        return first

    async def until_recovered(self, load, shards, since, seconds=FAILOVER_SECONDS_MAX):
        """Waits until each of the shards has taken a write that began after `since`. Others are violations. Every shard that has
        not gets an additional write each tenth of a second, so that its recovery is not missed for lack of requests."""
        first, busy = {}, load.counters_of(shards)
        while time.monotonic() < since + seconds:
            for shard in shards:
                if shard not in first:
                    load.launch(load.write_of(busy[shard], "add"))
            await asyncio.sleep(PROBE_SECONDS)
            first = self.first_successes(load, shards, since)
            if len(first) == len(shards):
                return first
        for shard in sorted(set(shards) - set(first)):
            self.add("no-failover", f"shard {shard} took no write for {seconds} s")
        return first

    # ---- Content hashes

    def watch_hashes(self):
        """Compares replicas every second from now on, also under load."""
        self.watcher = asyncio.create_task(self.keep_watching())

    async def keep_watching(self):
        while True:
            try:
                found = histories.Hashes(await self.cluster.ask("/v1/cluster/hashes"))
                self.violations += found.violations
                self.compared += len(found.agreed(2, {}))
            except Stuck:
                pass
            await asyncio.sleep(1)

    async def stop_watching(self):
        if self.watcher is not None:
            self.watcher.cancel()
            await asyncio.gather(self.watcher, return_exceptions=True)
            self.watcher = None

    async def until_hashes_agree(self, replicas=None, seconds=60):
        """Waits until `replicas` replicas of every shard agree on everything that any of them had applied at the beginning.
        Returns the seconds. Under load the replicas report at different times, so the shards may agree one after the other."""
        replicas, begin = replicas or min(self.cluster.shape.copies, len(self.cluster.nodes)), time.monotonic()
        least, missing = None, set(range(self.cluster.shards))

        async def ask():
            nonlocal least
            found = histories.Hashes(await self.cluster.ask("/v1/cluster/hashes"))
            least = least or found.furthest()
            self.violations += found.violations
            missing.difference_update(found.agreed(replicas, least))
            if missing and not found.violations:
                which = {shard: found.shards.get(shard) for shard in sorted(missing)[:5]}
                raise Stuck(f"{len(missing)} shards without {replicas} replicas that agree, such as {which}")
            return True

        await self.cluster.until("the replicas' hashes agree", ask, seconds, pause=0.1)
        return time.monotonic() - begin

    # ---- The verdict

    async def verify(self, load, replicas=None, seconds=60):
        """Ends the load and checks everything that its clients saw, and that the replicas agree. Returns the tally."""
        tally = await self.verify_history(load)
        await self.until_hashes_agree(replicas, seconds)
        return tally

    async def verify_history(self, load: clients.Load) -> histories.Tally:
        """The checks of `verify` that need only a quorum."""
        await load.stop()
        await load.retry_some()
        await load.read_all()
        await self.stop_watching()
        logs = await load.logs()
        found, tally = await asyncio.to_thread(histories.check, load.operations, logs, load.retries)
        founded = self.cluster.shape.shards
        self.violations += found + histories.check_clusters(load.operations, founded if self.cluster.shards > founded else None)
        self.violations += histories.check_growth(self.earlier, logs)
        self.earlier.update(logs)
        await self.compare_feed(load, logs)
        self.check_disks()
        self.cluster.check_alive()
        tally.compared, self.compared = self.compared, 0
        if load.held_back:
            self.add("harness", f"{load.held_back} requests were not begun, because {clients.IN_FLIGHT_MAX} were under way")
        if load.lag > LAG_SECONDS_MAX:
            self.too_slow("harness", f"a request began {load.lag:.1f} s after its turn: the machine is too slow for the rate")
        if not tally.by_outcome[OK]:
            self.add("harness", "nothing was acknowledged, so nothing was tested")
        return tally

    async def compare_feed(self, load: clients.Load, logs: feed_checks.Histories) -> None:
        """With `--feed`, checks that the change feed has exactly the events of the load's `logs`."""
        if self.options.feed:
            self.violations += await feed_checks.compare_feed(load, logs)

    async def verify_again(self):
        """Checks the logs of all loads once more after all later events. Events may not have changed, and all responses must
        still be right."""
        for load in self.loads:
            logs = await load.logs()
            found = histories.check_growth(self.earlier, logs) + histories.check(load.operations, logs, load.retries)[0]
            self.violations += [violation for violation in found if violation not in self.reported]

    def check_disks(self):
        """All data directories belong to the same cluster."""
        known = {node.name: (node.identity() or {}).get("cluster") for node in self.cluster.nodes}
        if len({cluster for cluster in known.values() if cluster}) > 1:
            self.add("clusters", f"the disks are of several clusters: {known}")

    def check_log_files(self):
        for process in [*self.cluster.processes, *self.cluster.former]:
            with open(process.log_path, encoding="utf-8", errors="replace") as log:
                for line in log:
                    if "panicked at" in line:
                        self.add("panic", f"{process.name}: {line.strip()}")


class Report:
    """A table that is printed row by row, and the verdict."""

    def __init__(self, options, columns):
        self.options, self.columns, self.count, self.violations = options, columns, 0, []
        self.samples, self.seen, self.place = defaultdict(list), set(), options.place
        print("  ".join(f"{name:>{max(len(name), width)}}" for name, width in columns), flush=True)

    def row(self, trial, **cells):
        """Prints a row, with the violations since the last row of the same trial."""
        self.count += 1
        fresh, trial.violations = trial.violations, []
        trial.reported.update(fresh)
        trial.row = {}
        self.violations += [(trial, violation) for violation in fresh]
        cells = {"try": self.count, "violations": len(fresh), **cells}
        texts = []
        for name, width in self.columns:
            value = cells.get(name, "")
            texts.append(f"{value:.2f}" if isinstance(value, float) else str(value))
            texts[-1] = texts[-1].rjust(max(len(name), width))
        print("  ".join(texts), flush=True)
        for violation in fresh[:3]:
            print(f"    {violation.check}: {violation.text[:600]}", flush=True)

    def last_row(self, trial: Trial, **cells: object) -> None:
        """Prints the row of a trial that has ended, and removes its data if everything held."""
        held = not trial.violations
        self.row(trial, **cells)
        if held:
            clean(self.options, trial)

    def sample(self, name, values, unit="s"):
        self.samples[name, unit] += values

    def summary(self):
        """Prints the distributions and the verdict. Returns the exit status."""
        print()
        for (name, unit), values in self.samples.items():
            if values:
                parts = [f"p50 {percentile(values, 50):.2f}", f"p99 {percentile(values, 99):.2f}", f"max {max(values):.2f}"]
                print(f"{name}: {', '.join(parts)} {unit} (of {len(values)})")
        if not self.violations:
            print(f"{self.options.scenario}: everything held in {self.count} of {self.count}; seed {self.options.seed}")
            return 0
        kinds = defaultdict(int)
        for _, violation in self.violations:
            kinds[violation.check] += 1
        print(f"{self.options.scenario}: {len(self.violations)} violations, seed {self.options.seed}: {dict(kinds)}")
        listed = defaultdict(int)
        for trial, violation in self.violations:
            listed[violation.check] += 1
            if listed[violation.check] > LIST_MAX:
                continue
            print(f"- {violation.check}: {violation.text[:1000]} (data and logs: {trial.place})")
        return 1

    def is_over(self):
        return bool(self.violations) and not self.options.keep_going


@contextlib.asynccontextmanager
async def supervised(trial: Trial) -> AsyncIterator[None]:
    """Reports a cluster that gets stuck as a violation, and frees the trial's network in the end."""
    try:
        yield
    except Stuck as stuck:
        trial.add("stuck", str(stuck))
    finally:
        trial.network.close()


def clean(options, trial):
    """Removes the data of a trial without violations."""
    if not options.keep:
        shutil.rmtree(trial.place, ignore_errors=True)


def conclude(options, report, trial):
    """Reports violations that were found after the last row, and ends the run."""
    if trial.violations:
        report.row(trial, **trial.row)
    if not report.violations:
        clean(options, trial)
    return report.summary()


def percentile(values, percent):
    """The smallest value that is not exceeded by at least this percentage of the values."""
    ordered = sorted(values)
    return ordered[max(0, -(-len(ordered) * percent // 100) - 1)]


def counts(tally):
    """The cells that every table has."""
    by = tally.by_outcome
    return {
        "acked": by[OK],
        "rejected": by[REJECTED] + by[MISMATCH],
        "refused": by[REFUSED] + by[UNSENT],
        "unknown": by[UNKNOWN],
        "applied": tally.unknown_applied,
        "reads": tally.reads,
        "replayed": tally.replayed,
        "compared": tally.compared,
    }


COUNTS = [(name, 7) for name in ("acked", "rejected", "refused", "unknown", "applied", "reads", "replayed", "compared")]
