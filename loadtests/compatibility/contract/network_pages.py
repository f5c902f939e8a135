"""Runs a page of the manual with its blocks that need the network, which the manual's own check leaves out."""

import contextlib
import dataclasses
import os
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT))
from shared.manual.tools import examples, pages  # noqa: E402


@contextlib.contextmanager
def page_run(name: str, scratch: Path, programs: Path, replacements: dict[str, str], setup: str = "true") -> Iterator[examples.Shell]:
    """Yields the page's shell once all blocks have passed. The comments that stand in for the network are left out, and so are
    blocks that would start a cluster on the default ports."""
    scratch.mkdir()
    shell = examples.Shell(scratch, programs)
    try:
        variables = (f"{name}={shlex.quote(value)}" for name, value in os.environ.items() if name.isidentifier() and name.isupper())
        shell.expect(f"export {' '.join(variables)}; PATH={shlex.quote(str(programs))}:$PATH; {setup}", None)
        for block in pages.read(pages.MANUAL / name).blocks:
            text = block.text
            for old, new in replacements.items():
                text = text.replace(old, new)
            if block.language != "<!--run" and "background" not in block.words:
                words = {word: value for word, value in block.words.items() if (word, value) != ("needs", "network")}
                examples.run_block(shell, dataclasses.replace(block, text=text, words=words))
        yield shell
    finally:
        shell.close()


# Downloads and compilers take longer than other examples.
examples.COMMAND_SECONDS = 900
