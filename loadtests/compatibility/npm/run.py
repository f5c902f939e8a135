#!/usr/bin/env python3
"""Runs real npm packages in kinds. Run `npm ci` in this folder first.

Passes if each package gives the results of Node.js in UTC, and if the schemas of zod, valibot and ArkType fill in defaults, refuse
bodies, reach the OpenAPI document and MCP, and take a new field without a migration. A schema must behave alike inline, behind
references and from zod.
"""

import argparse
import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
import ways

from harness import Local, Shape, add_programs_option

HERE = Path(__file__).resolve().parent
LIBRARIES = ["zod", "mini", "valibot", "arktype"]
# A debug build takes seconds to load all these packages.
VARIABLES = {"TZ": "UTC", "LC_ALL": "en_US.UTF-8", "BERTH_SCRIPTS__TIME_MAX": "5s"}
IN_NODE = """
import { initial, uses } from "./uses.js";
console.log(JSON.stringify(Object.entries(uses).map(([name, use]) => [name, use(structuredClone(initial))])));
"""
# The state of each kind, and the same with a new field.
ADDITIONS = {
    "z.array(zodItem) }": 'z.array(zodItem), note: z.string().default("none") }',
    "mini.array(miniItem) }": 'mini.array(miniItem), note: mini._default(mini.string(), "none") }',
    "v.array(valibotItem) }": 'v.array(valibotItem), note: v.optional(v.string(), "none") }',
    "arkItem.array() }": "arkItem.array(), note: \"string = 'none'\" }",
    "initial: { items: [] }": 'initial: { items: [], note: "none" }',
}


def run(folder: Path, *words: str) -> str:
    ran = subprocess.run(words, cwd=folder, env=os.environ | VARIABLES, capture_output=True, text=True)
    if ran.returncode != 0:
        sys.exit(f"{' '.join(words)} fails:\n{ran.stdout}{ran.stderr}")
    return ran.stdout


def compare_uses(cluster: Local) -> list[str]:
    """Returns the packages whose results differ."""
    different = []
    # Some versions of Node.js put a narrow space before AM and PM.
    for name, expected in json.loads(run(HERE, "node", "--input-type=module", "--eval", IN_NODE).replace("\u202f", " ")):
        status, answer = cluster.call("POST", f"/v1/entities/use/a/{name}", {})
        found = json.loads(answer["reply"]) if status == 200 else cluster.view("/v1/deployment")["errors"][:1]
        print(f"{name:12} " + ("as in Node.js" if found == expected else f"differs\n  Node.js: {expected}\n  Berth:   {found}"))
        different += [name] * (found != expected)
    if cluster.command("zoned", "a", "convert", {})["state"] != cluster.command("use", "a", "zones", {})["reply"]:
        different.append("zones in evolve")
    return different


def check_schemas(cluster: Local) -> None:
    document = cluster.get("/openapi.json")["components"]["schemas"]
    request = {"jsonrpc": "2.0", "id": 1, "method": "tools/list"}
    listed = cluster.call("POST", "/mcp", request, {"accept": "application/json, text/event-stream"})[1]
    tools = {tool["name"]: tool for tool in listed["result"]["tools"]}
    for kind in LIBRARIES:
        assert cluster.command(kind, "a", "add", {"name": " Tea "})["state"] == {"items": [{"name": "Tea", "count": 1}]}, kind
        status, problem = cluster.call("POST", f"/v1/entities/{kind}/a/add", {"name": "ivory"})
        assert status == 400 and [error["pointer"] for error in problem["errors"]] == ["/name"], problem
        body = document[f"{kind}.add"]
        assert body["required"] == ["name"] and body["properties"]["count"]["default"] == 1, body
        assert "count" in json.dumps(tools[f"{kind}_add"]["inputSchema"]), tools
    planted = [cluster.command("zod", "a", "plant", {"tree": {"kids": [{"kids": []}]}})["reply"] for _ in range(2)]
    assert planted[0][0] == 1 and planted[0][1] != planted[1][1], planted
    status, problem = cluster.call("POST", "/v1/entities/zod/a/forward", {"name": "ivory"})
    assert (status, problem["reason"]) == (422, "invalid-message"), problem


def check_unfit_types(project: Path, berth: str) -> None:
    """An event with a date must be refused when its kind loads."""
    head = (project / "kinds/orders.ts").read_text().split("const isAllowed")[0]
    (project / "unfit").mkdir()
    for schema in ["z.object({ at: z.coerce.date() })", "standard(v.object({ at: v.date() }))", "type({ at: 'Date' })"]:
        members = "name: 'a', state: t.null(), initial: null, commands: {}, decide: {}, evolve: { set() {} }"
        (project / "unfit/a.ts").write_text(f"{head}kind({{ {members}, events: {{ set: {schema} }} }});")
        ran = subprocess.run([berth, "check", "unfit"], cwd=project, capture_output=True, text=True)
        assert "at in the event set has the type date" in ran.stderr, ran


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    programs = parser.parse_args().programs
    berth = os.path.join(programs, "berth")

    run(HERE, "npx", "--no", "tsc")
    with contextlib.ExitStack() as stack:
        place = stack.enter_context(tempfile.TemporaryDirectory())
        config = Path(place, "berth.toml")
        config.touch(0o600)
        config.write_text(ways.CONFIG)
        cluster = stack.enter_context(Local(Shape(programs, nodes=1, shards=1), "berth", "--scripts", "--config", str(config)))
        cluster.headers = ways.SERVER
        project = Path(shutil.copytree(HERE, Path(place, "project"), ignore=shutil.ignore_patterns("node_modules", "tsconfig.json")))
        (project / "node_modules").symlink_to(HERE / "node_modules")
        deploy = [berth, "deploy", "kinds", "--url", "http://{}:{}".format(*cluster.gateway.admin)]
        run(project, *deploy)
        different = compare_uses(cluster)
        check_schemas(cluster)
        ways.check(cluster, berth)
        run(project, berth, "test", "kinds")
        check_unfit_types(project, berth)

        for file, additions in [(project / "kinds/orders.ts", ADDITIONS), (project / "kinds/ways.ts", ways.ADDITIONS)]:
            for old, new in additions.items():
                file.write_text(file.read_text().replace(old, new))
        run(project, *deploy)
        ways.check_defaults(cluster)
        for kind in LIBRARIES:
            assert cluster.command(kind, "a", "add", {"name": "milk"})["state"]["note"] == "none", kind
    print("the schemas of zod, valibot and ArkType work")
    if different:
        sys.exit(f"these packages differ from Node.js: {', '.join(different)}")


if __name__ == "__main__":
    main()
