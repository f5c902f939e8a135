"""`rollout.js` passes while gateways restart behind a TCP balancer, and fails if they cut the connections that k6 keeps."""

import itertools
import subprocess

import pytest

from chaos.rollout.sites import site
from harness import ROOT, Process, environment, until

# k6's status if a threshold is crossed.
CROSSED = 99
# The limit for latency suits a debug build on a busy machine.
SETTINGS = {"RATE": "20", "VUS": "100", "ENTITIES": "20", "DURATION": "60s", "P95_MS": "60000", "RETRY": "15s"}


@pytest.fixture(params=["examples", "generated"])
def is_generated(request):
    return request.param == "generated"


def restart_under_k6(target, programs, place, is_generated):
    """Returns k6's status and its report."""
    folder = ROOT / "loadtests/k6"
    if is_generated:
        folder = place / "load"
        subprocess.run([f"{programs}/berth", "k6", folder, "--url", target.url, "--kind", "cart"], env=environment({}), check=True)

    words = ["k6", "run", "--quiet", "--no-color", "--no-usage-report", "--address=", str(folder / "rollout.js")]
    with Process("k6", words, SETTINGS | {"BASE_URL": target.url}, place / "k6.log") as k6:
        until("the load has begun", lambda: next(target.cluster.entities("cart"), None))
        k6.doom()

        restarts, turns = 0, itertools.cycle(target.cluster.gateways)
        while k6.is_running():
            target.restart(next(turns))
            restarts += has_load(target, k6)

        print(f"{restarts} restarts under load\n{k6.log().partition('Latency')[0]}")
        assert restarts >= len(target.cluster.gateways), "the restarts have outlasted the load"
        return k6.wait(), k6.log()


def has_load(target, k6):
    before = versions(target)
    until("k6 writes or ends", lambda: versions(target) > before or not k6.is_running())
    return versions(target) > before


def versions(target):
    return sum(cart["version"] for cart in target.cluster.entities("cart"))


def test_orderly_restarts_pass(programs, tmp_path, is_generated):
    with site(programs, tmp_path) as target:
        status, report = restart_under_k6(target, programs, tmp_path, is_generated)
    assert status == 0, report


@pytest.mark.proof
def test_cuts_by_0_6_0_fail(programs, earlier, tmp_path, is_generated):
    """Until 0.6.0, a gateway closed its idle connections without a warning."""
    with site(earlier, tmp_path) as target:
        status, report = restart_under_k6(target, programs, tmp_path, is_generated)
    assert status == CROSSED and "a connection was cut during a request" in report, report
