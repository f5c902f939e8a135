"""No request waits for a log or a collector, and each line or span either arrives or is counted as dropped."""

import contextlib
import os
import signal
import time
from collections.abc import Callable

import pytest

from harness import Cluster, ask, metric, until
from scenarios.telemetry.receiver import Receiver


def dropped(process, sort):
    return metric(process.admin, "berth_telemetry_dropped_total", signal=sort)


class Pipe:
    """The log of a process from its next start on. Only the test reads it."""

    def __init__(self, process):
        file, process.log_path = process.log_path, f"{process.log_path}.pipe"
        os.mkfifo(process.log_path)
        self.descriptor, self.text = os.open(process.log_path, os.O_RDWR | os.O_NONBLOCK), b""
        process.start()
        process.log_path = file

    def fill(self):
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(self.descriptor, b"\n")

    def read(self):
        with contextlib.suppress(BlockingIOError):
            while True:
                self.text += os.read(self.descriptor, 1 << 16)
        return self.text


def test_an_unread_log_stops_nothing(start_tickets, full):
    cluster = start_tickets({})
    cluster.kill_all()
    pipes = {process: Pipe(process) for process in cluster.processes}
    cluster.start()
    for pipe in pipes.values():
        pipe.fill()

    # Each of these requests writes an audit line with its path, and together they exceed the queue's 4 MiB.
    requests, path = 700, "/v1/calls/endpoints/" + "x" * 7000
    for process in cluster.processes:
        assert {ask(process.admin, "DELETE", path).status for _ in range(requests)} == {404}
    ends = time.monotonic() + (60 if full else 1)
    while True:
        assert [cluster.send("POST", f"/v1/entities/ticket/1/{name}", {}).status for name in ("stamp", "tear")] == [200, 500]
        if time.monotonic() > ends:
            break
        time.sleep(0.2)

    findings = cluster.view("/v1/cluster")["findings"]
    assert {finding["node"] for finding in findings if finding["code"] == "audit-lines-lost"} == {None, cluster.nodes[0].peer}
    for process, pipe in pipes.items():
        lost = dropped(process, "audit")
        assert lost > 0 and dropped(process, "lines") > 0
        until("the queued lines are written", lambda: pipe.read().count(b"/v1/calls/endpoints/") + lost == requests)

    for process, pipe in reversed(pipes.items()):
        pipe.fill()
        ask(process.admin, "DELETE", path)
        assert process.stop(signal.SIGINT) == 0


def test_a_panic_waits_for_no_log(start_cluster):
    settings = {"SHOP_ROLE": "node", "SHOP_MISTAKE": "poison"}
    cluster = start_cluster(nodes=1, shards=1, node_program="examples/releases", node_settings=settings)
    cluster.nodes[0].kill()
    pipe = Pipe(cluster.nodes[0])
    cluster.start()
    pipe.fill()

    assert cluster.send("POST", "/v1/entities/trap/a/panic", {}).status == 500
    cluster.command("trap", "a", "wait", {"millis": 0})
    until("the panic is in the log", lambda: b"panicked at" in pipe.read(), 60)
    until("the failure is in the log", lambda: b"a kind failed" in pipe.read(), 60)
    assert b"trap.rs:" in pipe.text and b"the trap has sprung" not in pipe.text


@pytest.mark.parametrize("manner", ["accepting", "refusing", "picky"])
def test_received_and_dropped_spans_add_up(start_cluster, receiver, manner):
    settings = receiver.settings | {"OTEL_BSP_MAX_QUEUE_SIZE": "20", "OTEL_EXPORTER_OTLP_TIMEOUT": "600000"}
    cluster = start_cluster(nodes=1, shards=1, gateway_settings=settings)
    receiver.manner = manner

    with receiver.gate:
        assert {ask(cluster.address, "GET", "/nowhere").status for _ in range(100)} == {404}
    until("all spans are accounted for", lambda: len(receiver.spans) + dropped(cluster.gateway, "spans") == 100, 60)
    assert len(receiver.spans) in ([0] if manner == "refusing" else range(19, 41))


def test_a_collectors_restart_loses_nothing(start_cluster: Callable[..., Cluster], receiver: Receiver) -> None:
    receiver.outages = {"/v1/traces": 5, "/v1/logs": 5}
    cluster = start_cluster(nodes=1, shards=1, gateway_settings=receiver.settings | {"OTEL_EXPORTER_OTLP_TIMEOUT": "600000"})
    ask(cluster.address, "GET", "/nowhere")
    ask(cluster.gateway.admin, "DELETE", "/v1/calls/endpoints/audited")

    until("the span and the audit line arrive", lambda: "/nowhere" in str(receiver.spans) and "audited" in str(receiver.lines), 60)
    assert [dropped(cluster.gateway, sort) for sort in ("spans", "lines", "audit")] == [0, 0, 0]
