"""Turns the commented files in config/ and the chart's values.yaml into Markdown. Tests keep those files equal to the code."""

import re
from collections.abc import Callable, Iterator
from itertools import groupby, pairwise

from .pages import ROOT, anchors

TABLE = re.compile(r"\[+([\w.]+)\]+")
SETTING = re.compile(r"(# )?([a-z_0-9]+) = (\S.*)")
VALUE = re.compile(r"( *)([\w./-]+):(?: +(.*))?")
# The program whose page has the settings that a program shares with it.
OTHER = {"node": "gateway", "gateway": "node", "connect": "node"}


def markdown(text: str) -> str:
    """Plain text as Markdown. Code spans stay, and the paths of the manual's pages become links."""
    parts = re.split(r"(`[^`]*`|shared/manual/[\w/-]+\.md(?:#[\w-]+)?)", text)
    for index, part in enumerate(parts):
        if index % 2 == 0:
            parts[index] = re.sub(r"([*<\[\]|$~]|(?<!\w)_|_(?!\w))", r"\\\1", part)
        elif not part.startswith("`"):
            name = part.removeprefix("shared/manual/")
            parts[index] = f"[{name.partition('.md')[0]}](../{name})"
    return "".join(parts)


def paragraphs(comments: list[str], indent: str = "") -> str:
    """Joins comment lines into paragraphs and list items. Other indented lines become code blocks."""
    parts: list[tuple[bool, list[str]]] = []
    for line in comments:
        is_item = bool(parts and parts[-1][1] and parts[-1][1][0].startswith("- "))
        is_code = line.startswith("  ") and not is_item
        if not line or line.startswith("- ") or not parts or parts[-1][0] != is_code:
            parts.append((is_code, []))
        parts[-1][1].extend([line[2:] if is_code else line.strip()] if line else [])
    texts = ["\n".join(["```text", *lines, "```"]) if is_code else markdown(" ".join(lines)) for is_code, lines in parts if lines]
    return re.sub(r"\n(?=.)", f"\n{indent}", "\n\n".join(texts))


def entry(names: list[str], comments: list[str]) -> str:
    return f"- {', '.join(names)}" + (f"\n\n  {paragraphs(comments, '  ')}" if comments else "")


def of_program(name: str) -> str:
    """Settings that a node has too, with the same default and text, are only linked. So are a node's copies of a gateway's `[auth]`."""
    own, other = (list(toml_entries((ROOT / "config" / f"{file}.toml").read_text(encoding="utf-8"))) for file in (name, OTHER[name]))
    if name != "node":
        return "\n\n".join(without_shared(own, other, lambda anchor: f"[for nodes](node-settings.md{anchor})"))
    renamed = [re.sub(r"\bauth\.", "admin_auth.", part) for part in other if part.startswith("- **`auth.")]
    return "\n\n".join(without_shared(own, renamed, lambda anchor: f"[for gateways](gateway-settings.md{anchor.replace('admin_', '')})"))


def without_shared(own: list[str], other: list[str], link: Callable[[str], str]) -> Iterator[str]:
    """Replaces the entries that are in `other` by one entry per table, which `link` completes from the table's anchor."""
    starts = [0, *(index for index, part in enumerate(own) if part.startswith("## ")), len(own)]
    for table in (own[start:end] for start, end in pairwise(starts) if start < end):
        shared = [part for part in table if part in other and part.startswith("- **")]
        yield from (part for part in table if part not in shared)
        if shared:
            names = ", ".join(f"**`{name}`**" for part in shared for name in re.findall(r"\*\*`(.+?)`\*\*", part))
            anchor = f"#{anchors(table[0])[0]}" if table[0].startswith("## ") else ""
            yield f"- {names}: the same as {link(anchor)}."


def toml_entries(text: str) -> Iterator[str]:
    table = ""
    for group in text.strip().split("\n\n"):
        lines = group.splitlines()
        if lines[0].startswith("## ") or any(line.startswith("# [") for line in lines):
            yield from sample(lines)
            continue
        comments: list[str] = []
        names: list[str] = []
        for line in lines:
            if setting := SETTING.fullmatch(line):
                value = f"(not set; for example `{setting[3]}`)" if setting[1] else f"= `{setting[3]}`"
                names.append(f"**`{table}{setting[2]}`** {value}")
                continue
            if names:
                yield entry(names, comments)
                comments, names = [], []
            if header := TABLE.fullmatch(line):
                table = f"{header[1]}."
                yield f"## `{line}`"
                yield from [paragraphs(comments)] if comments else []
                comments = []
            else:
                comments.append(line[2:])
        if names or comments:
            yield entry(names, comments) if names else paragraphs(comments)


def sample(lines: list[str]) -> Iterator[str]:
    """A part that the file lays out in columns, as it does for the sources and sinks of flows."""
    if lines[0].startswith("## "):
        title, rest = re.fullmatch(r"## ([^.,]*)(.*)", lines[0]).groups()  # type: ignore[union-attr]
        yield f"## {title}"
        yield from [markdown(lines[0][3:])] if rest else []
        lines = lines[1:]
    else:
        start = next(index for index, line in enumerate(lines) if line.startswith("# ["))
        yield f"## `{lines[start][2:]}`"
        yield from [paragraphs([line[2:] for line in lines[:start]])] if start else []
        lines = lines[start:]
    yield "\n".join(["```text", *(line[2:] for line in lines), "```"])


def of_chart() -> str:
    entries = list(chart_entries((ROOT / "deploy/chart/values.yaml").read_text(encoding="utf-8").splitlines()))
    return "\n\n".join(without_those_of_nodes(entries))


def without_those_of_nodes(entries: list[str]) -> Iterator[str]:
    """Joins adjacent values of other pods that have no text, and the same default as the nodes' value of that name."""
    defaults = {part.partition("\n")[0] for part in entries}

    def is_repeated(part: str) -> bool:
        of_nodes = re.sub(r"`(gateways|connect|replicate)\.(?=\w+`)", "`nodes.", part, count=1)
        return of_nodes != part and of_nodes in defaults

    for repeats, group in groupby(entries, is_repeated):
        parts = list(group)
        if repeats and len(parts) > 1:
            yield f"- {', '.join(part.split()[1] for part in parts)}: the same defaults as [for nodes](#nodes)."
        else:
            yield from parts


def chart_entries(lines: list[str]) -> Iterator[str]:
    path: list[tuple[int, str]] = []
    comments: list[str] = []
    for line in lines:
        if line.lstrip().startswith("#"):
            comments.append(line.lstrip()[2:])
        elif value := VALUE.fullmatch(line):
            depth = len(value[1])
            path = [*(outer for outer in path if outer[0] < depth), (depth, value[2])]
            name = ".".join(key for _, key in path)
            if depth == 0:
                yield f"## `{name}`"
            if value[3]:
                yield entry([f"**`{name}`** = `{value[3]}`"], comments)
            elif comments:
                yield entry([f"**`{name}`**"], comments) if depth else paragraphs(comments)
            comments = []
        elif line:
            yield f"- **`{'.'.join(key for _, key in path)}`** includes `{line.strip().removeprefix('- ')}`"
        elif comments:
            yield paragraphs(comments)
            comments = []
