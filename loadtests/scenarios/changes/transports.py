"""Sends one description of a request over REST, the WebSocket, gRPC or MCP, and returns the answer as JSON.

The answers keep the form of their transport, because they are compared only with others of the same transport. Of a
stream, the first message is the answer.
"""

import contextlib
import functools
import http.client
import json
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from importlib import resources
from typing import Any, Literal
from urllib.parse import urlencode

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc
from websockets.sync.client import connect

from harness import ROOT, WAIT_SECONDS_MAX, Client, ask

PASSING_CODES = ("building", "in-progress", "overloaded", "unavailable", "unknown-outcome")
PASSING_GRPC_CODES = ("ABORTED", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "UNAVAILABLE")
MCP_HEADERS = {"accept": "application/json, text/event-stream", "mcp-protocol-version": "2025-11-25"}


class Passing(AssertionError):
    """The request has failed in a way that tells clients to repeat it."""


class Refused(Exception):
    """The request has failed for good."""


@dataclass
class Request:
    operation: Literal["get", "command", "history", "find", "totals", "feed"]
    kind: str
    id: str = ""
    # They have the names that REST gives them.
    parameters: dict[str, Any] = field(default_factory=dict)
    is_live: bool = False
    command: str = ""
    body: Any = None
    key: str = ""

    @property
    def method(self) -> str:
        return "POST" if self.command else "GET"

    @property
    def path(self) -> str:
        routes = {"history": ["entities", self.kind, self.id, "events"], "totals": ["totals", self.kind], "feed": ["feed"]}
        segments = routes.get(self.operation, ["entities", self.kind, self.id, self.command])
        return f"/v1/{'/'.join(filter(None, segments))}?{urlencode(self.parameters, doseq=True)}".rstrip("?")

    @property
    def headers(self) -> dict[str, str]:
        return {"idempotency-key": self.key} if self.key else {}

    @property
    def as_item(self) -> dict[str, Any]:
        """Its form in a batch and on the socket."""
        return {"method": self.method, "path": self.path, "headers": self.headers, **({"body": self.body} if self.command else {})}

    @property
    def as_watch(self) -> dict[str, str]:
        return {"kind": self.kind, "id": self.id} if self.id else {"path": self.path}


Transport = Callable[[Client, str, Request], Any]


def checked(answer: Any) -> Any:
    """Raises if the answer is a problem, or a watch's report of one."""
    problem = answer.get("problem", answer)
    if answer.get("stale") or problem.get("code") in PASSING_CODES:
        raise Passing(answer)
    if "code" in problem:
        raise Refused(answer)
    return answer


def over_rest(gateway: Client, role: str, request: Request) -> Any:
    headers = {"authorization": f"Bearer {role}", **request.headers}
    if not request.is_live:
        return checked(ask(gateway.address, request.method, request.path, request.body, headers).json())

    with contextlib.closing(http.client.HTTPConnection(*gateway.address, timeout=WAIT_SECONDS_MAX)) as connection:
        headers["accept"] = "text/event-stream, application/problem+json"
        if request.id:
            body = json.dumps({"entities": [{"kind": request.kind, "id": request.id}]})
            connection.request("POST", "/v1/watch", body, headers | {"content-type": "application/json"})
        else:
            connection.request("GET", request.path, headers=headers)

        response = connection.getresponse()
        messages = (line.removeprefix(b"data:") for line in response if line.startswith(b"data:"))
        return checked(json.loads(next(messages) if response.status == 200 else response.read()))


def over_socket(gateway: Client, role: str, request: Request) -> Any:
    message = {"watch": request.as_watch} if request.is_live else request.as_item

    with connect("ws://{}:{}/v1/socket".format(*gateway.address), subprotocols=["berth.1"], proxy=None) as socket:
        socket.send(json.dumps({"auth": role}))
        socket.send(json.dumps({"id": 1, **message}))
        while True:
            received = checked(json.loads(socket.recv(WAIT_SECONDS_MAX)))
            if answer := received.get("body") or received.get("update"):
                return checked(answer)


def over_mcp(gateway: Client, role: str, request: Request) -> Any:
    answer = checked(ask(gateway.address, "POST", "/mcp", mcp_call(request), {"authorization": f"Bearer {role}", **MCP_HEADERS}).json())
    return checked(answer.get("error") or answer["result"]["structuredContent"])


def mcp_call(request: Request) -> dict[str, Any]:
    tool: str = request.operation
    arguments = {"kind": request.kind, **({"id": request.id} if request.id else {}), **request.parameters}
    if request.command:
        tool = f"{request.kind.replace('.', '_')}_{request.command}"
        arguments = {"id": request.id, "arguments": request.body, "idempotencyKey": request.key, **request.parameters}
    elif arguments.get("include") == ["state"]:
        arguments["includeState"] = bool(arguments.pop("include"))
    if "prefix" in arguments:
        arguments["idPrefix"] = arguments.pop("prefix")

    return {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": tool, "arguments": arguments}}


def over_grpc(gateway: Client, role: str, request: Request) -> Any:
    name, members = grpc_call(request)
    request_type, response_type = grpc_types(name)
    message = json_format.ParseDict(members, request_type())

    with grpc.insecure_channel("{}:{}".format(*gateway.address), [("grpc.enable_http_proxy", 0)]) as channel:
        # On the wire, a single response is a stream of one message.
        call = channel.unary_stream(f"/berth.v1.{name}")
        try:
            first = next(call(message.SerializeToString(), WAIT_SECONDS_MAX, [("authorization", f"Bearer {role}")]))
        except grpc.RpcError as error:
            raise (Passing if error.code().name in PASSING_GRPC_CODES else Refused)(error.details()) from None

    return json.loads(json_format.MessageToJson(response_type.FromString(first)), object_hook=with_parsed_texts)


def with_parsed_texts(message: dict[str, Any]) -> dict[str, Any]:
    """gRPC carries these members as JSON in a string."""
    texts = ("state", "reply", "fields", "data", "key", "sum", "max")
    return {name: json.loads(value) if name in texts else value for name, value in message.items()}


def grpc_call(request: Request) -> tuple[str, dict[str, Any]]:
    """The method for a request, and its message."""
    given, entity = request.parameters, {"kind": request.kind, "id": request.id}
    parts = (condition.split(":", 2) for condition in given.get("where", []))
    conditions = [{"field": name, "operator": f"OPERATOR_{operator.upper()}", "value": value} for name, operator, value in parts]
    selection, watch = {"kind": request.kind, "conditions": conditions}, "Watch" if request.is_live else ""

    match request.operation:
        case "command":
            command = {"command": request.command, "arguments": json.dumps(request.body), "idempotencyKey": request.key}
            if "until" in given:
                return "Workflows/ExecuteUntil", {"execute": entity | command, "until": given["until"]}
            return "Entities/Execute", entity | command
        case "history":
            return "Entities/Watch", entity | {"after": given.get("after", 0)}
        case "get" if "until" in given:
            return "Workflows/GetUntil", entity | given
        case "get" if "version" in given:
            return "Entities/Get", entity | {"atVersion": given["version"]}
        case "get" if "at" in given:
            return "Entities/Get", entity | {"atTime": given["at"]}
        case "get":
            return "Entities/Get", entity | {"consistency": f"CONSISTENCY_{given.get('consistency', 'linearizable').upper()}"}
        case "totals":
            return f"Queries/{watch}Totals", selection | {name: given.get(name, []) for name in ("group", "sum", "max")}
        case "feed":
            return "Feed/Read", {"kinds": [request.kind], "prefix": given["prefix"], "view": "FEED_VIEW_STATES", "untilCaughtUp": True}

    if "order" not in given and not conditions:
        return "Queries/List", {"kind": request.kind, "prefix": given.get("prefix", ""), "includeState": True}

    query = selection | {"limit": given.get("limit", 0), "includeState": given.get("include") == ["state"]}
    if "order" in given:
        query["order"] = {"field": given["order"]}
    if given.get("include") == ["peer"]:
        return f"References/{watch or 'Query'}", {"query": query, "include": ["peer"]}
    return f"Queries/{watch}Query", query


def grpc_types(name: str) -> tuple[Any, Any]:
    """The classes of a method's request and response."""
    method = grpc_descriptors().FindMethodByName(f"berth.v1.{name.replace('/', '.')}")
    return message_factory.GetMessageClass(method.input_type), message_factory.GetMessageClass(method.output_type)


@functools.cache
def grpc_descriptors() -> Any:
    folder, pool = ROOT / "gateway/proto", descriptor_pool.DescriptorPool()

    with tempfile.NamedTemporaryFile() as compiled:
        options = [f"-I{folder}", f"-I{resources.files('grpc_tools') / '_proto'}", "--include_imports", f"-o{compiled.name}"]
        assert protoc.main(["protoc", *options, *map(str, folder.glob("berth/v1/*.proto"))]) == 0
        for file in descriptor_pb2.FileDescriptorSet.FromString(compiled.read()).file:
            pool.Add(file)
    return pool
