#!/usr/bin/env python3
"""Compares scripted counters with the Rust counter, in one cluster, with wrk. Needs Linux.

Each round measures durable writes and reads of every kind in turn. The scripted counters carry no other state, or 10 KB or 100 KB of
small objects; their commands return no state. The ratios per processor second depend less on other load of the machine.
They include the workers for scripts.

Passes if the plain scripted counter reaches 0.55 times the writes and 0.9 times the reads of the Rust counter, per processor second.
"""

import argparse
import re
import statistics
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Cluster, Shape, add_programs_option
from harness.speed import missed_target
from scenarios.deployments.tally import SETTINGS, upload

RATIOS_MIN = {"writes": 0.55, "reads": 0.9}
KINDS = ["counter", "scripted", "scripted-10kb", "scripted-100kb"]
ENTITIES = 200

SOURCE = """
import { kind, t } from "berth";

const item = t.object({ sku: t.string(), note: t.string(), cents: t.integer() });
// An item has about 100 bytes.
const items = (count) =>
  Array.from({ length: count }, (_, n) => ({ sku: `sku-${n}`, note: Math.sin(n + 1).toString(36).padEnd(60, "."), cents: n }));

for (const [name, count] of [["scripted", 0], ["scripted-10kb", 100], ["scripted-100kb", 1000]]) {
  kind({
    name,
    state: t.object({ value: t.integer(), items: t.optional(t.array(item)) }),
    initial: { value: 0, items: count > 0 ? items(count) : undefined },
    commands: { add: t.object({ by: t.integer() }) },
    events: { added: t.object({ by: t.integer() }) },
    reply: t.integer(),
    decide: { add: ({ value }, { by }) => ({ events: [{ type: "added", data: { by } }], reply: value + by }) },
    evolve: { added: (state, { by }) => ({ ...state, value: state.value + by }) },
  });
}
"""

REQUESTS = """
local kind, method, count
function init(words) kind, method, count = words[1], words[2], tonumber(words[3]) end
function request()
  local path = "/v1/entities/" .. kind .. "/" .. math.random(count)
  if method == "GET" then return wrk.format("GET", path) end
  return wrk.format("POST", path .. "/add", { ["content-type"] = "application/json", prefer = "return=minimal" }, '{"by":1}')
end
"""


def rates(cluster: Cluster, kind: str, action: str, options: argparse.Namespace) -> tuple[float, float]:
    """Returns the requests per second, and per second of the cluster's processor time."""
    script = Path(cluster.place, "requests.lua")
    script.write_text(REQUESTS)
    before = sum(process.processor_seconds() for process in cluster.processes)
    words = ["wrk", "-t1", f"-c{options.connections}", f"-d{options.seconds}s", "--timeout", "20s", "-s", str(script)]
    words += ["http://{}:{}".format(*cluster.address), "--", kind, "GET" if action == "reads" else "POST", str(ENTITIES)]
    output = subprocess.run(words, check=True, capture_output=True, text=True).stdout
    if "Non-2xx" in output or not (found := re.search(r"(\d+) requests in", output)):
        sys.exit(f"wrk reports refusals of the {action} of {kind}:\n{output}")
    used = sum(process.processor_seconds() for process in cluster.processes) - before
    return int(found[1]) / options.seconds, int(found[1]) / used


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--seconds", type=int, default=3, help="of each measurement (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="(default: %(default)s)")
    parser.add_argument("--connections", type=int, default=64, help="(default: %(default)s)")
    options = parser.parse_args()

    cases = [(action, kind) for action in RATIOS_MIN for kind in KINDS]
    with Cluster(Shape(options.programs, node_settings=SETTINGS | {"BERTH_SCRIPTS__EXAMPLES": '["counter"]'})) as cluster:
        upload(cluster, {"counters.js": SOURCE})
        for kind in KINDS:
            for number in range(1, ENTITIES + 1):
                cluster.command(kind, str(number), "add", {"by": 1})
        rounds = [{(action, kind): rates(cluster, kind, action, options) for action, kind in cases} for _ in range(options.rounds)]

    ratios = {}
    for action, kind in cases:
        rate = statistics.median(each[action, kind][0] for each in rounds)
        by_time, ratios[action, kind] = (
            statistics.median(each[action, kind][unit] / each[action, "counter"][unit] for each in rounds) for unit in (0, 1)
        )
        print(f"{action:6} of {kind:14} {rate:7.0f} per second: {by_time:.2f} times, {ratios[action, kind]:.2f} per processor second")
    if any(ratios[action, "scripted"] < least for action, least in RATIOS_MIN.items()):
        missed_target("the target is missed")


if __name__ == "__main__":
    main()
