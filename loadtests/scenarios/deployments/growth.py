#!/usr/bin/env python3
"""Measures how the processor time of a script's command grows with all that it could depend on. Needs Linux.

Each line compares two cases in one cluster, except the last, which compares a cluster for development with one for production.
Passes if no ratio is above its limit.
"""

import argparse
import statistics
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Cluster, Shape, add_programs_option
from harness.speed import missed_target
from scenarios.deployments.tally import upload

SETTINGS = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s"}
SOURCE = """
import { kind, t } from "berth";

const [count, row] = [t.object({ count: t.integer() }), t.object({ number: t.integer(), title: t.string() })];
const emit = (type, data = {}) => ({ events: [{ type, data }] });
const range = (length, make) => Array.from({ length }, (_, n) => make(n));

kind({
  name: "shop",
  state: t.object({ name: t.string(), members: t.array(t.string()) }),
  initial: { name: "tea", members: [] },
  commands: { open: count },
  events: { opened: count },
  decide: { open: (_, data) => emit("opened", data) },
  evolve: { opened: (shop, data) => ({ ...shop, members: range(data.count, (n) => `jwt:${n}`.padEnd(40, "0")) }) },
});
kind({
  name: "shop.list",
  state: t.object({ rows: t.array(row) }),
  initial: { rows: [] },
  commands: { order: count, fill: count, take: t.object({}) },
  events: { cleared: t.object({}), added: row },
  decide: {
    order(_, body, { id, read, run }) {
      const shop = id.split("/")[0];
      const { name } = read("shop", shop);
      range(body.count, (n) => run({ kind: "shop.list", id: `${shop}/${name}-${n}`, command: "take" }));
      return emit("cleared");
    },
    take: () => emit("cleared"),
    fill: (_, body) => ({
      events: [{ type: "cleared" }, ...range(body.count, (number) => ({ type: "added", data: { number, title: "a row of the list" } }))],
    }),
  },
  evolve: { cleared: () => ({ rows: [] }), added: (list, added) => ({ ...list, rows: [...list.rows, added] }) },
});
for (let n = 0; n < OTHER_KINDS; n++) {
  kind({ name: `other-${n}`, state: row, initial: { number: 0, title: "" }, commands: {}, events: {}, decide: {}, evolve: {} });
}
"""
SHOPS = {"small": 100, "large": 20_000}
# A shop, a command and its count.
Case = tuple[str, str, int]


def prepare(cluster: Cluster, other_kinds: int) -> None:
    upload(cluster, {"shop.js": SOURCE.replace("OTHER_KINDS", str(other_kinds))})
    for shop, members in SHOPS.items():
        cluster.command("shop", shop, "open", {"count": members})


def costs(cluster: Cluster, rounds: int, *cases: Case) -> list[float]:
    """The milliseconds of processor time that one command takes in the node and its workers. The cases take turns, so that a busy
    machine slows them alike."""

    def one_round(shop: str, command: str, count: int) -> float:
        times, before = max(2, 400 // count), cluster.nodes[0].processor_seconds()
        for _ in range(times):
            answer: Any = cluster.call("POST", f"/v1/entities/shop.list/{shop}%2Fown/{command}", {"count": count})
            assert answer[0] == 200, answer
        return (cluster.nodes[0].processor_seconds() - before) / times * 1000

    # The first round loads the modules.
    measured = [[one_round(*case) for case in cases] for _ in range(1 + rounds)][1:]
    return [statistics.median(of_case) for of_case in zip(*measured, strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--rounds", type=int, default=5, help="(default: %(default)s)")
    options = parser.parse_args()

    with Cluster(Shape(options.programs, nodes=1, shards=1, node_settings=SETTINGS)) as cluster:
        prepare(cluster, other_kinds=0)
        [alone] = costs(cluster, options.rounds, ("small", "order", 3))
        prepare(cluster, other_kinds=250)
        cases = [("small", "order", 3), ("small", "order", 30), ("small", "order", 10), ("large", "order", 10)]
        cases += [("small", "fill", 200), ("small", "fill", 800)]
        few, many, small, large, short, long = costs(cluster, options.rounds, *cases)
    development = SETTINGS | {"BERTH_SCRIPTS__DEVELOPMENT": "true"}
    with Cluster(Shape(options.programs, nodes=1, shards=1, node_settings=development)) as cluster:
        prepare(cluster, other_kinds=250)
        [checked] = costs(cluster, options.rounds, ("small", "order", 3))

    # Each of the 800 events copies the list, so the script's own work is 16 times that of 200.
    lines = [
        ("30 relatives against 3", many, few, 10),
        ("reading 20,000 members against 100", large, small, 1.5),
        ("252 kinds against 2", few, alone, 2),
        ("800 events against 200", long, short, 10),
        ("development against production", checked, few, 10),
    ]
    for what, cost_of_more, cost_of_less, limit in lines:
        print(f"{what:34} {cost_of_more:7.1f} and {cost_of_less:6.1f} ms: {cost_of_more / cost_of_less:5.1f} times, of at most {limit}")
    if any(more > limit * less for _, more, less, limit in lines):
        missed_target("the target is missed")


if __name__ == "__main__":
    main()
