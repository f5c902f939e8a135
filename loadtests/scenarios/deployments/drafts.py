#!/usr/bin/env python3
"""Sends random commands to a large state, while owners are killed and the kind is deployed again. Needs Node.js.

The kind is node/script/src/tests/scrambler.js. Passes if each reply and the bytes of each state are those that Node.js computes
from plain copies.
"""

import argparse
import json
import random
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Cluster, Shape, add_programs_option, until
from harness.cluster import shown_id
from scenarios.deployments.tally import SETTINGS, upload

SOURCE = (Path(__file__).resolve().parents[3] / "node/script/src/tests/scrambler.js").read_text()
# Stands in for the module "berth" and the runtime. It prints the reply and the state of each command.
IN_NODE = r"""
const t = new Proxy({}, { get: () => () => ({}) });
const write = JSON.stringify;
function kind({ initial, decide, evolve }) {
  delete Object.prototype.__proto__;
  let state = write(initial);
  for (const seeds of JSON.parse(process.argv[1])) {
    const { reply } = decide.go(JSON.parse(state), { seeds });
    for (const seed of seeds) {
      const copy = JSON.parse(state);
      state = write(evolve.scrambled(copy, seed) ?? copy);
    }
    console.log(reply, state);
  }
}
"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--seed", type=int, default=1, help="(default: %(default)s)")
    parser.add_argument("--commands", type=int, default=1000, help="(default: %(default)s)")
    parser.add_argument("--failovers", type=int, default=10, help="and as many deployments (default: %(default)s)")
    options = parser.parse_args()

    numbers = random.Random(options.seed)
    commands = [[numbers.randrange(1, 2_000_000_000) for _ in range(numbers.randint(1, 3))] for _ in range(options.commands)]
    failovers, deployments = (set(numbers.sample(range(options.commands), options.failovers)) for _ in range(2))
    program = SOURCE.replace('import { kind, t } from "berth";', IN_NODE)
    lines = subprocess.check_output(["node", "--input-type=module", "--eval", program, json.dumps(commands)]).splitlines()

    with Cluster(Shape(options.programs, shards=1, node_settings=SETTINGS)) as cluster:
        upload(cluster, {"a.js": SOURCE})
        for number, (seeds, line) in enumerate(zip(commands, lines, strict=True)):
            if number in deployments:
                upload(cluster, {"a.js": f"{SOURCE}// {number}\n"})
            if number in failovers:
                until("the cluster is ready", cluster.is_settled)
                shards = cluster.view("/v1/cluster/shards")["shards"]
                owner = cluster.by_id()[shown_id(next(shard for shard in shards if shard["shard"] == 0)["owner"])]
                owner.kill()
            answer = cluster.send("POST", "/v1/entities/a/x/go", {"seeds": seeds})
            reply, state = line.split(b" ", 1)
            if answer.status != 200 or answer.json()["reply"] != int(reply) or b'"state":' + state not in answer.body:
                sys.exit(f"command {number} with the seeds {seeds} differs from Node.js: {answer.status} {answer.body[:200]!r}")
            cluster.start_all()
    print(f"{options.commands} commands gave the bytes of Node.js, through {options.failovers} failovers and as many deployments")


if __name__ == "__main__":
    main()
