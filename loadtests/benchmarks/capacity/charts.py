#!/usr/bin/env python3
"""Draws two charts from the results.json of run.py: overload.svg and scale-out.svg. It needs matplotlib."""

import argparse
import json
import statistics
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure

Steps = list[dict[str, Any]]

MEASURED, IDEAL = "#1f5f9e", "#8795a3"
STYLE: Any = {
    "axes.edgecolor": "#52667a",
    "axes.grid": True,
    "axes.spines.right": False,
    "axes.spines.top": False,
    "axes.titlesize": 11,
    "font.sans-serif": ["Helvetica", "Arial", "DejaVu Sans"],
    "grid.color": "#e6ebf0",
    "legend.frameon": False,
    # Text stays text, and the same figures give the same file.
    "svg.fonttype": "none",
    "svg.hashsalt": "berth",
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path, help="the file results.json")
    parser.add_argument("--into", type=Path, metavar="FOLDER", help="default: the folder of the results")
    parser.add_argument("--format", choices=("svg", "png"), default="svg")
    options = parser.parse_args()
    try:
        results = json.loads(options.results.read_text(encoding="utf-8"))
    except (OSError, ValueError) as error:
        sys.exit(f"cannot read {options.results}: {error}")

    charts: dict[str, tuple[Callable[[Axes, Steps], None], str, dict[str, str]]] = {
        "overload": (draw_curve, "offered", {"node-curve": "The nodes are the limit", "gateway-curve": "A gateway is the limit"}),
        "scale-out": (draw_scaling, "offered", {"rust": "A counter in Rust", "typescript": "A costly command in TypeScript"}),
    }
    matplotlib.rcParams.update(STYLE)
    missing = []
    for name, (draw, key, titles) in charts.items():
        steps = {scenario: [step for step in results.get(scenario, {}).get("steps", []) if key in step] for scenario in titles}
        if not all(steps.values()):
            missing += [scenario for scenario in titles if not steps[scenario]]
            continue

        figure = Figure(figsize=(8, 3.2), layout="constrained")
        for place, (scenario, title) in enumerate(titles.items(), 1):
            draw(figure.add_subplot(1, len(titles), place, title=title), steps[scenario])
        path = (options.into or options.results.parent) / f"{name}.{options.format}"
        figure.savefig(path, metadata=dict.fromkeys(("Creator", "Date", "Format", "Type")))
        print(path)
    if missing:
        sys.exit(f"a chart lacks its figures: run the scenarios {' '.join(missing)}")


def draw_curve(axes: Axes, steps: Steps) -> None:
    capacity = steps[0]["capacity"]
    offered, served = ([0, *(step[key] / capacity for step in steps)] for key in ("offered", "served"))
    axes.plot([0, 1, offered[-1]], [0, 1, 1], "--", color=IDEAL, label=f"capacity ({capacity:,.0f} commands a second)")
    axes.plot(offered, served, "o-", color=MEASURED, label="served", markevery=slice(1, None), clip_on=False)
    axes.set(xlabel="offered load ÷ capacity", ylabel="served ÷ capacity", xlim=(0, None), ylim=(0, 1.4 * max(1, *served)))
    axes.legend(loc="upper left")


def draw_scaling(axes: Axes, steps: Steps) -> None:
    sizes = sorted({step["nodes"] for step in steps})
    medians = [statistics.median(step["served"] for step in steps if step["nodes"] == size) for size in sizes]
    linear = [statistics.median(step["offered"] for step in steps if step["nodes"] == size) for size in sizes]
    axes.plot(sizes, linear, "--", color=IDEAL, label="offered, the same for each node")
    axes.plot(sizes, medians, "o-", color=MEASURED, label="served, median of the runs")
    axes.plot([step["nodes"] for step in steps], [step["served"] for step in steps], "_", color=MEASURED, markersize=12, label="each run")

    top = 1.1 * max(*linear, *(step["served"] for step in steps))
    axes.set(xlabel=f"nodes, each with {steps[0]['node_cores']:g} cores", ylabel="commands a second", xticks=sizes, ylim=(0, top))
    axes.margins(x=0.1)
    axes.legend(loc="best")


if __name__ == "__main__":
    main()
