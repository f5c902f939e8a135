"""The reports of decisions in TypeScript, and the traces of their calls. The executor's tests do the same for Rust."""

import http.client
import json
import os
import signal
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from chaos import shim
from harness import Cluster, ask, metric, until
from scenarios.telemetry.receiver import Receiver, attributes
from scenarios.telemetry.test_export import STATUS_ERROR, new_trace

# The kinds put it into rejections, exceptions, messages and calls.
PLANTED = "zanzibar"
PARTS = ("waiting", "loading", "deciding", "committing")
Start = Callable[..., Cluster]


@pytest.fixture
def start_loans(start_cluster: Start, receiver: Receiver, programs: str) -> Start:
    def start(settings: dict[str, str]) -> Cluster:
        node = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s", "BERTH_SCRIPTS__LINES_MAX": "50"}
        node |= {"BERTH_ENDPOINTS__BANK__URL": receiver.url, "BERTH_TELEMETRY__FORMAT": "json"}
        node["BERTH_ENDPOINTS__BANK__KEY_HEADER"] = "idempotency-key"
        node["BERTH_TELEMETRY__FILTER"] = "info,openraft=error,berth::decisions=debug"
        cluster = start_cluster(nodes=1, shards=1, node_settings=node | settings, gateway_settings=settings)
        berth(programs, cluster, "deploy", str(Path(__file__).with_name("loans")))
        return cluster

    return start


def berth(programs: str, cluster: Cluster, *words: str) -> str:
    return subprocess.check_output([f"{programs}/berth", *words, "--url", "{}:{}".format(*cluster.gateway.admin)], text=True)


def send(cluster: Cluster, path: str, is_sampled: bool = True, **body: object) -> str:
    """Returns the trace id."""
    trace, headers = new_trace(is_sampled)
    cluster.send("POST", f"/v1/entities/loan/{path}", body, headers | {"tracestate": f"shop={trace}"})
    return trace


def span_with(receiver: Receiver, **wanted: str) -> Any:
    named = {f"berth.{name}": value for name, value in wanted.items()}.items()
    return until(f"a span has {wanted}", lambda: [span for span in receiver.spans if attributes(span).items() >= named], 60)[0]


def line_with(cluster: Cluster, **wanted: str) -> dict[str, Any]:
    def found() -> list[dict[str, Any]]:
        lines = [json.loads(line) for line in cluster.nodes[0].log().splitlines() if line.endswith("}")]
        return [line for line in lines if line.items() >= wanted.items()]

    return until(f"a line has {wanted}", found, 60)[0]


def test_every_cause_has_span_metric_and_line(start_loans: Start, receiver: Receiver) -> None:
    cluster = start_loans(receiver.settings)
    node = cluster.nodes[0]
    for cause in ("command", "run", "timer", "message"):
        for command, outcome in (("accept", "ok"), ("decline", "rejected"), ("crash", "parked" if cause == "message" else "failed")):
            root = f"{cause}-{command}"
            kind, entity = ("loan.rate", f"{root}/1") if cause == "run" else ("loan", root)
            labels = {"kind": kind, "command": command, "outcome": outcome}
            before = metric(node.admin, "berth_node_decisions_total", default=0, **labels)
            sent = send(cluster, f"{root}/{command}") if cause == "command" else send(cluster, f"{root}/{cause}", command=command)

            span = span_with(receiver, id=entity, cause=cause, **labels)
            trace, has_failed = span.trace_id.hex(), command == "crash"
            assert (span.name, attributes(span)["berth.deployment"]) == (f"{kind}/{command}", 1)
            assert (span.status.code == STATUS_ERROR) == ("loans.ts" in attributes(span).get("code.stacktrace", "")) == has_failed
            assert (trace != sent) == (sent in [link.trace_id.hex() for link in span.links]) == (cause == "timer")
            assert metric(node.admin, "berth_node_decisions_total", **labels) == before + 1
            assert line_with(cluster, trace_id=trace, command=command, outcome=outcome)["entity.id"] == entity
            if outcome == "ok":
                line_with(cluster, trace_id=trace, command=command, level="ERROR", text=f"said by {entity}")

    send(cluster, "invalid/message", command="misspell")
    span_with(receiver, id="invalid", outcome="parked")
    texts = [ask(node.admin, "GET", "/metrics").body.decode(), str(cluster.view("/v1/activity"))]
    node.stop(signal.SIGINT)
    for text in (*texts, node.log(), str(receiver.spans), str(receiver.lines)):
        assert "crash" in text and PLANTED not in text


@pytest.mark.parametrize("exports", [True, False])
def test_calls_continue_their_own_traces(start_loans: Start, receiver: Receiver, exports: bool) -> None:
    cluster = start_loans(receiver.settings if exports else {})
    with ThreadPoolExecutor(10) as pool:
        traces = list(pool.map(lambda number: send(cluster, f"{number}/message", number % 10 == 0, command="pay"), range(20)))

    until("all calls and one repetition have arrived", lambda: len(receiver.webhooks) > len(traces), 60)
    for (body, trace), headers in zip(receiver.webhooks, receiver.webhook_headers, strict=True):
        number = int(body["id"])
        assert (trace, headers["tracestate"]) == (traces[number], f"shop={trace}")
        assert headers["traceparent"].endswith("-01") == (number % 10 == 0)


def test_one_id_finds_a_timer_and_its_calls(start_loans: Start, receiver: Receiver) -> None:
    cluster = start_loans(receiver.settings)
    send(cluster, "7/timer", command="pay")
    spans = receiver.of(span_with(receiver, id="7", cause="answer").trace_id.hex())

    assert line_with(cluster, trace_id=spans[0].trace_id.hex(), cause="status 503")["id"].startswith("loan/7@")

    found = [span for span in spans if attributes(span).get("berth.id") == "7"]
    assert sorted(span.name for span in found) == ["POST", "POST", "loan/paid", "loan/pay"]
    calls = [(attributes(span), span.status.code == STATUS_ERROR) for span in found if span.name == "POST"]
    told = [(call["http.response.status_code"], call.get("http.request.resend_count"), is_error) for call, is_error in calls]
    assert told == [(503, None, True), (200, 1, False)]
    assert PLANTED not in str(spans)


def test_chatter_hides_no_error(start_loans: Start) -> None:
    cluster = start_loans({})
    trace = send(cluster, "7/chat")

    assert line_with(cluster, trace_id=trace, command="chat", level="ERROR", text="after the chatter")["entity.id"] == "7"
    (report,) = cluster.view(f"/v1/activity?trace={trace}")["decisions"]
    assert len(report["lines"]) + metric(cluster.nodes[0].admin, "berth_telemetry_dropped_total", signal="lines") == 1501


def test_batched_scripts_keep_their_own_lines(start_loans: Start, programs: str) -> None:
    cluster = start_loans({})
    with ThreadPoolExecutor(20) as pool:
        list(pool.map(lambda number: send(cluster, f"{number}/accept"), range(20)))
    lines = {report["id"]: [line["text"] for line in report["lines"]] for report in cluster.view("/v1/activity")["decisions"]}
    assert lines == {str(number): [f"said by {number}"] for number in range(20)}

    for _ in range(30):
        send(cluster, "7/run", command="accept")
    assert "Busiest roots of the last minute\n  loan/7: 31 decisions" in berth(programs, cluster, "status")


def test_a_watch_begins_no_trace_at_a_node(start_cluster: Start, receiver: Receiver) -> None:
    cluster = start_cluster(nodes=1, shards=1, node_settings=receiver.settings)
    cluster.command("counter", "a", "add", {"by": 1})
    connection = http.client.HTTPConnection(*cluster.address, timeout=60)
    connection.request("GET", "/v1/entities/counter/a/events", headers={"accept": "text/event-stream"})
    events = (line for line in connection.getresponse() if line.startswith(b"data:"))
    for _ in range(4):
        next(events)
        cluster.command("counter", "a", "add", {"by": 1})
    connection.close()

    cluster.nodes[0].stop(signal.SIGINT)
    assert {span.name for span in receiver.spans if not span.parent_span_id} == {"batch"}


def test_traces_name_the_cause_of_slowness(start_loans: Start, receiver: Receiver, full: bool) -> None:
    cluster = start_loans(receiver.settings)

    def share(trace: str, part: str) -> float:
        def attempts() -> list[Any]:
            return [span for span in receiver.of(trace) if span.name == "loan/count"]

        until("an attempt is decided", lambda: any(attributes(span)["berth.outcome"] == "ok" for span in attempts()), 60)
        spans = attempts()
        micros = {name: sum(attributes(span)[f"berth.{name}_micros"] for span in spans) for name in PARTS}
        assert sum(micros.values()) * 1000 == sum(span.end_time_unix_nano - span.start_time_unix_nano for span in spans)
        return micros[part] / sum(micros.values())

    def arrived() -> float:
        return metric(cluster.nodes[0].admin, "berth_node_commands_total")

    cold, before = send(cluster, "7/count", rounds=1), arrived()
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(send, cluster, "7/count", rounds=10_000_000)
        until("the slow command has arrived", lambda: arrived() > before)
        behind = send(cluster, "7/count", rounds=1)

    shares = share(slow.result(), "deciding"), share(behind, "waiting")
    print("The causes explain these shares:", shares)
    assert min(shares) > (0.9 if full else 0) and share(cold, "loading") > 0


def test_traces_name_a_slow_disk(start_cluster: Start, receiver: Receiver, tmp_path: Path, full: bool) -> None:
    disk = shim.Control(str(tmp_path / "disk"))
    node = receiver.settings | disk.settings(shim.build(str(tmp_path)))
    cluster = start_cluster(nodes=1, shards=1, node_settings=node, gateway_settings=receiver.settings)
    cluster.command("counter", "a", "add", {"by": 1})

    rule, (trace, headers) = disk.add(shim.DELAY, shim.SYNC, shim.JOURNAL, seconds=1), new_trace(True)
    assert cluster.send("POST", "/v1/entities/counter/a/add", {"by": 1}, headers).status == 200
    assert disk.remove(rule) > 0

    spans = [receiver.span(trace, name) for name in ("commit", "POST /v1/entities/{kind}/{id}/{command}")]
    commit, request = (span.end_time_unix_nano - span.start_time_unix_nano for span in spans)
    print("The commit explains this share:", commit / request)
    assert commit / request > (0.9 if full else 0)


def test_repeated_attempts_share_one_report(start_loans: Start) -> None:
    cluster = start_loans({})
    node = cluster.nodes[0]
    send(cluster, "7/accept")
    workers = node.workers()
    with ThreadPoolExecutor(1) as pool:
        for worker in workers:
            os.kill(worker, signal.SIGSTOP)
        stalled = pool.submit(send, cluster, "7/accept")
        until("the gateway has tried again", lambda: metric(node.admin, "berth_node_decisions_total", default=0, outcome="replayed"), 60)
        for worker in workers:
            os.kill(worker, signal.SIGCONT)

    reports = cluster.view(f"/v1/activity?trace={stalled.result()}")["decisions"]
    assert [(report["outcome"], len(report["lines"])) for report in reports if report["outcome"] != "replayed"] == [("ok", 1)]
