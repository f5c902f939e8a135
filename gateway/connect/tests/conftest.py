"""Sets up the tests of berth-connect, which use real servers on loopback. They need Linux, PostgreSQL, nats-server and
openssl, and those of Kafka and Flink also a JDK and Maven. With --full, Go builds a current nats-server.

Most tests wait for leases, so it pays to run several files at a time, with `-n 4 --dist loadfile` of pytest-xdist.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import support


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("Berth").addoption
    add("--nodes", type=int, choices=(1, 3, 5), default=1, help="nodes per region of replicated kinds (default: 1)")
    add("--partition", type=int, default=20, metavar="SECONDS", help="how long --full cuts a region off (default: 20)")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "full_only: is skipped without --full. The suite `connectors-long` runs these tests.")

    options = config.option
    support.PROGRAMS, support.EARLIER, support.FULL = Path(options.programs), options.earlier, options.full
    support.REGION_NODES, support.PARTITION_SECONDS = options.nodes, options.partition if options.full else 0


@pytest.fixture(scope="module", autouse=True)
def surroundings(request: pytest.FixtureRequest) -> Iterator[None]:
    """Gives each test file a folder and a clean environment, and ends the processes that it has started."""
    # PostgreSQL may run as another user, who could not enter pytest's temporary folders.
    support.place = Path(tempfile.mkdtemp(prefix=f"berth-connect-{request.path.stem}-"))
    support.place.chmod(0o711)
    failures = request.session.testsfailed

    with pytest.MonkeyPatch.context() as patch, support.at_end:
        # The caller's collector, database settings and proxy must not affect the tests.
        for name in [name for name in os.environ if name.startswith(("OTEL_", "PG"))]:
            patch.delenv(name)
        for name in ("NO_PROXY", "no_proxy"):
            patch.setenv(name, "127.0.0.1,localhost")
        yield

    if request.session.testsfailed == failures:
        shutil.rmtree(support.place)


@pytest.fixture(autouse=True)
def mention_logs() -> None:
    print(f"Data and logs are in {support.place}")
