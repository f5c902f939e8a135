"""Sends random commands to a large state, while owners are killed and the kind is deployed again. Needs Node.js.

The kind is node/script/src/tests/scrambler.js. Passes if each reply and the bytes of each state are those that Node.js computes
from plain copies.
"""

import json
import random
import subprocess

from deployments.tally import SETTINGS, upload
from harness import ROOT, until
from harness.cluster import shown_id

SOURCE = (ROOT / "node/script/src/tests/scrambler.js").read_text()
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


def test_large_states_match_plain_copies(start_cluster, seed, full):
    command_count, failover_count = (1000, 10) if full else (100, 1)

    numbers = random.Random(seed)
    commands = [[numbers.randrange(1, 2_000_000_000) for _ in range(numbers.randint(1, 3))] for _ in range(command_count)]
    failovers, deployments = (set(numbers.sample(range(command_count), failover_count)) for _ in range(2))
    program = SOURCE.replace('import { kind, t } from "berth";', IN_NODE)
    lines = subprocess.check_output(["node", "--input-type=module", "--eval", program, json.dumps(commands)]).splitlines()

    cluster = start_cluster(shards=1, node_settings=SETTINGS)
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
        is_equal = answer.status == 200 and answer.json()["reply"] == int(reply) and b'"state":' + state in answer.body
        assert is_equal, f"command {number} with the seeds {seeds} differs from Node.js: {answer.status} {answer.body[:200]!r}"
        cluster.start_all()
