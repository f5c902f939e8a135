"""The curl commands of the API page, reference/rest-examples.md in the manual, and the comparison with what a generated client
sends and receives instead, in any language."""

from __future__ import annotations

import dataclasses
import itertools
import json
import shlex
import sys
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from shared.manual.tools import pages  # noqa: E402

README_GATEWAY = "http://127.0.0.1:8080"
# Defaults of parameters, which generated clients send explicitly.
DEFAULTS = {"consistency": "linearizable", "after": "0", "limit": "100", "wait": "0", "erase": "false", "force": "false"}
# Placeholder in the API page for values that differ between runs.
ANYTHING = "…"


@dataclasses.dataclass
class Live:
    """The first lines of an event stream."""

    lines: list[str]


class Command:
    """A curl command of the API page, and its expected output."""

    # Parses the printed body. Languages that cannot represent all of JSON replace it, so that both sides lose the same.
    read_printed: Callable[[str], Any] = staticmethod(json.loads)

    def __init__(self, text: str, printed: list[str]) -> None:
        self.text, self.printed = text, printed
        words = iter(shlex.split(text)[1:])
        self.method, self.url = "GET", urllib.parse.urlsplit("")
        self.headers: dict[str, str] = {}
        self.body, self.format = None, None
        for word in words:
            if word == "-X":
                self.method = next(words)
            elif word == "-H":
                name, _, value = next(words).partition(":")
                self.headers[name.strip().lower()] = value.strip()
            elif word == "-d":
                self.body = json.loads(next(words))
            elif word == "-w":
                self.format = next(words)
            elif word == "-o":
                next(words)
            elif word.startswith("http"):
                self.url = urllib.parse.urlsplit(word)
        assert self.url.netloc, f"no address in {text}"

    def is_public(self) -> bool:
        return f"{self.url.scheme}://{self.url.netloc}" == README_GATEWAY

    def sent_differently(self, request: Any) -> list[str]:
        """Differences between the client's request and the curl command."""
        expected = dict(urllib.parse.parse_qsl(self.url.query))
        sent = {name: value for name, value in request.url.params.items() if DEFAULTS.get(name) != value or name in expected}
        pairs = [
            ("method", request.method, self.method),
            ("path", request.url.raw_path.decode().partition("?")[0], self.url.path),
            ("query", sent, expected),
            ("body", json.loads(request.content or "null"), self.body),
            *((name, request.headers.get(name), value) for name, value in self.headers.items()),
        ]
        return [f"{what}: {got!r} was sent and not {wanted!r}" for what, got, wanted in pairs if got != wanted]

    def answered_differently(self, response: Any) -> list[str]:
        """Differences between the response and the expected output. The body is compared as the client's types represent it."""
        if isinstance(response, Live):
            pairs = itertools.zip_longest(response.lines, self.printed, fillvalue="(nothing)")
            return [f"{got!r} and not {wanted!r}" for got, wanted in pairs if not pages.fits(wanted, got)]
        if self.format:
            told = self.format.replace("%{http_code}", str(int(response.status_code)))
            told = told.replace("%header{etag}", response.headers.get("etag", ""))
            return [] if pages.fits(self.printed[0], told) else [f"{told!r} and not {self.printed[0]!r}"]
        *head, body = self.printed
        wrong = [line for line in head[1:] if line and not self.has_header(response, line)]
        if head and head[0].split(" ")[1] != str(int(response.status_code)):
            wrong.append(f"status {int(response.status_code)} and not {head[0]!r}")
        if response.parsed is None or not hasattr(response.parsed, "to_dict"):
            return [*wrong, f"the client made {response.parsed!r} of {int(response.status_code)} {response.content[:300]!r}"]
        return wrong + list(differences("", response.parsed.to_dict(), self.read_printed(body)))

    @staticmethod
    def has_header(response: Any, line: str) -> bool:
        name, _, value = line.partition(": ")
        return pages.fits(value, response.headers.get(name, ""))


def differences(place: str, got: Any, expected: Any) -> Iterator[str]:
    if expected == ANYTHING:
        if not isinstance(got, str) or not got:
            yield f"{place} is {got!r}"
    elif isinstance(expected, dict) and isinstance(got, dict):
        for name in sorted({*expected, *got}):
            yield from differences(f"{place}/{name}", got.get(name, "(nothing)"), expected.get(name, "(nothing)"))
    elif isinstance(expected, list) and isinstance(got, list) and len(expected) == len(got):
        for number, (one, other) in enumerate(zip(got, expected)):
            yield from differences(f"{place}/{number}", one, other)
    elif type(got) is not type(expected) or got != expected:
        yield f"{place} is {got!r} and not {expected!r}"


def commands() -> list[Command]:
    """Commands at the public port, in the order of the API page."""
    page = pages.read(pages.MANUAL / "reference/rest-examples.md")
    found = [Command(*step) for block in page.blocks for step in block.steps()]
    return [command for command in found if command.is_public()]


def compare(calls: list[Callable[[], tuple[Any, Any]]]) -> int:
    """Makes the calls, each of which returns its request and response, and compares them with the commands. Returns the exit
    status."""
    wanted, wrong = commands(), 0
    for number, command in enumerate(wanted):
        if number >= len(calls):
            found = ["the API page has this command, and no call here"]
        else:
            request, response = calls[number]()
            found = command.sent_differently(request) + command.answered_differently(response)
        print(f"{'WRONG' if found else 'ok   '} {command.method} {urllib.parse.urlunsplit(('', '', *command.url[2:]))}")
        wrong += bool(found)
        for line in found:
            print(f"      {line}")
    if len(calls) > len(wanted):
        wrong += 1
        print(f"WRONG there are {len(calls)} calls here, and {len(wanted)} commands in the API page")
    print(f"{len(wanted)} commands of the API page with a generated client, {wrong} wrong")
    return 1 if wrong or not wanted else 0
