"""The connections and queues of a plain client in one process. Threads share them."""

import contextlib
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, cast

import httpx

from ._core import Head, Open, Queue
from ._http import IDLE_CONNECTIONS_MAX, IDLE_SECONDS_MAX, Settings
from ._places import Places


class Connection:
    """Carries one request at a time."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._http = httpx.Client(**settings.client_arguments(), transport=cast("httpx.BaseTransport | None", settings.transport))
        self._socket: socket.socket | None = None
        self._response: httpx.Response | None = None
        self._pieces: Iterator[bytes] = iter(())
        self._is_interrupted = False
        self.idle_since = 0.0

    def open(self, step: Open) -> Head:
        extensions = {} if self._settings.transport else {"trace": self._trace}
        request = self._http.build_request(**self._settings.request_arguments(step), extensions=extensions)
        self._response = self._http.send(request, stream=True)
        self._pieces = self._response.iter_bytes()
        return Head(self._response.status_code, self._response.headers)

    def read(self) -> bytes:
        return next(self._pieces, b"")

    def interrupt(self) -> None:
        """Closing a socket does not wake a thread that waits on it, but shutting it down does."""
        self._is_interrupted = True
        if self._socket:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        if self._response:
            self._response.close()
        if not self._settings.transport:
            self._http.close()

    def _trace(self, event: str, details: Mapping[str, Any]) -> None:
        if event.endswith((".connect_tcp.complete", ".start_tls.complete")):
            self._socket = details["return_value"].get_extra_info("socket")
            if self._is_interrupted:
                self.interrupt()


class Pool:
    def __init__(self, settings: Settings) -> None:
        self.is_closed = False
        self._settings = settings
        # It is reentrant, because a signal handler may close the client.
        self._lock = threading.RLock()
        self._closing = threading.Condition(self._lock)
        self._places = {queue: Places(queue.value) for queue in Queue}
        self._idle: deque[Connection] = deque()
        self._busy: set[Connection] = set()

    def enter(self, queue: Queue, seconds: float) -> bool:
        with self._lock:
            places = self._places[queue]
            if places.take():
                return True
            turn = threading.Condition(self._lock)
            places.begin_wait(turn.notify)
            try:
                if seconds > 0 and not self.is_closed:
                    turn.wait(seconds)
            except BaseException:
                if places.end_wait(turn.notify):
                    places.give_back()
                raise
            return places.end_wait(turn.notify)

    def leave(self, queue: Queue) -> None:
        with self._lock:
            self._places[queue].give_back()

    def sleep(self, seconds: float) -> None:
        with self._lock:
            self._closing.wait_for(lambda: self.is_closed, seconds)

    def take(self) -> Connection:
        with self._lock:
            self.close_idle(IDLE_SECONDS_MAX)
            connection = self._idle.pop() if self._idle else Connection(self._settings)
            self._busy.add(connection)
            if self.is_closed:
                connection.interrupt()
            return connection

    def give_back(self, connection: Connection, is_reusable: bool) -> None:
        with self._lock:
            self._busy.discard(connection)
            if is_reusable and not self.is_closed and len(self._idle) < IDLE_CONNECTIONS_MAX:
                connection.idle_since = time.monotonic()
                self._idle.append(connection)
                return
        connection.close()

    def close_idle(self, seconds_min: float = 0) -> None:
        with self._lock:
            while self._idle and time.monotonic() - self._idle[0].idle_since >= seconds_min:
                self._idle.popleft().close()

    def close(self) -> None:
        with self._lock:
            self.is_closed = True
            self._closing.notify_all()
            for places in self._places.values():
                for wake in places.waiters:
                    wake()
            for connection in list(self._busy):
                connection.interrupt()
            self.close_idle()
