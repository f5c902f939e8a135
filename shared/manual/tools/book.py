"""Builds the book with mdBook, and checks the links of the result."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from html import unescape
from pathlib import Path
from urllib.parse import unquote, urlsplit

from . import addresses
from .pages import FENCE, MANUAL, ROOT, TARGET, Defect, listed

VERSION = "0.5.2"
SOURCE, BOOK = TARGET / "manual-source", TARGET / "manual"
LINK = re.compile(r"(?<=\]\()[^)\s]+")


def mdbook() -> str:
    """Finds mdBook, or installs it into the build directory."""
    home = TARGET / "mdbook"
    for program in filter(None, [shutil.which("mdbook"), shutil.which(home / "bin/mdbook")]):
        if subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout.startswith("mdbook v0.5."):
            return str(program)
    if shutil.which("micromamba"):
        command = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(home), "--channel", "conda-forge", f"mdbook={VERSION}"]
    else:
        print("compiling mdBook, which takes some minutes; a version 0.5 on the PATH would be used instead", flush=True)
        command = ["cargo", "install", "--locked", "--root", str(home), f"mdbook@{VERSION}"]
    if subprocess.run(command, check=False).returncode:
        raise Defect(f"cannot install mdBook; put mdbook {VERSION} on the PATH")
    return str(home / "bin/mdbook")


def repository() -> str:
    """The address under which readers of the book find the repository's other files."""
    if "GITHUB_REPOSITORY" in os.environ:
        return "{GITHUB_SERVER_URL}/{GITHUB_REPOSITORY}/blob/{GITHUB_SHA}".format_map(os.environ)
    return ROOT.as_uri()


def staged_link(page: Path, link: str) -> str:
    url = urlsplit(link)
    if url.scheme or not url.path:
        return link
    target = (page.parent / unquote(url.path)).resolve()
    if target.suffix in (".png", ".svg") and target.exists():
        copy = SOURCE / "images" / target.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(target, copy)
        return os.path.relpath(copy, SOURCE / page.parent.relative_to(MANUAL))
    if target in listed():
        return link
    return f"{repository()}/{os.path.relpath(target, ROOT)}{'#' if url.fragment else ''}{url.fragment}"


def staged(page: Path) -> Iterator[str]:
    """The page without the words after a block's language, and with absolute links to what the book lacks."""
    end = ""
    for line in page.read_text(encoding="utf-8").splitlines():
        if end:
            end = "" if line.strip() == end else end
        elif fence := FENCE.fullmatch(line):
            end, line = fence[2], fence[1] + fence[2] + fence[3].partition(" ")[0]
        else:
            line = LINK.sub(lambda link: staged_link(page, link[0]), line)
        yield line + "\n"


def redirects(moved: dict[str, str]) -> dict[str, str]:
    """The former addresses of the book, each with a link to the present one. A page that has left the manual is in the repository."""
    found = {}
    for old, new in moved.items():
        path, mark, anchor = new.partition("#")
        if path.startswith("../"):
            link = f"{repository()}/{os.path.relpath(MANUAL / path, ROOT)}"
        else:
            link = os.path.relpath((MANUAL / path).with_suffix(".html"), (MANUAL / old).parent)
        found[f"{old.removesuffix('.md')}.html"] = f"{link}{mark}{anchor}"
    return found


def bold_entries() -> str:
    """A style sheet for the pages that SUMMARY.md has in bold, because mdBook drops that from its table of contents."""
    names = re.findall(r"\*\*\]\(([^)]+)\.md\)", (MANUAL / "SUMMARY.md").read_text(encoding="utf-8"))
    return "".join(f'.chapter a[href$="{name}.html"] {{ font-weight: bold; }}\n' for name in names)


def build() -> None:
    shutil.rmtree(SOURCE, ignore_errors=True)
    for page in listed():
        if not page.exists():
            raise Defect(f"SUMMARY.md lists {page.relative_to(MANUAL)}, which does not exist")
        copy = SOURCE / page.relative_to(MANUAL)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text("".join(staged(page)), encoding="utf-8")
    shutil.copy(MANUAL / "SUMMARY.md", SOURCE)
    (SOURCE / "contents.css").write_text(bold_entries(), encoding="utf-8")
    settings = (MANUAL / "book.toml").read_text(encoding="utf-8")
    table = "".join(f'"/{old}" = "{new}"\n' for old, new in redirects(addresses.read().moved).items())
    (SOURCE / "book.toml").write_text(f"{settings}\n[output.html.redirect]\n{table}", encoding="utf-8")
    built = subprocess.run([mdbook(), "build", "--dest-dir", BOOK], cwd=SOURCE, capture_output=True, text=True, check=False)
    if built.returncode or re.search(r"\b(WARN|ERROR)\b", built.stderr):
        raise Defect(f"mdBook reports:\n{built.stderr}")


def defects() -> Iterator[str]:
    """mdBook and GitHub derive slightly different anchors from headings, so the book's links are checked again."""
    build()
    texts = {path: path.read_text(encoding="utf-8") for path in BOOK.rglob("*.html")}
    for page in listed():
        path = BOOK / page.relative_to(MANUAL).with_suffix(".html")
        for link in re.findall(r'<(?:a|img) [^>]*?(?:href|src)="([^"]+)"', texts[path]):
            url = urlsplit(unescape(link))
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            if not url.scheme and (not target.exists() or url.fragment and f'id="{unquote(url.fragment)}"' not in texts.get(target, "")):
                yield f"{page.relative_to(ROOT)}: in the book, {link} leads nowhere"
    print(f"the book is at {(BOOK / 'index.html').as_uri()}")
