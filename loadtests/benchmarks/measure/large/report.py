"""Prints the saved figures of a run, and compares them with the targets. It measures nothing."""

from collections.abc import Iterator
from typing import Any, NamedTuple

Run = dict[str, Any]
REPLACEMENT_RATIO_MAX = 8
JOIN_RATIO_MAX = 1.1
READ_RATIO_MAX = 1.5
GROWTH_RATIO_MAX = 1.3
# These are the benchmark's own work, or its yardstick.
UNCOMPARED_STEPS = ("cp", "rest", "proof", "proof-restored")
HEADING = (
    f"{'step':15}{'seconds':>8}{'processor':>10}{'÷ cp':>7}{'GB read':>9}{'from disk':>10}{'written':>9}"
    f"{'disk, GB':>10}{'memory, MiB':>13}{'requests':>10}{'failed':>7}{'slowest, s':>11}"
)


class Target(NamedTuple):
    name: str
    figure: str
    limit: str
    is_met: bool | None  # None if there is no figure or no limit


def step_line(run: Run, name: str) -> str:
    step, copy_seconds = run["steps"][name], copy_processor_seconds(run)
    ratio = f"{step['processor_seconds'] / copy_seconds:.1f}" if copy_seconds else ""
    return (
        f"{name:15}{step['seconds']:8.1f}{step['processor_seconds']:10.2f}{ratio:>7}{step['read_bytes'] / 1e9:9.2f}"
        f"{step['disk_read_bytes'] / 1e9:10.2f}{step['written_bytes'] / 1e9:9.2f}{step['disk_peak_bytes'] / 1e9:10.2f}"
        f"{step['memory_peak_bytes'] / 2**20:13.0f}{step['requests']:10}{step['failed']:7}{step['latency_seconds_max']:11.2f}"
    )


def copy_processor_seconds(run: Run) -> float:
    return float(run["steps"].get("cp", {}).get("processor_seconds", 0))


def notes(run: Run) -> Iterator[str]:
    steps = run["steps"]
    if refused := steps.get("load", {}).get("refused"):
        yield f"The load has repeated {refused} commands that got 429."
    if "cp" in steps:
        yield f"One store takes {steps['cp']['store_bytes'] / 1e9:.2f} GB."
    if "backup" in steps:
        yield f"The archive takes {steps['backup']['archive_bytes'] / 1e9:.2f} GB."
    if "restore" in steps:
        yield f"The restored cluster served after {steps['restore']['seconds_until_serving']:.1f} s."
    for name, moment in (("proof", "At the end"), ("proof-restored", "After the restore")):
        if name in steps:
            yield f"{moment}, none of {steps[name]['acknowledged']} acknowledged writes is lost or doubled."


def ratio_target(name: str, ratio: float | None, limit: float | None) -> Target:
    is_met = None if ratio is None or limit is None else ratio <= limit
    return Target(name, "not measured" if ratio is None else f"{ratio:.2f}", str(limit or ""), is_met)


def targets(run: Run, smaller: Run | None) -> Iterator[Target]:
    steps, copy_seconds = run["steps"], copy_processor_seconds(run)

    replacement = steps["replace"]["processor_seconds"] / copy_seconds if "replace" in steps and copy_seconds else None
    yield ratio_target("processor time to replace a node ÷ cp of one store", replacement, REPLACEMENT_RATIO_MAX)

    name = "peak disk use of an old node during a join ÷ its use before"
    if "rest" in steps or "join" not in steps:
        yield ratio_target(name, old_growth(steps, "join", "rest") if "join" in steps else None, JOIN_RATIO_MAX)
    else:
        yield Target(name, f"{old_growth(steps, 'join'):.2f} or more; only the step rest tells", str(JOIN_RATIO_MAX), None)
    yield cleaning_target(run)

    for step, moment, limit in (("replace", "before any split", None), ("resend", "after two splits", READ_RATIO_MAX)):
        ratio = steps[step]["senders_read_bytes"] / steps[step]["sent_bytes"] if step in steps else None
        yield ratio_target(f"bytes read to send a shard {moment} ÷ bytes sent", ratio, limit)

    if not smaller:
        yield ratio_target("each step's processor time per GB ÷ that of a smaller run", None, GROWTH_RATIO_MAX)
        return
    for step in steps:
        if step in smaller["steps"] and step not in UNCOMPARED_STEPS:
            own, other = (each["steps"][step]["processor_seconds"] / each["data_bytes"] for each in (run, smaller))
            name = f"{step}: processor time per GB ÷ that at {smaller['data_bytes'] / 1e6:.0f} MB"
            yield ratio_target(name, own / other, GROWTH_RATIO_MAX)


def old_growth(steps: Run, *names: str) -> float:
    """The highest ratio of an old node's peak in these steps to its use before the join."""
    return float(max(steps[name]["old_peak_bytes"][node] / size for name in names for node, size in steps["join"]["old_bytes"].items()))


def cleaning_target(run: Run) -> Target:
    name, steps, limit = "the same until its freed pages are cleaned", run["steps"], run["disk_limit_bytes"]
    if "clean" not in steps:
        return Target(name, "not measured", "within the limit", None)

    since_join = [step for step in ("join", "rest", "clean") if step in steps]
    peak = max(size for step in since_join for size in steps[step]["old_peak_bytes"].values())
    figure = f"{old_growth(steps, *since_join):.2f}, or {peak / 1e9:.2f} GB"
    if blocked := steps["clean"]["blocked"]:
        figure += f"; {len(blocked)} of the nodes lack the room to clean"
    return Target(name, figure, f"{limit / 1e9:.2f} GB" if limit else "no --disk-limit", peak <= limit if limit else None)


def print_report(run: Run, smaller: Run | None) -> None:
    print(f"\n{run['count']} documents with {run['data_bytes'] / 1e6:.0f} MB\n\n{HEADING}")
    print(*(step_line(run, name) for name in run["steps"]), "", *notes(run), sep="\n")

    print(f"\n{'target':62}{'at most':>17}{'':8}measured")
    for target in targets(run, smaller):
        verdict = {True: "met", False: "missed", None: ""}[target.is_met]
        print(f"{target.name:62}{target.limit:>17} {verdict:7}{target.figure}")
