"""Reads the manual's pages into prose, code blocks and comments. It runs nothing."""

import os
import re
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

MANUAL = Path(__file__).resolve().parent.parent
ROOT = MANUAL.parent.parent
TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
FENCE = re.compile(r"(\s*)(`{3,})(.*)")
COMMENT = re.compile(r"\s*<!-- (cluster|run|rust): (.*) -->")
POINTER_TITLE = "# This page has moved"


class Defect(Exception):
    """A mistake in a page or in what a page is generated from."""


@dataclass
class Block:
    """A code block. A comment such as `<!-- run: true -->` is a block with the language `<!--run`."""

    line: int
    language: str
    words: dict[str, str]
    text: str

    def steps(self) -> list[tuple[str, list[str]]]:
        """The commands of a `console` block, each with its expected output."""
        steps: list[tuple[str, list[str]]] = []
        for line in self.text.splitlines():
            if steps and steps[-1][0].endswith("\\"):
                steps[-1] = (f"{steps[-1][0]}\n{line}", [])
            elif line.startswith("$ "):
                steps.append((line[2:], []))
            elif steps:
                steps[-1][1].append(line)
            else:
                raise Defect(f"line {self.line}: a console block must begin with `$ `")
        return steps


@dataclass
class Page:
    path: Path
    prose: list[str]
    blocks: list[Block]

    @property
    def name(self) -> str:
        return os.path.relpath(self.path, ROOT)

    def comments(self, kind: str) -> list[str]:
        return [block.text for block in self.blocks if block.language == f"<!--{kind}"]


def read(path: Path) -> Page:
    page = Page(path, [], [])
    lines: Iterator[tuple[int, str]] = enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
    for number, line in lines:
        if comment := COMMENT.fullmatch(line):
            page.blocks.append(Block(number, f"<!--{comment[1]}", {}, comment[2]))
        elif fence := FENCE.fullmatch(line):
            language, *words = fence[3].split() or [""]
            body = ""
            for _, inner in lines:
                if inner.strip() == fence[2]:
                    break
                body += inner.removeprefix(fence[1]) + "\n"
            else:
                raise Defect(f"{page.name}:{number}: the code block has no end")
            page.blocks.append(Block(number, language, dict(word.partition("=")[::2] for word in words), body))
        else:
            page.prose.append(line)
    return page


def listed() -> list[Path]:
    """The pages of the table of contents, in its order."""
    return [MANUAL / name for name in re.findall(r"\]\(([^)]+)\)", (MANUAL / "SUMMARY.md").read_text(encoding="utf-8"))]


def everything() -> list[Page]:
    """The project's README and the manual's pages."""
    return [read(path) for path in [ROOT / "README.md", *sorted(MANUAL.glob("*/*.md")), MANUAL / "index.md"] if not is_pointer(path)]


def title(path: Path) -> str:
    return path.read_text(encoding="utf-8").partition("\n")[0].removeprefix("# ")


def is_pointer(path: Path) -> bool:
    """True for a file that only links to the new place of a page. It is not part of the book."""
    return path.read_text(encoding="utf-8").startswith(POINTER_TITLE)


def map_prose(text: str, change: Callable[[str], str]) -> str:
    """Changes each line outside code blocks."""
    lines, end = [], ""
    for line in text.split("\n"):
        if end:
            end = "" if line.strip() == end else end
        elif fence := FENCE.fullmatch(line):
            end = fence[2]
        else:
            line = change(line)
        lines.append(line)
    return "\n".join(lines)


def headings(text: str) -> dict[str, str]:
    """The headings in their order, each under the anchor that GitHub derives from it."""
    found: dict[str, str] = {}
    seen: Counter[str] = Counter()

    def note(line: str) -> str:
        if heading := re.fullmatch(r"#{1,6} +(.*)", line):
            slug = re.sub(r"\]\([^)]*\)|[^\w\- ]", "", heading[1].strip().lower()).replace(" ", "-")
            found[f"{slug}-{seen[slug]}" if seen[slug] else slug] = heading[1]
            seen[slug] += 1
        return line

    map_prose(text, note)
    return found


def anchors(text: str) -> list[str]:
    return list(headings(text))


def fits(expected: str, line: str) -> bool:
    """True if the line is as expected, where `…` matches any text."""
    return re.fullmatch(".*".join(map(re.escape, expected.rstrip().split("…"))), line.rstrip()) is not None


def all_fit(expected: list[str], lines: list[str]) -> bool:
    """True if the output is as expected, where a line of only `…` matches any number of lines."""
    if not expected:
        return not any(lines)
    if expected[0] == "…":
        return any(all_fit(expected[1:], lines[skipped:]) for skipped in range(len(lines) + 1))
    if not lines:
        return not expected[0] and all_fit(expected[1:], lines)
    return fits(expected[0], lines[0]) and all_fit(expected[1:], lines[1:])
