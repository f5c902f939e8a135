"""Object stores that check signatures, on loopback and over TLS with a private authority: MinIO and Azurite, and a proxy in front of
MinIO. Each has credentials of its own, and none reaches beyond this machine."""

import asyncio
import base64
import contextlib
import email.utils
import hashlib
import hmac
import http.client
import os
import secrets
import ssl
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from harness import HOST, Process, Stuck, free_port, until

# Only the proxy knows this name, so a request that arrives has passed it.
NAME = "storage.test"
REGION = "eu-test-1"
LOCK = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    b"<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)


class Certificates:
    """A new authority, and a certificate of it for the servers."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        self.folder, self.authority = folder, folder.parent / "authority.crt"
        # MinIO expects these names.
        self.certificate, self.key = folder / "public.crt", folder / "private.key"
        new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        for words in (
            f"{new} -subj /CN=authority -keyout ../authority.key -out ../authority.crt -addext keyUsage=keyCertSign",
            f"{new} -subj /CN={NAME} -keyout private.key -out public.crt -CA ../authority.crt -CAkey ../authority.key "
            f"-addext subjectAltName=IP:{HOST},DNS:{NAME} -addext basicConstraints=CA:FALSE",
        ):
            subprocess.run(["openssl", *words.split()], cwd=folder, check=True, capture_output=True)

    def request(self, port: int, method: str, path: str, headers: dict[str, str], body: bytes = b"") -> http.client.HTTPResponse:
        """Sends a request to a server with this certificate. Raises Stuck unless it succeeds."""
        context = ssl.create_default_context(cafile=self.authority)
        with contextlib.closing(http.client.HTTPSConnection(HOST, port, timeout=30, context=context)) as connection:
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            text = answer.read()
        if answer.status >= 300:
            raise Stuck(f"{method} {path}: {answer.status} {text!r}")
        return answer


@contextlib.contextmanager
def running(process: Process, prepare: Callable[[], object]) -> Iterator[None]:
    """Runs a server, and repeats `prepare` until the server is ready for it."""

    def is_prepared() -> bool:
        try:
            prepare()
        except OSError as error:
            raise Stuck(repr(error)) from error
        return True

    with process:
        until(f"{process.name} has started", is_prepared)
        yield


@dataclass
class Minio:
    """MinIO with the buckets `backups` and `locked`. The second has Object Lock with a default retention."""

    certificates: Certificates
    port: int = field(default_factory=free_port)
    secret: str = field(default_factory=lambda: secrets.token_hex(16))
    key = "berth-test"

    @contextlib.contextmanager
    def run(self, program: str, place: Path) -> Iterator[None]:
        words = [program, "server", "--quiet", "--address", f"{HOST}:{self.port}", "--certs-dir", str(self.certificates.folder)]
        settings = {"MINIO_ROOT_USER": self.key, "MINIO_ROOT_PASSWORD": self.secret, "MINIO_SITE_REGION": REGION}
        settings |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off", "HOME": str(place)}
        process = Process("minio", [*words, str(place / "minio")], settings, place / "minio.log")
        with running(process, lambda: self.request("PUT", "/backups")):
            self.request("PUT", "/locked", {"x-amz-bucket-object-lock-enabled": "true"})
            self.request("PUT", "/locked?object-lock=", body=LOCK)
            yield

    def settings(self) -> dict[str, str]:
        """The variables with which Berth reaches it."""
        return {
            "AWS_ENDPOINT_URL": f"https://{HOST}:{self.port}",
            "AWS_ACCESS_KEY_ID": self.key,
            "AWS_SECRET_ACCESS_KEY": self.secret,
            "AWS_REGION": REGION,
            "AWS_CA_BUNDLE": str(self.certificates.authority),
        }

    def request(self, method: str, target: str, more: dict[str, str] | None = None, body: bytes = b"") -> http.client.HTTPResponse:
        """Sends a request with Signature Version 4. Its query must be in the canonical form."""
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
        headers = {"host": f"{HOST}:{self.port}", "x-amz-content-sha256": digest, "x-amz-date": now, **(more or {})}
        names, scope = ";".join(sorted(headers)), f"{now[:8]}/{REGION}/s3/aws4_request"
        path, _, query = target.partition("?")
        canonical = "\n".join([method, path, query, *(f"{name}:{headers[name]}" for name in sorted(headers)), "", names, digest])
        signature = f"AWS4{self.secret}".encode()
        for part in [*scope.split("/"), "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(canonical.encode()).hexdigest()])]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={self.key}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
        return self.certificates.request(self.port, method, target, headers, body)


@dataclass
class Azurite:
    """Azurite's blob service with the container `backups`."""

    certificates: Certificates
    port: int = field(default_factory=free_port)
    secret: str = field(default_factory=lambda: base64.b64encode(secrets.token_bytes(32)).decode())
    account = "berthtest"

    @contextlib.contextmanager
    def run(self, program: str, place: Path) -> Iterator[None]:
        words = [program, "--blobHost", HOST, "--blobPort", str(self.port), "--inMemoryPersistence", "--disableTelemetry"]
        words += ["--cert", str(self.certificates.certificate), "--key", str(self.certificates.key)]
        process = Process("azurite", words, {"AZURITE_ACCOUNTS": f"{self.account}:{self.secret}"}, place / "azurite.log")
        with running(process, self.make_container):
            yield

    def settings(self) -> dict[str, str]:
        """The variables with which Berth reaches it, by the names of Azure's own tool."""
        return {
            "AZURE_STORAGE_ENDPOINT": f"https://{HOST}:{self.port}/{self.account}",
            "AZURE_STORAGE_ACCOUNT": self.account,
            "AZURE_STORAGE_KEY": self.secret,
            "SSL_CERT_FILE": str(self.certificates.authority),
        }

    def make_container(self) -> None:
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        path = f"/{self.account}/backups"
        # Shared Key: the method, eleven standard headers that are all empty here, those of Azure, and the resource.
        lines = ["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items()), f"/{self.account}{path}", "restype:container"]
        signature = base64.b64encode(hmac.digest(base64.b64decode(self.secret), "\n".join(lines).encode(), "sha256")).decode()
        headers["authorization"] = f"SharedKey {self.account}:{signature}"
        self.certificates.request(self.port, "PUT", f"{path}?restype=container", headers)


@contextlib.asynccontextmanager
async def proxy(port: int) -> AsyncIterator[dict[str, str]]:
    """A proxy with a password that opens tunnels to NAME on port 443 only, and leads them to `port`. Yields the variables for it."""
    credentials = b"Basic " + base64.b64encode(b"berth:p@ss")

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
                await writer.drain()

    async def tunnel(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            head = await reader.readuntil(b"\r\n\r\n")
            if credentials not in head:
                writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            elif not head.startswith(f"CONNECT {NAME}:443 ".encode()):
                writer.write(b"HTTP/1.1 403 Forbidden\r\n\r\n")
            else:
                from_server, to_server = await asyncio.open_connection(HOST, port)
                writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
                await asyncio.gather(carry(reader, to_server), carry(from_server, writer))

    async with await asyncio.start_server(tunnel, HOST, 0) as server:
        address = f"{HOST}:{server.sockets[0].getsockname()[1]}"
        try:
            yield {"HTTPS_PROXY": f"http://berth:p%40ss@{address}", "AWS_ENDPOINT_URL": f"https://{NAME}"}
        finally:
            # The server would otherwise wait for its open tunnels.
            server.abort_clients()


def forget_environment() -> None:
    """Removes the user's own endpoints, identities, authorities and proxies, so that no child finds them."""
    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_", "MINIO_", "OTEL_", "SSL_CERT_")) or name.lower().endswith("_proxy"):
            del os.environ[name]
