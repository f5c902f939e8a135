"""Lists the operations of the public API from its published descriptions, and finds the rows that send each. Reads no Rust."""

import functools
import json
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence

from benchmarks.capacity.floods.request import Request
from benchmarks.capacity.floods.rows import FORMS, Exemption, Form, Row
from harness import ROOT

OPENAPI, PROTO, REFERENCE = ROOT / "gateway/openapi.json", ROOT / "gateway/proto", ROOT / "shared/manual/reference"

# The manual describes these outside its tables of messages and tools.
OTHER_SOCKET_MESSAGES = {"request", "use", "cancel", "ping", "read"}
OTHER_MCP_OPERATIONS = {"initialize", "tools/list", "command"}


def public_operations() -> set[str]:
    by_protocol = {
        "rest": {rest_operation(method, path) or name for method, path, name in routes()},
        "grpc": grpc_methods(),
        "socket": socket_messages() | OTHER_SOCKET_MESSAGES,
        "mcp": mcp_tools() | OTHER_MCP_OPERATIONS,
    }
    return {f"{protocol} {name}" for protocol, names in by_protocol.items() for name in names}


def operation_of(request: Request) -> str:
    """Follows from the request itself, so a row cannot claim an operation that it does not send."""
    if request.transport != "http":
        return f"{request.transport} {request.method}"
    if request.path != "/mcp":
        return f"rest {rest_operation(request.method, request.path) or request.path}"

    message = json.loads(request.body)
    return "mcp command" if request.is_command else f"mcp {message['params'].get('name', message['method'])}"


def rows_by_operation(rows: Mapping[str, Row]) -> dict[tuple[str, Form], list[str]]:
    found = defaultdict(list)
    for name, row in rows.items():
        for operation in set(map(operation_of, row.requests)):
            found[operation, row.form].append(name)
    return dict(found)


def reasons_by_operation(exemptions: Sequence[Exemption]) -> dict[tuple[str, Form], str]:
    return {(operation, form): each.reason for each in exemptions for operation in each.operations for form in each.forms}


def mistakes(operations: set[str], rows: Mapping[str, Row], exemptions: Sequence[Exemption]) -> list[str]:
    needed = {(operation, form) for operation in operations for form in FORMS}
    flooded, exempt = set(rows_by_operation(rows)), set(reasons_by_operation(exemptions))
    found = {
        "has neither a row nor a reason": needed - flooded - exempt,
        "has both a row and a reason": flooded & exempt,
        "is not in the public API": (flooded | exempt) - needed,
    }
    return [f"{operation} ({form}) {text}" for text, cases in found.items() for operation, form in sorted(cases)]


@functools.cache
def routes() -> list[tuple[str, str, str]]:
    """The method, path and id of each operation in the OpenAPI document."""
    paths = json.loads(OPENAPI.read_bytes())["paths"]
    return [(method.upper(), path, operation["operationId"]) for path, methods in paths.items() for method, operation in methods.items()]


def rest_operation(method: str, path: str) -> str | None:
    """The operation for any kind that serves this path. Ids with a dot are its typed copies for single kinds."""
    matches = [
        (pattern.count("{"), name)
        for route_method, pattern, name in routes()
        if route_method == method and "." not in name and re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", pattern), path.partition("?")[0])
    ]
    return min(matches)[1] if matches else None


def grpc_methods() -> set[str]:
    methods = set()
    for path in PROTO.rglob("*.proto"):
        latest = {}
        for keyword, name in re.findall(r"^\s*(package|service|rpc)\s+([\w.]+)", path.read_text(encoding="utf-8"), re.MULTILINE):
            latest[keyword] = name
            if keyword == "rpc":
                methods.add("{package}.{service}/{rpc}".format_map(latest))
    return methods


def socket_messages() -> set[str]:
    """A message is named by its first member other than `id`."""
    return {re.findall(r'"(?!id")(\w+)"', cell)[0] for cell in first_column("socket.md", "client sends")}


def mcp_tools() -> set[str]:
    return {cell.strip("`") for cell in first_column("mcp.md", "tool")}


def first_column(page: str, heading: str) -> list[str]:
    """The first cells of all tables on a page of the reference that begin with this heading."""
    blocks = (REFERENCE / page).read_text(encoding="utf-8").split("\n\n")
    tables = [block for block in blocks if block.startswith(f"| {heading} |")]
    return [line.split("|")[1].strip() for table in tables for line in table.splitlines()[2:]]
