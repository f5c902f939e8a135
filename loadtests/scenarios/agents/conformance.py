#!/usr/bin/env python3
"""Runs the official conformance suite of MCP against `berth`, with all that the last two protocol versions require of a server.

The suite expects a server with every optional feature and with tools of fixed names. SKIPPED lists what cannot apply here; every
other check must pass. Needs Node.js 26, and `npm ci` in this folder."""

import argparse
import json
import re
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from fnmatch import fnmatch
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import Local, Shape, add_programs_option, until
from scenarios.agents.support import FOLDER

VERSIONS = ["2025-11-25", "2026-07-28"]
# By reason: patterns for SCENARIO or SCENARIO/CHECK.
SKIPPED = {
    "resources are not served": ["resources-*", "sep-2164-resource-not-found", "caching/sep-2549-resources-*"],
    "prompts are not served": ["prompts-*", "caching/sep-2549-prompts-*"],
    "completions and logging are not served": ["completion-complete", "logging-set-level"],
    "tasks and skills are extensions that are not served": ["tasks-*", "sep-2640-skills-*"],
    "no tool asks the client for input": ["input-required-result-*", "elicitation-*"],
    "it calls a tool of the suite's own server, such as test_simple_text": [
        "tools-call-*",
        "json-schema-2020-12",
        "server-stateless/sep-2575-server-rejects-undeclared-capability",
        "server-stateless/sep-2575-missing-capability-http-400",
        "server-stateless/sep-2575-http-server-no-independent-requests-on-stream",
        "server-stateless/sep-2575-server-no-log-without-loglevel",
    ],
    "no tool has an argument with x-mcp-header": ["http-custom-header-server-validation"],
    "there are no sessions": ["server-sse-*/server-sse-*-session"],
}


def reason_to_skip(scenario: str, check: str) -> str | None:
    names = (scenario, f"{scenario}/{check}")
    return next((why for why, patterns in SKIPPED.items() for pattern in patterns for name in names if fnmatch(name, pattern)), None)


def run(url: str, version: str) -> bool:
    """Prints the results, and returns whether all checks that apply have passed."""
    passed, skipped, failures = Counter[str](), defaultdict(set), []
    with tempfile.TemporaryDirectory() as folder:
        suite = [str(FOLDER / "node_modules/.bin/conformance"), "server", "--url", url, "--requirements", version, "--output-dir", folder]
        output = subprocess.run(suite, capture_output=True, text=True)
        for path in sorted(Path(folder).glob("**/checks.json")):
            scenario = re.sub(r"^server-|-\d{4}-\d\d-\d\dT.*", "", path.parent.name)
            for check in json.loads(path.read_text()):
                # Whatever a scenario does, each of our messages must fit the protocol's schema.
                why = None if check["id"] == "wire-schema-valid" else reason_to_skip(scenario, check["id"])
                if why:
                    skipped[why].add(scenario if reason_to_skip(scenario, "") else f"{scenario}/{check['id']}")
                elif check["status"] == "SUCCESS":
                    passed["wire schemas" if check["id"] == "wire-schema-valid" else scenario] += 1
                elif check["status"] == "SKIPPED":
                    skipped["the suite skips it, because the server does not declare the feature"].add(f"{scenario}/{check['id']}")
                elif check["status"] != "INFO":
                    failures.append(f"{scenario}/{check['id']}: {check['status']}: {check.get('errorMessage', check['description'])}")
    assert passed["tools-list"], output.stdout + output.stderr
    print(f"{version}: {passed.total()} checks passed: {dict(passed)}")
    for why, names in skipped.items():
        print(f"  skipped, as {why}: {', '.join(sorted(names))}")
    for failure in failures:
        print(f"  FAILED {failure}")
    return not failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    with Local(Shape(parser.parse_args().programs, nodes=1)) as cluster:
        url = until("the start-up message has the URL", lambda: re.search(r"^  MCP +(\S+)$", cluster.gateway.log(), re.MULTILINE))[1]
        results = [run(url, version) for version in VERSIONS]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
