"""Keeps old addresses working: the book's former pages, and the paths that released charts and programs print. It changes no file."""

import os
import re
import subprocess
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .pages import MANUAL, POINTER_TITLE, anchors, is_pointer, title

FILE = "addresses.toml"
MENTION = r"shared/manual/[a-z0-9/-]+\.md(#[a-z0-9_-]+)?"
# The files that reach users with a release, and so outlive the commit that they came from.
SHIPPED = ["config", "deploy/chart", "deploy/manifests", "deploy/proxies", "deploy/compose.yaml", "deploy/local/template", "gateway/proto"]
RUNBOOKS = "shared/src/views/finding/codes.rs"


@dataclass
class Addresses:
    """The contents of addresses.toml."""

    printed: list[str]
    moved: dict[str, str]


def read(manual: Path = MANUAL) -> Addresses:
    return Addresses(**tomllib.loads((manual / FILE).read_text(encoding="utf-8")))


def git(manual: Path, *arguments: str) -> list[str]:
    """The lines that a command prints. There are none if it finds nothing, or if a shallow clone lacks the commit."""
    return subprocess.run(["git", *arguments], cwd=manual.parents[1], capture_output=True, text=True, check=False).stdout.splitlines()


def pointer(manual: Path, old: str, new: str) -> str:
    """The text of the file that stays at a printed address."""
    path, mark, anchor = new.partition("#")
    link = os.path.relpath(manual / path, (manual / old).parent)
    return f"{POINTER_TITLE}\n\nSee [{title(manual / path)}]({link}{mark}{anchor}).\n"


def leads_to_text(manual: Path, address: str) -> bool:
    path, _, anchor = address.partition("#")
    return (manual / path).is_file() and (not anchor or anchor in anchors((manual / path).read_text(encoding="utf-8")))


def defects(manual: Path = MANUAL) -> Iterator[str]:
    known = read(manual)
    for old, new in known.moved.items():
        if not leads_to_text(manual, new) or is_pointer(manual / new.partition("#")[0]):
            yield f"{FILE}: {old} has moved to {new}, which is no page or section"
        if (manual / old).exists() and not is_pointer(manual / old):
            yield f"{FILE}: {old} is a page again; remove it from `moved`"
    for address in known.printed:
        if not leads_to_text(manual, address):
            yield f"a release prints shared/manual/{address}, which no longer exists; restore it, and use shared/manual/move"
    for line in git(manual, "grep", "-IoE", MENTION, "--", ":!*.md", ":!shared/manual/tools", ":!loadtests/harness/programs/manual.rs"):
        file, _, address = line.partition(":shared/manual/")
        if not leads_to_text(manual, address):
            yield f"{file} names shared/manual/{address}, which does not exist"


def last_release(manual: Path = MANUAL) -> str:
    suites = tomllib.loads((manual.parents[1] / "loadtests/suites.toml").read_text(encoding="utf-8"))
    return re.findall(r"build_earlier (\w+)", suites["tools"]["last-release"])[0]


def forgotten(commit: str, manual: Path = MANUAL) -> Iterator[str]:
    """Compares addresses.toml with a release: each of its pages must exist or be redirected, and each printed path must be listed."""
    known = read(manual)
    for name in git(manual, "ls-tree", "-r", "--name-only", f"{commit}:shared/manual"):
        if name.endswith(".md") and not (manual / name).exists() and name not in known.moved:
            yield f"{FILE}: the last release has the page {name}; add its present place to `moved`"
    printed = {line.removeprefix("shared/manual/") for line in git(manual, "grep", "-hIoE", MENTION, commit, "--", *SHIPPED)}
    runbooks = re.findall(r'"([\w-]+\.md[^"]*)";', "\n".join(git(manual, "show", f"{commit}:{RUNBOOKS}")))
    for address in sorted(printed.union(f"operate/{name}" for name in runbooks).difference(known.printed)):
        yield f'{FILE}: the last release prints "{address}"; add it to `printed`'
