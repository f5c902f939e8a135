"""What the tests of MCP share: a plain client, and the official ones as child processes."""

import hashlib
import json
import subprocess
import sys
from pathlib import Path
from typing import Any, Self

from harness import Answer, ask
from harness.client import Address

FOLDER = Path(__file__).resolve().parent
PROTOCOL = "2026-07-28"
READS = ("get", "history", "find", "totals")
EXPECTED_OF_READS = ("not-found", "deleted", "overloaded")


def api_keys(**roles: list[str]) -> str:
    """The value of BERTH_AUTH__KEYS. Each key is its name."""
    keys = [
        f'{{name = "{name}", hash = "sha256:{hashlib.sha256(name.encode()).hexdigest()}", roles = {json.dumps(granted)}}}'
        for name, granted in roles.items()
    ]
    return f"[{', '.join(keys)}]"


def request(method: str, params: dict[str, Any], meta: dict[str, str] | None = None) -> tuple[bytes, dict[str, str]]:
    """The body and the headers of a request in the current protocol."""
    own = {"protocolVersion": PROTOCOL, "clientCapabilities": {}, "clientInfo": {"name": "plain", "version": "1"}}
    described = {f"io.modelcontextprotocol/{name}": value for name, value in own.items()} | (meta or {})
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params | {"_meta": described}}
    headers = {"content-type": "application/json", "accept": "application/json, text/event-stream"}
    headers |= {"mcp-protocol-version": PROTOCOL, "mcp-method": method} | ({"mcp-name": params["name"]} if "name" in params else {})
    return json.dumps(body).encode(), headers


class Plain:
    """Sends each request once."""

    def __init__(self, address: Address, credential: str = "") -> None:
        self.address, self.headers = address, {"authorization": f"Bearer {credential}"} if credential else {}

    def send(self, method: str, params: dict[str, Any], meta: dict[str, str] | None = None) -> Answer:
        body, headers = request(method, params, meta)
        return ask(self.address, "POST", "/mcp", body, headers | self.headers)

    def tools(self) -> dict[str, Any]:
        return {tool["name"]: tool for tool in self.send("tools/list", {}).json()["result"]["tools"]}

    def call(self, tool: str, /, **arguments: Any) -> Any:
        return self.send("tools/call", {"name": tool, "arguments": arguments}).json()["result"]["structuredContent"]


class Official:
    """An official client. It runs in client.js or client.py, which take a request per line and print its result."""

    def __init__(self, name: str, url: str, *arguments: str) -> None:
        program = [sys.executable, str(FOLDER / "client.py")] if name == "python" else ["node", str(FOLDER / "client.js"), name]
        self.child = subprocess.Popen([*program, url, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.protocol = self.read()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.child.kill()
        self.child.wait()

    def read(self) -> Any:
        assert self.child.stdout
        line = self.child.stdout.readline()
        assert line, "the client has ended"
        return json.loads(line)

    def send(self, message: dict[str, Any]) -> Any:
        print(json.dumps(message), file=self.child.stdin, flush=True)
        return self.read()

    def tools(self) -> dict[str, Any]:
        return {tool["name"]: tool for tool in self.send({"do": "list"})["tools"]}

    def call(self, tool: str, /, **arguments: Any) -> Any:
        result = self.send({"do": "call", "name": tool, "arguments": arguments})
        assert "content" in result, result
        content = json.loads(result["content"][0]["text"])
        is_error = "code" in content and not (tool in READS and content["code"] in EXPECTED_OF_READS)
        assert content == result["structuredContent"] and result["isError"] == is_error, result
        return content
