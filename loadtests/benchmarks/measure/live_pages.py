#!/usr/bin/env python3
"""Measures what live pages cost, as ratios that each have a target.

Pages are sockets. Those that use no features stand for event streams, which take the same way through the gateway.
Costs are the processor time of node, workers and gateway. Fails if a page does not get an edit, or if a target is missed.
"""

import argparse
import asyncio
import contextlib
import hashlib
import itertools
import json
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import add
from compatibility.proxies.programs import Tools, add_tools_option
from harness import WAIT_SECONDS_MAX, Client, Cluster, Shape, add_programs_option, metric
from harness.speed import missed_target
from scenarios.deployments.tally import SETTINGS, upload

SOURCE = """
import { allow, kind, t } from "berth";

const MEMBER = { in: "@org.members" };
const org = t.object({ members: t.array(t.string()), opened: t.integer() });
const issue = t.object({ title: t.string(), status: t.string(), notes: t.string(), rank: t.integer() });
const change = t.object({ title: t.optional(t.string()), status: t.optional(t.string()), notes: t.optional(t.string()) });
const set = (data) => ({ events: [{ type: "set", data }] });

kind({
  name: "org", state: org, initial: { members: [], opened: 0 },
  commands: { admit: t.object({ members: t.array(t.string()) }), count: t.object({}) }, events: { set: org },
  decide: {
    admit: (old, { members }) => set({ ...old, members: [...old.members, ...members] }),
    count: (old) => ({ ...set({ ...old, opened: old.opened + 1 }), reply: old.opened }),
  },
  evolve: { set: (_, data) => data },
});

kind({
  name: "org.issue", state: issue, initial: { title: "An issue", status: "open", notes: "", rank: 0 },
  access: [allow.read(MEMBER), allow.run(["open"], "new", MEMBER)], shownState: ["title", "status", "notes", "rank"],
  indexes: [{ on: ["@tenant", "rank"], with: ["title", "status"] }],
  commands: { add: t.object({ by: t.integer() }), edit: change, open: t.object({}) }, events: { set: issue },
  decide: {
    add: (old, _, { id }) => set({ ...old, notes: "n".repeat(200), rank: Number(id.split("/")[1]) }),
    edit: (old, data) => set({ ...old, ...data }),
    open: (old, _, { id, run }) => set({ ...old, rank: run({ kind: "org", id: id.split("/")[0], command: "count" }) }),
  },
  evolve: { set: (_, data) => data },
});
"""
ISSUE = "org.issue"
FRAMES = ["frames", "patches"]
MODES = {"frames": FRAMES, "streams": []}
# Each of these users watches as many issues.
WATCHERS, WATCHED = 10, 50
# The users who create an issue at the same time.
CREATORS = 30


def listed(org: str, more: str = "&order=rank&limit=50") -> dict[str, str]:
    return {"path": f"/v1/entities/{ISSUE}?where=@tenant:eq:{org}{more}"}


def totalled(org: str) -> dict[str, str]:
    return {"path": f"/v1/totals/{ISSUE}?where=@tenant:eq:{org}&group=status"}


def users(count: int) -> list[str]:
    return [f"user-{number}" for number in range(count)]


class Page:
    """One socket, which keeps the texts that it gets."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.texts: asyncio.Queue[str] = asyncio.Queue()

    async def listen(self) -> None:
        async for text in self.connection:
            if text.startswith('{"mark"'):
                await self.connection.send(text.replace("mark", "read"))
            else:
                self.texts.put_nowait(text)

    async def see(self, wanted: str, count: int = 1) -> str:
        """Waits until a text has come so often, and returns the last message."""
        async with asyncio.timeout(WAIT_SECONDS_MAX):
            while True:
                text = await self.texts.get()
                assert '"problem"' not in text, text
                if (count := count - text.count(wanted)) <= 0:
                    return text


class Run:
    """The measurements on one cluster."""

    def __init__(self, cluster: Cluster, options: argparse.Namespace) -> None:
        self.cluster, self.options = cluster, options
        self.missed: list[str] = []

    def report(self, what: str, figure: float, most: float, details: str) -> None:
        print(f"{what}: {figure:.2f}, at most {most} ({details})", flush=True)
        if figure > most:
            self.missed.append(what)

    def found(self, org: str, members: int, issues: int) -> None:
        named = [f"key:{name}" for name in users(min(members, self.options.users))]
        self.cluster.command("org", org, "admit", {"members": named + [f"jwt:{uuid.uuid4()}" for _ in range(members - len(named))]})
        add(self.cluster, ((f"{org}/{number}", "create") for number in range(issues)), 32, kind=ISSUE)

    def runs(self) -> float:
        return metric(self.cluster.gateway.admin, "berth_gateway_live_query_runs_total")

    def used_ms(self) -> float:
        return 1000 * sum(process.processor_seconds() for process in self.cluster.processes)

    async def cost_ms(self, work: Callable[[], Awaitable[object]], times: int) -> float:
        before = self.used_ms()
        for _ in range(times):
            await work()
        return max(self.used_ms() - before, 1) / times

    async def edit(self, entity: str, field: str, pages: Sequence[Page] = ()) -> str:
        """Waits until the pages have the edit, and returns the last message that has it."""
        value, text = uuid.uuid4().hex, ""
        await asyncio.to_thread(self.cluster.command, ISSUE, entity, "edit", {field: value})
        for page in pages:
            text = await page.see(value)
        return text

    @contextlib.asynccontextmanager
    async def pages(self, features: list[str], wanted: Sequence[tuple[str, Sequence[object]]]) -> AsyncIterator[list[Page]]:
        """Opens a page for each caller with its watches, and waits for their first updates."""
        import websockets

        address, pages = "ws://{}:{}/v1/socket".format(*self.cluster.gateway.public), []
        settings: dict[str, Any] = {"subprotocols": ["berth.1"], "ping_interval": None, "proxy": None, "close_timeout": 0.1}
        async with contextlib.AsyncExitStack() as stack:
            for name, watches in wanted:
                page = Page(await stack.enter_async_context(websockets.connect(address, **settings)))
                stack.callback(asyncio.create_task(page.listen()).cancel)
                for message in [{"auth": name}, {"use": features}, *({"id": n, "watch": it} for n, it in enumerate(watches))]:
                    await page.connection.send(json.dumps(message))
                pages.append(page)
            for page, (_, watches) in zip(pages, wanted):
                await page.see('"update"', len(watches))
            yield pages

    async def sharing(self, mode: str) -> None:
        for what, watch in ("list", listed("large")), ("totals", totalled("large")):
            costs = []
            for names in users(self.options.users), ["server"] * self.options.users:
                async with self.pages(MODES[mode], [(name, [watch]) for name in names]) as pages:
                    costs.append(await self.cost_ms(lambda: self.edit("large/1", "status", pages), self.options.edits))
            details = f"{costs[0]:.1f} ms against {costs[1]:.1f} ms"
            self.report(f"{mode}: {what} of members against callers with the role read", costs[0] / costs[1], 3, details)

    async def idle_members(self, mode: str) -> None:
        async def admit(org: str) -> None:
            await asyncio.to_thread(self.cluster.command, "org", org, "admit", {"members": [f"jwt:{uuid.uuid4()}"]})
            await asyncio.sleep(self.options.seconds)

        costs = []
        for org in "large", "middle":
            issues = [{"kind": ISSUE, "id": f"{org}/{number}"} for number in range(WATCHERS * WATCHED)]
            async with self.pages(MODES[mode], [(name, issues[n::WATCHERS]) for n, name in enumerate(users(WATCHERS))]):
                costs.append(await self.cost_ms(lambda: admit(org), self.options.rounds))  # noqa: B023
        details = f"{costs[0]:.0f} ms against {costs[1]:.0f} ms"
        self.report(f"{mode}: a new member among {self.options.members} against 100", costs[0] / costs[1], 2, details)

    async def turns(self, mode: str) -> None:
        searches = [(name, [listed("large", f"&where=title:has:{name[5:]}x")]) for name in users(self.options.users)]
        async with self.pages(MODES[mode], [*searches, ("user-0", [listed("small")])]) as pages:
            await asyncio.sleep(self.options.seconds)
            await self.edit("large/0", "title")
            before = self.runs()
            await self.edit("small/0", "title", pages[-1:])
            self.report(f"{mode}: runs before a small tenant's", self.runs() - before, 100, f"{len(searches)} were due")

    async def outside_index(self, mode: str) -> None:
        async with self.pages(MODES[mode], [("user-0", [totalled("large")])]):
            await asyncio.sleep(self.options.seconds)
            before = self.runs()
            await self.edit("large/2", "notes")
            await asyncio.sleep(self.options.seconds)
            self.report(f"{mode}: runs of totals after a change outside the index", self.runs() - before, 0, "one edit")

    async def traffic(self) -> None:
        watch = listed("large", "&order=rank&limit=100&include=state")
        async with self.pages(FRAMES, [("user-0", [watch])]) as pages:
            sent = len(await self.edit("large/3", "title", pages))
        row = len(json.dumps(self.cluster.get(watch["path"])["entities"][3], separators=(",", ":")))
        self.report("bytes of a patch against its row", sent / row, 3, f"{sent} against {row}")

    async def creations(self) -> None:
        def create(name: str) -> None:
            caller = Client(self.cluster.address, {"authorization": f"Bearer {name}", "prefer": "wait=30"})
            status, answer = caller.call("POST", f"/v1/entities/{ISSUE}?command=open&prefix=middle/", {})
            assert status == 201, answer

        costs = []
        for at_once in CREATORS, 1:
            with ThreadPoolExecutor(at_once) as pool:
                costs.append(await self.cost_ms(lambda: asyncio.to_thread(list, pool.map(create, users(CREATORS))), 5) / CREATORS)
        self.report("a user's creation at once against in turn", costs[0] / costs[1], 2, f"{costs[0]:.2f} ms against {costs[1]:.2f} ms")

    def write_rate(self) -> tuple[float, float]:
        """The writes per second to the large org, and the processor time of each."""
        began, before, numbers = time.monotonic(), self.used_ms(), itertools.count()
        timely = itertools.takewhile(lambda _: time.monotonic() < began + self.options.seconds, numbers)
        ids = (f"large/{1 + number % (self.options.issues - 1)}" for number in timely)
        add(self.cluster, ((entity, uuid.uuid4().hex) for entity in ids), 32, kind=ISSUE)
        count = next(numbers)
        return count / (time.monotonic() - began), (self.used_ms() - before) / count

    async def held_views(self) -> None:
        """The watched issue is never written, so the first pair differs only in the views and their polls."""
        idle, busy = [{"kind": ISSUE, "id": "large/0"}], [listed("large"), {"kind": ISSUE, "id": "large/1"}]
        for what, watches in ("an idle issue", idle), ("a busy list and issue", busy):
            rounds: dict[str, list[tuple[float, float]]] = {mode: [] for mode in MODES}
            for _, mode in itertools.product(range(self.options.rounds), MODES):
                async with self.pages(MODES[mode], [("user-0", watches)]):
                    rounds[mode].append(await asyncio.to_thread(self.write_rate))
                # The owner drops its views meanwhile.
                await asyncio.sleep(min(3, self.options.seconds))
            (rate, cost), (plain_rate, plain_cost) = (map(statistics.median, zip(*rounds[mode])) for mode in MODES)
            details = f"{rate:.0f} against {plain_rate:.0f} writes a second, of {cost:.3f} ms against {plain_cost:.3f} ms"
            self.report(f"per cent of the write rate lost to the frames of {what}", 100 * (1 - rate / plain_rate), 10, details)

    async def measure(self) -> None:
        self.found("large", self.options.members, self.options.issues)
        self.found("middle", 100, WATCHERS * WATCHED)
        self.found("small", 1, 1)
        await self.held_views()
        for mode in MODES:
            for measure in self.sharing, self.idle_members, self.turns, self.outside_index:
                await measure(mode)
        await self.traffic()
        await self.creations()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    add_tools_option(parser)
    parser.add_argument("--users", type=int, default=200, help="members with a page (default: %(default)s)")
    parser.add_argument("--members", type=int, default=5000, help="of the large org (default: %(default)s)")
    parser.add_argument("--issues", type=int, default=5000, help="in the large org (default: %(default)s)")
    parser.add_argument("--edits", type=int, default=40, help="for the cost of an edit (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7, help="for rates, and for new members (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=4, help="of each round (default: %(default)s)")
    options = parser.parse_args()
    if not CREATORS <= options.users <= options.members or options.issues < WATCHERS * WATCHED:
        parser.error(f"--users must be from {CREATORS} to --members, and --issues at least {WATCHERS * WATCHED}")
    if min(options.edits, options.rounds, options.seconds) <= 0:
        parser.error("--edits, --rounds and --seconds must be above 0")
    Tools(options.tools).lend_libraries()
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as keys:
        for name, role in [("server", "write"), *((name, "use") for name in users(options.users))]:
            keys.write(f'[[keys]]\nname = "{name}"\nhash = "sha256:{hashlib.sha256(name.encode()).hexdigest()}"\nroles = ["{role}"]\n')
        keys.flush()
        callers = {"BERTH_AUTH__KEYS_FILE": keys.name, "BERTH_AUTH__ANONYMOUS_ROLES": "write"}
        with Cluster(Shape(options.programs, nodes=1, node_settings=SETTINGS, gateway_settings=callers)) as cluster:
            upload(cluster, {"org.js": SOURCE})
            run = Run(cluster, options)
            asyncio.run(run.measure())
    if run.missed:
        missed_target(f"these targets are missed: {'; '.join(run.missed)}")


if __name__ == "__main__":
    main()
