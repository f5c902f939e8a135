"""Reads the permitted cancellations from the manual's table, so that the two cannot differ."""

from harness import ROOT

PAGE = ROOT / "shared/manual/concepts/life-cycle.md"


def read_table() -> dict[str, set[str]]:
    """For each row, the columns whose cell begins in bold."""
    lines = [line for line in PAGE.read_text().splitlines() if line.startswith("|")]
    head, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return {row[0]: {column for column, cell in zip(head, row, strict=True) if cell.startswith("**")} for row in rows}


CANCELLED_BY = read_table()
