"""Checks that the kinds of kinds/ways.ts, whose schemas are inline, behind references and from zod, behave alike in a cluster."""

import hashlib
import json
import re
import subprocess
from pathlib import Path
from typing import Any
from urllib.parse import quote

from harness import Local, until

WAYS = ["inline", "referring", "from-zod"]
USERS = ["ann", "bob", "eve"]
ROLES = {"server": "write"} | dict.fromkeys(USERS, "use")
KEYS = [f'{{name="{name}", roles=["{role}"], hash="sha256:{hashlib.sha256(name.encode()).hexdigest()}"}}' for name, role in ROLES.items()]
CONFIG = f"[gateway.auth]\nkeys = [{', '.join(KEYS)}]\n"
SERVER = {"authorization": "Bearer server"}
# The new field of the users in all three schemas.
ADDITIONS = {
    "pin: t.integer() }": "pin: t.integer(), visits: t.integer({ default: 7 }) }",
    "pin: z.int() }": "pin: z.int(), visits: z.int().default(7) }",
    "pin: 0 }": "pin: 0, visits: 0 }",
}
LINES = {"cheap": ("9.5", "2030-01-01T11:00:00+02:00"), "dear": ("10.00", "2030-01-01T10:00:00.500Z")}
# The ids that each condition finds. As texts, the prices and the times would have the other order.
QUERIES = {
    "lines[].price:gt:9.99": ["dear"],
    "lines.price:eq:9.50": ["cheap"],
    "lines.at:ge:2030-01-01T10:00:00Z": ["dear"],
    "members[]:eq:key:ann": ["cheap", "dear"],
    "members:eq:key:bob": [],
}


def state(price: str, at: str) -> dict[str, Any]:
    line = {"sku": "tea", "price": price, "at": at, "buyer": {"name": "key:bob", "pin": 2}}
    return {"owner": {"name": "olga", "pin": 1}, "members": ["key:ann"], "lines": [line]}


def found(cluster: Local, kind: str, condition: str, headers: dict[str, str] | None = None) -> list[str]:
    def attempt() -> Any:
        status, page = cluster.call("GET", f"/v1/entities/{kind}?where={quote(condition)}", None, headers)
        assert status != 503, page
        return page

    page = until(f"{kind} answers {condition}", attempt)
    assert "entities" in page, page
    return sorted(row["id"] for row in page["entities"])


def check(cluster: Local, berth: str) -> None:
    request = {"jsonrpc": "2.0", "id": 1, "method": "tools/list"}
    listed = cluster.call("POST", "/mcp", request, {"accept": "application/json, text/event-stream"})[1]
    tools = {tool["name"]: json.dumps(tool["inputSchema"]) for tool in listed["result"]["tools"]}
    document = cluster.get("/openapi.json")["components"]["schemas"]
    key = Path(cluster.place, "server.key")
    key.touch(0o600)
    key.write_text("server")
    types = subprocess.check_output([berth, "types", "--url", cluster.url, "--token-file", key], text=True)
    assert re.findall("decimals: (.*);", types) == ['"lines[].price"'] * len(WAYS), types
    for kind in WAYS:
        for entity, line in LINES.items():
            cluster.command(kind, entity, "put", state(*line))
        for line, field in [(("0.125", LINES["dear"][1]), "price"), (("1", "noon"), "at")]:
            status, problem = cluster.call("POST", f"/v1/entities/{kind}/odd/put", state(*line))
            assert status == 400 and problem["errors"][0]["pointer"] == f"/lines/0/{field}", problem
        for condition, ids in QUERIES.items():
            assert found(cluster, kind, condition) == ids, (kind, condition)

        ann, bob, eve = ({"authorization": f"Bearer {name}"} for name in USERS)
        seen = [cluster.call("GET", f"/v1/entities/{kind}/dear", None, user)[1].get("state") for user in (ann, bob, eve)]
        assert seen == [{"owner": {"name": "olga"}, "lines": [{"sku": "tea"}]}] * 2 + [None], (kind, seen)
        assert found(cluster, kind, "lines.buyer.name:eq:key:bob", bob) == ["cheap", "dear"], kind
        for hidden in ["lines.buyer.name:eq:key:bob", "lines.price:gt:1"]:
            assert cluster.call("GET", f"/v1/entities/{kind}?where={hidden}", None, eve)[0] in (400, 403), (kind, hidden)

        assert "An exact decimal" in tools[f"{kind}_put"] and "date-time" in tools[f"{kind}_put"], tools
        assert "x-berth-decimal" in json.dumps([schema for name, schema in document.items() if name.startswith(f"{kind}.")]), kind

    cluster.command("slot", "noon", "put", {"at": "2030-01-01T12:00+02:00"})
    assert found(cluster, "slot", "at:eq:2030-01-01T10:00Z") == ["noon"]


def check_defaults(cluster: Local) -> None:
    """Call it after deploying the ADDITIONS."""
    for kind in WAYS:
        stored = cluster.command(kind, "dear", "look", {})["reply"]
        assert [stored["owner"]["visits"], stored["lines"][0]["buyer"]["visits"]] == [7, 7], (kind, stored)
