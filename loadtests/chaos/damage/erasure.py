#!/usr/bin/env python3
"""Tests with real processes that erased values leave all files, and that erasing makes room on a full disk.

files   Erases documents while one of three nodes is down, and kills the others. No file may keep an event, a state or an index value.
room    Fills a small disk, erases a tenth of the documents, and expects commands to resume. Needs `unshare`, to mount a tmpfs.
"""

import argparse
import itertools
import os
import random
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Cluster, Shape, add_programs_option, ask, metric, until

# A node rests a hundred times as long as it has cleaned its files, which is long on a busy machine.
CLEAN_SECONDS_MAX = 900
# A disk counts as full once it has taken no write for longer than a checkpoint takes to free pages.
FULL_AFTER_SECONDS = 8
# Small values are written as histories of this size, because an erasure leaves a tombstone and idempotency keys.
HISTORY_BYTES = 30_000
OWN_MOUNTS = "ERASURE_TEST_HAS_OWN_MOUNTS"


def files_with(cluster: Cluster, text: str) -> list[str]:
    found = []
    for path in (path for node in cluster.nodes for path in Path(node.data).iterdir()):
        try:
            if text.encode() in path.read_bytes():
                found.append(str(path))
        except FileNotFoundError:
            return files_with(cluster, text)
    return found


def erased_values_leave_all_files(programs: str) -> None:
    settings = {
        "BERTH_JOURNAL__LIVE_SIZE": "1MiB",
        "BERTH_CLUSTER__REPLACE_AFTER": "10min",
        "BERTH_FEED__KINDS": "*",
        "BERTH_INDEXES": '[{kind = "document", on = ["name"]}]',
    }
    with Cluster(Shape(programs, shards=1, node_settings=settings)) as cluster:
        for number, word in enumerate(["forgotten"] * 60 + ["remembered"]):
            cluster.command("document", str(number), "put", {"value": {"name": f"{word}-{number}", "text": f"{word}-" * 300}})
        until("every store has the values", lambda: sum(path.endswith("store.redb") for path in files_with(cluster, "remembered-")) == 3)
        assert not any(metric(node.admin, "berth_node_erasure_blocked") for node in cluster.nodes)
        cluster.nodes[2].kill()
        for number in range(60):
            cluster.delete("document", str(number), erase=True)
        # These writes push the erasures out of the small journals, so the third node needs a snapshot.
        for number in range(20):
            cluster.command("document", f"later-{number}", "put", {"value": "x" * 100_000})
        cluster.kill_all()
        assert files_with(cluster, "forgotten-")
        cluster.start()
        until("all nodes report erased data", lambda: all(metric(node.admin, "berth_node_erasure_age_seconds") for node in cluster.nodes))
        began = time.monotonic()
        while left := files_with(cluster, "forgotten-"):
            assert time.monotonic() < began + CLEAN_SECONDS_MAX, f"erased values stay in {left}"
            time.sleep(5)
        assert len(files_with(cluster, "remembered-")) >= 3 and cluster.state("document", "60")
        print(f"No file has an erased value after {time.monotonic() - began:.0f} s.")


def put(cluster: Cluster, name: str, value_bytes: int) -> int:
    return ask(cluster.address, "POST", f"/v1/entities/document/{name}/put", {"value": random.randbytes(value_bytes // 2).hex()}).status


def fill(cluster: Cluster, value_bytes: int) -> list[str]:
    """Writes until the disk is full, and returns the ids of the documents."""
    numbers, stored, last = itertools.count(), set(), time.monotonic()

    def write(_: int) -> None:
        nonlocal last
        while time.monotonic() < last + FULL_AFTER_SECONDS or put(cluster, "probe", 8) != 429:
            name = str(next(numbers) // max(1, HISTORY_BYTES // value_bytes))
            if (status := put(cluster, name, value_bytes)) == 200:
                stored.add(name)
                last = time.monotonic()
            else:
                assert status in (429, 503, 504) and cluster.nodes[0].is_running(), f"a write gets {status}"
                time.sleep(0.2)

    writers = 16 if value_bytes < 100_000 else 2
    with ThreadPoolExecutor(writers) as pool:
        list(pool.map(write, range(writers)))
    return sorted(stored)


def erasing_makes_room(programs: str, value_bytes: int, megabytes: int) -> None:
    with tempfile.TemporaryDirectory(prefix="berth-") as place:
        # As on a real disk, the journal takes a small part of it.
        cluster = Cluster(Shape(programs, nodes=1, node_settings={"BERTH_JOURNAL__LIVE_SIZE": "16MiB"}), place)
        node = cluster.nodes[0]
        os.mkdir(node.data)
        subprocess.run(["mount", "--types", "tmpfs", "--options", f"mode=700,size={megabytes}m", "tmpfs", node.data], check=True)
        try:
            with cluster:
                stored = fill(cluster, value_bytes)
                for name in stored[::10]:
                    cluster.delete("document", name, erase=True)
                until("commands resume", lambda: put(cluster, "probe", value_bytes) == 200)
                until("the lack of room for a copy is reported", lambda: metric(node.admin, "berth_node_erasure_blocked", cause="no-room"))
                print(f"Commands resume after erasing a tenth of {len(stored)} documents with values of {value_bytes} bytes.")
        finally:
            subprocess.run(["umount", "--lazy", node.data], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("test", choices=["files", "room"])
    parser.add_argument("--sizes", type=int, nargs="+", default=[100, 3000, 36_000, 1_000_000], help="bytes of the values, for `room`")
    parser.add_argument("--megabytes", type=int, default=250, help="size of the disk, for `room` (default: %(default)s)")
    options = parser.parse_args()
    if options.test == "files":
        erased_values_leave_all_files(options.programs)
    elif OWN_MOUNTS not in os.environ:
        os.execvpe("unshare", ["unshare", "--map-root-user", "--mount", sys.executable, *sys.argv], os.environ | {OWN_MOUNTS: "1"})
    else:
        for value_bytes in options.sizes:
            erasing_makes_room(options.programs, value_bytes, options.megabytes)


if __name__ == "__main__":
    main()
