"""The scenario in which a node dies, and the survivors take its shards."""

import math
import time

from benchmarks.capacity.bench import Bench
from benchmarks.capacity.rig import Setup
from harness import until

SHARDS_PER_NODE = 4
# Time for hand-offs after the elections. It ends long before cluster.replace_after, when the planner would place all shards anew.
HAND_OFF_SECONDS = 5


def spread(bench: Bench) -> None:
    """One of three nodes is killed, and one of five. No survivor may get more than half of its shards."""
    for nodes in (3, 5):
        settings = {"BERTH_CLUSTER__SHARDS": str(SHARDS_PER_NODE * nodes)}
        with bench.cluster(Setup(node_cores=0.3, gateway_cores=0.3, nodes=nodes, node_settings=settings)) as rig:
            before = rig.owned()
            victim = max(before, key=before.__getitem__)
            rig.by_id()[victim].kill()

            until("the survivors own all shards", lambda: sum(rig.owned().values()) == sum(before.values()))
            elected = rig.owned()
            time.sleep(HAND_OFF_SECONDS)
            after = rig.owned()

        print(f"  {nodes} nodes own {list(before.values())} shards, after the elections {list(elected.values())},", end=" ")
        print(f"and {HAND_OFF_SECONDS} s later {list(after.values())}")
        bench.report.step(nodes=nodes, before=before, elected=elected, after=after)
        gain, half = max(count - before[name] for name, count in after.items()), math.ceil(before[victim] / 2)
        bench.report.expect(f"most shards that one of {nodes - 1} survivors has gained", gain, "at most", half)
