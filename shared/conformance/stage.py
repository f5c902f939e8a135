"""Plays the answers of scenarios on real sockets, and records the requests. Each play has a path of its own."""

import contextlib
import json
import select
import socket
import ssl
import subprocess
import tempfile
import threading
import time
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

HOST = "127.0.0.1"
PROBLEMS = json.loads((Path(__file__).parent / "problems.json").read_text())
DONE = {"json": {"kind": "counter", "id": "a", "version": 1, "reply": 1, "state": {"value": 1}}, "headers": {"etag": '"1"'}}


def fits(found: Any, pattern: Any) -> bool:
    """An object may have more members than its pattern, in which null stands for a missing one too. Arrays have the same length."""
    if isinstance(pattern, dict) and isinstance(found, str):
        return "contains" in pattern and pattern["contains"] in found
    if isinstance(pattern, dict):
        return isinstance(found, dict) and all(fits(found.get(name), part) for name, part in pattern.items())
    if isinstance(pattern, list):
        return isinstance(found, list) and len(found) == len(pattern) and all(map(fits, found, pattern))
    return bool(found == pattern)


@dataclass
class Play:
    """One run of a scenario."""

    answers: list[Any]
    standing: list[Any]
    requests: list[Any] = field(default_factory=list)
    began: float | None = None
    """When the first of `answers` was played."""
    running: int = 0
    running_max: int = 0
    """The most requests that were unanswered at once."""
    forgotten_at: float = 0
    """Connections that were made before this time get no more answers."""
    is_over: threading.Event = field(default_factory=threading.Event)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def millis(self) -> float:
        return 0 if self.began is None else (time.monotonic() - self.began) * 1000

    def count(self, change: int) -> None:
        with self._lock:
            self.running += change
            self.running_max = max(self.running_max, self.running)

    def answer(self, request: Any) -> Any:
        with self._lock:
            self.requests.append(request)
            if rule := next((rule for rule in self.standing if fits(request, rule["when"])), None):
                return rule["answer"]
            self.began = self.began or time.monotonic()
            while len(self.answers) > 1:
                first = self.answers[0]
                if not isinstance(first, dict) or not first.keys() & {"until", "untilMs"}:
                    return self.answers.pop(0)
                if not (fits(request, first["until"]) if "until" in first else self.millis() >= first["untilMs"]):
                    break
                self.answers.pop(0)
            return self.answers[0]


class Stage(ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self) -> None:
        super().__init__((HOST, 0), Handler)
        self.plays: dict[str, Play] = {}
        # A port that nobody else can take, and on which nobody listens.
        self._closed = socket.socket()
        self._closed.bind((HOST, 0))
        self._untrusted = Untrusted()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def url(self, play: str, gateway: str) -> str:
        if gateway == "untrusted":
            return f"https://{HOST}:{self._untrusted.server_port}"
        port = self._closed.getsockname()[1] if gateway == "closed" else self.server_port
        return f"http://{HOST}:{port}/{play}/{gateway}"


class Untrusted(ThreadingHTTPServer):
    """Offers a certificate that it has signed itself, and serves nothing."""

    def __init__(self) -> None:
        super().__init__((HOST, 0), BaseHTTPRequestHandler)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        with tempfile.TemporaryDirectory() as folder:
            new = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=stage -keyout key -out certificate"
            subprocess.run([*new.split(), "-addext", f"subjectAltName=IP:{HOST}"], cwd=folder, check=True, capture_output=True)
            self._tls.load_cert_chain(Path(folder, "certificate"), Path(folder, "key"))
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        with contextlib.suppress(OSError):
            self._tls.wrap_socket(request, server_side=True).close()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Stage

    def handle(self) -> None:
        self.opened_at = time.monotonic()
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, format: str, *arguments: Any) -> None:
        pass

    def serve(self) -> None:
        target, _, query = self.path.partition("?")
        _, name, gateway, path = target.split("/", 3)
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request: dict[str, Any] = {"gateway": gateway, "method": self.command, "path": f"/{path}", "query": parse_qs(query)}
        play = self.server.plays[name]
        request |= {"headers": headers, "body": json.loads(body) if body else None}
        request["key"] = headers.get("idempotency-key", "").strip('"') or None
        request["others"] = play.running
        answer = "silence" if self.opened_at < play.forgotten_at else play.answer(request)
        if answer == "forget":
            answer, play.forgotten_at = "silence", time.monotonic()
        self.close_connection = answer in ("cut", "silence", "half")
        if answer == "silence":
            self.hold(play)
        elif answer == "half":
            self.begin(200, {"content-type": "application/json", "content-length": "100"})
            self.wfile.write(b'{"version":')
        elif answer != "cut":
            self.send(play, DONE if answer == "done" else answer)

    do_GET = do_POST = do_DELETE = serve

    def send(self, play: Play, answer: Any) -> None:
        play.count(1)
        play.is_over.wait(max(answer.get("atMs", 0) - play.millis(), answer.get("afterMs", 0)) / 1000)
        play.count(-1)
        status, headers = answer.get("status", 200), answer.get("headers", {})
        if "stream" in answer:
            return self.stream(play, answer)
        if "code" in answer:
            known: Any = next((row for row in PROBLEMS if (row["status"], row["code"]) == (status, answer["code"])), {})
            members = {name: value for name, value in (known | answer).items() if value is not None and name != "headers"}
            media, body = "application/problem+json", json.dumps({"detail": "as scripted", **members})
        elif "json" in answer:
            media, body = "application/json", json.dumps(answer["json"], ensure_ascii=False)
        else:
            media, body = "text/html", answer.get("text", "")
        drips = answer.get("dripMs", 0) // 200
        self.begin(status, {"content-type": media, "content-length": str(drips + len(body.encode())), **headers})
        for _ in range(drips):
            self.wfile.write(b" ")
            play.is_over.wait(0.2)
        self.wfile.write(body.encode())

    def stream(self, play: Play, answer: Any) -> None:
        """Sends each text as it is, and each object as a message, in chunks that end within lines and characters."""
        self.begin(200, {"content-type": "text/event-stream; charset=utf-8", "transfer-encoding": "chunked"})
        for part in [": ping\n\n", *answer["stream"]]:
            if isinstance(part, dict) and "pauseMs" in part:
                play.is_over.wait(part["pauseMs"] / 1000)
                continue
            content = (part if isinstance(part, str) else f"data: {json.dumps(part, ensure_ascii=False)}\n\n").encode()
            size = 3 if len(content) < 1000 else 60_001
            chunks = (content[start : start + size] for start in range(0, len(content), size))
            self.wfile.write(b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks))
        self.close_connection = True
        if answer.get("then") == "end":
            self.wfile.write(b"0\r\n\r\n")
            self.close_connection = False
        elif answer.get("then") != "cut":
            self.hold(play)

    def hold(self, play: Play) -> None:
        """Sends nothing, until the client closes the connection or the play ends."""
        play.count(1)
        poll = select.poll()
        poll.register(self.connection, select.POLLIN)
        while not play.is_over.is_set() and not poll.poll(1000):
            pass
        play.count(-1)

    def begin(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
