#!/usr/bin/env python3
"""Measures what a member's query of one tenant costs as that tenant and the cluster grow, and what a search with `has` costs.

A page is read with 100 issues in the only org, and again with 100,000 issues in it beside 1,000 other orgs. A search that must read
all rows runs at a tenth of those issues, and at all of them. Costs are the processor time of node and gateway per request. Fails if an
answer is wrong, or if the page then costs more than twice as much.
"""

import argparse
import contextlib
import hashlib
import http.client
import json
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import add
from harness import Cluster, Shape, add_programs_option
from harness.speed import missed_target
from scenarios.deployments.tally import SETTINGS, upload

FEW = 100
PAGE = 50
RATIO_MAX = 2
ROUNDS = 3
ISSUES_PER_OTHER_ORG = 10
QUERY = "/v1/entities/org.issue?where=@tenant:eq:acme&order=-@updated"
SOURCE = """
import { allow, kind, t } from "berth";

const commands = { add: t.object({ by: t.integer() }) };
const titled = t.object({ title: t.string() });
const WORDS = ["Login", "Export", "Search", "Billing", "Upload", "Report", "Sync"];

kind({
  name: "org", state: t.object({ members: t.array(t.string()) }), initial: { members: [] },
  commands, events: { founded: t.object({}) },
  decide: { add: () => ({ events: [{ type: "founded", data: {} }] }) },
  evolve: { founded: () => ({ members: Array.from({ length: 20 }, (_, n) => `key:member-${n}`) }) },
});

kind({
  name: "org.issue", state: titled, initial: { title: "" },
  access: [allow.read({ in: "@org.members" })], shownState: ["title"],
  indexes: [{ on: ["@tenant", "@updated"], with: ["title"] }],
  commands, events: { opened: titled },
  decide: {
    add(_, __, { id }) {
      const number = Number(id.split("/")[1]);
      const title = `${WORDS[number % 7]} fails in ${number === 7 ? "Safari" : "the browser"} after update ${number}`;
      return { events: [{ type: "opened", data: { title } }] };
    },
  },
  evolve: { opened: (_, data) => data },
});
"""

Get = Callable[[str], Any]


def create(cluster: Cluster, kind: str, ids: list[str]) -> None:
    add(cluster, ((each, "create") for each in ids), 128, kind=kind)


def page(get: Get) -> None:
    found = get(f"{QUERY}&limit={PAGE}")["entities"]
    if len(found) != PAGE or not all(entity["id"].startswith("acme/") for entity in found):
        sys.exit(f"the page is wrong: {found}")


def search(get: Get) -> None:
    found: list[str] = []
    cursor = ""
    while True:
        answer = get(f"{QUERY}&where=title:has:safari+login{cursor}")
        found += [entity["id"] for entity in answer["entities"]]
        if not answer["next"]:
            break
        cursor = f"&cursor={answer['next']}"
    if found != ["acme/7"]:
        sys.exit(f"the search has found {found}")


def cost_ms(cluster: Cluster, request: Callable[[Get], None], seconds: float) -> float:
    """The median processor time of a request by a member."""
    with contextlib.closing(http.client.HTTPConnection(*cluster.address)) as connection:

        def get(path: str) -> Any:
            connection.request("GET", path, headers={"authorization": "Bearer member-19", "prefer": "wait=30"})
            response = connection.getresponse()
            body = response.read()
            return json.loads(body) if response.status == 200 else sys.exit(f"{path} is answered with {body!r}")

        def used() -> float:
            return sum(process.processor_seconds() for process in cluster.processes)

        # Lets the node write the latest rows to its store.
        time.sleep(2)
        costs = []
        for _ in range(ROUNDS):
            before, until, count = used(), time.monotonic() + seconds, 0
            while count == 0 or time.monotonic() < until:
                request(get)
                count += 1
            costs.append((used() - before) / count * 1000)
        return statistics.median(costs)


def measure(options: argparse.Namespace) -> bool:
    key = f'[{{name="member-19", hash="sha256:{hashlib.sha256(b"member-19").hexdigest()}", roles=["use"]}}]'
    callers = {"BERTH_AUTH__KEYS": key, "BERTH_AUTH__ANONYMOUS_ROLES": "write"}
    with Cluster(Shape(options.programs, nodes=1, node_settings=SETTINGS, gateway_settings=callers)) as cluster:
        upload(cluster, {"org.js": SOURCE})
        create(cluster, "org", ["acme"])
        create(cluster, "org.issue", [f"acme/{number}" for number in range(FEW)])
        cluster.get(QUERY)
        small = cost_ms(cluster, page, options.seconds)
        others = [f"other-{number}" for number in range(options.orgs)]
        create(cluster, "org", others)
        create(cluster, "org.issue", [f"{org}/{number}" for org in others for number in range(ISSUES_PER_OTHER_ORG)])
        issues = FEW
        for count in options.issues // 10, options.issues:
            began = time.monotonic()
            create(cluster, "org.issue", [f"acme/{number}" for number in range(issues, count)])
            loaded, issues = time.monotonic() - began, count
            print(f"has over {count} rows: {cost_ms(cluster, search, options.seconds):.2f} ms (loaded in {loaded:.0f} s)")
        large = cost_ms(cluster, page, options.seconds)
    print(f"a page of {PAGE}: {small:.3f} ms with {FEW} issues, {large:.3f} ms with {issues} and {len(others)} other orgs")
    print(f"{large / small:.2f} times as much; at most {RATIO_MAX} is allowed")
    return large <= RATIO_MAX * small


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--issues", type=int, default=100_000, help="in the large org (default: %(default)s)")
    parser.add_argument("--orgs", type=int, default=1000, help="the number of other orgs (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=2, help=f"for each of {ROUNDS} rounds (default: %(default)s)")
    options = parser.parse_args()
    if options.issues < 10 * FEW or options.orgs < 0 or options.seconds <= 0:
        parser.error(f"--issues must be at least {10 * FEW}, --orgs at least 0, and --seconds above 0")
    if not measure(options):
        missed_target(f"the page costs more than {RATIO_MAX} times as much in the large org")


if __name__ == "__main__":
    main()
