#!/usr/bin/env python3
"""Measures the processor time of a command on a large state of a kind in TypeScript, in three nodes and their workers. Needs Linux.

A whiteboard has shapes of about 180 bytes. `move` changes one by its key, `add` adds one, `find` searches a list for one, `sum`
visits every number, and `drag` moves 50 with an event each. One client sends the commands, and the time of an idle cluster is
subtracted.

Passes if `move` takes at most 3 ms on 100 KB, and `drag` fits the default time limit on 360 KB. With --before, `move` on 900 KB must
also take at most a quarter of the earlier time, and on an empty board at most 1.15 times as much.
"""

import argparse
import os
import random
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Cluster, Shape, add_programs_option, ask
from harness.speed import missed_target
from scenarios.deployments.tally import SETTINGS, upload

SOURCE = """
import { kind, t } from "berth";

const shape = t.object({ id: t.string(), x: t.number(), y: t.number(), color: t.string(), points: t.array(t.array(t.number())) });
const [ids, shapes] = [t.object({ ids: t.array(t.string()) }), t.object({ shapes: t.array(shape) })];
const each = (type) => (_, { ids }) => ({ events: ids.map((id) => ({ type, data: id })) });

kind({
  name: "board",
  state: t.object({ shapes: t.record(shape), list: t.array(shape), sum: t.number() }),
  initial: { shapes: {}, list: [], sum: 0 },
  commands: { paste: shapes, list: shapes, move: ids, drag: ids, add: ids, find: ids, sum: ids },
  events: { pasted: shapes, listed: shapes, moved: t.string(), added: t.string(), found: t.string(), summed: t.string() },
  decide: {
    paste: (_, data) => ({ events: [{ type: "pasted", data }] }),
    list: (_, data) => ({ events: [{ type: "listed", data }] }),
    move: each("moved"), drag: each("moved"), add: each("added"), find: each("found"), sum: each("summed"),
  },
  evolve: {
    pasted(board, { shapes }) { for (const shape of shapes) board.shapes[shape.id] = shape; },
    listed(board, { shapes }) { board.list.push(...shapes); },
    moved(board, id) { board.shapes[id].x += 1; },
    added(board, id) { board.shapes[`new${board.sum++}`] = { id, x: 0, y: 0, color: "red", points: [] }; },
    found(board, id) { board.list.find((shape) => shape.id === id).x += 1; },
    summed(board) { for (const { points } of Object.values(board.shapes)) for (const [x, y] of points) board.sum += x - y; },
  },
});
"""
SHAPE_BYTES = 180
# A command, and the kilobytes of its board.
CASES = [("move", 0), ("move", 5), ("move", 100), ("move", 900), ("add", 900), ("find", 100), ("find", 900), ("sum", 900), ("drag", 360)]
MINIMAL = {"prefer": "return=minimal"}


def processor_seconds(cluster: Cluster) -> float:
    return sum(node.processor_seconds() for node in cluster.nodes)


def cost(cluster: Cluster, command: str, kilobytes: int, seconds: float, idle_share: float) -> float | None:
    """The milliseconds of one command. None if it fails, as it does past the time limit."""
    numbers, path = random.Random(1), f"/v1/entities/board/{command}-{kilobytes}"
    ids = [f"s{number}" for number in range(max(1, kilobytes * 1000 // SHAPE_BYTES))]

    def shape(name: str) -> dict[str, Any]:
        points = [[round(numbers.uniform(0, 2000), 1) for _ in range(2)] for _ in range(8)]
        return {"id": name, "x": 0, "y": 0, "color": "red", "points": points}

    for first in range(0, len(ids), 500):
        body = {"shapes": [shape(name) for name in ids[first : first + 500]]}
        answer = cluster.send("POST", f"{path}/{'list' if command == 'find' else 'paste'}", body, MINIMAL)
        assert answer.status == 200, answer.body
    before, began, count = processor_seconds(cluster), time.monotonic(), 0
    while count == 0 or time.monotonic() < began + seconds:
        chosen = {"ids": numbers.sample(ids, 50 if command == "drag" else 1)}
        answer = ask(cluster.address, "POST", f"{path}/{command}", chosen, MINIMAL)
        if answer.status != 200:
            print(f"{command} on {kilobytes} KB gets {answer.status}: {answer.body.decode()}")
            return None
        count += 1
    return 1000 * (processor_seconds(cluster) - before - idle_share * (time.monotonic() - began)) / count


def measure(programs: str, seconds: float) -> dict[tuple[str, int], float | None]:
    with Cluster(Shape(programs, shards=1, node_settings=SETTINGS)) as cluster:
        upload(cluster, {"board.js": SOURCE})
        before = processor_seconds(cluster)
        time.sleep(seconds)
        idle_share = (processor_seconds(cluster) - before) / seconds
        return {case: cost(cluster, *case, seconds, idle_share) for case in CASES}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--before", type=os.path.abspath, metavar="FOLDER", help="earlier programs to compare with")
    parser.add_argument("--seconds", type=float, default=4, help="of each measurement (default: %(default)s)")
    options = parser.parse_args()

    now = measure(options.programs, options.seconds)
    before = measure(options.before, options.seconds) if options.before else {}
    for case in CASES:
        texts = ["fails" if (ms := times[case]) is None else f"{ms:.2f} ms" for times in (now, before) if times]
        print(f"{case[0]:4} on {case[1]:3} KB: {texts[0]:>10}" + "".join(f", before {text:>10}" for text in texts[1:]))
    limits = {("move", 100): 3.0, ("drag", 360): float("inf")}
    limits |= {case: factor * ms for case, factor in ((("move", 900), 0.25), (("move", 0), 1.15)) if (ms := before.get(case))}
    missed = [f"{case[0]} on {case[1]} KB" for case, limit in limits.items() if (ms := now[case]) is None or ms > limit]
    if missed:
        missed_target(f"the target is missed: {', '.join(missed)}")


if __name__ == "__main__":
    main()
