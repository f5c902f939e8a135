"""A restore as an operator sees it: in `berth status`, in the metrics, and on the standard error of the commands."""

import json
import os
import pty
import re
import subprocess
import termios

import pytest

from harness import Cluster, Shape, ask, environment, until


def berth(programs, *words):
    return subprocess.run([f"{programs}/berth", *words], env=environment({}), capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture
def archive(programs, tmp_path):
    """The archive of a cluster that has just been killed, so that a restore waits for a sign of life."""
    place = str(tmp_path / "archive")
    settings = {"BERTH_ARCHIVE__URL": place, "BERTH_ARCHIVE__INTERVAL": "15s"}
    with Cluster(Shape(programs, nodes=1, shards=2, node_settings=settings), tmp_path / "lost") as lost:
        lost.command("counter", "visits", "add", {"by": 1})
        until("it is archived", lambda: berth(programs, "verify", "--from", place, "--entity", "counter/visits").returncode == 0)
        lost.kill_all()
    return place


def test_status_and_metrics_name_the_restore(programs, archive, tmp_path):
    settings = {"BERTH_ARCHIVE__URL": archive, "BERTH_ARCHIVE__RESTORE": "latest"}
    cluster = Cluster(Shape(programs, nodes=1, shards=2, node_settings=settings), tmp_path / "restored")
    url = "http://{}:{}".format(*cluster.gateway.admin)

    def waited():
        view = json.loads(berth(programs, "status", "--json", "--url", url).stdout or "{}")
        return max((each["done"] for each in view.get("progress", []) if each["work"] == "restore-wait"), default=0)

    try:
        cluster.start_all()
        first = until("the restore waits", waited)
        until("the wait advances", lambda: waited() > first)
        status = berth(programs, "status", "--check", "--url", url)
        page = ask(cluster.gateway.admin, "GET", "/metrics").body.decode()
    finally:
        cluster.kill_all()

    assert status.returncode == 3
    assert "info restoring" in status.stdout
    assert not re.search("no-owner|elected|critical", status.stdout)
    assert re.search(r'^berth_gateway_work_left_seconds\{.*work="restore-wait".*\} [1-9]', page, re.MULTILINE)
    assert not re.search(r'^berth_gateway_findings\{.*severity="critical".*\} [1-9]', page, re.MULTILINE)


def first_output(programs, archive, data, pipe, wanted):
    """The standard error of a restore until it has what is wanted, and its standard output by then."""
    ours, theirs = pipe
    words = [f"{programs}/berth", "restore", "--successor", "--from", archive, "--nodes", "1", "--data", str(data)]
    with subprocess.Popen(words, env=environment({"TERM": "xterm"}), stdout=subprocess.PIPE, stderr=theirs) as process:
        os.close(theirs)
        written = b""
        try:
            while not re.search(wanted.encode(), written):
                piece = os.read(ours, 4096)
                assert piece, written
                written += piece
        finally:
            process.kill()
            os.close(ours)
        return written.decode(errors="replace"), process.communicate()[0]


def test_a_terminal_gets_a_bar(programs, archive, tmp_path):
    terminal = pty.openpty()
    termios.tcsetwinsize(terminal[1], (24, 120))
    written, output = first_output(programs, archive, tmp_path / "data", terminal, r"at most \d+ s left \[█.*\r")
    assert not re.search(r"so far[^\r]*\r\n", written), "the bar stays in its line"
    assert not output


def test_a_pipe_gets_plain_lines(programs, archive, tmp_path):
    written, output = first_output(programs, archive, tmp_path / "data", os.pipe(), r"Progress: Waiting for a sign of life.*left\n")
    assert written.isascii()
    assert not re.search("[\x1b\r]", written)
    assert not output
