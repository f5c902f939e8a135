"""Performs the steps of operations with httpx, with or without asyncio. It decides nothing."""

import asyncio
import functools
import inspect
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator, Mapping
from typing import Any, TypeVar

import httpx

from ._core import AskToken, Emit, Head, Open, Operation, Read, Sleep, Step, Stream
from ._errors import Failure
from ._options import header

T = TypeVar("T")

# Each watch and each partition of a group keeps a connection.
LIMITS = httpx.Limits(max_connections=1024, max_keepalive_connections=64)
UNREACHED = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
CLOSED = Failure("the client is closed", retry=False)
# Reading the certificates takes longer than many commands.
_default_tls = functools.cache(httpx.create_ssl_context)


def http_settings(headers: Mapping[str, str] | None, tls: ssl.SSLContext | None, trust_env: bool) -> dict[str, Any]:
    """The arguments of httpx's clients. They follow no redirect, which could turn a command into a read."""
    return {"headers": headers, "verify": tls or _default_tls(trust_env=trust_env), "trust_env": trust_env, "limits": LIMITS}


def run(http: httpx.Client, operation: Operation[T]) -> T:
    (result,) = iterate(http, _emitting(operation))
    return result


async def run_async(http: httpx.AsyncClient, operation: Operation[T]) -> T:
    (result,) = [result async for result in iterate_async(http, _emitting(operation))]
    return result


def iterate(http: httpx.Client, stream: Stream[T]) -> Generator[T, None, None]:
    response: httpx.Response | None = None
    pieces: Iterator[bytes] = iter(())
    result: object = None
    try:
        while step := _advance(stream, result):
            result = None
            if response and not isinstance(step, Read | Emit):
                response.close()
            if isinstance(step, Emit):
                yield step.item
            elif isinstance(step, Sleep):
                time.sleep(step.seconds)
            elif isinstance(step, AskToken):
                try:
                    result = _token(step.function())
                except Exception as error:
                    result = _without_token(error)
            elif http.is_closed:
                result = CLOSED if isinstance(step, Open) else Failure(CLOSED.message, retry=False, is_unknown=True)
            else:
                try:
                    if isinstance(step, Open):
                        response = http.send(_request(http, step), stream=True)
                        result, pieces = Head(response.status_code, response.headers), response.iter_bytes()
                    else:
                        result = next(pieces, b"")
                except httpx.RequestError as error:
                    result = _failure(error)
    finally:
        if response:
            response.close()


async def iterate_async(http: httpx.AsyncClient, stream: Stream[T]) -> AsyncGenerator[T, None]:
    response: httpx.Response | None = None
    pieces: AsyncIterator[bytes] | None = None
    result: object = None
    try:
        while step := _advance(stream, result):
            result = None
            if response and not isinstance(step, Read | Emit):
                await response.aclose()
            if isinstance(step, Emit):
                yield step.item
            elif isinstance(step, Sleep):
                await asyncio.sleep(step.seconds)
            elif isinstance(step, AskToken):
                try:
                    token = step.function()
                    result = _token(await token if inspect.isawaitable(token) else token)
                except Exception as error:
                    result = _without_token(error)
            elif http.is_closed:
                result = CLOSED if isinstance(step, Open) else Failure(CLOSED.message, retry=False, is_unknown=True)
            else:
                try:
                    if isinstance(step, Open):
                        response = await http.send(_request(http, step), stream=True)
                        result, pieces = Head(response.status_code, response.headers), response.aiter_bytes()
                    elif pieces:
                        result = await anext(pieces, b"")
                except httpx.RequestError as error:
                    result = _failure(error)
    finally:
        if response:
            await response.aclose()


def _emitting(operation: Operation[T]) -> Stream[T]:
    yield Emit((yield from operation))


def _advance(stream: Stream[T], result: object) -> Step | Emit[T] | None:
    try:
        return stream.send(result)
    except StopIteration:
        return None


def _request(http: httpx.Client | httpx.AsyncClient, step: Open) -> httpx.Request:
    return http.build_request(step.method, step.url, headers=step.headers, content=step.body, timeout=step.silence_max)


def _failure(error: httpx.RequestError) -> Failure:
    return Failure(f"no answer from {error.request.url.netloc.decode()}: {error!r}", is_unknown=not isinstance(error, UNREACHED))


def _token(token: Any) -> str | None:
    return None if token is None else header("the token", token)


def _without_token(error: Exception) -> Failure:
    return Failure(f"the token function has failed: {error!r}")
