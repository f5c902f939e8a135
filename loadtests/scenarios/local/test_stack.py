"""deploy/stack.py says why it cannot start, and leaves no process behind. Its guide in the manual tests the running cluster."""

import os
import socket
import subprocess

import pytest

from harness import ROOT


def failure(folder):
    command = [ROOT / "deploy/stack.py", "--programs", folder, "--data", folder]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    return done.stderr


@pytest.fixture
def stand_ins(tmp_path):
    """Gateways that fail once all nodes run."""
    for name, lines in {
        "berth-node": "echo $$ >> started; exec sleep 100",
        "berth-gateway": 'until [ "$(wc -l < started)" -eq 3 ]; do sleep 0.1; done; echo a wrong setting; exit 2',
    }.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{lines}\n")
        (tmp_path / name).chmod(0o755)
    return tmp_path


def test_missing_program_names_its_build(tmp_path):
    assert "berth-node was not found; run `cargo build" in failure(tmp_path)


def test_port_in_use_starts_nothing(stand_ins):
    with socket.create_server(("127.0.0.1", 7401)):
        assert "port 7401 is in use" in failure(stand_ins)
    assert not (stand_ins / "started").exists()


def test_failed_start_stops_the_others(stand_ins):
    assert "a wrong setting" in failure(stand_ins)
    for pid in (stand_ins / "started").read_text().split():
        with pytest.raises(ProcessLookupError):
            os.kill(int(pid), 0)
