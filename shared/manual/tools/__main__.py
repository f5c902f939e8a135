"""Checks and builds the manual. Without a step, it runs all of them."""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from . import addresses, book, examples, generated, names, pages, rust, structure, typescript

STEPS = ["tools", "links", "generated", "rust", "typescript", "book", "examples"]


def links() -> Iterator[str]:
    yield from structure.defects()
    yield from addresses.defects()
    yield from addresses.forgotten(addresses.last_release())
    yield from names.defects()
    yield from python(".ci/links.py")


def python(*arguments: str) -> Iterator[str]:
    ran = subprocess.run([sys.executable, *arguments], cwd=pages.ROOT, capture_output=True, text=True, check=False)
    if ran.returncode:
        yield ran.stdout + ran.stderr


def passes(name: str, step: Callable[[], Iterable[str] | None]) -> bool:
    began, defects = time.monotonic(), list[str]()
    try:
        defects.extend(step() or [])
    except pages.Defect as defect:
        defects.append(str(defect))
    except FileNotFoundError as error:
        defects.append(f"{error.filename} is missing; `cargo test --workspace --no-run` builds the programs, and --programs names them")
    for text in defects:
        print(text, file=sys.stderr)
    print(f"manual, {name}: {'FAILED' if defects else 'ok'} after {time.monotonic() - began:.0f} s", flush=True)
    return not defects


def main() -> int:
    parser = argparse.ArgumentParser(prog="shared/manual/check", description=__doc__)
    parser.add_argument("step", nargs="?", choices=[*STEPS, "size"])
    parser.add_argument("pages", nargs="*", type=Path, metavar="PAGE", help="for `examples`: the pages to run; by default all")
    parser.add_argument("--programs", type=Path, default=pages.TARGET / "debug", metavar="FOLDER", help="the built programs")
    parser.add_argument("--write", nargs="*", type=Path, metavar="FILE", help="write these generated files; by default all")
    have_help = "for `examples`: also run the blocks that need this"
    parser.add_argument("--have", action="append", default=[], choices=sorted(structure.NEEDS), metavar="NEED", help=have_help)
    options = parser.parse_intermixed_args()
    programs = options.programs.resolve()
    if options.step == "size":
        print(structure.size_table())
        return 0
    if options.write is not None:
        return 0 if passes("write", lambda: generated.write(programs, [path.resolve() for path in options.write])) else 1
    steps: dict[str, Callable[[], Iterable[str]]] = {
        "tools": lambda: python("-m", "unittest", f"{__package__}.test_tools", f"{__package__}.test_addresses"),
        "links": links,
        "generated": lambda: generated.defects(programs),
        "rust": lambda: rust.defects(programs),
        "typescript": lambda: typescript.defects(pages.everything(), programs),
        "book": book.defects,
        "examples": lambda: examples.defects(
            [pages.read(path.resolve()) for path in options.pages] or pages.everything(), programs, options.have
        ),
    }
    return 0 if all([passes(name, steps[name]) for name in ([options.step] if options.step else STEPS)]) else 1


if __name__ == "__main__":
    sys.exit(main())
