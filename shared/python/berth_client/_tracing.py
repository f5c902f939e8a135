"""Finds the caller's trace context. OpenTelemetry is no dependency: a program that has not imported it has no span."""

import importlib
import sys


def trace_headers() -> dict[str, str]:
    """`traceparent` and `tracestate` of the current span. Gateways read only these, whichever propagators the program has set."""
    headers: dict[str, str] = {}
    if "opentelemetry.trace" in sys.modules:
        importlib.import_module("opentelemetry.trace.propagation.tracecontext").TraceContextTextMapPropagator().inject(headers)
    return headers
