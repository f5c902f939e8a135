"""Moves or merges a page of the manual, mends all links to it in the repository, and keeps its old address working.

If NEW does not exist, OLD is renamed. If NEW exists, OLD is deleted, so first write its text into NEW, or pass --append.
A link to a section keeps its anchor if NEW has that section, and otherwise gets the anchor of NEW.
If OLD has an anchor, no file moves: only the links to that section are changed.
"""

import argparse
import os
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from fnmatch import fnmatch
from pathlib import Path

from . import addresses
from .pages import MANUAL, Defect, anchors, map_prose, title

LINK = re.compile(r"(?<=\]\()(?!\w+:)[^)\s]+")


@dataclass(frozen=True)
class Place:
    """A file, or a section of it."""

    path: Path
    anchor: str

    @staticmethod
    def of(link: str, folder: Path, own: Path | None = None) -> "Place":
        path, _, anchor = link.partition("#")
        return Place(own if own and not path else (folder / path).resolve(), anchor)

    def link(self, folder: Path, own: Path | None = None) -> str:
        path = "" if self.path == own and self.anchor else os.path.relpath(self.path, folder)
        return f"{path}#{self.anchor}" if self.anchor else path


def map_links(text: str, change: Callable[[str], str]) -> str:
    return map_prose(text, lambda line: LINK.sub(lambda link: change(link[0]), line))


def rebased(text: str, old: Path, new: Path) -> str:
    """The text of the file `old`, with links that work from the file `new`."""
    if old.parent == new.parent:
        return text
    return map_links(text, lambda link: link if link.startswith("#") else Place.of(link, old.parent).link(new.parent))


@dataclass
class Move:
    """One use of the command. It remembers the files that it has changed, and those that it was told to skip."""

    manual: Path
    old: Place
    new: Place
    skip: list[str] = field(default_factory=list)
    changed: set[Path] = field(default_factory=set)
    skipped: set[Path] = field(default_factory=set)

    def run(self, appends: bool = False) -> None:
        self.require_valid(appends)
        if not self.old.anchor:
            self.move_text(appends)
        root, name = self.manual.parents[1], self.old.path.name
        found = addresses.git(self.manual, "grep", "--untracked", "-IlF", name)
        for path in {root / file for file in found} - {self.manual / addresses.FILE} | {self.old.path, self.new.path}:
            if path.exists():
                self.mend(path)
        self.record()

    def require_valid(self, appends: bool) -> None:
        if not self.old.anchor and not self.old.path.is_file() and (appends or not self.is_in_git(self.old.path)):
            raise Defect(f"{self.old.path} does not exist")
        if self.new.path.suffix != ".md" or self.old == self.new or (self.old.path == self.new.path and not self.old.anchor):
            raise Defect("NEW must be another Markdown file or section than OLD")
        if (appends or self.old.anchor or not self.old.path.exists()) and not self.new.path.is_file():
            raise Defect(f"{self.new.path} does not exist")
        if self.new.anchor and not addresses.leads_to_text(self.manual, self.new.link(self.manual)):
            raise Defect(f"{self.new.path} has no section #{self.new.anchor}")

    def is_in_git(self, path: Path) -> bool:
        """True also for a file that has been deleted, so that its address can still be recorded."""
        return bool(addresses.git(self.manual, "log", "-1", "--format=%h", "--", str(path)))

    def write(self, path: Path, text: str) -> None:
        if not path.exists() or text != path.read_text(encoding="utf-8"):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
            self.changed.add(path)

    def move_text(self, appends: bool) -> None:
        old, new = self.old.path, self.new.path
        text = rebased(old.read_text(encoding="utf-8"), old, new) if old.exists() else ""
        if new.exists() or not new.is_relative_to(self.manual):
            summary, entry = self.manual / "SUMMARY.md", f"]({self.old.link(self.manual)})"
            self.write(summary, "".join(line for line in summary.read_text(encoding="utf-8").splitlines(True) if entry not in line))
        if appends:
            before = new.read_text(encoding="utf-8")
            self.write(new, f"{before}\n{map_prose(text, lambda line: f'#{line}' if line.startswith('#') else line)}")
            self.new = Place(new, self.new.anchor or anchors(new.read_text(encoding="utf-8"))[len(anchors(before))])
        elif not new.exists():
            self.write(new, text)
        old.unlink(missing_ok=True)
        self.changed.add(old)

    def followed(self, place: Place) -> Place:
        """Where a link to this place must lead after the move."""
        if self.old.anchor or place.path != self.old.path:
            return self.new if place == self.old else place
        has_section = place.anchor in anchors(self.new.path.read_text(encoding="utf-8"))
        return Place(self.new.path, place.anchor) if has_section else self.new

    def mend(self, path: Path) -> None:
        root, text = self.manual.parents[1], path.read_text(encoding="utf-8")

        def mended_link(link: str) -> str:
            place = Place.of(link, path.parent, path)
            return link if self.followed(place) == place else self.followed(place).link(path.parent, path)

        def mended_path(found: re.Match[str]) -> str:
            place = self.followed(Place(self.old.path, found[2] or ""))
            # Code opens these paths, so only one that had an anchor gets one.
            return Place(place.path, place.anchor if found[2] else "").link(root if found[1] else self.manual)

        name = re.escape(os.path.relpath(self.old.path, self.manual))
        mended = map_links(text, mended_link) if path.suffix == ".md" else text
        mended = re.sub(rf'(?:(shared/manual/)|(?<=\.\./manual/)|(?<=")){name}(?:#([\w-]+))?', mended_path, mended)
        if mended != text and any(fnmatch(str(path.relative_to(root)), pattern) for pattern in self.skip):
            self.skipped.add(path)
        else:
            self.write(path, mended)

    def record(self) -> None:
        known, file = addresses.read(self.manual), self.manual / addresses.FILE
        moved = {old: self.followed(Place.of(new, self.manual)).link(self.manual) for old, new in known.moved.items()}
        if not self.old.anchor and self.old.path.is_relative_to(self.manual):
            moved[self.old.link(self.manual)] = self.new.link(self.manual)
        moved.pop(os.path.relpath(self.new.path, self.manual), None)
        head = file.read_text(encoding="utf-8").partition("[moved]\n")[0]
        self.write(file, f"{head}[moved]\n" + "".join(f'"{old}" = "{new}"\n' for old, new in sorted(moved.items())))
        for old, new in moved.items():
            if old in known.printed and new != known.moved.get(old):
                self.write(self.manual / old, addresses.pointer(self.manual, old, new))


def main() -> int:
    parser = argparse.ArgumentParser(prog="shared/manual/move", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", metavar="OLD", help="a page or section, relative to shared/manual, such as build/feed.md#cursors")
    parser.add_argument("new", metavar="NEW", help="its new place, which may be outside the manual")
    parser.add_argument("--append", action="store_true", help="append the text of OLD to NEW, as a section")
    parser.add_argument("--skip", action="append", default=[], metavar="PATTERN", help="only list the files that match, such as '*.rs'")
    options = parser.parse_args()
    move = Move(MANUAL, Place.of(options.old, MANUAL), Place.of(options.new, MANUAL), options.skip)
    try:
        move.run(options.append)
    except Defect as defect:
        sys.exit(str(defect))
    for path in sorted(move.changed):
        print(os.path.relpath(path))
    for path in sorted(move.skipped):
        print(f"{os.path.relpath(path)} was skipped; it should now name “{title(move.new.path)}”", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
