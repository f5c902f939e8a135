"""The fixtures `berth` and `async_berth` for pytest, which finds this module once the package is installed."""

from collections.abc import Iterator

import pytest

from .testing import AsyncFixture, Fixture


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("berth_kinds", "the folder of kinds, from the root directory (default: kinds, if that exists)")
    parser.addini("berth_program", "the program with the option --fixture (default: berth)", default="berth")
    parser.addini("berth_args", "further arguments of that program", type="args")


@pytest.fixture
def berth_args(pytestconfig: pytest.Config) -> list[str]:
    """Further arguments of `berth --fixture`. Override it for those that a test computes."""
    return list(pytestconfig.getini("berth_args"))


@pytest.fixture
def berth(pytestconfig: pytest.Config, berth_args: list[str]) -> Iterator[Fixture]:
    """A cluster for this test alone, with `client`, `url` and `advance`."""
    named = pytestconfig.getini("berth_kinds")
    kinds = pytestconfig.rootpath / (named or "kinds")
    with Fixture(kinds if named or kinds.is_dir() else None, program=pytestconfig.getini("berth_program"), args=berth_args) as fixture:
        yield fixture


@pytest.fixture
def async_berth(berth: Fixture) -> AsyncFixture:
    """The same cluster with an `AsyncClient`, and an `advance` to await."""
    # It belongs to no event loop, so it serves pytest-asyncio and AnyIO alike. Connections are closed with their loop.
    return AsyncFixture(berth)
