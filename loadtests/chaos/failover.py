"""Reports how long failovers take, and checks their time limits."""

from chaos.trial import percentile


def failover_cells(report, trial, load, first, since):
    """Cells for the duration of a failover. `slowest` is the longest request of all."""
    times = list(first.values())
    report.sample("kill to first write, per shard", times)
    if times:
        report.sample("kill to first write on the last shard, per try", [max(times)])
    slowest = [o.completed - o.invoked for o in load.operations if o.invoked > since - 1 and o.completed < float("inf")]
    return {
        "shards": len(times),
        "p50 s": percentile(times, 50) if times else "",
        "max s": max(times, default=""),
        "slowest s": max(slowest, default=""),
    }


def check_bounds(report, trial, options):
    """Checks the limits on the failover time, which hold for all tries together."""
    times = report.samples["kill to first write, per shard", "s"]
    for percent, bound in ((50, options.p50), (99, options.p99)):
        if times and percentile(times, percent) > bound:
            trial.too_slow("too-slow", f"p{percent} of kill to first write is {percentile(times, percent):.2f} s, above {bound} s")
    report.violations += [(trial, violation) for violation in trial.violations]
    trial.violations = []
