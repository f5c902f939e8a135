"""JetStream as a broker for the tests, through the client nats-py. A stream stores the subjects that begin with its name."""

import asyncio
import base64
import binascii
import json
import logging
import socket
from collections.abc import Awaitable, Callable, Sequence
from typing import Any
from urllib.parse import unquote

from kills import Server
from servers import Nats
from support import need, unique

from harness import HOST, WAIT_SECONDS_MAX

# nats-py causes a warning whenever it closes a connection with TLS.
logging.getLogger("asyncio").setLevel(logging.ERROR)


class JetStream:
    """`options` are those of `nats.connect`."""

    def __init__(self, server: Nats, **options: Any) -> None:
        need("nats-py==2.17.0")
        self.server: Server | None = server
        self.url, self.urls, self.port, self.options = server.url, [server.url], server.port, options

    def session(self, work: Callable[[Any], Awaitable[Any]]) -> Any:
        """Runs `work` with a new connection."""
        import nats

        async def ignore(_: Exception) -> None:
            """The call that the error affects fails too."""

        async def run() -> Any:
            connection = await nats.connect(self.urls, allow_reconnect=False, error_cb=ignore, **self.options)
            try:
                return await work(connection)
            finally:
                await connection.close()

        try:
            return asyncio.run(run())
        except (OSError, nats.errors.Error) as error:
            raise AssertionError(f"NATS: {error!r}") from error

    def ask(self, api: str, body: Any = None) -> Any:
        return self.session(lambda connection: _ask(connection, f"$JS.API.{api}", json.dumps(body).encode()))

    def create(self, name: str | None = None, bytes_max: int | None = None, **config: Any) -> str:
        name = name or unique("stream")
        self.ask(f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"{name}.>"], "max_msg_size": bytes_max or -1, **config})
        return name

    def delete(self, name: str) -> None:
        self.ask(f"STREAM.DELETE.{name}", {})

    def delete_positions(self) -> None:
        self.delete("KV_berth-positions")

    def remove_all(self, name: str) -> None:
        self.ask(f"STREAM.PURGE.{name}", {})

    def publish(self, name: str, records: Sequence[tuple[str, bytes]]) -> None:
        async def work(connection: Any) -> None:
            for key, value in records:
                await _ask(connection, f"{name}.{key}", value)

        self.session(work)

    def publish_raw(self, subject: bytes, headers: bytes, value: bytes) -> None:
        """Publishes bytes that clients refuse to send."""
        with socket.create_connection((HOST, self.port), WAIT_SECONDS_MAX) as link, link.makefile("rb") as lines:
            link.sendall(b'CONNECT {"verbose": false, "headers": true}\r\nSUB answer 1\r\n')
            link.sendall(b"HPUB %s answer %d %d\r\n%s%s\r\n" % (subject, len(headers), len(headers + value), headers, value))
            assert b'"seq"' in next(line for line in lines if line.startswith(b"{"))

    def read(self, name: str) -> list[tuple[str, Any]]:
        async def work(connection: Any) -> list[tuple[str, Any]]:
            stream = connection.jetstream()
            state = (await stream.stream_info(name)).state
            numbers = range(max(state.first_seq, 1), state.last_seq + 1)
            messages = []
            for start in range(0, len(numbers), 200):
                messages += await asyncio.gather(*(stream.get_msg(name, number) for number in numbers[start : start + 200]))
            return [(unquote((message.headers or {}).get("Berth-Key", "")), json.loads(message.data)) for message in messages]

        return list(self.session(work))

    def end(self, name: str) -> int:
        return int(self.ask(f"STREAM.INFO.{name}", {})["state"]["last_seq"])

    def source(self, name: str, more: str = "") -> str:
        return f'{{ nats = "{self.url}", stream = "{name}", from = "start"{more} }}'

    def sink(self, name: str, more: str = "") -> str:
        return f'{{ nats = "{self.url}", subject = "{name}.events"{more} }}'


class Nkey:
    """A new key pair. `role` is the first letter of the public key: O for an operator, A for an account and U for a user."""

    def __init__(self, role: str) -> None:
        need("pynacl==1.6.2")
        from nacl.signing import SigningKey

        self.key, prefix = SigningKey.generate(), (ord(role) - ord("A")) << 3
        self.public = _with_checksum(bytes([prefix]) + bytes(self.key.verify_key))
        self.seed = _with_checksum(bytes([(ord("S") - ord("A")) << 3 | prefix >> 5, (prefix & 31) << 3]) + bytes(self.key))

    def issue(self, subject: "Nkey", **claims: Any) -> str:
        """A JWT of version 2."""
        body = {"iss": self.public, "sub": subject.public, "iat": 1, "nats": {"version": 2, **claims}}
        signed = b".".join(_base64(json.dumps(part).encode()) for part in ({"typ": "JWT", "alg": "ed25519-nkey"}, body))
        return (signed + b"." + _base64(self.key.sign(signed).signature)).decode()


async def _ask(connection: Any, subject: str, body: bytes) -> Any:
    answer = json.loads((await connection.request(subject, body, timeout=5)).data)
    assert "error" not in answer, f"{subject}: {answer}"
    return answer


def _with_checksum(data: bytes) -> str:
    return base64.b32encode(data + binascii.crc_hqx(data, 0).to_bytes(2, "little")).decode().rstrip("=")


def _base64(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
