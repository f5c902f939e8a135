"""Reads suites.toml, whose first lines explain its fields, and compares it with the repository. It runs no suite."""

import os
import re
import subprocess
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Literal

SIZES = ("small", "full")
OCCASIONS = ("merge", "night", "release")
STAGES = ("sources", "programs", "tests")
TEST_NAMES = ("test_*.py", "*_test.py", "*.test.*", "*_test.go", "*.sh")
# Marks a script in Python, or one for k6.
ENTRY_POINT = re.compile(r"""^if __name__ == ["']__main__|^export const options\b""", re.MULTILINE)


class Error(Exception):
    """The table or a request is wrong. The text says how."""


@dataclass(frozen=True)
class Command:
    run: str
    small: str | Literal[False] = ""
    full: str | Literal[False] = ""
    merge: bool | list[str] = True

    def runs_at_merge(self, changed: list[str] | None) -> bool:
        """`changed` is None if the changes are not known."""
        if isinstance(self.merge, bool):
            return self.merge
        return changed is None or any(is_within(file, pattern) for file in changed for pattern in self.merge)


@dataclass(frozen=True)
class Suite:
    name: str
    about: str
    when: dict[str, str]
    tools: list[str]
    commands: list[Command]
    guards: list[str] = field(default_factory=list)
    includes: list[str] = field(default_factory=list)
    stage: str = "programs"
    budget: int | None = None

    def lines(self, size: str, occasion: str | None = None, changed: list[str] | None = None) -> list[str]:
        """The shell commands of a size. `changed` are the files that a merge changes."""
        commands = [command for command in self.commands if occasion != "merge" or command.runs_at_merge(changed)]
        sized = ((command.run, getattr(command, size)) for command in commands)
        return [f"{run} {arguments}".strip() for run, arguments in sized if arguments is not False]

    def runs(self, file: str) -> bool:
        words = {word for size in SIZES for line in self.lines(size) for word in re.findall(r"[\w./-]+", line)}
        return file in words or any(fnmatchcase(file, pattern) for pattern in self.includes)

    def is_affected_by(self, file: str) -> bool:
        return self.runs(file) or any(is_within(file, guard) for guard in self.guards)


@dataclass(frozen=True)
class Table:
    tools: dict[str, str]
    helpers: list[str]
    suites: dict[str, Suite]
    foundations: list[str] = field(default_factory=list)
    product: list[str] = field(default_factory=list)
    program_tools: list[str] = field(default_factory=list)
    basic_tools: list[str] = field(default_factory=list)

    def needs_only_berth(self, suite: Suite) -> bool:
        tools = set(suite.tools) - set(self.basic_tools)
        return bool(tools) and tools <= set(self.program_tools)

    def chooses(self, suite: Suite, file: str) -> bool:
        """Whether a change of the file calls for the suite."""
        patterns = self.foundations + (self.product if self.needs_only_berth(suite) else [])
        return suite.is_affected_by(file) or any(is_within(file, pattern) for pattern in patterns)

    def defects(self, root: Path) -> Iterator[str]:
        """Yields the test scripts that nothing runs, the paths in the table that lead nowhere, and commands that could hide a failure."""
        listed = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
        files = [file for file in listed if (root / file).is_file()]
        suites, folders = self.suites.values(), {file.partition("/")[0] for file in files if "/" in file}
        for file in files:
            if is_script(root / file) and file not in self.helpers and not any(suite.runs(file) for suite in suites):
                yield f"no suite runs {file}: add it to a row, or to `helpers` if it is no test"
        yield from (f"the helper {helper} does not exist" for helper in self.helpers if helper not in files)
        for pattern in [*self.foundations, *self.product]:
            if not any(is_within(file, pattern) for file in files):
                yield f"the table names {pattern}, which matches no file"
        for suite in suites:
            if not suite.guards and not self.needs_only_berth(suite):
                yield f"the suite {suite.name} needs `guards`, because it has other tools than Berth's programs"
            if ("merge" in suite.when) != (suite.budget is not None):
                yield f"the suite {suite.name} must have a `budget` in seconds if it runs at a merge, and otherwise none"
            words = {word for size in SIZES for line in suite.lines(size) for word in line.split()}
            if any("&&" in word for word in words):
                yield f"the suite {suite.name} has && in a command: use a semicolon, because Bash goes on after a failure before &&"
            named = [word for word in words if re.fullmatch(r"[\w.-]+/[\w./-]+", word) and word.partition("/")[0] in folders]
            triggers = [pattern for command in suite.commands if isinstance(command.merge, list) for pattern in command.merge]
            for pattern in [*suite.guards, *suite.includes, *named, *triggers]:
                if not any(is_within(file, pattern) for file in files):
                    yield f"the suite {suite.name} names {pattern}, which matches no file"


def read(path: Path) -> Table:
    try:
        document = tomllib.loads(path.read_text(encoding="utf-8"))
        suites = {name: read_suite(name, row, document["tools"]) for name, row in document.pop("suites").items()}
        return Table(suites=suites, **document)
    except (tomllib.TOMLDecodeError, KeyError, TypeError, Error) as error:
        raise Error(f"{path}: {error}") from error


def read_suite(name: str, row: dict[str, Any], tools: Iterable[str]) -> Suite:
    try:
        for key in ("commands", "tools", "guards", "includes"):
            if not isinstance(row.get(key, []), list):
                raise Error(f"`{key}` must be a list")
        if "commands" not in row or not isinstance(row.get("when"), dict):
            raise Error("it needs the list `commands` and the table `when`")
        commands = [Command(entry) if isinstance(entry, str) else Command(**entry) for entry in row["commands"]]
        when = {**row["when"], "release": row["when"].get("release", "small")} if row["when"] else {}
        suite = Suite(name=name, **{**row, "commands": commands, "when": when})
        check_known("tool", suite.tools, tools)
        check_known("occasion", suite.when, OCCASIONS)
        check_known("size", suite.when.values(), SIZES)
        check_known("stage", [suite.stage], STAGES)
        if not all(suite.lines(size) for size in SIZES):
            raise Error("it needs a command at each size")
        if "merge" in when and not suite.lines(when["merge"], "merge", changed=[]):
            raise Error("it needs a command for a merge")
        if not all(isinstance(command.merge, bool | list) for command in commands):
            raise Error("`merge` must be false, or a list of paths")
        if suite.budget is not None and (type(suite.budget) is not int or suite.budget < 1):
            raise Error("`budget` must be a number of seconds, such as 30")
    except (TypeError, Error) as error:
        raise Error(f"suite {name}: {error}") from error
    return suite


def check_known(sort: str, names: Iterable[str], known: Iterable[str]) -> None:
    if unknown := sorted(set(names) - set(known)):
        raise Error(f"there is no {sort} {unknown[0]!r}; choose from {', '.join(known)}")


def is_within(file: str, pattern: str) -> bool:
    return fnmatchcase(file, pattern) or file.startswith(f"{pattern.rstrip('/')}/")


def is_script(path: Path) -> bool:
    if os.access(path, os.X_OK) or any(fnmatchcase(path.name, name) for name in TEST_NAMES):
        return True
    return path.suffix in (".py", ".js") and bool(ENTRY_POINT.search(path.read_text(encoding="utf-8")))


def default_base(root: Path) -> str:
    """The remote's main if there is one, so that commits on the local main count as changes."""
    has_remote = subprocess.run(["git", "rev-parse", "--verify", "origin/main"], cwd=root, capture_output=True, check=False).returncode == 0
    return "origin/main" if has_remote else "main"


def changed_files(root: Path, base: str) -> list[str]:
    """The files that differ from the commit at which this branch left `base`, whether they are committed or not."""
    tracked = git(root, "diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--")
    return tracked + git(root, "ls-files", "-z", "--others", "--exclude-standard")


def merged_files(root: Path) -> list[str] | None:
    """The files that a merge changes. On main itself, they are those of the last commit. None if the clone lacks the history to tell."""
    try:
        return changed_files(root, default_base(root)) or changed_files(root, "HEAD^")
    except Error:
        return None


def git(root: Path, *words: str) -> list[str]:
    ran = subprocess.run(["git", *words], cwd=root, capture_output=True, text=True, check=False)
    if ran.returncode:
        raise Error(f"git {words[0]} has failed: {ran.stderr.strip()}")
    return ran.stdout.split("\0")[:-1]
