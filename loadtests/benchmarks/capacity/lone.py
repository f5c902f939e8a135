"""The scenario that compares a lone client's latency between two folders of programs."""

import statistics

from benchmarks.capacity.bench import Bench
from benchmarks.capacity.rig import Rig, Setup

ROUNDS = 12
# Allows for noise. Compare a folder with itself to see how much there is.
RATIO_MAX = 1.05


def lone(bench: Bench) -> None:
    """One client sends commands to the programs and to those of --earlier, in turns. There are no quotas."""
    setup, ratios = Setup(node_cores=None, gateway_cores=None), []
    with bench.cluster(setup, bench.earlier) as earlier, bench.cluster(setup) as current:
        rigs = [earlier, current]
        for rig in rigs:
            # A delay that both have would hide a difference.
            rig.set_sync_seconds(0)
            median_ms(rig, bench.seconds(2))

        for _ in range(ROUNDS):
            rigs.reverse()
            medians = {rig: median_ms(rig, bench.seconds(1)) for rig in rigs}
            ratios.append(medians[current] / medians[earlier])
            print(f"  median {medians[current]:.3f} ms, and with the earlier programs {medians[earlier]:.3f} ms")
            bench.report.step(median_ms=medians[current], earlier_median_ms=medians[earlier])

    print(f"  the ratios of the rounds range from {min(ratios):.2f} to {max(ratios):.2f}")
    bench.report.expect("median latency ÷ that of the earlier programs", statistics.median(ratios), "at most", RATIO_MAX)


def median_ms(rig: Rig, seconds: float) -> float:
    # Few entities, so that the warm-up creates them all.
    with rig.load(rig.paths()[:100]) as load:
        load.offer(clients=1)
        window = load.watch(seconds)
    median = window.latency_ms()
    assert median and not window.failed, f"a lone client is not served: {window}"
    return median
