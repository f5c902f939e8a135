"""`main_with` starts where most services in Rust begin: below `#[tokio::main]`, and after the program has set up its own log."""

from pathlib import Path
from signal import SIGINT

from harness import Local

PROGRAM = "examples/releases"
USUAL = {"SHOP_MAIN": "usual"}


def test_a_node_starts_from_the_usual_main(start_cluster):
    [node] = start_cluster(nodes=1, shards=1, node_program=PROGRAM, node_settings=USUAL | {"SHOP_ROLE": "node"}).nodes

    assert node.stop(SIGINT) == 0
    # Berth's own format has no member "fields".
    assert '"fields":{"message":"node stopped"' in Path(node.log_path).read_text()


def test_a_local_cluster_starts_from_the_usual_main(start_cluster):
    [process] = start_cluster(Local, PROGRAM, nodes=1, shards=1, node_settings=USUAL).gateways

    assert process.stop(SIGINT) == 0
    assert '"fields":{"message":"node stopped"' in Path(process.log_path).read_text()
