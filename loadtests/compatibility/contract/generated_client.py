#!/usr/bin/env python3
"""Generates clients from /openapi.json with public generators, and runs the tour of the API page with each, including deletions,
histories and an event stream. Each call must send what the page's curl sends, and return what the page shows in the client's own
types.

    cargo build --release -p berth-local -p berth-node -p berth-gateway
    loadtests/compatibility/contract/generated_client.py [python] [typescript] [go]

| language | generator | needs |
| --- | --- | --- |
| Python | openapi-python-client, from PyPI | nothing |
| TypeScript | openapi-generator (`typescript-fetch`), from PyPI | node 26 and npm |
| Go | openapi-generator (`go`), from PyPI | Go |

BERTH_URL names a running gateway on which the tour has not run yet, for one language. Without it, each language gets a fresh
cluster. BERTH_CLIENT_VENV is the folder for the generators, by default .venv-client
in this folder. They must accept the whole document: a warning of the Python generator is a failure.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import urllib.request
import venv

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[0] = os.path.dirname(os.path.dirname(HERE))

from harness import Local, Shape, add_programs_option  # noqa: E402

PACKAGE = "berth_client"
COMPILER = ["typescript@7.1.2", "@types/node@26.6.13"]


def tools() -> str:
    """Folder with the generators, which are installed on first use."""
    place = os.path.abspath(os.environ.get("BERTH_CLIENT_VENV", os.path.join(HERE, ".venv-client")))
    wanted, done = os.path.join(HERE, "client-requirements.txt"), os.path.join(place, "installed.txt")
    if not os.path.exists(done) or read(done) != read(wanted):
        print(f"installing {wanted} into {place}", flush=True)
        venv.create(place, with_pip=True)
        subprocess.run([f"{place}/bin/pip", "install", "--quiet", "--disable-pip-version-check", "--requirement", wanted], check=True)
        shutil.copy(wanted, done)
    return place


def read(path: str) -> str:
    with open(path, encoding="utf-8") as file:
        return file.read()


def run(words: list[str], folder: str, **env: str) -> str:
    """Runs a tool and returns its output. A failure ends the program."""
    if not shutil.which(words[0]):
        raise SystemExit(f"{words[0]} is missing; see --help for what each language needs")
    done = subprocess.run(words, cwd=folder, env={**os.environ, **env}, capture_output=True, text=True, check=False)
    said = done.stdout + done.stderr
    if done.returncode:
        raise SystemExit(f"{' '.join(words)} failed:\n{said[-8000:]}")
    return said


def python(place: str, document: str, scratch: str, url: str) -> int:
    words = ["openapi-python-client", "generate", "--path", document, "--meta", "none", "--output-path", os.path.join(scratch, PACKAGE)]
    # The generator calls a formatter from the same folder.
    os.environ["PATH"] = f"{place}/bin{os.pathsep}{os.environ['PATH']}"
    said = run(words, scratch)
    if "rror" in said or "arning" in said:
        raise SystemExit(f"the generator does not take /openapi.json as it is:\n{said}")
    print(f"the generator took the whole document: {len(os.listdir(os.path.join(scratch, PACKAGE, 'models')))} models", flush=True)
    return subprocess.run([f"{place}/bin/python", os.path.join(HERE, "client_tour.py"), scratch, url], check=False).returncode


def typescript(place: str, document: str, scratch: str, url: str) -> int:
    generate(place, "typescript-fetch", document, os.path.join(scratch, "client"))
    shutil.copy(os.path.join(HERE, "tour.ts"), scratch)
    run(["npm", "install", "--no-audit", "--no-fund", "--silent", "--prefix", scratch, *COMPILER], scratch)
    compiler = ["node", "node_modules/typescript/bin/tsc", "--strict", "--target", "es2022", "--module", "commonjs", "--skipLibCheck"]
    run([*compiler, "--lib", "es2022,dom,dom.iterable", "--types", "node", "--outDir", "made", "tour.ts"], scratch)
    return compare(place, scratch, run(["node", "made/tour.js", url], scratch))


def go(place: str, document: str, scratch: str, url: str) -> int:
    generate(place, "go", document, scratch, "--additional-properties=packageName=berth,withGoMod=false")
    # Generated examples, which import a module with a placeholder in its name.
    shutil.rmtree(os.path.join(scratch, "test"), ignore_errors=True)
    os.mkdir(os.path.join(scratch, "main"))
    shutil.copy(os.path.join(HERE, "tour.go"), os.path.join(scratch, "main"))
    for words in (["mod", "init", "berth"], ["mod", "tidy"], ["build", "-o", "tour", "./main"]):
        run(["go", *words], scratch)
    return compare(place, scratch, run([os.path.join(scratch, "tour"), url], scratch))


def generate(place: str, generator: str, document: str, folder: str, *more: str) -> None:
    # The generator's validator does not support OpenAPI 3.1; schemathesis.sh validates the document.
    words = [f"{place}/bin/openapi-generator-cli", "generate", "--skip-validate-spec", "-g", generator, "-i", document, "-o", folder, *more]
    run(words, os.path.dirname(document))


def compare(place: str, scratch: str, told: str) -> int:
    """Compares the report of a tour in another language with the API page."""
    words = [f"{place}/bin/python", os.path.join(HERE, "reported_tour.py")]
    return subprocess.run(words, cwd=scratch, input=told, text=True, check=False).returncode


LANGUAGES = {"python": python, "typescript": typescript, "go": go}


def tour(language: str, place: str, given: str | None, programs: str) -> int:
    """Runs the tour in one language. `given` is a document to use instead of the gateway's own."""
    with tempfile.TemporaryDirectory(prefix="berth-client-") as scratch, contextlib.ExitStack() as stack:
        url = os.environ.get("BERTH_URL") or stack.enter_context(Local(Shape(programs, nodes=1))).url
        document = os.path.join(scratch, "openapi.json")
        if given:
            shutil.copy(given, document)
        else:
            with urllib.request.urlopen(f"{url}/openapi.json") as answer, open(document, "wb") as file:
                file.write(answer.read())
        print(f"--- {language}", flush=True)
        return LANGUAGES[language](place, document, scratch, url)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("languages", nargs="*", metavar="language", help="python, typescript or go; all of them unless named")
    parser.add_argument("--document", help="a file in place of the gateway's own /openapi.json")
    add_programs_option(parser)
    options = parser.parse_args()
    languages = options.languages or list(LANGUAGES)
    if unknown := set(languages) - set(LANGUAGES):
        parser.error(f"there is no tour in {', '.join(sorted(unknown))}")
    if "BERTH_URL" in os.environ and len(languages) > 1:
        parser.error("BERTH_URL is for one language, because the tour runs once on a cluster")
    place = tools()
    return max(tour(language, place, options.document, options.programs) for language in languages)


if __name__ == "__main__":
    sys.exit(main())
