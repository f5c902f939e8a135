"""Options and fixtures for the Python tests of this repository, which run Berth's real programs.

    def test_writes_outlast_a_node(start_cluster):
        cluster = start_cluster(shards=2, node_settings={"BERTH_FEED__KINDS": "*"})
        cluster.command("counter", "visits", "add", {"by": 1})
        cluster.nodes[0].kill()
        assert cluster.state("counter", "visits") == {"value": 1}

A test imports modules by their paths within loadtests, such as `harness` or `scenarios.calls.bank`. Its row in
loadtests/suites.toml has the tools `pytest` and `programs`, and a command like this:

    { run = 'pytest loadtests/scenarios/FOLDER/test_NAME.py --programs="$programs" --seed $RUN', full = '--full' }
"""

import contextlib
import itertools
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from harness import TARGET, Cluster, Shape


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("Berth").addoption
    folder: dict[str, Any] = {"type": os.path.abspath, "metavar": "FOLDER"}

    add("--programs", **folder, default=str(TARGET / "debug"), help="the programs to test (default: target/debug)")
    add("--earlier", **folder, help="the programs of an earlier release, for tests of upgrades")
    add("--older", **folder, help="the programs of the release before that of --earlier")
    add("--seed", type=int, default=1, help="the seed of random choices (default: 1)")
    add("--full", action="store_true", help="the full size, which needs an idle machine")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "proof: shows that another test can fail. It always has the small size, and runs at night.")


def pytest_report_header(config: pytest.Config) -> str:
    options = config.option
    return f"programs: {options.programs}, seed: {options.seed}, size: {'full' if options.full else 'small'}"


@pytest.fixture(scope="session")
def programs(pytestconfig: pytest.Config) -> str:
    """The folder of the programs under test."""
    return pytestconfig.option.programs


@pytest.fixture(scope="session")
def earlier(pytestconfig: pytest.Config) -> str:
    """The folder of an earlier release's programs. A test that needs them fails without them."""
    return pytestconfig.option.earlier or pytest.fail("name the programs of an earlier release with --earlier=FOLDER")


@pytest.fixture(scope="session")
def seed(pytestconfig: pytest.Config) -> int:
    return pytestconfig.option.seed


@pytest.fixture(scope="session")
def full(pytestconfig: pytest.Config) -> bool:
    """Whether the test runs at its full size. Only then may it judge speed."""
    return pytestconfig.option.full


@pytest.fixture
def start_cluster(programs: str, tmp_path: Path) -> Iterator[Callable[..., Cluster]]:
    """A function that starts a cluster and returns it once it is ready. Its keywords are the fields of `Shape`.

    Another class and its arguments may come first, as in `start_cluster(Local, "examples/shop", nodes=1)`. All
    processes end with the test. Their data and logs are kept if it fails.
    """
    numbers = itertools.count(1)

    with contextlib.ExitStack() as clusters:

        def start(cluster_class: Callable[..., Cluster] = Cluster, *arguments: Any, **shape: Any) -> Cluster:
            place = tmp_path / f"cluster-{next(numbers)}"
            print(f"Data and logs are in {place}")

            shape.setdefault("programs", programs)
            return clusters.enter_context(cluster_class(Shape(**shape), *arguments, place=place))

        yield start
