#!/usr/bin/env python3
"""Checks the types that `berth types` writes for Python and Go, and the two fixtures.

    shared/conformance/typed.py [--programs FOLDER] [--fuzz SECONDS]

The types of the shop, of the built-in kinds in Rust, and of `kinds/` and `typed/kinds/` must pass `mypy --strict`, gofmt and `go vet`.
The tests in `typed/` then use the last two. It needs Go, and a Python with the client's dependencies, pytest, pytest-asyncio,
mypy, FastAPI and opentelemetry-api.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from clients import HERE, ROOT

GO_MOD = f"module kinds\n\ngo 1.27\n\nrequire berth.invalid/berth v0.0.0\n\nreplace berth.invalid/berth => {ROOT / 'shared/go'}\n"
MISSPELT = "package kinds\n\nvar _ = TallyAdd{Bye: 1}\n"


def write_types(folder: Path, name: str, source: list[str | Path]) -> None:
    """Writes the module NAME.py, and a package of Go, which is the project's own for `kinds`."""
    (folder / name).mkdir(exist_ok=True)
    for language, file in (("python", f"{name}.py"), ("go", "kinds.go" if name == "kinds" else f"{name}/kinds.go")):
        (folder / file).write_bytes(subprocess.check_output(["berth", "types", "--language", language, *source]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=Path, default=ROOT / "target/debug", metavar="FOLDER", help="default: target/debug")
    parser.add_argument("--fuzz", type=int, default=0, metavar="SECONDS", help="also fuzz the event streams of the Go client")
    options = parser.parse_args()
    os.environ["PATH"] = f"{options.programs.resolve()}{os.pathsep}{os.environ['PATH']}"
    os.environ["PYTHONPATH"] = os.environ["MYPYPATH"] = str(ROOT / "shared/python")
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(shutil.copytree(HERE / "typed", Path(scratch, "project")))
        shutil.copytree(HERE / "kinds", folder / "kinds", dirs_exist_ok=True)
        (folder / "go.mod").write_text(GO_MOD)
        write_types(folder, "kinds", ["--kinds", folder / "kinds"])
        write_types(folder, "shop", ["--kinds", ROOT / "deploy/local/examples/shop/typescript"])
        with subprocess.Popen(["berth", "--fixture"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as berth:
            assert berth.stdout
            write_types(folder, "examples", ["--url", json.loads(berth.stdout.readline())["url"]])

        def run(*words: str) -> str:
            done = subprocess.run(words, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
            return f"{' '.join(words)}:\n{done.stdout}" if done.returncode or (words[0] == "gofmt" and done.stdout) else ""

        # The plugin is named, because the package need not be installed.
        os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        faults = [
            run(sys.executable, "-m", "mypy", "--strict", "kinds.py", "shop.py", "examples.py", "test_types.py", "test_service.py"),
            run(sys.executable, "-c", "import examples, shop"),
            run(sys.executable, "-m", "pytest", "-q", "-p", "berth_client.pytest_plugin", "-p", "pytest_asyncio.plugin"),
            run("gofmt", "-d", "."),
            run("go", "vet", "./..."),
            run("go", "test", "-vet=off", "."),
            run("go", "test", "-vet=off", "-run", "none", "-fuzz", "FuzzStream", "-fuzztime", f"{options.fuzz}s") if options.fuzz else "",
        ]
        (folder / "misspelt.go").write_text(MISSPELT)
        faults.append("" if "unknown field Bye" in run("go", "build", ".") else "a misspelt field compiles in Go")
    sys.exit("\n".join(filter(None, faults)) or None)


if __name__ == "__main__":
    main()
