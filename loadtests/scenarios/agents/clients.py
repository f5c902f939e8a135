#!/usr/bin/env python3
"""Each official MCP client uses every tool of the example kinds, with its requests alternating between two gateways.

Needs `npm ci` and `pip install -r requirements.txt` in this folder."""

import argparse
import itertools
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from jsonschema import Draft202012Validator

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import HOST, Cluster, Shape, add_programs_option, ask, metric, until
from scenarios.agents.support import Official, api_keys

CLIENTS = {"python": "2026-07-28", "client": "2025-11-25", "client-negotiating": "2026-07-28", "sdk": "2025-11-25"}
ITEM = {"sku": "tea", "quantity": 2, "unitPriceCents": 450}
# The commands of one entity of each kind, in an order in which each writes an event.
COMMANDS: dict[str, list[tuple[str, Any]]] = {
    "account": [("open", {}), ("deposit", {"amountCents": 5}), ("withdraw", {"amountCents": 5}), ("close", {})],
    "cart": [("add-item", ITEM), ("remove-item", {"sku": "tea", "quantity": 1}), ("checkout", {})],
    "counter": [("add", {"by": 2}), ("reset", {})],
    "crdt-counter": [("add", {})],
    "crdt-map": [("put", {"key": "a", "value": 1}), ("remove", {"key": "a"})],
    "crdt-set": [("add", {"element": "a"}), ("remove", {"element": "a"})],
    "document": [("put", {"value": {"a": 1}}), ("merge", {"patch": {"b": 2}}), ("patch", {"ops": [{"op": "remove", "path": "/a"}]})],
    "reminder": [("set", {"dueAt": "2999-01-01T00:00:00Z"}), ("cancel", {})],
    "topic": [("publish", {"data": 1})],
}


def start_balancer(cluster: Cluster) -> str:
    """Passes each request to the next gateway. Returns its URL."""
    turns = itertools.cycle(cluster.gateways)

    class Balancer(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            answer = ask(next(turns).public, self.command, self.path, body, dict(self.headers))
            assert "mcp-session-id" not in answer.headers
            self.send_response_only(answer.status)
            for name, value in (answer.headers | {"content-length": str(len(answer.body))}).items():
                if name != "transfer-encoding":
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(answer.body)

        do_GET = do_DELETE = do_POST

    server = ThreadingHTTPServer((HOST, 0), Balancer)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://{HOST}:{server.server_port}/mcp"


def use_every_tool(client: Official, name: str) -> int:
    tools, used = client.tools(), set()

    def call(tool: str, /, **arguments: Any) -> Any:
        Draft202012Validator.check_schema(tools[tool]["inputSchema"])
        Draft202012Validator(tools[tool]["inputSchema"]).validate(arguments)
        used.add(tool)
        return client.call(tool, **arguments)

    for kind, commands in COMMANDS.items():
        version = 0
        for command, arguments in commands:
            first, again = (call(f"{kind}_{command}", id=name, version=version, arguments=arguments) for _ in range(2))
            assert first["version"] > version, first
            assert (again["code"], again["currentVersion"]) == ("version-mismatch", first["version"]), again
            assert again["state"] == first["state"] and again["events"][0]["version"] == version + 1, again
            version = first["version"]

    # The account is closed, so the transfer is refused.
    start = {"version": 0, "idempotencyKey": name, "arguments": {"from": name, "to": "b", "amountCents": 1}}
    first, again = (call("transfer_start", **start, until=["phase:eq:refused"], waitSeconds=30) for _ in range(2))
    assert first["untilMet"] and again["replayed"] and again["id"] == first["id"], (first, again)
    assert call("get", kind="account", id=name, version=2, pointer="/balanceCents")["state"] == 5
    page = call("history", kind="account", id=name, after=1, limit=2)
    assert ([event["type"] for event in page["events"]], page["next"]) == (["deposited", "withdrawn"], 3), page
    found = call("find", kind="cart", where=["status:eq:checkedOut"], order="-totalCents", includeState=True)["entities"]
    assert name in [entity["id"] for entity in found], found
    assert call("totals", kind="cart", sum=["totalCents"])["groups"][0]["sum"] == {"totalCents": 450 * len(found)}
    assert call("account_withdraw", id=name, version=4, arguments={"amountCents": 1})["code"] == "rejected"
    assert "thrown" in client.send({"do": "call", "name": "cart_fly", "arguments": {"id": name, "version": 0}})
    assert used == set(tools) and list(tools) == sorted(tools), set(tools) - used
    return len(tools)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    nodes = {"BERTH_INDEXES": '[{kind = "cart", on = ["status", "totalCents"]}]'}
    gateways = {"BERTH_MCP__KINDS": "*", "BERTH_AUTH__KEYS": api_keys(agent=["write"])}
    with Cluster(Shape(parser.parse_args().programs, gateways=2, node_settings=nodes, gateway_settings=gateways)) as cluster:
        cluster.headers = {"authorization": "Bearer agent"}
        until("the index is built", lambda: cluster.get("/v1/totals/cart?group=status"))
        url = start_balancer(cluster)
        for name, protocol in CLIENTS.items():
            with Official(name, url, "agent") as client:
                assert client.protocol == protocol, client.protocol
                print(f"{name}: used all {use_every_tool(client, name)} tools with the protocol {protocol}")
        calls = [int(metric(gateway.admin, "berth_gateway_mcp_calls_total")) for gateway in cluster.gateways]
        assert min(calls) > sum(calls) * 0.4, calls
        print(f"calls per gateway: {calls}")


if __name__ == "__main__":
    main()
