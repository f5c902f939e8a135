"""What both pools of connections share: how httpx is set up, and what its errors mean.

Each connection is a client of httpx with room for one. A larger pool of httpx scans all its connections for each waiting request,
and keeps a connection for ever if its request is cancelled at the wrong moment. A pool of one can simply be thrown away.
"""

import functools
import re
import ssl
from dataclasses import dataclass, field
from http.cookiejar import CookieJar
from typing import Any

import httpx

from ._core import Open, Queue
from ._errors import Failure

IDLE_SECONDS_MAX = 5.0
IDLE_CONNECTIONS_MAX = Queue.PROMPT.value
UNREACHED = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
# Reading the certificates takes longer than many commands.
_default_tls = functools.cache(httpx.create_ssl_context)


@dataclass
class Settings:
    headers: httpx.Headers
    tls: ssl.SSLContext | None
    trust_env: bool
    transport: httpx.BaseTransport | httpx.AsyncBaseTransport | None
    connect_seconds: float
    cookies: CookieJar = field(default_factory=CookieJar)
    """Shared, because a load balancer may keep a client at one gateway with them."""

    def __post_init__(self) -> None:
        self.tls = self.tls or _default_tls(trust_env=self.trust_env)

    def client_arguments(self) -> dict[str, Any]:
        """With these, httpx follows no redirect, which could turn a command into a read."""
        limits = httpx.Limits(max_connections=1, keepalive_expiry=IDLE_SECONDS_MAX)
        return {"headers": self.headers, "cookies": self.cookies, "verify": self.tls, "trust_env": self.trust_env, "limits": limits}

    def request_arguments(self, step: Open) -> dict[str, Any]:
        return step._asdict() | {"timeout": httpx.Timeout(step.timeout, connect=min(step.timeout, self.connect_seconds))}


def failure_of(error: httpx.RequestError) -> Failure:
    address = error.request.url.netloc.decode()
    cause: BaseException | None = error if isinstance(error, httpx.NetworkError) else None
    # Only explicit causes count, because the context may be an earlier error that the caller is handling.
    while cause and not isinstance(cause, OSError):
        cause = cause.__cause__ or next((part for part in cause.args if isinstance(part, BaseException)), None)
    if isinstance(cause, ssl.SSLCertVerificationError):
        message = f"the certificate of {address} is not trusted: {cause.verify_message}; check the URL, or pass its authority in tls"
        return Failure(message, is_astray=True, cause=cause)
    reason = getattr(cause, "reason", None) or ""
    if re.search("ALERT_.*(CERTIFICATE|UNKNOWN_CA)", reason):
        # With TLS 1.3, this comes only after the request, of which the server has read nothing.
        return Failure(f"{address} needs a valid certificate of the client ({reason}); pass one in tls", is_astray=True, cause=cause)
    if isinstance(error, httpx.ConnectError) and reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return Failure(f"{address} does not speak TLS; check the scheme and the port of the URL", is_astray=True, cause=cause)
    if isinstance(error, httpx.PoolTimeout):
        message = "your transport has no free connection; raise its max_connections: each stream and each partition of a group holds one"
        return Failure(message, cause=error)
    return Failure(f"no answer from {address}: {error!r}", is_unknown=not isinstance(error, UNREACHED), cause=error)


def closed(was_sent: bool) -> Failure:
    return Failure("the client is closed", retry=False, is_unknown=was_sent, is_closed=True)
