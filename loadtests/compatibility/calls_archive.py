"""Checks that programs from before outgoing calls refuse an archive with a call, which they would restore and never send.

The earlier `berth restore`, `berth verify` and `berth-node` must refuse it. This release must restore it, hold the call, and send it once
after `berth calls release --confirm`. two_releases.py runs this.
"""

import os
import signal
import subprocess
import tempfile

from calls.provider import Provider, Reply, Request, echo
from harness import HOST, WAIT_SECONDS_MAX, Cluster, Shape, ask, environment, until

REFUSAL = "layout version"


def berth(programs: str, *arguments: str) -> tuple[int, str]:
    words = [os.path.join(programs, "berth"), *arguments]
    ran = subprocess.run(words, capture_output=True, text=True, env=environment({}), timeout=WAIT_SECONDS_MAX, check=False)
    print(f"berth {' '.join(arguments)}: exit code {ran.returncode}\n{ran.stdout}{ran.stderr}", flush=True)
    return ran.returncode, ran.stdout + ran.stderr


def check_refusals(earlier: str, archive: str, data: str, settings: dict[str, str]) -> None:
    for command in (["verify"], ["restore", "--data", data]):
        code, text = berth(earlier, *command, "--from", archive)
        assert code == 1 and REFUSAL in text and not os.path.exists(data), "the earlier program must refuse, and leave nothing"
    cluster = Cluster(Shape(earlier, nodes=1, gateways=0, node_settings=settings), place=data)
    with cluster.nodes[0] as node:
        node.doom()
        until("the earlier node refuses", lambda: REFUSAL in node.log())
        print(f"berth-node: {node.log_tail(1)}")
        assert ask(node.admin, "GET", "/readyz").status != 200, "the earlier node serves"


def run(earlier: str, now: str) -> None:
    requests: list[Request] = []

    def respond(request: Request) -> Reply:
        requests.append(request)
        return echo(request)

    with tempfile.TemporaryDirectory(prefix="berth-archive-") as folder:
        provider, archive = Provider(respond), f"{folder}/archive"
        restoring = {"BERTH_ARCHIVE__URL": archive, "BERTH_ARCHIVE__RESTORE": "latest"}
        settings = {"CHAT_ROLE": "node", **restoring, **provider.as_endpoints("model")}
        shape = Shape(now, nodes=1, node_program="examples/chat", node_settings=settings)
        with Cluster(shape) as lost:
            lost.command("chat", "a", "ask", {"text": "Hi."})
            assert lost.nodes[0].stop(signal.SIGINT) == 0
        check_refusals(earlier, archive, f"{folder}/data", restoring)
        with provider, Cluster(shape) as cluster:
            release = ["calls", "release", "--url", f"http://{HOST}:{cluster.gateway.admin[1]}"]
            code, text = berth(now, *release)
            assert code == 3 and "1 held" in text and not requests, "the call must be held"
            assert berth(now, *release, "--confirm")[0] == 0
            until("the chat has its answer", lambda: len(cluster.state("chat", "a")["messages"]) == 2)
            assert len(requests) == 1, requests
    print("every check holds")
