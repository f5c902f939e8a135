"""Describes the requests of each protocol for the generator. Pure.

In a path or a body, the generator replaces `<500>` with a random number below 500, and `<new>` with one that is too large to repeat.
"""

import json
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Literal

JSON = {"content-type": "application/json"}
# Without the second type, a refused stream gets 200.
EVENT_STREAM = {"accept": "text/event-stream, application/problem+json"}
MCP = {"accept": "application/json, text/event-stream", "mcp-protocol-version": "2025-06-18"}


@dataclass(frozen=True)
class Request:
    transport: Literal["http", "grpc", "socket"]
    method: str  # of HTTP or gRPC, or the sort of a socket's message
    path: str = ""
    body: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    items: int = 1  # the parts that succeed or fail separately: a batch's items, or a stream's first messages
    success: str = ""  # a text that the answer has for each served item; without it, the status decides
    is_stream: bool = False  # it is cancelled once its items have arrived
    is_command: bool = False
    may_be_missing: bool = False  # `not-found` and `deleted` count as served

    def line(self, values: dict[str, Any]) -> str:
        """The line for the generator. Each of the `values` replaces the string in the body that is its key."""
        body = self.body
        for key, value in values.items():
            body = body.replace(json.dumps(key), json.dumps(value))
        return json.dumps(asdict(replace(self, body=body)))


def rest(method: str, path: str, body: Any = None, **options: Any) -> Request:
    if body is None:
        return Request("http", method, path, **options)
    return Request("http", method, path, json.dumps(body), JSON, **options)


def read(path: str) -> Request:
    return rest("GET", f"/v1/entities/{path}")


def command(path: str, body: Any) -> Request:
    return rest("POST", f"/v1/entities/{path}", body, is_command=True)


def delete(path: str) -> Request:
    return rest("DELETE", f"/v1/entities/{path}", is_command=True, may_be_missing=True)


def batch(requests: list[Request]) -> Request:
    is_command = requests[0].is_command
    path = "/v1/batch/commands" if is_command else "/v1/batch/reads"
    body = {"requests": [embedded(request) for request in requests]}
    return rest("POST", path, body, items=len(requests), success='"status":200', is_command=is_command)


def stream(request: Request, success: str, items: int = 1) -> Request:
    return replace(request, headers=request.headers | EVENT_STREAM, success=success, items=items, is_stream=True)


def grpc(method: str, message: dict[str, Any], **options: Any) -> Request:
    return Request("grpc", f"berth.v1.{method}", body=json.dumps(message), **options)


def socket_request(request: Request) -> Request:
    return Request("socket", "request", body=json.dumps(embedded(request)), success='"status":20', is_command=request.is_command)


def socket_stream(sort: str, subject: dict[str, str], success: str) -> Request:
    return Request("socket", sort, body=json.dumps({sort: subject}), success=success, is_stream=True)


def mcp(method: str, parameters: dict[str, Any], success: str) -> Request:
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}
    return Request("http", "POST", "/mcp", json.dumps(body), JSON | MCP, success=success)


def mcp_tool(name: str, arguments: dict[str, Any]) -> Request:
    return mcp("tools/call", {"name": name, "arguments": arguments}, '"structuredContent"')


def mcp_command(name: str, entity: str, body: Any) -> Request:
    return replace(mcp_tool(name, {"id": entity, "arguments": body, "idempotencyKey": "key-<new>"}), is_command=True)


def embedded(request: Request) -> dict[str, Any]:
    """A REST request as a batch or a socket carries it."""
    return {"method": request.method, "path": request.path} | ({"body": json.loads(request.body)} if request.body else {})
