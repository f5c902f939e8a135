"""The fixtures of the tests of telemetry."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from harness import Cluster
from scenarios.alerts.protocols import MCP
from scenarios.telemetry.receiver import Receiver


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        yield server
        server.shutdown()


@pytest.fixture
def start_tickets(start_cluster: Callable[..., Cluster], programs: str) -> Callable[[dict[str, str]], Cluster]:
    """A function that starts a node and a gateway, both with these variables, and deploys the kind `ticket`."""

    def start(settings: dict[str, str]) -> Cluster:
        node = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s", "BERTH_FEED__KINDS": "*"}
        cluster = start_cluster(nodes=1, shards=1, node_settings=node | settings, gateway_settings=MCP | settings)
        kinds, url = str(Path(__file__).with_name("kinds")), "{}:{}".format(*cluster.gateway.admin)
        subprocess.run([f"{programs}/berth", "deploy", kinds, "--url", url], check=True)
        return cluster

    return start
