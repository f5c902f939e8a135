"""Sends real nodes commands that hang or overflow the stack, from the kinds in loadtests/harness/programs/releases/trap.rs.

Such a command ends at most one process, and the log and `berth status` name it. A slow command ends none, and earns no penalty.
"""

import contextlib
import fcntl
import resource
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import Local, ask, environment, until

PROGRAM = "examples/releases"
KINDS = {"SHOP_MISTAKE": "poison"}
# Longer than the 20 s after which a decision counts as endless.
LONG_SECONDS = 25

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


@pytest.fixture
def start(start_cluster, full):
    """A function that starts nodes with the traps. They may end by themselves."""

    def start(nodes=3, threads=4):
        settings = KINDS | {"SHOP_ROLE": "node", "TOKIO_WORKER_THREADS": str(threads), "BERTH_CLUSTER__REPLACE_AFTER": "5min"}
        # On a busy machine, a watchdog needs more time to get ahead of an election.
        settings |= {} if full or nodes == 1 else {"BERTH_CLUSTER__ROUND_TRIP": "200ms"}
        cluster = start_cluster(nodes=nodes, shards=3, node_program=PROGRAM, node_settings=settings)
        for node in cluster.nodes:
            node.doom()
        return cluster

    return start


@contextlib.contextmanager
def own_turn():
    """Tests that run side by side start their clusters in turn. Many starts at once would delay a watchdog beyond an election."""
    with open(__file__) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def send_once(cluster, path, body=None):
    return ask(cluster.address, "POST", f"/v1/entities/{path}", body or {}).status


def berth(cluster, *words):
    """The exit code and the output of a subcommand."""
    words = [f"{cluster.shape.programs}/berth", *words, "--url", "{}:{}".format(*cluster.gateway.admin)]
    done = subprocess.run(words, env=environment({}), text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    return done.returncode, done.stdout


def penalties(cluster):
    return cluster.view("/v1/penalties")["penalties"]


def findings(cluster):
    return {finding["code"]: finding for finding in cluster.view("/v1/cluster")["findings"]}


def ended(cluster):
    return [node for node in cluster.nodes if node.ended_by_itself() is not None]


def revive(cluster):
    """Waits until a node has ended, and starts it again. Returns its log up to that end."""
    (node,) = until("a node ends", lambda: ended(cluster))
    log = "".join(node.log_since_start())
    node.start()
    node.doom()
    until("the cluster is whole", lambda: ended(cluster) or cluster.is_settled())
    assert not ended(cluster), "a second process has ended"
    return log


def assert_named(log, kind, entity, command):
    lines = [line for line in log.splitlines() if "ERROR" in line and "a command has" in line]
    assert any(all(f'"{name}"' in line for name in (kind, entity, command)) for line in lines), log[-2000:]


def assert_counters_work(cluster):
    for number in range(12):
        cluster.command("counter", f"c{number}", "add", {"by": 1})


def test_a_penalty_outlasts_a_restart_until_it_is_lifted(start):
    cluster = start(nodes=1)
    with ThreadPoolExecutor() as pool:
        pool.submit(send_once, cluster, "trap/ann/parse", {"overflows": True})
        assert_named(revive(cluster), "trap", "ann", "parse")

    until("the command is refused", lambda: send_once(cluster, "trap/ann/parse", {"overflows": False}) == 503)
    cluster.command("trap", "ann", "wait", {"millis": 0})
    cluster.command("trap", "bob", "parse", {"overflows": False})
    assert cluster.penalized() == cluster.nodes, "other suites rely on this to prove that there was no penalty"
    (penalty,) = penalties(cluster)
    assert penalty | {"scope": "entity", "kind": "trap", "entity": "ann", "command": "parse", "cause": "stack-overflow"} == penalty
    for words in (["status"], ["penalties"]):
        until(f"{words} names it", lambda: all(part in berth(cluster, *words)[1] for part in ("parse of trap/ann", penalty["id"])))

    assert berth(cluster, "penalties", "lift", penalty["id"]) == (0, f"Penalty {penalty['id']} is lifted.\nNo command has a penalty.\n")
    code, output = berth(cluster, "penalties", "lift", penalty["id"])
    assert code == 1 and "there is no such penalty" in output
    cluster.command("trap", "ann", "parse", {"overflows": False})


@pytest.mark.parametrize(
    ("path", "body", "command", "threads"),
    [
        ("trap/ann/overflow", {}, "overflow", 4),
        ("trap/ann/overflow", {}, "overflow", 1),
        ("trap/ann/parse", {"overflows": True}, "parse", 1),
        ("trap/ann/arm", {}, "(timer)", 1),
        ("trap/bob/send", {"to": "ann"}, "overflow", 1),
        ("trap/ann/hang", {}, "hang", 4),
        ("trap/ann/hang", {}, "hang", 1),
    ],
    ids=["overflow-4", "overflow-1", "parsing-1", "timer-1", "message-1", "hang-4", "hang-1"],
)
def test_repeated_poison_ends_one_process(start, full, path, body, command, threads):
    def repeat():
        send_once(cluster, path, body)
        time.sleep(0.5)
        return ended(cluster)

    with own_turn():
        cluster = start(threads=threads)
        repeat()

    until("a node ends", repeat)
    assert_counters_work(cluster)
    assert "command-penalized" in findings(cluster) and f"{command} of trap/ann" in berth(cluster, "status")[1]
    assert_named(revive(cluster), "trap", "ann", command)

    end = time.monotonic() + (300 if full else 6)
    while time.monotonic() < end:
        assert not repeat(), "a second process has ended"
    assert [penalty["scope"] for penalty in penalties(cluster)] == ["entity"]
    cluster.command("trap", "ann", "wait", {"millis": 0})
    cluster.delete("trap", "ann", erase=True)


def test_a_penalty_widens_to_the_family_and_then_the_kind(start):
    cluster = start(nodes=1)
    for root in ("acme", "other", "third"):
        cluster.command("trap", root, "wait", {"millis": 0})

    def parse(entity, overflows):
        return send_once(cluster, f"trap.door/{entity.replace('/', '%2F')}/parse", {"overflows": overflows})

    def poison(entity):
        with ThreadPoolExecutor() as pool:
            pool.submit(parse, entity, True)
            revive(cluster)
        return [parse(innocent, False) for innocent in ("acme/innocent", "third/innocent")]

    assert poison("acme/1") == [200, 200]
    assert poison("acme/2") == [503, 200]
    assert "kind-penalized" not in findings(cluster)
    assert poison("other/1") == [503, 503]
    assert findings(cluster)["kind-penalized"]["severity"] == "critical"


def test_another_build_ends_a_penalty(start, programs, tmp_path):
    cluster = start(nodes=1)
    send_once(cluster, "trap/ann/parse", {"overflows": True})
    revive(cluster)
    assert len(penalties(cluster)) == 1

    other = tmp_path / "release" / PROGRAM
    other.parent.mkdir(parents=True)
    shutil.copy(Path(programs, PROGRAM), other)
    with other.open("ab") as file:
        file.write(b"\0")
    cluster.restart(*cluster.nodes, programs=str(tmp_path / "release"))
    assert send_once(cluster, "trap/ann/parse", {"overflows": False}) == 200
    assert not penalties(cluster)


def test_slow_and_paused_decisions_earn_nothing(start):
    cluster = start()
    for _ in range(5):
        cluster.command("trap", "ann", "wait", {"millis": 500})

    with ThreadPoolExecutor() as pool:
        pool.submit(send_once, cluster, "trap/ann/wait", {"millis": 3000})
        time.sleep(1)
        for node in cluster.nodes:
            node.pause()
        time.sleep(LONG_SECONDS)
        for node in cluster.nodes:
            node.resume()

    cluster.command("trap", "ann", "wait", {"millis": 0})
    assert not ended(cluster) and not penalties(cluster)
    assert not any("a command has" in node.log() for node in cluster.nodes)


def test_a_node_that_others_need_stays(start):
    cluster = start()
    spare = cluster.nodes[0]
    spare.kill()
    assert_counters_work(cluster)
    send_once(cluster, "trap/ann/hang")

    (stuck,) = until("/livez fails", lambda: [node for node in cluster.nodes[1:] if ask(node.admin, "GET", "/livez").status == 503])
    assert "hang of trap/ann" in findings(cluster)["command-hangs"]["text"]
    time.sleep(3)
    assert not ended(cluster)

    spare.start()
    assert until("the stuck node ends", lambda: ended(cluster)) == [stuck]
    assert_counters_work(cluster)


def test_a_shared_process_stays_and_forgives_a_late_decision(start_cluster):
    cluster = start_cluster(Local, PROGRAM, shards=3, node_settings=KINDS)

    def is_alive():
        return ask(cluster.gateway.admin, "GET", "/livez").status == 200

    send_once(cluster, "trap/ann/wait", {"millis": (LONG_SECONDS + 10) * 1000})
    until("/livez fails", lambda: not is_alive())
    assert_named(cluster.gateway.log(), "trap", "ann", "wait")
    assert "has been running for 3 seconds" in cluster.gateway.log()
    assert len(penalties(cluster)) == 1

    until("the penalty ends", lambda: is_alive() and not penalties(cluster))
    cluster.command("trap", "ann", "wait", {"millis": 0})


@pytest.mark.parametrize(
    ("setting", "remedy"), [("panic=abort", 'Set panic = "unwind"'), ("overflow-checks=off", "the kind tally is built without overflow")]
)
def test_a_program_with_an_unsafe_profile_does_not_start(programs: str, tmp_path: Path, setting: str, remedy: str) -> None:
    """Only the last crate is compiled with the setting, which takes seconds, and leaves the node to find it out at run time."""
    libraries = Path(programs, "build")
    node_library = max(libraries.glob("berth-node/*/out/libberth_node-*.rlib"), key=lambda path: path.stat().st_mtime)
    options = ["--edition=2024", f"-C{setting}", f"--extern=berth_node={node_library}"]
    options += [f"-Ldependency={folder}" for folder in libraries.glob("*/*/out")]
    subprocess.run(["rustc", Path(__file__).with_name("unsafe_profile.rs"), "-o", tmp_path / "node", *options], check=True)

    settings = environment({"BERTH_DATA_DIR": str(tmp_path / "data")})
    done = subprocess.run([tmp_path / "node"], env=settings, text=True, capture_output=True, timeout=60)
    assert done.returncode == 1 and remedy in done.stdout + done.stderr, done
    assert not any(file.stat().st_size for file in tmp_path.glob("data/*")), "the node has stored something"
