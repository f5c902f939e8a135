"""Writes tables in Markdown: the results of a run, and the map from operations to rows."""

from collections.abc import Mapping, Sequence

from benchmarks.capacity.floods import operations
from benchmarks.capacity.floods.figures import Figures
from benchmarks.capacity.floods.rows import EXEMPTIONS, FORMS, ROWS
from benchmarks.capacity.report import Check

RATES = ["capacity/s", "sent/s", "served/s"]
FIGURES = ["served ÷ capacity", "quiet caller", "unknown outcomes", "changes of owner", "MiB of node, gateway"]


def results(rows: Mapping[str, Figures | None], checks: Sequence[Check]) -> str:
    """A row without figures could not be measured."""
    lines = []
    for name, figures in rows.items():
        if figures is None:
            lines.append([name, *[""] * len(RATES + FIGURES), "**aborted**"])
        else:
            lines.append([name, *cells(figures), verdict([check for check in checks if check.scenario == name])])
    return table(["row", *RATES, *FIGURES, "verdict"], lines)


def coverage() -> str:
    texts = operations.reasons_by_operation(EXEMPTIONS)
    texts |= {key: ", ".join(names) for key, names in operations.rows_by_operation(ROWS).items()}
    lines = [[name, *(texts.get((name, form), "") for form in FORMS)] for name in sorted(operations.public_operations())]
    return table(["operation", *FORMS], lines)


def cells(figures: Figures) -> list[str]:
    return [
        *(f"{rate:.0f}" for rate in (figures.capacity, figures.sent, figures.served)),
        f"{figures.goodput:.2f}",
        *("none" if share is None else f"{100 * share:.1f} %" for share in (figures.quiet_share, figures.unknown_share)),
        str(figures.owner_changes),
        f"{figures.node_mib:.0f}, {figures.gateway_mib:.0f}",
    ]


def verdict(checks: Sequence[Check]) -> str:
    missed = {check.sort for check in checks if not check.is_met}
    if "result" in missed:
        return "**fails**"
    return "misses a target" if missed else "passes"


def table(headings: list[str], lines: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(line)} |\n" for line in [headings, ["---"] * len(headings), *lines])
