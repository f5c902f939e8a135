"""Follows the README of the example fleet: its requests get the answers that it shows, and its load test passes."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import Client, Local, environment, until
from k6.tests.folders import Folder, accepted
from scenarios.fleet.cluster import EXAMPLE
from scenarios.fleet.pager import Pager


@pytest.fixture
def pager() -> Iterator[Pager]:
    with Pager() as pager:
        yield pager


@pytest.fixture
def example(tmp_path: Path, pager: Pager) -> Path:
    """A copy, because Berth writes types and the load test into it."""
    copy = Path(shutil.copytree(EXAMPLE, tmp_path / "fleet"))
    settings = copy / "berth.toml"
    settings.write_text(settings.read_text().replace("http://127.0.0.1:9000", pager.url))
    return copy


@pytest.fixture
def cluster(start_cluster, example: Path) -> Local:
    options = ("--kinds", str(example / "kinds"), "--config", str(example / "berth.toml"))
    cluster = start_cluster(Local, "berth", *options, nodes=1, shards=2)
    until("the kinds are loaded", lambda: "/docs" in cluster.gateway.log())
    assert "Nothing is deployed" not in cluster.gateway.log(), cluster.gateway.log()
    return cluster


def test_requests_get_the_shown_answers(cluster, pager):
    blocks = re.findall(r"(?ms)^```console\n(.*?)^```", (EXAMPLE / "README.md").read_text())
    lines = "".join(blocks).replace("http://127.0.0.1:8080", cluster.url).splitlines()
    script = "\n".join(line.removeprefix("$ ") for line in lines if line.startswith("$ "))

    done = subprocess.run(["bash", "-euc", script], env=environment({"no_proxy": "*"}), capture_output=True, text=True, timeout=120)
    assert done.stdout.splitlines() == [line for line in lines if not line.startswith("$ ")], done.stderr
    until("the alert has arrived", lambda: pager.alerts_of("c1")[:1] == ["overloaded"])


def test_the_load_test_passes(cluster, example, programs, pager):
    folder = Folder(example / "load")
    assert "Kept your" in folder.generate(programs, "--kinds", example / "kinds", "--allow-calls")

    summary = folder.k6(cluster.url, "smoke.js", API_KEY="office", VUS="2", DURATION="3s")
    assert accepted(summary) == {f"device/{command}" for command in ("install", "desire", "confirm", "report")}, summary

    office = Client(cluster.address, {"authorization": "Bearer office"})
    readings = int(re.findall(r"device/report +(\d+)", summary)[0])
    (series,) = office.get("/v1/rollups/device/energy?period=hour")["series"]
    assert sum(period["count"] for period in series["periods"]) == readings
    until("an alert has arrived", lambda: pager.alerts)
