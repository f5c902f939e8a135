#!/usr/bin/env python3
"""Checks that the layers of node/shard use only those below them, by path or through a method of `Shard`.

Prints each violation as `file:line: reason` and exits with 1 if there is one.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

SOURCES = Path(__file__).resolve().parent.parent / "node/shard/src"
# From the bottom up. `lib.rs` holds them together, and belongs to none.
LAYERS = [
    ["state", "group", "work", "derived", "kinds", "reports"],
    ["reads"],
    ["executor", "metrics"],
    ["messaging", "maintenance", "table"],
]
LEVELS = {module: level for level, modules in enumerate(LAYERS) for module in modules}
SHARD_METHODS = re.compile(r"^impl Shard \{.*?^\}", re.MULTILINE | re.DOTALL)
PATH = re.compile(r"\b(crate::|(?:super::)+)(\{[^;]*\}|\w+)")


def module_of(file: Path) -> str:
    return file.relative_to(SOURCES).parts[0].removesuffix(".rs")


def uses(file: Path, code: str, methods: dict[str, str]) -> Iterator[tuple[int, str]]:
    """Yields the offset and the module of each use of a top-level module."""
    depth = len(file.relative_to(SOURCES).parts) - (file.name == "mod.rs")
    for path in PATH.finditer(code):
        if path[1] == "crate::" or path[1].count("super") == depth:
            yield from ((path.start(), name) for name in re.findall(r"(?:^|[{,])\s*(\w+)", path[2]))
    own = [block.span() for block in SHARD_METHODS.finditer(code)]
    for call in re.finditer(r"\b(self|shard)\s*\.(\w+)\(", code):
        if call[2] in methods and (call[1] == "shard" or any(start < call.start() < end for start, end in own)):
            yield call.start(), methods[call[2]]


def violations() -> Iterator[str]:
    files = [file for file in sorted(SOURCES.rglob("*.rs")) if module_of(file) != "lib"]
    codes = {file: re.sub(r"//.*", "", file.read_text()) for file in files}
    blocks = [(file, block) for file, code in codes.items() for block in SHARD_METHODS.findall(code)]
    methods = {name: module_of(file) for file, block in blocks for name in re.findall(r"\bfn (\w+)", block)}
    for file, code in codes.items():
        own = module_of(file)
        if own not in LEVELS:
            yield f"{file}:1: `{own}` is in no layer; add it to {Path(__file__).name}"
            continue
        for offset, used in uses(file, code, methods):
            if LEVELS.get(used, 0) > LEVELS[own]:
                line = code.count("\n", 0, offset) + 1
                yield f"{file}:{line}: `{own}` uses `{used}`, which is in a higher layer"


if __name__ == "__main__":
    sys.exit("\n".join(violations()) or None)
