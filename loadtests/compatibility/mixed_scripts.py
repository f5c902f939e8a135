#!/usr/bin/env python3
"""Updates a cluster under load from a release without scripts, and tries a deployment after each step.

    loadtests/compatibility/mixed_scripts.py FOLDER_OF_EARLIER_PROGRAMS [--programs FOLDER]

Ends with 0 if each deployment is refused with its cause until all nodes and gateways are updated, the next one serves, and every
transfer and command of the Rust kinds has counted once.
"""

import argparse
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from compatibility.two_releases import Cluster, Transfers
from deployments.tally import SETTINGS, SOURCE
from harness import Answer, add_programs_option, ask, until

MODULES = {"tally.js": SOURCE, "release.js": "export const release = 1, stateVersion = 0;"}


def deploy(cluster: Cluster) -> Answer:
    """Asks the second gateway, which is of this release from the start."""
    return ask(cluster.gateways[1].admin, "PUT", "/v1/deployment", {"modules": MODULES})


def check_refusal(cluster: Cluster, cause: str, moment: str) -> None:
    answer = deploy(cluster)
    assert answer.status == 503 and cause in answer.json()["detail"], f"{moment}: {answer}"
    print(f"{moment}: {answer.json()['detail']}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("earlier", type=os.path.abspath, help="the folder of the earlier programs")
    add_programs_option(parser)
    options = parser.parse_args()
    with Cluster(options.earlier, options.programs) as cluster:
        cluster.work("before the update")
        transfers = Transfers(cluster)
        cluster.configure(SETTINGS)
        for number, node in enumerate(cluster.nodes):
            check_refusal(cluster, "runs a release without scripts", f"{number} nodes are updated")
            cluster.roll([node], cluster.now, "this release")
        check_refusal(cluster, "need cluster version 16", "all nodes are updated, but one gateway is not")
        cluster.restart(cluster.gateway, programs=cluster.now)
        until("the deployment is accepted", lambda: deploy(cluster).status == 200)
        assert cluster.once(cluster.gateway.public, "POST", "/v1/entities/tally/a/add", {})["state"]["total"] == 1
        cluster.work("the deployment serves")
        transfers.finish()


if __name__ == "__main__":
    main()
