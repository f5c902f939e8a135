"""The first requests to a new cluster, with real processes."""

import subprocess
import time
from pathlib import Path

import pytest

from chaos import fsyncs
from harness import WAIT_SECONDS_MAX, Cluster, Shape, ask, environment

STARTS, STARTS_FULL = 3, 30


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_ready_cluster_accepts_creations(nodes, programs, full, tmp_path):
    """The cluster version races with the elections, and loses most often against a single one.
    gateway/tests/gateway/readiness.rs checks the same without chance."""
    for number in range(STARTS_FULL if full else STARTS):
        cluster = Cluster(Shape(programs, nodes=nodes, shards=1), place=tmp_path / str(number))
        try:
            # The harness would wait for more than the gateway, and poll too slowly to meet the first moment.
            cluster.start_all()
            deadline = time.monotonic() + WAIT_SECONDS_MAX
            while ask(cluster.gateway.public, "GET", "/readyz").status != 200:
                assert time.monotonic() < deadline, cluster.gateway.log_tail(10)
                time.sleep(0.005)

            created = ask(cluster.gateway.public, "POST", "/v1/entities/counter?command=add", {"by": 1}, {"prefer": "wait=30"})
            assert created.status == 201, (number, created.body)
        finally:
            cluster.kill_all()


def test_a_new_project_needs_only_scripts(start_cluster, programs, tmp_path):
    """The Helm commands of the README and the manual set nothing else for it."""
    cluster = start_cluster(nodes=1, shards=2, node_settings={"BERTH_SCRIPTS__ENABLED": "true"})
    admin = "http://{}:{}".format(*cluster.gateway.admin)
    for words in (["init", "shop"], ["deploy", "shop/kinds", "--url", admin]):
        subprocess.run([Path(programs, "berth"), *words], cwd=tmp_path, env=environment({}), check=True)

    cluster.command("seat", "a1", "hold", {"guest": "ann"})
    assert cluster.state("seat", "a1")["guest"] == "ann"


def test_commands_take_a_path_prefix(start_cluster, programs):
    cluster = start_cluster(nodes=1, shards=1, gateway_settings={"BERTH_PATH_PREFIX": "/eu/berth"})

    def run(prefix, *words):
        url = "http://{}:{}".format(*cluster.gateway.public) + prefix
        return subprocess.run([Path(programs, "berth"), *words, "--url", url], env=environment({}), capture_output=True, text=True)

    for words in (["call", "counter/a", "add", '{"by":1}'], ["get", "counter/a"], ["types"]):
        done = run("/eu/berth/", *words)
        assert done.returncode == 0, done.stderr
    assert "404" in run("/other", "types").stderr, "the prefix must be sent"


def test_lone_node_with_a_slow_disk_gets_ready(start_cluster, tmp_path):
    """Its vote takes longer to reach the disk than the interval between two attempts to stand."""
    cluster = start_cluster(nodes=1, shards=1, node_settings=fsyncs.Delay(str(tmp_path), 150).settings)

    assert cluster.command("counter", "a", "add", {"by": 1})["version"] == 1
