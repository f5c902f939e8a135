#!/usr/bin/env python3
"""Measures the space that an event of 128 bytes takes in the store of each replica.

Devices report once a second to a kind in TypeScript. The store is written as often, because in a large fleet no device reports twice
between two flushes. The replicas store the same rows, so one node is enough.

After each round, this reads the space that the store takes on the disk. The first rounds also pay for idempotency keys and for the
pages that a checkpoint copies. Later ones reuse that space, if a round lasts longer than the minute for which the keys are kept here.
Fails if an event of the last round takes more than --bytes-max.
"""

import argparse
import hashlib
import itertools
import json
import random
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Cluster, Node, Shape, add_programs_option, ask, metric, until
from scenarios.deployments.tally import SETTINGS, upload

KIND = """
import { kind, t } from "berth";

const reading = t.object({ seq: t.integer(), at: t.integer(), wh: t.integer(), watts: t.integer(), lat: t.number(), lon: t.number() });

export default kind({
  name: "device",
  state: t.object({ last: t.nullable(reading), heardAt: t.integer(), readings: t.integer(), wh: t.integer() }),
  initial: { last: null, heardAt: 0, readings: 0, wh: 0 },
  commands: { report: reading, silence: t.object({}) },
  internal: ["silence"],
  events: { reported: t.object({ reading, heardAt: t.integer(), live: t.boolean() }), silenced: t.object({}) },
  decide: {
    report: (_, data, { now }) => ({ events: [{ type: "reported", data: { reading: data, heardAt: now, live: true } }] }),
    silence: () => ({ events: [{ type: "silenced" }] }),
  },
  evolve: {
    reported: ({ readings, wh }, { reading: last, heardAt }) => ({ last, heardAt, readings: readings + 1, wh: wh + last.wh }),
    silenced: (device) => ({ ...device, heardAt: 0 }),
  },
  due: ({ heardAt }) => (heardAt ? { at: heardAt + 3_600_000, command: "silence" } : null),
});
"""
EVENT_BYTES = 128
BATCH_REQUESTS_MAX = 100
# Devices begin within this many seconds, so that their histories do not all need a new page at once.
START_SECONDS = 20
# Each event names its sender.
SENDER = "device-01"
# A checkpoint follows within this time after the last flush.
CHECKPOINT_SECONDS = 6


def report(cluster: Cluster, devices: tuple[int, ...], number: int, draw: random.Random) -> None:
    """Sends the reading with this number for each device, in one batch."""

    def request(device: int) -> dict[str, Any]:
        body = {
            "seq": 1_000_000 + number,
            "at": 1_800_000_000_000 + number * 5000 + draw.randrange(1000),
            "wh": draw.randrange(10, 30),
            "watts": draw.randrange(3000, 9999),
            "lat": 52.52,
            "lon": 13.405,
        }
        headers = {"idempotency-key": f"reading-{number}"}
        return {"method": "POST", "path": f"/v1/entities/device/c{device:05}/report", "body": body, "headers": headers}

    batch = {"requests": [request(device) for device in devices]}

    def attempt() -> bool:
        answer = ask(cluster.address, "POST", "/v1/batch/commands", batch, {**cluster.headers, "prefer": "return=minimal"})
        assert answer.status == 200, answer.body
        assert all(response["status"] == 200 for response in answer.json()["responses"]), answer.body[:500]
        return True

    until("all devices have reported", attempt)


def stored_bytes(node: Node) -> int:
    """The space of the store and its checksums, once all changes are in them. The file has holes, which take none."""
    until("the store has written all changes", lambda: metric(node.admin, "berth_node_store_queued_bytes") == 0)
    time.sleep(CHECKPOINT_SECONDS)
    return sum(path.stat().st_blocks * 512 for path in Path(node.data).glob("store.redb*"))


def measure(cluster: Cluster, options: argparse.Namespace) -> float:
    """Returns the bytes for each event of the last round."""
    draw = random.Random(1)
    before = stored_bytes(cluster.nodes[0])
    per_event = 0.0

    for round_number in range(options.rounds):
        began = time.monotonic()
        events = 0
        for second in range(options.seconds):
            time.sleep(max(0, began + second - time.monotonic()))
            number = round_number * options.seconds + second
            begun = [device for device in range(options.devices) if device % START_SECONDS <= number]
            for devices in itertools.batched(begun, BATCH_REQUESTS_MAX):
                report(cluster, devices, number, draw)
            events += len(begun)
        seconds = time.monotonic() - began

        after = stored_bytes(cluster.nodes[0])
        per_event = (after - before) / events
        before = after
        print(f"round {round_number + 1}: {events} events in {seconds:.0f} s, {per_event:.0f} bytes for each", flush=True)

    history = cluster.history("device", "c00000")
    assert len(history) == options.rounds * options.seconds, f"a device has {len(history)} events"
    assert len(json.dumps(history[-1]["data"], separators=(",", ":"))) == EVENT_BYTES, history[-1]
    return per_event


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--rounds", type=int, default=3, help="the number of rounds (default: 3)")
    parser.add_argument("--seconds", type=int, default=70, help="the length of a round (default: 70)")
    parser.add_argument("--devices", type=int, default=200, help="the number of devices (default: 200)")
    parser.add_argument("--feed", action="store_true", help="also keep the kind's feed")
    parser.add_argument("--bytes-max", type=float, default=350, help="the limit for one event (default: 350)")
    options = parser.parse_args()

    node_settings = {**SETTINGS, "BERTH_SHARD__KEY_LIFETIME": "1min", "BERTH_STORE__FLUSH_INTERVAL": "1s"}
    if options.feed:
        node_settings["BERTH_FEED__KINDS"] = "*"
    key = f'{{ name = "{SENDER}", hash = "sha256:{hashlib.sha256(SENDER.encode()).hexdigest()}", roles = ["write"] }}'
    shape = Shape(options.programs, nodes=1, node_settings=node_settings, gateway_settings={"BERTH_AUTH__KEYS": f"[{key}]"})
    with Cluster(shape) as cluster:
        cluster.headers["authorization"] = f"Bearer {SENDER}"
        upload(cluster, {"device.js": KIND})
        per_event = measure(cluster, options)

    if per_event > options.bytes_max:
        sys.exit(f"an event of {EVENT_BYTES} bytes takes {per_event:.0f} in the store, which is more than {options.bytes_max:.0f}")


if __name__ == "__main__":
    main()
