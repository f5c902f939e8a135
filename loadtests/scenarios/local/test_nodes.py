"""Changes the nodes of a one-process cluster under load: the README's demonstration, and many rounds of kills and starts."""

import contextlib
import os
import re
import secrets
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import ROOT, WAIT_SECONDS_MAX, Local, ask, environment, until

CARGO_RUN = "cargo run --profile quick --"
NODES = ("node-1", "node-2", "node-3")
WRITERS = 3
COUNTER = """
import { kind, t } from "berth";

export default kind({
  name: "counter",
  state: t.object({ value: t.integer() }),
  initial: { value: 0 },
  commands: { add: t.object({ by: t.integer() }) },
  events: { added: t.object({ by: t.integer() }) },
  decide: { add: (_, { by }) => ({ events: [{ type: "added", data: { by } }] }) },
  evolve: { added: ({ value }, { by }) => ({ value: value + by }) },
});
"""


def test_demonstration_of_the_readme_loses_no_write(start_cluster, programs, full, tmp_path):
    cluster = start_cluster(Local, shards=6)
    cluster.command("cart", "alice", "add-item", {"sku": "lamp", "quantity": 3, "unitPriceCents": 4500})
    (block,) = [block for block in re.findall(r"```sh.*?\n(.*?)```", (ROOT / "README.md").read_text(), re.S) if "node kill" in block]

    # The README's lines, with this cluster's ports. They prove something only if k6 still runs after the kill.
    script = block.replace(CARGO_RUN, f"{programs}/berth").replace("http://127.0.0.1:8080", cluster.url)
    script = re.sub(r"(?m)^wait ", "kill -0 $!\nwait ", script)
    assert "kill -0" in script
    settings = {"BASE_URL": cluster.url, "BERTH_URL": cluster.url, "BERTH_ADMIN_URL": admin_url(cluster)}
    if not full:
        script = re.sub(r"P95_MS=\d+", "P95_MS=60000", script)
    done = subprocess.run(["bash", "-ec", script], cwd=tmp_path, env=environment(settings), text=True, capture_output=True)
    print(done.stdout, done.stderr)

    assert done.returncode == 0
    assert "node-4 is ready." in done.stdout
    killed = re.search(r"(node-\d) is killed", done.stdout)[1]
    successor = re.findall(r"berth-served-by: shard=\d+, node=(node-\d)", done.stdout)[-1]
    assert successor != killed
    assert cluster.state("cart", "alice")["totalCents"] == 13500
    assert cluster.gateway.log().count("group stopped") < 50, "the killed node has proposed its commands in a loop"


@pytest.mark.parametrize("language", ["rust", "typescript"])
def test_kills_and_starts_leak_nothing(language, start_cluster, full, tmp_path):
    (tmp_path / "kinds").mkdir()
    (tmp_path / "kinds/counter.ts").write_text(COUNTER)
    (tmp_path / "berth.toml").write_text('node.scripts.time_max = "5s"')
    scripts = ["--kinds", str(tmp_path / "kinds"), "--config", str(tmp_path / "berth.toml")]
    cluster = start_cluster(Local, "berth", *(scripts if language == "typescript" else []), shards=3)
    until("the kinds are served", lambda: "Ctrl-C stops." in cluster.gateway.log())
    acknowledged = [0] * WRITERS

    before = remains_without_nodes(cluster)
    rounds = 50 if full else 3
    with writing(cluster, acknowledged):
        for number in range(rounds):
            # Every third round takes the majority away.
            first = (number + number // 3) % 3
            victims = [NODES[first], NODES[first - 1]] if number % 3 == 2 else [NODES[first]]
            for node in victims:
                kill(cluster, node)
            for node in victims:
                change(cluster, node, "start")
            seen = list(acknowledged)
            until("every writer is answered again", lambda seen=seen: all(now > then + 1 for now, then in zip(acknowledged, seen)))
    after = remains_without_nodes(cluster)

    print(f"{rounds} rounds, {sum(acknowledged)} writes; threads and open files without nodes: {before} before, {after} after")
    assert [cluster.state("counter", f"writer-{writer}")["value"] for writer in range(WRITERS)] == acknowledged
    # The gateway keeps idle threads for some seconds, and tries to connect to the nodes all the time.
    assert after[0] <= before[0] + 2 and after[1] <= before[1] + 2
    assert "panicked" not in cluster.gateway.log()


def admin_url(cluster: Local) -> str:
    return "http://{}:{}".format(*cluster.gateway.admin)


def change(cluster: Local, node: str, action: str) -> None:
    answer = ask(cluster.gateway.admin, "POST", f"/v1/local/nodes/{node}/{action}")
    assert answer.status == 200, f"{action} {node}: {answer}\n{cluster.gateway.log_tail()}"


def kill(cluster: Local, node: str) -> None:
    """Kills a node, and requires that none of its threads and files is left."""
    assert node in threads(cluster)
    change(cluster, node, "kill")

    assert not [file for file in open_files(cluster) if f"/{node}/" in file]
    until(f"the threads of {node} have ended", lambda: node not in threads(cluster))


def remains_without_nodes(cluster: Local) -> tuple[int, int]:
    """Counts the threads and open files while all nodes are killed, because those of a running node vary with its load."""
    for node in NODES:
        kill(cluster, node)
    until("the workers for scripts have ended, apart from the one that checks the folder", lambda: len(cluster.gateway.workers()) <= 1)
    remains = len(threads(cluster)), min(len(open_files(cluster)) for _ in range(20))

    for node in NODES:
        change(cluster, node, "start")
    until("the cluster is back", cluster.is_settled)
    return remains


def threads(cluster: Local) -> list[str]:
    """The names of the process's threads."""
    return read_each(f"/proc/{cluster.gateway.pid}/task", lambda task: (task / "comm").read_text().strip())


def open_files(cluster: Local) -> list[str]:
    return read_each(f"/proc/{cluster.gateway.pid}/fd", os.readlink)


def read_each(folder, read) -> list[str]:
    found = []
    for entry in Path(folder).iterdir():
        # It may have ended since it was listed.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            found.append(read(entry))
    return found


@contextlib.contextmanager
def writing(cluster: Local, acknowledged: list[int]) -> Iterator[None]:
    """Keeps adding one to a counter for each writer, and counts the acknowledgements."""
    has_ended = threading.Event()

    def write(writer: int) -> None:
        while not has_ended.wait(0.01):
            key = {"idempotency-key": secrets.token_hex(8)}
            answer = cluster.send("POST", f"/v1/entities/counter/writer-{writer}/add", {"by": 1}, key)
            assert answer.status == 200, answer
            acknowledged[writer] += 1

    writers = [threading.Thread(target=write, args=[writer], daemon=True) for writer in range(WRITERS)]
    for writer in writers:
        writer.start()
    try:
        yield
    finally:
        has_ended.set()
    for writer in writers:
        writer.join(WAIT_SECONDS_MAX)
