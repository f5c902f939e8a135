"""The snapshots of a user's indexed kind in Rust, through an upgrade from Berth 0.4.0 and through a release of the kind.

Both folders of programs need the example `added_field`. The full size has 100,000 snapshots and a million events.
"""

import random
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from compatibility.two_releases import Background
from harness import ask, environment, until

PROGRAM = "examples/added_field"
# An event of this size gets a snapshot at once.
LONG_NOTE = "x" * 4096
WRONG_TABS = [f"wrong-{number}" for number in range(12)]
HEALING_SECONDS_MAX = 1800


def payment(tip=0, times=1, note=""):
    return {"cents": 1, "tip": tip, "times": times, "note": note}


def run_release(cluster, release):
    for node in cluster.nodes:
        node.stop(signal.SIGINT)
        node.settings["TAB_RELEASE"] = release
    cluster.start()


def findings(cluster, code):
    return [finding["text"] for finding in cluster.view("/v1/cluster").get("findings", []) if finding["code"] == code]


def ask_once(cluster, method, path, body=None):
    answer = ask(cluster.address, method, f"/v1/entities/{path}", body)
    assert answer.status == 200, f"{method} {path}: {answer}"
    return answer.json()


def test_an_upgrade_heals_without_a_failed_request(start_cluster, programs, earlier, seed, full):
    count, choices = 100_000 if full else 1000, random.Random(seed)
    cluster = start_cluster(programs=earlier, shards=3, node_program=PROGRAM, node_settings={"TAB_RELEASE": "2"})

    # The old code folds the tips away on every replica.
    for tab in WRONG_TABS:
        cluster.command("tab", tab, "pay", payment(tip=50))
    run_release(cluster, "1")
    for tab in WRONG_TABS:
        cluster.command("tab", tab, "pay", payment(note=LONG_NOTE))
    # A node that is ready again has applied these payments, and has done so with the old code.
    cluster.restart(*cluster.nodes)
    run_release(cluster, "2")
    assert {cluster.state("tab", tab)["tip"] for tab in WRONG_TABS} == {0}

    with ThreadPoolExecutor(64) as pool:
        list(pool.map(lambda number: cluster.command("tab", str(number), "pay", payment(note=LONG_NOTE)), range(count)))

    # Half of the wrong tabs stay idle, so that only the background pass can correct their index rows.
    paid = dict.fromkeys(WRONG_TABS, 0)

    def use():
        tab = choices.choice(WRONG_TABS[::2])
        ask_once(cluster, "POST", f"tab/{tab}/pay", payment(tip=1))
        paid[tab] += 1
        assert ask_once(cluster, "GET", f"tab/{choices.randrange(count)}")["state"]["total"] == 1
        assert len(ask_once(cluster, "GET", "tab?where=total:gt:1")["entities"]) == len(WRONG_TABS)

    def is_healed():
        healed = [text for text in findings(cluster, "states-healed") if f"corrected {len(WRONG_TABS)} " in text]
        return users.failure or (len(healed) == len(cluster.nodes) and not findings(cluster, "states-refolding"))

    cluster.restart(cluster.gateway, programs=programs)
    users, began = Background(use, 0.05), time.monotonic()
    try:
        cluster.restart(*cluster.nodes, programs=programs)
        until("all nodes have healed their states", is_healed, HEALING_SECONDS_MAX if full else 120)
    finally:
        users.finish()
    print(f"{count} snapshots: {3 * users.rounds} requests in {time.monotonic() - began:.0f} s, and none failed")

    words = [f"{programs}/berth", "status", "--url", "http://{}:{}".format(*cluster.gateway.admin)]
    status = subprocess.run(words, env=environment({}), capture_output=True, text=True, check=True).stdout
    assert f"corrected {len(WRONG_TABS)} of its states of tab" in status

    total = count + sum(52 + 2 * times for times in paid.values())
    for node in cluster.nodes:
        node.stop(signal.SIGINT)
        assert {tab: cluster.state("tab", tab)["tip"] - 50 for tab in WRONG_TABS} == paid
        until("the index has all tips", lambda: indexed_total(cluster) == total)
        cluster.start()


def indexed_total(cluster):
    return cluster.get("/v1/totals/tab?sum=total")["groups"][0]["sum"]["total"]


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
