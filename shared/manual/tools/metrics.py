"""Finds the metrics in the Rust sources. A running program would show only those of the features that it has used."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from .pages import ROOT, Defect

# The title of each section, by the prefix of its metrics.
SECTIONS = {
    "berth_node": "Nodes",
    "berth_gateway": "Gateways",
    "berth_auth": "Nodes and gateways",
    "berth_certificate": "Certificates",
    "berth_connect": "Connectors",
    "berth_telemetry": "Telemetry",
    "process": "Processes",
}
STRING = r'"(?:[^"\\]|\\.)*"'
NAME = re.compile(rf'"((?:{"|".join(SECTIONS)})_\w+)"')
CALL = re.compile(r"(\w+)\(\s*$")
ROW = re.compile(rf",\s*({STRING})", re.DOTALL)
LOOP = re.compile(r"\.(\w*(?:counter|gauge|histogram))\(name")
# Nodes and gateways pass their own name of this metric to shared code.
SHARED = {"auth_refusals_total": ("shared/src/auth", r"\.counter\(")}


@dataclass
class Metric:
    name: str
    type: str
    labels: list[str]
    help: str


def sources(folder: str) -> Iterator[tuple[str, str]]:
    for path in sorted((ROOT / folder).rglob("*.rs")):
        parts = path.relative_to(ROOT).parts
        if "src" in parts and not any(part.startswith("test") or part.endswith("tests.rs") for part in parts):
            yield "/".join(parts), re.split(r"#\[cfg\(test\)\]\nmod \w+ \{", path.read_text(encoding="utf-8"))[0]


def until(text: str, start: int, ends: str) -> str:
    """The code from `start` to the first of these characters that is outside brackets and strings."""
    depth = 0
    for token in re.compile(rf"{STRING}|[^\w\s]", re.DOTALL).finditer(text, start):
        if depth == 0 and token[0] in ends:
            return text[start : token.start()]
        depth += (token[0] in "([{") - (token[0] in ")]}")
    return text[start:]


def definition(text: str, before: int, name: str) -> str:
    """The value of the nearest earlier `let` or `const` of this name."""
    found = list(re.finditer(rf"\b(?:let|const) (?:{name}(?::[^=;]*)? =\s*|\(([\w, ]*)\b{name}\b[\w, ]*\) =\s*\()", text[:before]))
    if not found:
        return ""
    start, earlier = found[-1].end(), found[-1][1]
    if earlier is None:
        return until(text, start, ";")
    for _ in range(earlier.count(",")):
        start += len(until(text, start, ",")) + 1
    return until(text, start, ",)").strip()


def registered(name: str, text: str, callee: str, start: int) -> Metric | None:
    """Reads the call whose arguments begin at `start`: the name, the help text, and the labels, maybe through a local closure."""
    arguments = until(text, start, ")")
    second = start + len(until(text, start, ",")) + 1
    help_text = until(text, second, ",)").strip()
    if help_text.isidentifier():
        help_text = definition(text, start, help_text)
    if not re.fullmatch(STRING, help_text, re.DOTALL):
        return None
    code = f"{callee}({arguments})"
    is_method = text[: start - len(callee) - 1].endswith(".")
    closure = "" if is_method else definition(text, start, callee)
    code += closure + "".join(definition(text, start, inner) for inner in re.findall(r"(?<![.\w])(counter|gauge)\(", closure))
    code = re.sub(rf"{STRING}|\b(labels?)\b(?![(.])", lambda word: f" {definition(text, start, word[1])}" if word[1] else word[0], code)
    kind = re.search(r"(counter|gauge|histogram)s?\(", code)
    words = re.sub(r"\\\n\s*", "", help_text[1:-1]).replace('\\"', '"')
    return kind and Metric(name, kind[1], list(dict.fromkeys(re.findall(r'[\[ ]\("(\w+)",', code))), words)


def of_name(name: re.Match[str], text: str) -> Metric | None:
    if call := CALL.search(text, max(name.start() - 80, 0), name.start()):
        return registered(name[1], text, call[1], call.end(1) + 1)
    # A row of a table, which a later loop registers.
    if (row := ROW.match(text, name.end())) and (loop := LOOP.search(text, row.end())):
        return registered(name[1], f"{text[: loop.end()]}, {row[1]},{text[loop.end() :].split(',', 2)[2]}", loop[1], loop.end(1) + 1)
    for suffix, (folder, pattern) in SHARED.items():
        for _, shared in sources(folder) if name[1].endswith(suffix) else []:
            if found := re.search(pattern, shared):
                return registered(name[1], shared, "counter", found.end())
    return None


def everything() -> list[Metric]:
    metrics: dict[str, Metric] = {}
    unread: dict[str, str] = {}
    for folder in ("node", "gateway", "shared/src"):
        for path, text in sources(folder):
            for name in NAME.finditer(text):
                if metric := of_name(name, text):
                    metrics.setdefault(metric.name, metric)
                else:
                    unread[name[1]] = path
    for missing in sorted(unread.keys() - metrics.keys()):
        raise Defect(f"{unread[missing]}: cannot find the help of {missing}; pass name and help to one call, as literals or through `let`")
    return sorted(metrics.values(), key=lambda metric: metric.name)
