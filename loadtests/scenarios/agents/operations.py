#!/usr/bin/env python3
"""Tenants see nothing of each other through MCP, tools follow a deployment, and the audit log and traces show commands.

Needs `pip install -r requirements.txt` in this folder."""

import argparse
import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import HOST, Cluster, Shape, add_programs_option, ask, until
from scenarios.agents.support import Plain, api_keys, request
from scenarios.deployments.tally import SETTINGS, upload

SECRET = "secret-of-beta"
TRACE, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
NOTE = """import { kind, t } from "berth";
export default kind({
  name: "note",
  state: t.object({}),
  initial: {},
  commands: { NAME: t.object({}, { description: "Does NAME." }) },
  events: { done: t.object({}) },
  decide: { NAME: () => ({ events: [{ type: "done" }] }) },
  evolve: { done: (state) => state },
});"""


class Collector(BaseHTTPRequestHandler):
    """Receives OTLP over HTTP."""

    spans: list[Any] = []
    lines: list[Any] = []

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/v1/traces":
            resources = ExportTraceServiceRequest.FromString(body).resource_spans
            self.spans.extend(span for resource in resources for scope in resource.scope_spans for span in scope.spans)
        else:
            logs = ExportLogsServiceRequest.FromString(body).resource_logs
            self.lines.extend(line for resource in logs for scope in resource.scope_logs for line in scope.log_records)
        self.send_response_only(200)
        self.send_header("content-length", "0")
        self.end_headers()


def attributes(record: Any) -> dict[str, Any]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in record.attributes}


def item(sku: str, cents: int) -> dict[str, Any]:
    return {"sku": sku, "quantity": 1, "unitPriceCents": cents}


def check_tenants(cluster: Cluster) -> None:
    acme, beta = Plain(cluster.address, "acme"), Plain(cluster.address, "beta")
    assert acme.call("cart_add-item", id="acme/1", version=0, arguments=item("tea", 1))["version"] == 1
    assert beta.call("cart_add-item", id=f"beta/{SECRET}", version=0, arguments=item("tea", 987654))["version"] == 1
    assert beta.call("cart_add-item", id="beta/1", version=0, arguments=item(SECRET, 987654))["version"] == 1
    calls: list[tuple[str, dict[str, Any]]] = [
        ("get", {"kind": "cart", "id": "beta/1"}),
        ("get", {"kind": "cart", "id": "beta/1", "version": 1}),
        ("get", {"kind": "cart", "id": "beta/1", "until": ["status:eq:open"]}),
        ("history", {"kind": "cart", "id": "beta/1"}),
        ("find", {"kind": "cart", "includeState": True}),
        ("find", {"kind": "cart", "idPrefix": "beta/"}),
        ("find", {"kind": "cart", "order": "totalCents"}),
        ("find", {"kind": "cart", "where": ["@tenant:eq:beta"], "includeState": True}),
        ("totals", {"kind": "cart", "max": ["totalCents"]}),
        ("totals", {"kind": "cart", "where": ["@tenant:eq:beta"], "max": ["totalCents"]}),
        ("cart_checkout", {"id": "beta/1", "version": 7}),
    ]

    def reveals(client: Plain, tool: str, arguments: dict[str, Any]) -> bool:
        result = {name: value for name, value in client.call(tool, **arguments).items() if name != "traceId"}
        return SECRET in json.dumps(result) or "987654" in json.dumps(result)

    until("the index is built", lambda: reveals(beta, *calls[-2]))
    for tool, arguments in calls:
        # The owner's calls show that each one looks in the right place.
        assert (reveals(acme, tool, arguments), reveals(beta, tool, arguments)) == (False, True), (tool, arguments)
    assert acme.call("cart_checkout", id="beta/1", version=1)["code"] == "forbidden"
    for prefix, code in [("beta/", "forbidden"), ("", "forbidden"), ("acme/", None)]:
        assert acme.call("cart_add-item", version=0, idempotencyKey="k", idPrefix=prefix, arguments=item("tea", 1)).get("code") == code
    print(f"tenants: {len(calls)} calls show a tenant its own secret, and none shows it to another")


def check_digits(cluster: Cluster) -> None:
    """A kind that refuses altered numbers can do so only if it gets all digits."""
    for number, code in [("18446744073709551615", None), ("0.1234567890123456789012345", "invalid-request")]:
        arguments = {"id": f"acme/{number}", "version": 0, "arguments": {"value": "NUMBER"}}
        body, headers = request("tools/call", {"name": "document_put", "arguments": arguments})
        answer = ask(cluster.address, "POST", "/mcp", body.replace(b'"NUMBER"', number.encode()), headers | cluster.headers)
        text = answer.json()["result"]["content"][0]["text"]
        assert json.loads(text).get("code") == code and (code or f'"state":{number}' in text), text
    print("numbers: a kind gets all digits")


def check_audit_and_traces(cluster: Cluster) -> None:
    params = {"name": "cart_add-item", "arguments": {"id": "acme/traced", "version": 0, "arguments": item(SECRET, 1)}}
    for _ in range(2):
        Plain(cluster.address, "acme").send("tools/call", params, {"traceparent": f"00-{TRACE}-{PARENT}-01"})

    def audited() -> list[dict[str, Any]]:
        lines = [line for line in map(attributes, Collector.lines) if line.get("trace_id") == TRACE]
        assert [line["outcome"] for line in lines] == ["ok", "version-mismatch"], lines
        return lines

    line = until("both calls are in the audit log", audited)[0]
    expected = {"via": "mcp", "principal": "key:acme", "entity": "cart/acme/traced", "command": "add-item", "client": "plain"}
    assert expected.items() <= line.items() and int(line["version"]) == 1, line
    event = cluster.history("cart", "acme/traced")[0]
    assert event["principal"] == "key:acme" and TRACE in event["traceparent"], event

    def traced() -> Any:
        spans = [span for span in Collector.spans if span.trace_id.hex() == TRACE]
        own = [span for span in spans if span.parent_span_id.hex() == PARENT]
        assert len(own) == 2 and len(spans) > 2, [span.name for span in spans]
        return own[0]

    span = until("gateway and node have exported their spans", traced)
    assert (span.name, attributes(span)["mcp.method.name"]) == ("tools/call cart_add-item", "tools/call"), span
    log = cluster.gateway.log()
    assert "command through MCP" in log and "rmcp" not in log and f'"{SECRET}"' not in log
    print(f"audit log: {line}\ntrace: the span {span.name!r} continues the client's, and the event names its trace")


def check_deployments(cluster: Cluster) -> None:
    clients = [Plain(gateway.public, "admin") for gateway in cluster.gateways]
    for version, (name, before) in enumerate([("write", "sign"), ("sign", "write")]):
        upload(cluster, {"note.js": NOTE.replace("NAME", name)})
        for client in clients:
            tools = client.tools()
            assert [tool for tool in tools if tool.startswith("note_")] == [f"note_{name}"], list(tools)
            assert tools[f"note_{name}"]["description"] == f"Does {name}."
            assert client.send("tools/call", {"name": f"note_{before}", "arguments": {"id": "a", "version": 0}}).json()["error"]
        assert clients[1].call(f"note_{name}", id="a", version=version)["version"] == version + 1
    print("deployments: both gateways list the new tools and their descriptions as soon as a deployment is complete")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    collector = ThreadingHTTPServer((HOST, 0), Collector)
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    export = {"OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{HOST}:{collector.server_port}", "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf"}
    nodes = export | SETTINGS | {"BERTH_INDEXES": '[{kind = "cart", on = ["@tenant", "totalCents"]}]'}
    nodes["BERTH_SCRIPTS__EXAMPLES"] = "cart,document"
    keys = api_keys(acme=["write:*:{name}/"], beta=["write:*:{name}/"], admin=["admin"])
    gateways = export | {"BERTH_MCP__KINDS": "*", "BERTH_AUTH__KEYS": keys}
    with Cluster(Shape(parser.parse_args().programs, gateways=2, node_settings=nodes, gateway_settings=gateways)) as cluster:
        cluster.headers = {"authorization": "Bearer admin"}
        for check in (check_tenants, check_digits, check_audit_and_traces, check_deployments):
            check(cluster)


if __name__ == "__main__":
    main()
