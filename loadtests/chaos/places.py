"""Chooses where a tool writes, so that it never removes or overwrites a file of the user."""

import os
import sys
import tempfile


def empty_folder(given: str | None, prefix: str) -> str:
    """Returns `given` if it is missing or empty, and otherwise a new folder inside it. Without `given`, a temporary folder."""
    if given is None:
        return tempfile.mkdtemp(prefix=prefix)
    os.makedirs(given, exist_ok=True)
    if not os.listdir(given):
        return given
    folder = tempfile.mkdtemp(prefix=prefix, dir=given)
    print(f"{given} is not empty, so data and logs go to {folder}", flush=True)
    return folder


def check_replaceable(path: str, beginning: str) -> None:
    """Exits if `path` is a file with content that does not start with `beginning`, as this tool's output does."""
    if os.path.isfile(path):
        with open(path, "rb") as file:
            found = file.read(len(beginning.encode()))
        if found and found != beginning.encode():
            sys.exit(f"{path} exists, and this tool did not write it: move it away, or name another file with --out")
