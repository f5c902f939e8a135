"""A client of the gateway's WebSocket that uses all of its features, and counts the bytes that it receives."""

import json
from collections.abc import Callable
from typing import Any, Self

from websockets.sync.client import connect
from websockets.typing import Subprotocol

from harness import WAIT_SECONDS_MAX
from harness.client import Address


class Socket:
    def __init__(self, address: Address) -> None:
        self._address = address
        self.bytes = 0
        self._last_id = 0

    def __enter__(self) -> Self:
        url = "ws://{}:{}/v1/socket".format(*self._address)
        self._connecting = connect(url, subprotocols=[Subprotocol("berth.1")], proxy=None, max_size=None, max_queue=None)
        self._connection = self._connecting.__enter__()
        self._connection.send(json.dumps({"auth": None}))
        self._connection.send(json.dumps({"use": self.receive()["features"]}))
        return self

    def __exit__(self, *_: object) -> None:
        self._connecting.__exit__(None, None, None)

    def send(self, **members: Any) -> int:
        """Returns the id of the message, which is a new one unless `members` has one."""
        self._last_id += 1
        message = {"id": self._last_id, **members}
        self._connection.send(json.dumps(message))
        return message["id"]

    def request(self, **members: Any) -> None:
        """Sends a request, and waits for its response."""
        self.send(**members)
        self.expect("status")

    def receive(self) -> Any:
        """The next whole message, other than a mark."""
        whole = ""
        while True:
            text = str(self._connection.recv(WAIT_SECONDS_MAX))
            self.bytes += len(text.encode())
            if text[0] in "+=":
                whole += text[1:]
            if text[0] == "+":
                continue

            message = json.loads(whole if text[0] == "=" else text)
            if "problem" in message or "refused" in message or "held" in message or message.get("status", 200) >= 300:
                raise RuntimeError(f"the socket gets {str(message)[:500]}")
            if "mark" not in message:
                return message
            self._connection.send(json.dumps({"read": message["mark"]}))

    def expect(self, member: str, count: int = 1, fits: Callable[[Any], bool] = lambda _: True) -> None:
        """Reads until this many messages have come with that member and a value that fits, alone or in frames."""
        while count > 0:
            message = self.receive()
            count -= sum(member in each and fits(each[member]) for each in message.get("frame", [message]))
