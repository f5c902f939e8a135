"""Clients in Python: httpx, grpcio, websockets and Berth's own. Only the last repeats a request. test_protocols.py says what they print.

    load.py URL GRPC_URL PAUSE_SECONDS
"""

import contextlib
import itertools
import json
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import berth_client
import grpc
import httpx
from google.protobuf import message_factory
from websockets.sync.client import ClientConnection, connect

from scenarios.changes.transports import grpc_descriptors

URL, GRPC_URL, PAUSE_SECONDS = sys.argv[1], sys.argv[2], float(sys.argv[3])
ADD = {"by": 1}
# The longest that Berth allows, so that a busy machine fails no request.
DEADLINE_SECONDS = 30
RESUME_SECONDS = 0.1

stopping = threading.Event()


def report(client: str, outcome: str, detail: object = "") -> None:
    os.write(sys.stdout.fileno(), f"{json.dumps([client, outcome, detail])}\n".encode())


def http() -> httpx.Client:
    # By default, httpx would close a slow client's connection by itself.
    limits, headers = httpx.Limits(keepalive_expiry=None), {"prefer": f"wait={DEADLINE_SECONDS}"}
    return httpx.Client(base_url=URL, timeout=2 * DEADLINE_SECONDS, limits=limits, headers=headers)


def grpc_method(name: str) -> tuple[Any, Any]:
    """A function that calls the method on a connection of its own, and the class of its request."""
    method = grpc_descriptors().FindMethodByName(f"berth.v1.Entities.{name}")
    request, response = (message_factory.GetMessageClass(message) for message in (method.input_type, method.output_type))

    scheme, target = GRPC_URL.split("://")
    options = [("grpc.use_local_subchannel_pool", 1)]
    if scheme == "https":
        channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(), options)
    else:
        channel = grpc.insecure_channel(target, options)

    sort = channel.unary_stream if method.server_streaming else channel.unary_unary
    return sort(f"/berth.v1.Entities/{name}", request.SerializeToString, response.FromString), request


# ---- Writers


class Writer:
    """Adds to the counter with its name."""

    def __init__(self, name: str) -> None:
        self.name = name

    def add(self) -> int:
        raise NotImplementedError

    def rest(self, seconds: float) -> None:
        stopping.wait(seconds)

    def run(self, is_slow: bool) -> None:
        stopping.wait(random.uniform(0, PAUSE_SECONDS if is_slow else 0))
        while not stopping.is_set():
            with reporting_failure(self.name):
                report(self.name, "version", self.add())
                self.rest(PAUSE_SECONDS if is_slow else random.uniform(0, 0.1))


class Rest(Writer):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.client = http()

    def add(self) -> int:
        return self.client.post(f"/v1/entities/counter/{self.name}/add", json=ADD).raise_for_status().json()["version"]


class Mcp(Rest):
    def add(self) -> int:
        arguments = {"id": self.name, "arguments": ADD, "idempotencyKey": os.urandom(8).hex()}
        call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "counter_add", "arguments": arguments}}
        headers = {"accept": "application/json, text/event-stream", "mcp-protocol-version": "2025-11-25"}
        return self.client.post("/mcp", json=call, headers=headers).raise_for_status().json()["result"]["structuredContent"]["version"]


class Grpc(Writer):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.call, self.request = grpc_method("Execute")

    def add(self) -> int:
        return self.call(self.request(kind="counter", id=self.name, command="add", arguments=json.dumps(ADD)), DEADLINE_SECONDS).version


class Socket(Writer):
    """Opens another socket when the gateway asks for that, and sends a command again only if it was held."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.socket: ClientConnection | None = None
        self.numbers, self.must_leave = itertools.count(), False

    def add(self) -> int:
        while True:
            number, path = next(self.numbers), f"/v1/entities/counter/{self.name}/add"
            request = {"id": number, "method": "POST", "path": path, "headers": {"prefer": f"wait={DEADLINE_SECONDS}"}, "body": ADD}
            socket, self.socket = self.socket or self.open(), None

            socket.send(json.dumps(request))
            while (message := self.receive(socket, 2 * DEADLINE_SECONDS)).get("id") != number:
                pass
            self.keep(socket)

            if not message.get("held"):
                assert message["status"] == 200, message
                return message["body"]["version"]
            time.sleep(RESUME_SECONDS)

    def rest(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while self.socket and time.monotonic() < deadline:
            socket, self.socket = self.socket, None
            with contextlib.suppress(TimeoutError):
                self.receive(socket, deadline - time.monotonic())
            self.keep(socket)

    def open(self) -> ClientConnection:
        self.must_leave = False
        socket = connect(f"{URL.replace('http', 'ws', 1)}/v1/socket", subprotocols=["berth.1"]).__enter__()
        socket.send('{"auth":null}')
        return socket

    def receive(self, socket: ClientConnection, seconds: float) -> Any:
        message = json.loads(socket.recv(seconds))
        if "mark" in message:
            socket.send(json.dumps({"read": message["mark"]}))
        self.must_leave |= "leave" in message
        return message

    def keep(self, socket: ClientConnection) -> None:
        if self.must_leave:
            report(self.name, "moved")
            socket.close()
        else:
            self.socket = socket


class Own(Writer):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.counter = berth_client.Client(URL).entity("counter", name)

    def add(self) -> int:
        return self.counter.execute("add", ADD).version


# ---- Followers. Each yields the versions after one, and returns when the gateway has ended its stream properly.

Follower = Callable[[str, int], Iterator[int]]


def event_stream() -> Follower:
    client = http()

    def follow(counter: str, after: int) -> Iterator[int]:
        path = f"/v1/entities/counter/{counter}/events?after={after}"
        with client.stream("GET", path, headers={"accept": "text/event-stream"}) as stream:
            yield from (int(line.removeprefix("id:")) for line in stream.raise_for_status().iter_lines() if line.startswith("id:"))

    return follow


def long_polls() -> Follower:
    client = http()

    def follow(counter: str, after: int) -> Iterator[int]:
        path = f"/v1/entities/counter/{counter}/events?wait={DEADLINE_SECONDS}"
        while events := client.get(f"{path}&after={after}").raise_for_status().json()["events"]:
            yield from (event["version"] for event in events)
            after = events[-1]["version"]

    return follow


def grpc_stream() -> Follower:
    call, request = grpc_method("Watch")

    def follow(counter: str, after: int) -> Iterator[int]:
        try:
            yield from (event.version for event in call(request(kind="counter", id=counter, after=after)))
        except grpc.RpcError as error:
            # The library and proxies have this code too, but only Berth adds details.
            if error.code() != grpc.StatusCode.UNAVAILABLE or "grpc-status-details-bin" not in dict(error.trailing_metadata()):
                raise

    return follow


def own_stream() -> Follower:
    client = berth_client.Client(URL)
    return lambda counter, after: (event["version"] for event in client.entity("counter", counter).follow(after=after))


def keep_following(name: str, follow: Follower, counter: str) -> None:
    version = 0
    while not stopping.wait(RESUME_SECONDS):
        with reporting_failure(name):
            for version in follow(counter, version):
                report(name, "event", version)
            report(name, "moved")


# ---- Running


@contextlib.contextmanager
def reporting_failure(client: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        report(client, "failed", " ".join(repr(error).split())[:300])
        time.sleep(RESUME_SECONDS)


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())

    writers = {"httpx": Rest, "mcp": Mcp, "grpc": Grpc, "socket": Socket, "python": Own}
    followers = {"event-stream": event_stream, "long-poll": long_polls, "grpc-stream": grpc_stream, "python-stream": own_stream}
    threads = [
        threading.Thread(target=writer(f"{name}.{number}").run, args=[number > 0])
        for name, writer in writers.items()
        for number in range(4)
    ]
    # One of each sort follows a busy counter, and one a counter that rarely changes.
    threads += [
        threading.Thread(target=keep_following, args=[f"{name}.{number}", follower(), f"httpx.{number}"], daemon=True)
        for name, follower in followers.items()
        for number in range(2)
    ]

    for thread in threads:
        thread.start()
    for thread in threads:
        if not thread.daemon:
            thread.join()
    # The followers never end.
    os._exit(0)


if __name__ == "__main__":
    main()
