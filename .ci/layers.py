#!/usr/bin/env python3
"""Checks that the layers of node/shard import only those below them, and that the largest types do not spread again.

A method needs no import. So only the lowest layer may give `Shard` methods, and then the imports tell all.

Prints each violation as `file:line: reason` and exits with 1 if there is one.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SOURCES = ROOT / "node/shard/src"
# From the bottom up. `lib.rs` holds them together, and belongs to none.
LAYERS = [
    ["state", "group", "caretaker", "work", "derived", "kinds", "reports"],
    ["reads"],
    ["executor", "metrics"],
    ["messaging", "maintenance", "table"],
]
LEVELS = {module: level for level, modules in enumerate(LAYERS) for module in modules}
# Each type with its crate's sources, and the number of files there that may implement it.
FILES_MAX = [("Executor", SOURCES, 3), ("Operations", ROOT / "gateway/core/src", 1)]
PATH = re.compile(r"\b(crate::|(?:super::)+)(\{[^;]*\}|\w+)")


def module_of(file: Path) -> str:
    return file.relative_to(SOURCES).parts[0].removesuffix(".rs")


def uses(file: Path, code: str) -> Iterator[tuple[int, str]]:
    """Yields the offset and the module of each use of a top-level module."""
    depth = len(file.relative_to(SOURCES).parts) - (file.name == "mod.rs")
    for path in PATH.finditer(code):
        if path[1] == "crate::" or path[1].count("super") == depth:
            yield from ((path.start(), name) for name in re.findall(r"(?:^|[{,])\s*(\w+)", path[2]))


def implementing(name: str, sources: Path) -> list[Path]:
    """Returns the files that give the type methods of its own."""
    block = re.compile(rf"^\s*impl(<.*>)? (\w+::)*{name}\b(?!.* for )", re.MULTILINE)
    return [file for file in sorted(sources.rglob("*.rs")) if block.search(file.read_text())]


def spread_types() -> Iterator[str]:
    for file in implementing("Shard", SOURCES):
        if module_of(file) not in ("lib", "state"):
            yield f"{file}:1: only lib.rs and state/ may implement `Shard`; write a function that takes the shard"
    for name, sources, files_max in FILES_MAX:
        files = implementing(name, sources)
        # No file at all means that the type has moved, and this check would no longer see it.
        if not 1 <= len(files) <= files_max:
            names = ", ".join(str(file.relative_to(sources)) for file in files)
            yield f"{sources}:1: `{name}` is implemented in {len(files)} files ({names}), but the limit is {files_max}"


def upward_imports() -> Iterator[str]:
    for file in sorted(SOURCES.rglob("*.rs")):
        own, code = module_of(file), re.sub(r"//.*", "", file.read_text())
        if own == "lib":
            continue
        if own not in LEVELS:
            yield f"{file}:1: `{own}` is in no layer; add it to {Path(__file__).name}"
            continue
        for offset, used in uses(file, code):
            if LEVELS.get(used, 0) > LEVELS[own]:
                line = code.count("\n", 0, offset) + 1
                yield f"{file}:{line}: `{own}` uses `{used}`, which is in a higher layer"


if __name__ == "__main__":
    sys.exit("\n".join([*upward_imports(), *spread_types()]) or None)
