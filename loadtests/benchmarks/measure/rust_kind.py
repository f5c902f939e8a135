#!/usr/bin/env python3
"""Compiles the program of the page "Write a kind in Rust", as `cargo build --release` does after an edit.

    cargo build --release --message-format json | loadtests/benchmarks/measure/rust_kind.py

It takes Berth's libraries from Cargo's messages. Ends with 0 if the program's own object code has less than 500 kB. More means that
some of Berth's code has become generic, so that users compile it again after each edit.
"""

import json
import re
import resource
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

PAGE = Path(__file__).resolve().parents[3] / "shared/manual/start/write-a-kind.md"
LIBRARIES = ("berth_local", "berth_node", "schemars", "serde", "thiserror")
OBJECT_BYTES_MAX = 500_000


def children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def library_options(messages: Iterable[str]) -> list[str]:
    """The compiler's options for the libraries that Cargo has reported."""
    found: dict[str, Path] = {}
    options: list[str] = []
    for message in map(json.loads, messages):
        options += [f"-L{path}" for path in message.get("linked_paths", [])]
        # Each library has a folder of its own.
        options += {f"-Ldependency={Path(file).parent}" for file in message.get("filenames", [])}
        # Macros and build scripts have unoptimized copies of some libraries.
        if message["reason"] == "compiler-artifact" and message["target"]["name"] in LIBRARIES:
            name, is_optimized = message["target"]["name"], message["profile"]["opt_level"] != "0"
            for file in message["filenames"]:
                if file.endswith(".rlib") and (is_optimized or name not in found):
                    found[name] = Path(file)
    if missing := [name for name in LIBRARIES if name not in found]:
        sys.exit(f"Cargo's messages do not name the library {missing[0]}; build berth-local with --message-format json")
    return [*options, *(f"--extern={name}={file}" for name, file in found.items())]


def compile_page(messages: Iterable[str], link: bool) -> tuple[float, int]:
    """The processor seconds, and the bytes of object code."""
    *library, main = re.findall(r"^```rust\n(.*?)^```", PAGE.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)
    options = library_options(messages)
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "main.rs")
        source.write_text(f"mod library {{\n{''.join(library)}}}\n{main}", encoding="utf-8")
        begin = children_seconds()
        emit = "--emit=obj,link" if link else "--emit=obj"
        subprocess.run(["rustc", "--edition=2024", "-Copt-level=3", emit, f"--out-dir={folder}", *options, source], check=True)
        seconds = children_seconds() - begin
        # The file is much larger than its code and constants, because of its symbols and relocations.
        sizes = subprocess.check_output(["size", f"{folder}/main.o"], text=True)
        return seconds, int(sizes.splitlines()[1].split()[0])


def main() -> None:
    if len(sys.argv) > 1:
        sys.exit(__doc__)
    _, size = compile_page(sys.stdin, link=False)
    print(f"The program has {size // 1000} kB of object code. The limit is {OBJECT_BYTES_MAX // 1000} kB.")
    sys.exit(size >= OBJECT_BYTES_MAX)


if __name__ == "__main__":
    main()
