"""A model that follows a script, behind OpenAI's Chat Completions API on loopback. It demands strict mode, and behaves as a model
does in it: it sends every property, and only values that fit the schema."""

import json
import os
import threading
from collections.abc import Generator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from jsonschema import Draft202012Validator

from harness import HOST

# Yields a tool with the arguments that matter, gets the tool's result, and returns the final answer.
Script = Generator[tuple[str, dict[str, Any]], Any, str]
STRICT_KEYWORDS = set("type description enum format anyOf items properties required additionalProperties".split())
STRICT_KEYWORDS |= {"minimum", "maximum", "minItems", "maxItems"}


def stay_on_this_machine() -> None:
    """Switches off the tracing and telemetry of the frameworks. Call it before they are imported."""
    os.environ.update(
        OPENAI_AGENTS_DISABLE_TRACING="1",
        LANGSMITH_TRACING="false",
        LANGSMITH_TRACING_V2="false",
        LANGCHAIN_TRACING_V2="false",
        FASTMCP_CHECK_FOR_UPDATES="off",
        FASTMCP_TELEMETRY_MODE="off",
        PYDANTIC_AI_NO_BANNER="1",
        OTEL_SDK_DISABLED="true",
        DO_NOT_TRACK="1",
        no_proxy=HOST,
    )


def check_strict(schema: dict[str, Any]) -> None:
    """The rules of OpenAI's guide to structured outputs."""
    assert set(schema) <= STRICT_KEYWORDS and ("type" in schema or "anyOf" in schema), schema
    if schema.get("type") == "object":
        assert schema["additionalProperties"] is False and set(schema["required"]) == set(schema["properties"]), schema
    items = [schema["items"]] if schema.get("type") == "array" else []
    for inner in [*schema.get("properties", {}).values(), *schema.get("anyOf", []), *items]:
        check_strict(inner)


def filled(schema: dict[str, Any], wanted: dict[str, Any]) -> dict[str, Any]:
    """The wanted values, and for every other property the value that means "absent"."""
    values: dict[str, Any] = {}
    for name, inner in schema["properties"].items():
        forms = inner.get("anyOf", [inner])
        if "properties" in forms[0] and name in wanted:
            values[name] = filled(forms[0], wanted[name])
        elif name in wanted:
            values[name] = wanted[name]
        elif forms[0].get("enum") == ["(absent)"]:
            values[name] = "(absent)"
        else:
            values[name] = {"string": "", "array": [], "boolean": False, "integer": 0, "null": None}[forms[-1]["type"]]
    return wanted | values


class ScriptedModel:
    def __init__(self, script: Script) -> None:
        self.script, self.calls = script, 0
        model = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                request = json.loads(self.rfile.read(int(self.headers["content-length"])))
                body = json.dumps(model.complete(request)).encode()
                self.send_response_only(200)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        server = HTTPServer((HOST, 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.url = f"http://{HOST}:{server.server_port}/v1"

    def complete(self, request: dict[str, Any]) -> dict[str, Any]:
        tools = {tool["function"]["name"]: tool["function"] for tool in request["tools"]}
        for name, tool in tools.items():
            assert tool.get("strict") and len(name) <= 64, tool
            check_strict(tool["parameters"])
        message: dict[str, Any]
        try:
            name, wanted = self.script.send(result(request["messages"][-1]) if self.calls else None)
        except StopIteration as end:
            message, reason = {"content": end.value}, "stop"
        else:
            arguments = filled(tools[name]["parameters"], wanted)
            Draft202012Validator(tools[name]["parameters"]).validate(arguments)
            self.calls += 1
            call = {"id": f"call-{self.calls}", "type": "function", "function": {"name": name, "arguments": json.dumps(arguments)}}
            message, reason = {"content": None, "tool_calls": [call]}, "tool_calls"
        choice = {"index": 0, "message": {"role": "assistant", **message}, "finish_reason": reason}
        return {"id": f"completion-{self.calls}", "object": "chat.completion", "created": 1, "model": request["model"], "choices": [choice]}


def result(message: dict[str, Any]) -> Any:
    """The JSON in a tool's message, around which a framework may have put words of its own."""
    content = message["content"]
    text = content if isinstance(content, str) else content[0]["text"]
    assert message["role"] == "tool" and "{" in text, message
    return json.JSONDecoder().raw_decode(text, text.index("{"))[0]
