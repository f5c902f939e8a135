"""A node stays below the memory that its settings add up to, although its documents take forty times their JSON."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from harness import Cluster

# With the other caches and queues, and 300 MiB for the program, these settings add up to 508 MiB.
SETTINGS = {"BERTH_SHARD__RESIDENT_BYTES_MAX": "32MiB", "BERTH_SHARD__COMMANDS_SIZE": "32MiB"}
LIMIT_MIB = 512

# Each takes 38 kB as JSON, and 1.4 MB in memory. Together they exceed the limit.
DRAWING = {"points": [{"x": place, "y": place} for place in range(2000)]}
DRAWINGS = 450


def test_small_objects_stay_within_the_limit(start_cluster: Callable[..., Cluster]) -> None:
    cluster = start_cluster(nodes=1, node_settings=SETTINGS)
    node, ids = cluster.nodes[0], [str(number) for number in range(DRAWINGS)]

    def check_peak(phase: str) -> None:
        peak_mib = node.memory_mib("VmHWM")
        print(f"{phase}: at most {peak_mib:.0f} MiB")
        assert peak_mib < LIMIT_MIB, phase

    for entity in ids:
        cluster.command("document", entity, "put", {"value": DRAWING})
    check_peak("one writer")

    with ThreadPoolExecutor(128) as clients:
        # The bodies are small, so nothing holds these commands back before they load their documents.
        list(clients.map(lambda entity: cluster.command("document", entity, "merge", {"patch": {"id": entity}}), ids))
    check_peak("many writers")

    with ThreadPoolExecutor(32) as clients:
        states = clients.map(lambda entity: cluster.state("document", entity) == DRAWING | {"id": entity}, ids)
        assert all(states)
    check_peak("many readers")
