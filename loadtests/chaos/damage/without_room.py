#!/usr/bin/env python3
"""Damages the files of a real node whose disk is nearly full. It must not end for lack of room. Needs `unshare`, to mount a tmpfs.

Beside sound nodes it must heal. Alone, it must ask for room, and heal once it has some.
"""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from chaos.damage.supervised import DOCUMENTS, Supervised, flip, overwrite
from harness import Shape, add_programs_option, ask

DISK_MEGABYTES = 80
BALLAST = "ballast"
OWN_MOUNTS = "REPAIR_TEST_HAS_OWN_MOUNTS"


def has_begun_repair(cluster: Supervised) -> bool:
    """Starts a scrub, so that the node meets the damage even if it reads that document for no client."""
    node = cluster.nodes[0]
    if Path(node.data, "repairs.json").exists():
        return True
    ask(node.admin, "POST", "/v1/cluster/comparison")
    return False


@contextlib.contextmanager
def damaged(programs: str, nodes: int, files: str, free_megabytes: float) -> Iterator[Supervised]:
    """A cluster whose first node has just started with a flipped bit in these files."""
    with tempfile.TemporaryDirectory(prefix="berth-") as place:
        # A small reserve leaves room for the rebuilt replicas, once the damaged files are gone.
        settings = {"BERTH_CLUSTER__REPLACE_AFTER": "5min", "BERTH_STORE__RESERVE": "1MiB"}
        cluster = Supervised(Shape(programs, nodes=nodes, shards=3, node_settings=settings), place)
        node = cluster.nodes[0]
        Path(node.data).mkdir()
        subprocess.run(["mount", "--types", "tmpfs", "--options", f"mode=700,size={DISK_MEGABYTES}m", "tmpfs", node.data], check=True)
        try:
            with cluster:
                cluster.put(DOCUMENTS)
                node.stop(signal.SIGINT)
                overwrite(node, files, 7, flip)
                space = os.statvfs(node.data)
                Path(node.data, BALLAST).write_bytes(bytes(space.f_bavail * space.f_frsize - int(free_megabytes * 1e6)))
                node.start()
                cluster.wait("the repair begins", lambda: has_begun_repair(cluster))
                yield cluster
                assert cluster.ends <= 1 and "No space left" not in node.log(), f"the node has ended {cluster.ends} times"
        finally:
            subprocess.run(["umount", "--lazy", node.data], check=True)


def beside_sound_nodes(programs: str, files: str, free_megabytes: float) -> None:
    with damaged(programs, 3, files, free_megabytes) as cluster:
        cluster.heals(cluster.nodes[0])


def alone(programs: str, free_megabytes: float) -> None:
    with damaged(programs, 1, "store.redb", free_megabytes) as cluster:
        node = cluster.nodes[0]
        cluster.wait("the node asks for room", lambda: "critical no-room-for-repair" in cluster.check().stdout)
        advice = cluster.check()
        assert advice.returncode == 3 and "restore" not in advice.stdout, advice.stdout
        Path(node.data, BALLAST).unlink()
        node.stop(signal.SIGINT)
        node.start()
        cluster.heals(node)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--free", type=float, nargs="+", default=[3, 4.5, 6], help="free megabytes (default: %(default)s)")
    options = parser.parse_args()
    if OWN_MOUNTS not in os.environ:
        os.execvpe("unshare", ["unshare", "--map-root-user", "--mount", sys.executable, *sys.argv], os.environ | {OWN_MOUNTS: "1"})
    for free in options.free:
        for files in ("store.redb", "log.*"):
            beside_sound_nodes(options.programs, files, free)
            print(f"With {free} MB free and damage to {files}, the node heals.", flush=True)
        alone(options.programs, free)
        print(f"With {free} MB free, a single node asks for room, and then heals.", flush=True)


if __name__ == "__main__":
    main()
