"""Requests to a cluster with many kinds."""

from typing import Any

from benchmarks.growth import stock
from benchmarks.growth.row import Group, Preparation, Work
from benchmarks.growth.venue import AS_USER, Venue
from scenarios.changes.transports import MCP_HEADERS

GROUP = Group("kinds")
row = GROUP.row


def among_kinds(method: str, path: str, body: Any = None, **details: Any) -> Preparation:
    def prepare(venue: Venue, size: int) -> Work:
        stock.models(venue, size)
        venue.post("model-7/a/set0", stock.MODEL_BODY)
        return lambda: venue.request(method, path, body, **details)

    return prepare


def mcp(method: str, path: str = "/mcp", **parameters: Any) -> Preparation:
    message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}

    def prepare(venue: Venue, size: int) -> Work:
        work = among_kinds("POST", path, message, headers=MCP_HEADERS)(venue, size)
        assert not venue.post(path, message, MCP_HEADERS)["result"].get("isError")
        return work

    return prepare


row("command among many kinds", 20, "kinds")(among_kinds("POST", "model-7/a/set0", stock.MODEL_BODY))
row("read among many kinds", 20, "kinds")(among_kinds("GET", "model-7/a"))
row("listing among many kinds", 20, "kinds")(among_kinds("GET", "model-7"))
row("refuse an unknown kind", 20, "kinds", each="kind")(among_kinds("GET", "model/a", status=404))
# A node still sends the bytes of all descriptions, which take less than a millisecond.
row("describe one kind", 20, "kinds", noise=1000)(among_kinds("GET", "/v1/kinds/model-7"))
row("describe one kind to a user", 20, "kinds", noise=1000)(among_kinds("GET", "/v1/kinds/meter", headers=AS_USER))
row("describe all kinds", 20, "kinds", each="kind")(among_kinds("GET", "/v1/kinds"))
row("OpenAPI document", 20, "kinds", each="kind")(among_kinds("GET", "/openapi.json"))
row("OpenAPI document for Postman", 20, "kinds", each="kind")(among_kinds("GET", "/openapi.json?for=postman"))
row("all tools of MCP", 20, "kinds", each="kind")(mcp("tools/list"))
row("MCP's tools of one kind", 20, "kinds")(mcp("tools/list", "/mcp/model-7"))
row("MCP's `get`", 20, "kinds")(mcp("tools/call", name="get", arguments={"kind": "model-7", "id": "a"}))
COMMAND = {"id": "a", "arguments": stock.MODEL_BODY, "idempotencyKey": "the-same-key"}
row("command over MCP", 20, "kinds")(mcp("tools/call", name="model-7_set0", arguments=COMMAND))
# Models send null for an optional field, and the gateway then needs the command's present schema.
WITH_NULL = COMMAND | {"arguments": stock.MODEL_BODY | {"only0": None}}
row("command over MCP with a null", 20, "kinds")(mcp("tools/call", name="model-7_set0", arguments=WITH_NULL))
row("`/v1/deployment`", 20, "kinds", each="kind")(among_kinds("GET", "/v1/deployment", is_admin=True))
