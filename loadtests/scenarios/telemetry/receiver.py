"""Receives spans and log lines by OTLP over HTTP, and webhooks at every other path. Needs the package opentelemetry-proto."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest, ExportTraceServiceResponse

from harness import HOST, until

QUICK_EXPORT = {"OTEL_BSP_SCHEDULE_DELAY": "100", "OTEL_BLRP_SCHEDULE_DELAY": "100", "OTEL_LOGS_EXPORTER": "otlp"}


def attributes(item: Any) -> dict[str, Any]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in item.attributes}


class Receiver(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__((HOST, 0), Handler)
        self.url = f"http://{HOST}:{self.server_port}"
        self.settings = {"OTEL_EXPORTER_OTLP_ENDPOINT": self.url, **QUICK_EXPORT}
        self.spans: list[Any] = []
        self.lines: list[Any] = []
        # The body and the trace id of each webhook. The first one is answered with 503.
        self.webhooks: list[tuple[Any, str]] = []
        self.webhook_headers: list[Any] = []
        # With "refusing", batches of spans get 400. With "picky", their first span is rejected.
        self.manner = "accepting"
        # The number of further requests that get 503, by path.
        self.outages: dict[str, int] = {}
        # Batches of spans wait while a test holds this.
        self.gate = threading.Lock()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def of(self, trace: str) -> list[Any]:
        return [span for span in self.spans if span.trace_id.hex() == trace]

    def span(self, trace: str, name: str) -> Any:
        """Waits for a span."""
        return until(f"the span {name} has arrived", lambda: [span for span in self.of(trace) if span.name == name], 60)[0]

    def take_spans(self, body: bytes) -> tuple[int, bytes]:
        resources = ExportTraceServiceRequest.FromString(body).resource_spans
        spans = [span for resource in resources for scope in resource.scope_spans for span in scope.spans]
        with self.gate:
            if self.manner == "refusing":
                return 400, b""
            rejected = int(self.manner == "picky")
            self.spans.extend(spans[rejected:])
        return 200, ExportTraceServiceResponse(partial_success={"rejected_spans": rejected}).SerializeToString()


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body, status, answer = self.rfile.read(int(self.headers["content-length"])), 200, b""
        if self.server.outages.get(self.path):
            self.server.outages[self.path] -= 1
            status = 503
        elif self.path == "/v1/traces":
            status, answer = self.server.take_spans(body)
        elif self.path == "/v1/logs":
            resources = ExportLogsServiceRequest.FromString(body).resource_logs
            self.server.lines.extend(line for resource in resources for scope in resource.scope_logs for line in scope.log_records)
        else:
            with self.server.gate:
                status = 200 if self.server.webhooks else 503
                self.server.webhook_headers.append(self.headers)
                self.server.webhooks.append((json.loads(body), self.headers["traceparent"][3:35]))

        self.send_response_only(status)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)
