"""A release of a user's kind in Rust makes its snapshots stale. The full size has a history of a million events.

The folder of programs needs the example `added_field`.
"""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

PROGRAM = "examples/added_field"
# An event of this size gets a snapshot at once.
LONG_NOTE = "x" * 4096


def payment(times=1, note=""):
    return {"cents": 1, "times": times, "note": note}


def run_release(cluster, release):
    for node in cluster.nodes:
        node.stop(signal.SIGINT)
        node.settings["TAB_RELEASE"] = release
    cluster.start()


def test_a_long_refold_delays_no_other_read(start_cluster, full):
    cluster = start_cluster(nodes=1, shards=1, replicas=1, node_program=PROGRAM)
    events, others = 1_000_000 if full else 20_000, [f"short-{number}" for number in range(20)]
    for _ in range(events // 1000):
        cluster.command("tab", "long", "pay", payment(times=1000))
    for tab in others:
        cluster.command("tab", tab, "pay", payment(note=LONG_NOTE))
    run_release(cluster, "2")

    def seconds_to_read(tab, total):
        began = time.monotonic()
        assert cluster.state("tab", tab) == {"total": total, "tip": 0, "closed": False}
        return time.monotonic() - began

    with ThreadPoolExecutor(1) as pool:
        long = pool.submit(seconds_to_read, "long", events)
        slowest = max(seconds_to_read(tab, 1) for tab in others)
    print(f"The read of {events} events took {long.result():.2f} s, and the slowest other read {slowest:.3f} s")
    assert slowest < 1 or not full
