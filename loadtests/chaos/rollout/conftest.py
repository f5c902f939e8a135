"""The folder of the proxies, for the tests of rollouts."""

import os

import pytest

from compatibility.proxies.programs import PROXIES, Tools
from harness import TARGET


@pytest.fixture(scope="session")
def tools() -> Tools:
    tools = Tools(os.environ.get("BERTH_PROXIES_TOOLS", TARGET / "proxies"))
    tools.install(PROXIES)
    return tools
