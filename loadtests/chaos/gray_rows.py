"""The rows that `gray` compares with a killed node, the findings that must name them, and the rule of the comparison. Pure."""

from collections.abc import Iterator
from dataclasses import dataclass

from chaos.catalogue import ROWS
from chaos.scene import Row

# The run with which all others are compared.
KILLED = "owner-kill"
# Rows that harm one node or one of its links, although they take no node away, or take a gateway too.
ALSO = {"gateway-from-owner", "node-without-files", "clock-ahead", "clock-behind", "clock-here-and-there"}
# Rows that take one node away, but harm others too.
OF_SEVERAL = {"clock-and-failover", "clock-far-ahead"}
# Rows that consist of short pulses, which are repeated instead of being held.
PULSES = {"crash-loop", "stutter", "flapping-link", "clock-here-and-there"}
# Rows that cost only a hop, so no node may give way.
DETOURS = {"gateway-from-owner", "one-link"}
# Rows in which at most 1 % of the requests may fail, however many do with the node killed.
JUDGED_BY_RESULTS = {"slow-reads", "narrow-link", "node-without-files"}

# Rows that may do more harm than a dead node, or go unnamed. They must still lose nothing. This list may only shrink.
EXCEPTIONS = {
    "flapping-link": "an owner gets its shards back between two cuts",
    "lossy-link": "an owner keeps its shards while most packets arrive",
    "messy-link": "an owner keeps its shards while most packets arrive",
    "slow-link": "an owner keeps its shards while its heartbeats arrive in time",
    "slow-disk": "a disk counts as slow only if one operation takes seconds",
    "stutter": "pauses that are shorter than an election go unnoticed",
    "crash-loop": "a node may get its shards back between two crashes",
}

SILENT = {"node-silent", "replicas-missing"}
CUT_OFF = SILENT | {"node-cut-off"}
# One of these findings must appear in the watched time. A row that is not listed ends or stops its node, which is then silent.
CAUSES = {
    "blocked-port": {"node-gives-way"},
    "little-time": {"node-gives-way"},
    "slow-reads": {"node-gives-way"},
    # The gateway may be unable to ask these for their findings.
    **dict.fromkeys(("narrow-link", "node-without-files"), {"node-gives-way"} | SILENT),
    "endless-decision": {"command-penalized"},
    "stack-overflow": {"command-penalized"},
    "stuck-disk": {"disk-hangs"},
    "disk-full": {"disk-full"} | SILENT,
    "empty-files": {"repairing", "disk-repaired"},
    "slow-link": {"slow-link"},
    "foreign-disk": {"peer-refused"} | SILENT,
    **dict.fromkeys(DETOURS, {"link-broken"}),
    **dict.fromkeys(("owner-from-peers", "deaf-owner", "mute-owner", "flapping-link"), CUT_OFF),
}
# Rows that need no finding, because they are over at once, or may be drawn too small for the node to notice.
PASSING = {"copied-disk", "lost-file", "little-memory", "rotten-journal", "rotten-store", "short-journal", "short-store"}
PASSING |= {"clock-ahead", "clock-behind", "clock-here-and-there"}


@dataclass
class Harm:
    """The effects of a fault within the watched time."""

    failed_percent: float
    unfinished_percent: float
    p99_ms: float
    findings: set[str]
    has_acted: bool = True


def compared() -> list[Row]:
    """All rows that harm one node or one of its links. Changes of members and overlapping faults are not among them."""

    def harms_one(row: Row) -> bool:
        return (row.nodes, row.gateways) == (1, 0) and row.kind not in ("members", "overlaps") and row.name not in OF_SEVERAL

    return [row for row in ROWS.values() if harms_one(row) or row.name in ALSO]


def excesses(name: str, harm: Harm, killed: Harm) -> Iterator[tuple[str, str]]:
    """The checks that a row fails, each with its reason."""
    if harm.failed_percent > (1 if name in JUDGED_BY_RESULTS else killed.failed_percent + 1):
        yield "worse", f"{harm.failed_percent:.1f} % of the requests fail, and {killed.failed_percent:.1f} % with the node killed"
    if harm.unfinished_percent > killed.unfinished_percent + 1:
        yield "worse", f"{harm.unfinished_percent:.1f} % of the transfers wait, and {killed.unfinished_percent:.1f} % with the node killed"
    if harm.p99_ms > 2 * killed.p99_ms + 100:
        yield "too-slow", f"p99 is {harm.p99_ms:.0f} ms, and {killed.p99_ms:.0f} ms with the node killed"

    causes = CAUSES.get(name, SILENT)
    if harm.has_acted and name not in PASSING and not causes & harm.findings:
        yield "unnamed", f"none of {sorted(causes)} is among the findings {sorted(harm.findings)}"
    if name in DETOURS and "node-gives-way" in harm.findings:
        yield "gave-way", "a node has given way, although a relay suffices"
