"""Turns the help of the programs into Markdown. An option that several commands share is printed at the first, and linked
from the rest, except from its subcommands."""

import re
from collections.abc import Callable, Iterator

from .pages import anchors

OPTION = re.compile(r"^ {2,6}(?:-\w, )?(--[\w-]+).*\n(?:\n* {10}.*\n)*\n*", re.MULTILINE)
SUBCOMMANDS = re.compile(r"^Commands[ \w]*:\n(?:  .*\n)+\n*", re.MULTILINE)
EVERYWHERE = ("--help", "--version")


def link(command: str, text: str) -> str:
    return f"[`{text}`](#{anchors(f'# {command}')[0]})"


def sections(
    words: list[str], help_of: Callable[[list[str]], str], printed: dict[str, str], inherited: frozenset[str] = frozenset()
) -> Iterator[str]:
    """Describes a command and its subcommands. `printed` maps each option and description so far to the command that shows it.
    `inherited` has the options of the parent command."""
    command = " ".join(words)
    shared: list[str] = []
    options: set[str] = set()

    def once(option: re.Match[str]) -> str:
        if option[1] in EVERYWHERE:
            return ""
        whole = " ".join(option[0].split())
        options.add(whole)
        first = printed.setdefault(whole, command)
        if first != command and whole not in inherited:
            shared.append(link(first, option[1]))
        return option[0] if first == command else ""

    text = "".join(f"{line.rstrip()}\n" for line in help_of(words).strip().splitlines())
    names = [name for name in re.findall(r"^  ([a-z][\w-]*)", "".join(SUBCOMMANDS.findall(text)), re.MULTILINE) if name != "help"]
    text = re.sub(r"^Options:\n(?! )", "", OPTION.sub(once, SUBCOMMANDS.sub("", text)), flags=re.MULTILINE)
    about, _, usage = text.partition("Usage:")
    described = printed.setdefault(about, command) if about and usage else command

    yield f"{'##' if len(words) == 1 else '###'} `{command}`"
    if described != command:
        text = text.removeprefix(about)
        yield f"The same as {link(described, described)}."
    if names:
        yield f"Subcommands: {', '.join(link(f'{command} {name}', name) for name in names)}."
    yield f"```text\n{text.strip()}\n```"
    if shared and described == command:
        yield f"Further options: {', '.join(shared)}."
    for name in names:
        yield from sections([*words, name], help_of, printed, frozenset(options))


def markdown(programs: list[str], help_of: Callable[[list[str]], str]) -> str:
    printed: dict[str, str] = {}
    return "\n\n".join(section for program in programs for section in sections([program], help_of, printed))
