#!/usr/bin/env python3
"""The SDKs of OpenAI, Anthropic and Google convert the tools of awkward kinds, and 30 kinds take at most 12,000 tokens.

Needs `npm ci` and `pip install -r requirements-frameworks.txt` in this folder."""

import argparse
import copy
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2]))
# Here, `agents` is OpenAI's package and not this folder.
from scripted_model import check_strict, stay_on_this_machine

from harness import Cluster, Shape, add_programs_option, ask
from scenarios.deployments.tally import SETTINGS, upload

TOKENS_MAX = 12_000
KINDS = """ticket invoice order customer product shipment payment refund coupon review warehouse supplier employee project task comment
    meeting room booking device sensor alert contract lead campaign article course student vehicle driver""".split()
ORDINARY = """
  edit: t.object({ title: t.optional(t.string()), priority: t.optional(t.integer({ minimum: 1, maximum: 5 })) },
    { description: "Changes the given fields." }),
  assign: t.object({ to: t.nullable(t.string()), labels: t.nullable(t.array(t.string())) }, { description: "Assigns it." }),
  rate: t.object({ stars: t.enum([1, 2, 3]) }, { description: "Rates the answer." }),
  close: t.object({}, { description: "Closes it." }),"""
AWKWARD = """
  edit: t.object({
    stars: t.optional(t.nullable(t.enum([1, 2, 3]))), mixed: t.enum(["", "a", 1.5, null]), yes: t.literal(true), none: t.null(),
    link: t.string({ format: "uri", minLength: 1, pattern: "^[a-z]", default: "a:b" }), empty: t.object({}),
    stock: t.record(t.integer()), data: t.optional(t.any()), list: t.array(t.any()), result: t.callResult(),
    grid: t.array(t.array(t.nullable(t.number()))), parent: t.optional({ $ref: "#" }),
  }),
  pay: t.union([t.object({ by: t.literal("card"), number: t.string() }), t.object({ by: t.literal("cash") })]),
  count: t.record(t.integer()),"""
ROLLUP = '{ name: "activity", events: ["done"], keep: { hour: "9d", day: "99d" } }'


def module(name: str, commands: str) -> str:
    rollups = ROLLUP if name == "sensor" else ""
    return f"""import {{ kind, t }} from "berth";
const commands = {{ {commands} }};
const decide = Object.fromEntries(Object.keys(commands).map((name) => [name, () => ({{ events: [{{ type: "done" }}] }})]));
export default kind({{
  name: "{name}", state: t.any(), initial: {{}}, commands, decide, events: {{ done: t.object({{}}) }}, evolve: {{ done: (state) => state }},
  rollups: [{rollups}],
}});"""


def tools(cluster: Cluster, path: str) -> list[dict[str, Any]]:
    """What a framework passes on to its model."""
    message = {"jsonrpc": "2.0", "id": 1, "method": "tools/list", "params": {}}
    answer = ask(cluster.address, "POST", path, message, {"accept": "application/json, text/event-stream"}).json()
    assert "result" in answer, answer
    listed = answer["result"]["tools"]
    return [{"name": tool["name"], "description": tool["description"], "parameters": tool["inputSchema"]} for tool in listed]


def check_providers(listed: list[dict[str, Any]]) -> None:
    from agents.strict_schema import ensure_strict_json_schema
    from anthropic import transform_schema
    from google.genai.types import Schema
    from langchain_google_genai._function_utils import convert_to_genai_function_declarations
    from pydantic_ai.profiles.openai import OpenAIJsonSchemaTransformer

    for tool in listed:
        schema = tool["parameters"]
        check_strict(ensure_strict_json_schema(copy.deepcopy(schema)))
        check_strict(OpenAIJsonSchemaTransformer(copy.deepcopy(schema), strict=True).walk())
        transform_schema(schema)
        Schema.model_validate(schema)
        convert_to_genai_function_declarations([copy.deepcopy(tool)])
    print(f"all {len(listed)} tools pass the converters for OpenAI's strict mode, Anthropic and Gemini")


def check_tokens(listed: list[dict[str, Any]]) -> None:
    text = json.dumps(listed, separators=(",", ":"))
    tokens = int(subprocess.check_output(["node", str(Path(__file__).with_name("tokens.js"))], input=text, text=True))
    print(f"{len(KINDS)} kinds have {len(listed)} tools with {tokens} tokens")
    assert len(listed) == 4 * len(KINDS) + 5 and tokens <= TOKENS_MAX


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    stay_on_this_machine()
    nodes = SETTINGS | {"BERTH_SCRIPTS__EXAMPLES": "cart,document,reminder,topic"}
    shape = Shape(parser.parse_args().programs, nodes=1, node_settings=nodes, gateway_settings={"BERTH_MCP__KINDS": "*"})
    with Cluster(shape) as cluster:
        upload(cluster, {f"{name}.js": module(name, ORDINARY) for name in KINDS} | {"awkward.js": module("awkward", AWKWARD)})
        check_tokens(tools(cluster, f"/mcp/{','.join(KINDS)}"))
        check_providers(tools(cluster, "/mcp"))


if __name__ == "__main__":
    main()
