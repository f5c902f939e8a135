"""Sends one command by REST, gRPC or MCP, as a client with a time limit. All go through curl, which has the HTTP/2 that gRPC needs."""

import json
import os
import subprocess

from harness.client import Address

PROTOCOLS = ("rest", "grpc", "mcp")
# The gateway's settings for MCP.
MCP = {"BERTH_MCP__KINDS": "*", "BERTH_MCP__BUSY_KINDS": "*"}


def send(protocol: str, to: Address, path: str, seconds: float = 60) -> tuple[str, bytes]:
    """Runs the command `kind/id/name` without arguments. Returns the trace id that it sent, and the response with its headers."""
    (kind, entity, name), trace = path.split("/"), os.urandom(16).hex()
    headers, options = [f"traceparent: 00-{trace}-{os.urandom(8).hex()}-01"], []
    if protocol == "grpc":
        texts = [text.encode() for text in (kind, entity, name, "{}")]
        message = b"".join(bytes([number << 3 | 2, len(text)]) + text for number, text in enumerate(texts, 1))
        target, body, options = "berth.v1.Entities/Execute", len(message).to_bytes(5) + message, ["--http2-prior-knowledge"]
        headers += ["content-type: application/grpc", "te: trailers"]
    elif protocol == "mcp":
        call = {"name": f"{kind}_{name}", "arguments": {"id": entity, "idempotencyKey": trace, "arguments": {}}}
        target, body = "mcp", json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": call}).encode()
        headers += ["content-type: application/json", "accept: application/json, text/event-stream"]
    else:
        target, body = f"v1/entities/{path}", b"{}"
        headers += ["content-type: application/json"]
    words = ["curl", "--silent", "--include", "--noproxy", "*", "--max-time", str(seconds), "--data-binary", "@-", *options]
    words += [word for header in headers for word in ("--header", header)]
    return trace, subprocess.run([*words, f"http://{to[0]}:{to[1]}/{target}"], input=body, capture_output=True).stdout
