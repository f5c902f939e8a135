#!/usr/bin/env python3
"""Generates clients with default options for the project of `berth init` and a family. Each must hold a seat, also after the seat has
gained an optional field. The .proto files must compile for Go and Java.

    loadtests/compatibility/contract/generators.py [--programs FOLDER] [java go python oapi-codegen protoc]

`java` runs the manual's page. It needs Java, Maven, Go, and Debian's protobuf-compiler, libprotobuf-dev and libprotobuf-java.
"""

import argparse
import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from network_pages import ROOT, page_run

sys.path.insert(0, str(ROOT / "loadtests"))
from generated_client import tools

from harness import add_programs_option

PROGRAMS = Path(__file__).resolve().parent / "seat"
OAPI_CODEGEN = "github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0"
PROTOC_GEN_GO = "google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12"
LATER = {"    until: t.nullable(t.integer()),\n": "    note: t.optional(t.string()),\n", '({ status: "held", ': 'note: "new", '}


@dataclass
class Setting:
    folder: Path
    programs: Path
    first: str
    """The URL of a cluster with the kinds that clients are generated for."""
    later: str
    """The URL of one whose seat has a further field."""

    def run(self, *words: str | Path, within: str = ".") -> None:
        done = subprocess.run(words, cwd=self.folder / within, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        if done.returncode:
            sys.exit(f"{' '.join(map(str, words))} failed:\n{done.stdout[-6000:]}")

    def generate(self, generator: str) -> None:
        self.run("openapi-generator-cli", "generate", "-g", generator, "-i", "openapi.json", "-o", generator)


def java(setting: Setting) -> None:
    with page_run("build/java.md", setting.folder / "java", setting.programs, {"http://127.0.0.1:8080": setting.first}) as shell:
        shell.expect(f"javac -d . {PROGRAMS / 'Check.java'} Berth.java Retry.java", None)
        shell.expect(f"java Check {setting.later} {setting.folder / 'first'}", None)


def go(setting: Setting) -> None:
    setting.generate("go")
    shutil.copytree(PROGRAMS / "go", setting.folder / "go/seat")
    setting.run("go", "mod", "tidy", within="go")
    setting.run("go", "run", "./seat", setting.first, setting.later, within="go")


def python(setting: Setting) -> None:
    setting.generate("python")
    setting.run(sys.executable, "-m", "venv", "venv")
    setting.run(setting.folder / "venv/bin/pip", "install", "--quiet", "--no-compile", "./python")
    setting.run(setting.folder / "venv/bin/python", PROGRAMS / "hold.py", setting.first, setting.later)


def oapi_codegen(setting: Setting) -> None:
    shutil.copytree(PROGRAMS / "oapi", setting.folder / "oapi")
    setting.run("go", "mod", "init", "seat", within="oapi")
    setting.run("go", "run", OAPI_CODEGEN, "-package", "main", "-generate", "types,client", "-o", "oapi/client.go", "openapi.json")
    setting.run("go", "mod", "tidy", within="oapi")
    setting.run("go", "run", ".", setting.first, setting.later, within="oapi")


def protoc(setting: Setting) -> None:
    out, sources = setting.folder / "protoc", ROOT / "gateway/proto"
    out.mkdir()
    setting.run("env", f"GOBIN={out}", "go", "install", PROTOC_GEN_GO)
    outputs = [f"--plugin={out}/protoc-gen-go", f"--go_out={out}", f"--java_out={out}"]
    setting.run("protoc", f"--proto_path={sources}", *outputs, *sources.rglob("*.proto"))
    setting.run("javac", "-cp", "/usr/share/java/protobuf.jar", *out.rglob("*.java"))
    setting.run("go", "mod", "init", "berth.invalid/proto", within="protoc/berth.invalid/proto")
    setting.run("go", "get", PROTOC_GEN_GO, within="protoc/berth.invalid/proto")
    setting.run("go", "build", "./...", within="protoc/berth.invalid/proto")


@contextlib.contextmanager
def cluster(kinds: Path, programs: Path, additions: dict[str, str]) -> Iterator[str]:
    shutil.copytree(ROOT / "shared/conformance/kinds", kinds)
    seat = (ROOT / "deploy/local/template/kinds/seat.ts").read_text()
    for place, addition in additions.items():
        assert seat.count(place) == 1, f"the template's seat no longer has {place!r}"
        seat = seat.replace(place, place + addition)
    (kinds / "seat.ts").write_text(seat)
    with subprocess.Popen([programs / "berth", "--fixture", "--kinds", kinds], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as berth:
        assert berth.stdout
        yield json.loads(berth.stdout.readline())["url"]


def main() -> None:
    checks = {"java": java, "go": go, "python": python, "oapi-codegen": oapi_codegen, "protoc": protoc}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="by default all")
    add_programs_option(parser)
    options = parser.parse_args()
    if unknown := set(options.names) - checks.keys():
        parser.error(f"there is no generator {min(unknown)}")
    os.environ["PATH"] += f"{os.pathsep}{tools()}/bin"
    with tempfile.TemporaryDirectory() as scratch:
        folder, programs = Path(scratch), Path(options.programs)
        for name in options.names or checks:
            # The page for Java reads the whole feed, so each check gets new clusters.
            (own := folder / name).mkdir()
            with cluster(own / "first", programs, {}) as first, cluster(own / "later", programs, LATER) as later:
                urllib.request.urlretrieve(f"{first}/openapi.json", own / "openapi.json")
                checks[name](Setting(own, programs, first, later))
            print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
