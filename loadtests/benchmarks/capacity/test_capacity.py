"""Tests the benchmark's own parts, without root and without Berth's programs. Plain folders stand in for the kernel's control groups."""

import os
import signal
import subprocess
import sys
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from benchmarks.capacity import cgroups, machine, outcomes
from benchmarks.capacity.load import Load
from benchmarks.capacity.outcomes import NO_ANSWER, NOT_SENT, OK, REFUSED, TIMED_OUT, Command
from benchmarks.capacity.report import Report
from harness import HOST, ROOT, free_port, until


def hierarchy(folder, controllers, enabled=""):
    """A line of /proc/mounts for version 2."""
    (folder / "cgroup.controllers").write_text(controllers)
    (folder / "cgroup.subtree_control").write_text(enabled)
    return f"cgroup2 {folder} cgroup2 rw,nsdelegate 0 0\n"


def files(group):
    return {path.name: path.read_text() for path in group.path.iterdir() if path.is_file()}


def test_version_2_gets_weight_and_quotas(tmp_path):
    top = cgroups.find_top("top", hierarchy(tmp_path, "cpuset cpu io\n", "cpu io\n"))
    top.create_top()
    node = top.create_child("node", 0.08)
    assert files(top) == {"cpu.weight": "10000", "cgroup.subtree_control": "+cpu"}
    assert files(node) == {"cpu.max": "1600 20000"}

    node.limit(None)
    assert files(node) == {"cpu.max": "max 20000"}


def test_hybrid_machines_use_version_1(tmp_path):
    others = hierarchy(tmp_path, "hugetlb\n") + "cgroup /elsewhere cgroup rw,cpuset 0 0\n"
    top = cgroups.find_top("top", f"{others}cgroup {tmp_path} cgroup rw,cpu,cpuacct 0 0\n")
    top.create_top()
    assert files(top) == {"cpu.shares": "102400"}
    assert files(top.create_child("node", 0.08)) == {"cpu.cfs_period_us": "20000", "cpu.cfs_quota_us": "1600"}
    assert files(top.create_child("free", None))["cpu.cfs_quota_us"] == "-1"


@pytest.mark.parametrize(("controllers", "message"), [("cpuset io", "no mounted hierarchy"), ("cpu io", r"echo \+cpu")])
def test_missing_controllers_are_explained(tmp_path, controllers, message):
    with pytest.raises(cgroups.Error, match=message):
        cgroups.find_top("top", hierarchy(tmp_path, controllers, "io"))


def test_other_users_are_sent_to_sudo(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(SystemExit, match="need root"):
        machine.check_requirements()


def test_janitor_outlives_a_kill(tmp_path):
    script = "import os, sys; from benchmarks.capacity.machine import janitor\n"
    script += "with janitor(lambda: os.mkdir(sys.argv[1])): os.kill(os.getpid(), 9)"
    done = subprocess.run([sys.executable, "-c", script, tmp_path / "cleaned"], cwd=ROOT / "loadtests", check=False)
    assert done.returncode == -signal.SIGKILL
    until("the janitor has run", (tmp_path / "cleaned").exists)


def command(status=OK, path=0, arrived=0.0, seconds=0.01, attempts=1, unknown_attempts=0):
    return Command(arrived, arrived + seconds, 0, path, status, attempts, unknown_attempts, 1)


@pytest.mark.parametrize(
    ("counters", "expected"),
    [({0: 1}, (0, 0)), ({0: 2}, (0, 0)), ({}, (1, 0)), ({0: 3}, (0, 1)), ({0: 1, 1: 1}, (0, 1)), ({1: 1}, (1, 1))],
)
def test_audit_finds_lost_and_surplus_writes(counters, expected):
    commands = [command(), command(TIMED_OUT, unknown_attempts=1), command(REFUSED, path=1)]
    assert outcomes.audit(commands, counters) == expected


@pytest.mark.parametrize(
    ("third", "expected"), [({}, 0), ({"seconds": 0.5}, 3), ({"attempts": 2}, 3), ({"status": REFUSED}, 3), ({"arrived": 9}, 3)]
)
def test_recovery_counts_from_the_last_relapse(third, expected):
    commands = [command(arrived=0.5), command(arrived=1.5), command(**{"arrived": 2.5, **third}), command(arrived=3.5)]
    assert outcomes.seconds_until_normal(commands, 0, 4, median_ms=50) == expected
    assert outcomes.seconds_until_normal(commands, 0, 3, median_ms=50) == (None if expected else 0)


@pytest.mark.parametrize(("any_speed", "sort", "passes"), [("", "expect", False), ("1", "expect", True), ("1", "require", False)])
def test_small_sizes_excuse_only_speed(tmp_path, monkeypatch, any_speed, sort, passes):
    monkeypatch.setenv("LOADTESTS_ANY_SPEED", any_speed)
    report = Report(tmp_path / "results.json", {})
    report.begin("nodes")
    getattr(report, sort)("a figure that is missing", None, "below", 100)
    assert report.summarize() == passes


@pytest.fixture(scope="module")
def generator(tmp_path_factory):
    return [str(machine.build_generator(tmp_path_factory.mktemp("generator")))]


@pytest.fixture
def server():
    """Answers with the status that the path names, or hangs up for 0. Yields its address, and the idempotency keys that it has seen."""
    keys = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            self.rfile.read(int(self.headers["content-length"]))
            keys.append(self.headers["idempotency-key"])
            self.do_GET()

        def do_GET(self):
            status = self.path.split("/")[1]
            self.close_connection = status == "0"
            if not self.close_connection:
                self.wfile.write(f"HTTP/1.1 {status} Status\r\nContent-Length: 2\r\n\r\n".encode())
                self.wfile.write(b"{}")

    class Server(ThreadingHTTPServer):
        request_queue_size = 64

        def handle_error(self, *_):
            """The generator resets its connections when it exits."""

    with Server((HOST, 0), Handler) as running:
        threading.Thread(target=running.serve_forever, args=(0.01,), daemon=True).start()
        yield running.server_address, keys
        running.shutdown()


def test_generator_records_outcomes_and_retries(generator, server, tmp_path):
    address, keys = server
    statuses = [OK, REFUSED, TIMED_OUT, NO_ANSWER]
    with Load(generator, tmp_path / "load", [f"/{status}/add" for status in statuses], [address], retries=1) as load:
        load.offer(burst=40)

    commands = load.commands()
    assert len(commands) == 40 and all(each.status == statuses[each.path] for each in commands)
    seen = {(each.status, each.attempts, each.unknown_attempts) for each in commands}
    assert seen == {(OK, 1, 0), (REFUSED, 2, 0), (TIMED_OUT, 2, 2), (NO_ANSWER, 2, 2)}
    assert sorted(Counter(keys).values()) == sorted(each.attempts for each in commands)


def test_other_paths_are_read(generator, server, tmp_path):
    address, keys = server
    with Load(generator, tmp_path / "load", ["/200"], [address]) as load:
        load.offer(burst=3)

    assert [each.status for each in load.commands()] == [OK] * 3
    assert not keys


def test_arrivals_ignore_the_answers(generator, tmp_path):
    with Load(generator, tmp_path / "load", ["/200"], [(HOST, free_port())]) as load:
        load.offer(rate=100)
        until("ten commands have ended", lambda: len(load.commands()) >= 10)

    commands = sorted(load.commands())
    assert {each.status for each in commands} == {NOT_SENT}
    assert commands[9].arrived - commands[0].arrived == pytest.approx(0.09)


def test_inexplicable_statuses_fail_the_load(generator, server, tmp_path):
    with pytest.raises(AssertionError, match="404"), Load(generator, tmp_path / "load", ["/404"], [server[0]]) as load:
        load.offer(burst=1)
