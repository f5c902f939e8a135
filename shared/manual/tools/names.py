"""Checks that the files and tests that the documentation names in backticks exist. It reads only the repository."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from . import addresses
from .pages import MANUAL, ROOT, Page, read

SPAN = re.compile(r"`([^`]+)`")
PATH = re.compile(r"\.?[\w-][\w./-]*")
# Four words or more. That also covers long names of settings and metrics. A name that ends with `…` is the beginning of one.
LONG_NAME = "[a-z][a-z0-9]*(_[a-z0-9]+){3,}"
TEST = re.compile(rf"(?:\w+::)*({LONG_NAME})(_?…)?")
SOURCE_SUFFIXES = (".rs", ".py", ".js", ".ts", ".go", ".sh")
# In these parts of the manual, a short name such as `cart.ts` is a file of the reader's own project.
FOR_USERS = [MANUAL / part for part in ("start", "build", "concepts", "connect", "operate", "reference")]
FOR_USERS += [ROOT / folder for folder in ("deploy/local/template", "deploy/local/examples", "deploy/packages", "README.md")]


@dataclass
class Repository:
    """The paths of all files and folders, each with a leading `/`, and the long names in the sources."""

    paths: set[str]
    names: set[str]

    @staticmethod
    def of(files: list[str], names: list[str]) -> "Repository":
        return Repository({f"/{path}" for file in files for path in (file, *Path(file).parents[:-1])}, set(names))

    def lacks_file(self, name: str, is_for_users: bool) -> bool:
        """A path may leave out leading folders and `src`, as `shard/executor/scripts/turns.rs` does."""
        first, slash, _ = name.partition("/")
        if not (slash and f"/{first}" in self.paths) and (is_for_users or not name.endswith((*SOURCE_SUFFIXES, "/"))):
            return False
        end = f"/{name.rstrip('/')}"
        return end not in self.paths and not any(path.endswith(end) or path.replace("/src/", "/").endswith(end) for path in self.paths)

    def lacks_name(self, name: str, is_beginning: bool) -> bool:
        return name not in self.names and not (is_beginning and any(known.startswith(name) for known in self.names))


def is_output(name: str) -> bool:
    """True for a path that git ignores, such as the folder of a benchmark's logs."""
    return bool(addresses.git(MANUAL, "check-ignore", name, f"{name}/"))


def unknown(page: Page, repository: Repository) -> Iterator[str]:
    """Names that the page's own examples introduce need not be in the repository."""
    own = "\n".join(f"{block.words.get('file', '')}\n{block.text}" for block in page.blocks)
    is_for_users = any(page.path.is_relative_to(part) for part in FOR_USERS)
    for span in dict.fromkeys(span for line in page.prose for span in SPAN.findall(line)):
        word = span.split(" ")[0]
        if test := TEST.fullmatch(span):
            if test[1] not in own and repository.lacks_name(test[1], bool(test[3])):
                yield f"{page.name}: no test, setting or function is called `{span}`"
        elif PATH.fullmatch(word) and word not in own and repository.lacks_file(word, is_for_users) and not is_output(word):
            yield f"{page.name}: the repository has no file `{word}`"


def defects() -> Iterator[str]:
    files = [name for name in addresses.git(MANUAL, "ls-files", "--cached", "--others", "--exclude-standard") if (ROOT / name).exists()]
    sources = [":!*.md", ":!*lock*.json", ":!*.lock", ":!shared/manual"]
    repository = Repository.of(files, addresses.git(MANUAL, "grep", "--untracked", "-hIoP", rf"\b{LONG_NAME}", "--", *sources))
    # The changelog describes earlier releases too.
    for name in files:
        if name.endswith(".md") and name != "CHANGELOG.md":
            yield from unknown(read(ROOT / name), repository)
