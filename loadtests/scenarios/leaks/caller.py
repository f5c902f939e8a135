"""One user's connections over every transport. They keep all that arrives, with headers and errors, and judge nothing."""

import contextlib
import http.client
import itertools
import json
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from urllib.parse import quote

import grpc
from google.protobuf import json_format
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from harness import WAIT_SECONDS_MAX, ask, until
from harness.client import Address
from scenarios.changes.transports import MCP_HEADERS, Request, grpc_call, grpc_types, mcp_call
from scenarios.leaks.model import User
from scenarios.leaks.world import OPERATOR, World

# The shortest deadline. A wait for a state that the user cannot see lasts that long.
WAIT_SECONDS = 1


@dataclass
class Received:
    """All that has arrived for one request or stream."""

    texts: list[str] = field(default_factory=list)
    # The body of each success. That of a wait counts only if its condition is met.
    bodies: list[Any] = field(default_factory=list)
    ended: threading.Event = field(default_factory=threading.Event)
    close: Callable[[], object] = lambda: None

    def end(self, text: str, body: Any = None) -> "Received":
        self.texts.append(text)
        self.bodies += [body] if body else []
        self.ended.set()
        return self


class Caller:
    def __init__(self, world: World, user: User) -> None:
        self.world = world
        self.user = user
        self.channel = grpc.insecure_channel("{}:{}".format(*world.address), [("grpc.enable_http_proxy", 0)])
        self.plain = Socket(world.address, [])
        self.framed = Socket(world.address, ["family", "frames", "patches"])
        self.sign_in(user)

    def sign_in(self, user: User) -> None:
        """Takes another key of the same name. Sockets renew theirs, whereas other streams keep the one that has opened them."""
        self.user = user
        self.authorization = {"authorization": f"Bearer {user.key}"}
        self.plain.sign_in(user.key)
        self.framed.sign_in(user.key)

    def close(self) -> None:
        self.channel.close()
        self.plain.close()
        self.framed.close()

    def send(self, transport: str, request: Request) -> Received:
        """Returns the whole answer of a request, or a stream that goes on in the background."""
        transports: dict[str, Callable[[Request], Received]] = {
            "REST": self.over_rest,
            "a batch": self.in_batch,
            "MCP": self.over_mcp,
            "View as": self.in_console,
            "SSE": lambda request: self.open_sse("GET", request.path, None),
            "a watch": self.in_watch,
            "the socket": self.plain.send,
            "frames": self.framed.send,
            "gRPC": lambda request: self.over_grpc(request, *grpc_call(request)),
            "gRPC's Histories": lambda request: self.over_grpc(request, "Histories/Watch", grpc_call(request)[1]),
        }
        if "at" in request.parameters:
            # Berth refuses a time within the last second.
            time.sleep(max(datetime.fromisoformat(request.parameters["at"]).timestamp() + 1.1 - time.time(), 0))

        received = transports[transport](request)
        assert request.is_live or received.ended.wait(WAIT_SECONDS_MAX), f"{request} gets no answer over {transport}"
        return received

    def over_rest(self, request: Request) -> Received:
        answer = ask(self.world.address, request.method, request.path, request.body, self.authorization | headers_of(request))
        return Received().end(repr(answer), answer.status == 200 and answer.json())

    def in_batch(self, request: Request) -> Received:
        path = f"/v1/batch/{'commands' if request.command else 'reads'}"
        answer = ask(self.world.address, "POST", path, {"requests": [request.as_item]}, self.authorization)
        item = answer.json()["responses"][0] if answer.status == 200 else {"status": answer.status}
        return Received().end(repr(answer), item["status"] == 200 and item["body"])

    def over_mcp(self, request: Request) -> Received:
        call = mcp_call(request)
        if "until" in request.parameters:
            call["params"]["arguments"]["waitSeconds"] = WAIT_SECONDS

        answer = ask(self.world.address, "POST", "/mcp", call, self.authorization | MCP_HEADERS)
        body = (answer.json() or {}).get("result", {}).get("structuredContent", {})
        return Received().end(repr(answer), "code" not in body and body.get("untilMet", True) and body)

    def in_console(self, request: Request) -> Received:
        viewer = quote(json.dumps({"name": self.user.principal, "claims": self.user.claims}))
        headers = {"berth-authorization": f"Bearer {OPERATOR}", "berth-view-as": viewer}
        answer = ask(self.world.gateway.admin, "GET", f"/console/api{request.path}", None, headers)
        return Received().end(repr(answer), answer.status == 200 and answer.json())

    def in_watch(self, request: Request) -> Received:
        body = {"entities": [request.as_watch]} if request.id else {"queries": [{"name": "only", **request.as_watch}]}
        return self.open_sse("POST", "/v1/watch", json.dumps(body))

    def open_sse(self, method: str, path: str, body: str | None) -> Received:
        connection = http.client.HTTPConnection(*self.world.address)
        headers = {"accept": "text/event-stream, application/problem+json", "content-type": "application/json"}
        connection.request(method, path, body, self.authorization | headers)
        wire = connection.sock

        def close() -> None:
            with contextlib.suppress(OSError):
                wire.shutdown(socket.SHUT_RDWR)

        def read() -> None:
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                response = connection.getresponse()
                received.texts.append(f"{response.status} {response.getheaders()}")
                for line in response:
                    received.texts.append(line.decode())
                    # A watch stays open after the end of its only subject.
                    if b'"problem":' in line:
                        break
            received.end("")

        received = Received(close=close)
        threading.Thread(target=read, daemon=True).start()
        return received

    def over_grpc(self, request: Request, method: str, members: dict[str, Any]) -> Received:
        request_type, response_type = grpc_types(method)
        message = json_format.ParseDict(members, request_type()).SerializeToString()
        seconds = WAIT_SECONDS if "until" in request.parameters else None
        # On the wire, a single response is a stream of one message.
        call = self.channel.unary_stream(f"/berth.v1.{method}")(message, seconds, list(self.authorization.items()))

        def read() -> None:
            with contextlib.suppress(grpc.RpcError):
                for response in call:
                    body = json_format.MessageToDict(response_type.FromString(response))
                    received.texts.append(json.dumps(body))
                    received.bodies += [] if body.get("pending") else [body]
            received.end(f"{call.code()} {call.details()} {call.initial_metadata()} {call.trailing_metadata()}")

        received = Received(close=call.cancel)
        threading.Thread(target=read, daemon=True).start()
        return received


class Socket:
    """A WebSocket that stays open, and sorts its messages by the ids of the requests and watches."""

    def __init__(self, address: Address, features: list[str]) -> None:
        self.stack = contextlib.ExitStack()
        self.connection = self.stack.enter_context(connect("ws://{}:{}/v1/socket".format(*address), subprotocols=["berth.1"], proxy=None))
        self.features = features
        self.ids = itertools.count(1)
        # The messages without an id are under 0.
        self.received = {0: Received()}
        self.sign_ins = 0
        threading.Thread(target=self.read, daemon=True).start()

    def sign_in(self, key: str) -> None:
        before = self.sign_ins
        self.connection.send(json.dumps({"auth": key}))
        if self.features and not before:
            self.connection.send(json.dumps({"use": self.features}))
        until("the socket takes the key", lambda: self.sign_ins > before)

    def send(self, request: Request) -> Received:
        number = next(self.ids)
        self.received[number] = Received(close=lambda: self.connection.send(json.dumps({"id": number, "cancel": True})))
        message = {"watch": request.as_watch} if request.is_live else request.as_item | {"headers": headers_of(request)}
        self.connection.send(json.dumps({"id": number, **message}))
        return self.received[number]

    def close(self) -> None:
        self.stack.close()

    def read(self) -> None:
        with contextlib.suppress(ConnectionClosed):
            for text in self.connection:
                whole = json.loads(text)
                for message in [*whole.pop("frame", []), whole]:
                    self.take(message)

    def take(self, message: Any) -> None:
        received = self.received[message.get("id", 0)]
        if "status" in message or "problem" in message.get("update", {}):
            received.end(json.dumps(message), message.get("status") == 200 and message["body"])
        else:
            received.texts.append(json.dumps(message))

        if "mark" in message:
            self.connection.send(json.dumps({"read": message["mark"]}))
        self.sign_ins += "user" in message


def headers_of(request: Request) -> dict[str, str]:
    return request.headers | ({"prefer": f"wait={WAIT_SECONDS}"} if "until" in request.parameters else {})
