#!/usr/bin/env python3
"""Checks that a request can be explained, on every protocol: by its spans, by the log lines with its trace id, and in the console.
Needs curl, and the package opentelemetry-proto."""

import argparse
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from harness import HOST, Cluster, Process, Shape, add_programs_option, ask, metric, until
from scenarios.alerts import protocols

# The kinds put this text into a rejection and into an exception.
PRIVATE = "a private detail"
SPANS: list[Any] = []


class Collector(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        for resource in ExportTraceServiceRequest.FromString(body).resource_spans if self.path == "/v1/traces" else []:
            SPANS.extend(span for scope in resource.scope_spans for span in scope.spans)
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def expect_spans(trace: str, *expected: str) -> None:
    """A span is written as its cause, kind, command, outcome and reason. That of the gateway is called `request`."""

    def describe(span: Any) -> str:
        values = {"berth.cause": "request"} | {each.key: each.value.string_value for each in span.attributes}
        return " ".join(values.get(f"berth.{name}", "") for name in ("cause", "kind", "command", "outcome", "reason")).strip()

    def have_arrived() -> bool:
        found = {describe(span) for span in list(SPANS) if span.trace_id.hex() == trace}
        assert found >= set(expected), found
        return True

    until(f"the trace has {expected}", have_arrived, 60)


def expect_line(process: Process, *words: str) -> None:
    until(f"a line has {words}", lambda: any(all(word in line for word in words) for line in process.log_since_start()), 30)


def check_spans(cluster: Cluster, protocol: str) -> None:
    booked, rejected, failed = (protocols.send(protocol, cluster.address, f"trip/a/{name}")[0] for name in ("book", "overbook", "spoil"))
    expect_spans(booked, "request trip book ok", "command trip book ok", "run trip.leg hold ok", "message trip confirm ok")
    expect_spans(rejected, "request trip overbook rejected sold-out", "run trip.leg refuse rejected sold-out")
    expect_spans(failed, "request trip spoil internal", "command trip spoil failed internal", "run trip.leg fail failed internal")
    assert PRIVATE not in str(SPANS)


def check_logs_and_console(cluster: Cluster, protocol: str) -> None:
    rejected, failed = (protocols.send(protocol, cluster.address, f"trip/a/{name}")[0] for name in ("overbook", "spoil"))
    for process, trace, words in ((cluster.nodes[0], failed, "trips.ts"), (cluster.gateway, failed, "spoil"),
                                  (cluster.gateway, rejected, "sold-out")):
        expect_line(process, trace, words)
        assert PRIVATE not in process.log()
    lists = cluster.view("/console/api/failures")
    newest = [[lists[name][0][field] for field in ("entity", "command", "outcome", "traceId")] for name in ("failed", "rejected")]
    assert newest == [["trip/a", "spoil", "internal", failed], ["trip/a", "overbook", "rejected", rejected]], newest
    assert PRIVATE not in str(lists)


def check_flood(cluster: Cluster) -> None:
    """Once failures come faster than they may be logged, one line counts the rest."""

    def is_limited() -> bool:
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda number: ask(cluster.address, "POST", f"/v1/entities/trip/{number}/spoil", {}), range(100)))
        return all("lines were left out" in process.log() for process in cluster.processes)

    until("both programs leave lines out", is_limited)


def check_waits(cluster: Cluster) -> None:
    """A client that leaves a long poll has suffered no failure."""
    for method, path in (("GET", "/events?after=9&wait=30"), ("GET", "?until=changes:eq:99"), ("POST", "/confirm?until=changes:eq:99")):
        url = "http://{}:{}/v1/entities/trip/b".format(*cluster.address) + path
        cluster.command("trip", "b", "confirm", {})
        subprocess.run(["curl", "--silent", "--noproxy", "*", "--max-time", "2", "--request", method, url])
    until("all three have left", lambda: metric(cluster.gateway.admin, "berth_gateway_requests_total", status="499") == 3, 30)
    assert metric(cluster.gateway.admin, "berth_gateway_outcomes_total", outcome="abandoned") == 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser, "debug")
    programs = parser.parse_args().programs
    collector = ThreadingHTTPServer((HOST, 0), Collector)
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    gateway = protocols.MCP | {"BERTH_TELEMETRY__FILTER": "error,berth::requests=debug"}
    with Cluster(Shape(programs, nodes=1, shards=1, node_settings={"BERTH_SCRIPTS__ENABLED": "true"}, gateway_settings=gateway)) as cluster:
        deploy = [f"{programs}/berth", "deploy", str(Path(__file__).with_name("kinds")), "--url", "{}:{}".format(*cluster.gateway.admin)]
        subprocess.run(deploy, check=True)
        # The filter must not switch off the audit log.
        expect_line(cluster.gateway, "kinds deployed")
        for protocol in protocols.PROTOCOLS:
            check_logs_and_console(cluster, protocol)
        made = ask(cluster.address, "POST", "/v1/entities/trip/a/spoil", {}).json()["traceId"]
        for process in cluster.processes:
            expect_line(process, made)
        check_waits(cluster)
        check_flood(cluster)

        cluster.kill_all()
        for process in cluster.processes:
            process.settings["OTEL_EXPORTER_OTLP_ENDPOINT"] = f"http://{HOST}:{collector.server_port}"
            process.settings |= {"OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf", "OTEL_BSP_SCHEDULE_DELAY": "200"}
        cluster.start()
        for protocol in protocols.PROTOCOLS:
            check_spans(cluster, protocol)
    print("Spans, logs and the console explain the requests of", ", ".join(protocols.PROTOCOLS))


if __name__ == "__main__":
    main()
