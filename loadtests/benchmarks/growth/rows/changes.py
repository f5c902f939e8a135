"""Small changes beside much data. Measurements in the manual has the table of this group."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

from benchmarks.growth import stock
from benchmarks.growth.row import Group, Work
from benchmarks.growth.venue import Venue
from harness import ask, until
from harness.watch import Watch

GROUP = Group("changes")
row = GROUP.row
# Jobs in the background pause between their steps, but not for this long.
PAUSE_SECONDS_MAX = 1.5

STEPS = """
import { scenario, test, world } from "berth/test";
import meter from "./meter.ts";

test("many steps", () => {
  const steps = %s;
  for (let step = 0; step < %d; step++) steps.when(%s).thenAccepted();
});
"""
DEVICE = """
import { kind, t } from "berth";

const place = t.object({ site: t.string() });

kind({
  name: "device",
  state: t.object({ site: t.string(), %(field)s: t.string() }),
  initial: { site: "", %(field)s: "" },
  indexes: [{ on: ["site"] }],
  commands: { place },
  events: { placed: place },
  decide: { place: (_, data) => ({ events: [{ type: "placed", data }] }) },
  evolve: { placed: (state, data) => ({ ...state, ...data }) },
  %(more)s
});
"""


@row("update to a watcher", 100, "shapes", unit="bytes")
def watched_move(venue: Venue, size: int) -> Work:
    board = stock.board(venue, size, "shapes")
    socket = venue.socket()
    socket.send(watch={"kind": "board", "id": board})
    socket.expect("update")

    def work() -> int:
        before = socket.bytes
        version = venue.post(f"board/{board}/move", {"id": "i7"})["version"]
        socket.expect("update", fits=lambda update: update.get("version") == version)
        return socket.bytes - before

    return work


@row("batch of 100 commands", 1, "per entity", second_size=100, setup="three nodes")
def batch(venue: Venue, size: int) -> Work:
    return lambda: venue.run_all((f"meter/batch{number // size}/add", {}) for number in range(100))


@row("replace a list, or change it by `items.map`", 1000, "of 1,000 items", second_size=1, growth_max=1)
def mapping(venue: Venue, size: int) -> Work:
    board = stock.board(venue, 1000, "items")
    if size == 1:
        return lambda: venue.post(f"board/{board}/tick", {"id": "i500"})
    states = itertools.cycle([stock.board_state(size, "items") for _ in range(2)])
    return lambda: venue.post(f"board/{board}/put", next(states))


@row("step of a scenario", 500, "steps", each="step")
def scenario(venue: Venue, size: int) -> Work:
    folder = venue.folder({"meter.ts": venue.files["meter.ts"], "steps.test.ts": STEPS % ("scenario(meter)", size, '"add"')})
    return lambda: venue.program("berth", "test", folder)


@row("step of a world", 500, "entities", each="step")
def world(venue: Venue, size: int) -> Work:
    folder = venue.folder({"meter.ts": venue.files["meter.ts"], "steps.test.ts": STEPS % ("world()", size, '`meter/${step}`, "add"')})
    return lambda: venue.program("berth", "test", folder)


@row("page of 100 rows", 2000, "rows")
def page(venue: Venue, size: int) -> Work:
    stock.orders(venue, size)
    return lambda: venue.request("GET", "order?where=status:eq:open")


@row("write under a live total", 2000, "rows")
def live_total(venue: Venue, size: int) -> Work:
    stock.orders(venue, size)
    path = "/v1/totals/order?group=status&sum=cents"
    watch = venue.of_row.enter_context(Watch(venue.cluster, [path]))
    until("the total begins", lambda: watch.messages[path])

    def work() -> None:
        seen = len(watch.messages[path])
        venue.post("order/o000007/raise")
        until("the total changes", lambda: len(watch.messages[path]) > seen)

    return work


@row("deployment and rollback of another kind", 2000, "timers", repeats=False, noise=50_000)
def other_kind(venue: Venue, size: int) -> Work:
    venue.deploy({"notice.ts": stock.model("notice", reply="Helo")})
    ends_at = int(time.time() + 365 * 86_400) * 1000
    venue.run_all((f"lease/{number}/sign", {"endsAt": ends_at + number}) for number in range(size))
    venue.meter.await_calm(PAUSE_SECONDS_MAX)

    def work() -> None:
        venue.deploy({"notice.ts": stock.model("notice", reply="Hello")})
        venue.program("berth", "rollback")
        venue.meter.await_calm(PAUSE_SECONDS_MAX)

    return work


@row("queries while an unindexed field migrates", 500, "entities", unit="refusals", growth_max=0, repeats=False)
def migration(venue: Venue, size: int) -> Work:
    venue.deploy({"device.ts": DEVICE % {"field": "customer", "more": ""}})
    venue.run_all((f"device/{number}/place", {"site": f"s{number % 50}"}) for number in range(size))
    renaming = "stateVersion: 1, migrate: ({ customer, site }) => ({ site, owner: customer }),"

    def work() -> int:
        refusals = 0
        with ThreadPoolExecutor(1) as thread:
            deployed = thread.submit(venue.deploy, {"device.ts": DEVICE % {"field": "owner", "more": renaming}})
            while not deployed.done():
                refusals += ask(venue.cluster.address, "GET", "/v1/entities/device?where=site:eq:s1&limit=5").status != 200
                time.sleep(0.05)
            deployed.result()
        return refusals

    return work


@row("idle second with a round of retention", 1000, "entities", setup="frequent retention", counts_idling=True, growth_max=1.4)
def retention(venue: Venue, size: int) -> Work:
    venue.deploy({"meter.ts": venue.files["meter.ts"].replace("  commands:", "  retention: { last: 5 },\n  commands:")})
    stock.meters(venue, size)
    busy = stock.meter(venue, 100)
    until("retention has run", lambda: venue.get(f"meter/{busy}/events")["events"][0]["type"] == "berth-summary")
    # Each entity may be visited once after its last change.
    time.sleep(3)
    return lambda: time.sleep(1)
