"""The load of the measurements outlasts an overload, but hides no lasting refusal."""

import pytest

from benchmarks.measure import load
from chaos import fsyncs

COMMANDS = [("busy", f"key-{number}") for number in range(40)]


@pytest.fixture
def cluster(start_cluster, tmp_path):
    """Its disk is so slow that the commands overlap, and exceed the limit of one entity."""
    slow_disk, limit = fsyncs.Delay(str(tmp_path), 100).settings, {"BERTH_IN_FLIGHT_PER_ENTITY_MAX": "8"}
    return start_cluster(nodes=1, shards=1, node_settings=slow_disk, gateway_settings=limit)


def test_refused_commands_are_applied_once(cluster, capsys):
    load.add(cluster, iter(COMMANDS), 32)

    assert "got 429" in capsys.readouterr().out
    assert cluster.state("counter", "busy") == {"value": len(COMMANDS)}


def test_lasting_refusal_ends_the_load(cluster, monkeypatch):
    monkeypatch.setattr(load, "REFUSED_SECONDS_MAX", 0)

    with pytest.raises(SystemExit, match="was refused.*overloaded"):
        load.add(cluster, iter(COMMANDS), 32)
