"""A rolling restart of the gateways fails no request of any protocol, behind a TCP balancer and behind each proxy of deploy/proxies.

Each link has a round trip of 20 ms, and the gateways have their default delays. The clients are in clients/. Each is named
SORT.NUMBER, has a connection of its own, and prints a line of JSON with its name and one of these:

    "version", N     its command has brought the counter with its name to this version
    "event", N       it follows a counter, and has got this event
    "moved", ""      a gateway has asked it to continue elsewhere
    "failed", TEXT
"""

import collections
import contextlib
import dataclasses
import json
import signal
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from chaos.rollout.sites import site
from compatibility.proxies.programs import PROXIES
from harness import ROOT, Process, until
from harness.faults import repeat_until_met

CLIENTS = Path(__file__).parent / "clients"
# Slow clients are silent for longer than a gateway's `leave_delay`.
PAUSE_SECONDS = 6
STREAMS = {"event-stream", "grpc-stream", "socket"}
WITHOUT_RETRIES = {"http1", "http2", "httpx", "mcp", "grpc", "long-poll", *STREAMS}
WITH_RETRIES = {"typescript-socket", *(f"{language}{use}" for language in ("go", "python", "typescript") for use in ("", "-stream"))}


@pytest.fixture(scope="module")
def go_load(tmp_path_factory):
    program = tmp_path_factory.mktemp("go") / "load"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", program, "."], cwd=CLIENTS / "go", check=True)
    return str(program)


class Load:
    def __init__(self, target, go_load, place):
        settings = {"PYTHONPATH": f"{ROOT / 'loadtests'}:{ROOT / 'shared/python'}", "no_proxy": "*"}
        if target.certificate:
            names = ("SSL_CERT_FILE", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "NODE_EXTRA_CA_CERTS")
            settings |= dict.fromkeys(names, str(target.certificate))

        programs = {
            "go": [go_load, target.url, target.http2_url],
            "python": [sys.executable, str(CLIENTS / "load.py"), target.url, target.http2_url],
            "typescript": ["node", str(CLIENTS / "load.mjs"), target.url],
        }
        self.processes = [Process(name, [*words, str(PAUSE_SECONDS)], settings, place / f"{name}.log") for name, words in programs.items()]

    def reports(self, *outcomes):
        """The details of each client's lines."""
        found = collections.defaultdict(list)
        for line in (line for process in self.processes for line in process.log_since_start()):
            if line.startswith('["') and line.endswith("]\n"):
                client, outcome, detail = json.loads(line)
                if outcome in outcomes:
                    found[client].append(detail)
        return found

    def wait_for_progress(self):
        """Waits until every client has had another response, so that all are connected."""
        before = self.reports("version", "event")

        def has_progress():
            now = self.reports("version", "event")
            assert sorts(now) == WITHOUT_RETRIES | WITH_RETRIES, f"{sorted(sorts(now))}; {dict(self.reports('failed'))}"
            return all(len(versions) > len(before[client]) for client, versions in now.items())

        until("every client has had a response", has_progress)


def sorts(clients):
    return {client.partition(".")[0] for client in clients}


@contextlib.contextmanager
def running_load(target, go_load, place):
    load = Load(target, go_load, place)

    with contextlib.ExitStack() as stack:
        for process in load.processes:
            stack.enter_context(process)

        load.wait_for_progress()
        yield load

        for process in load.processes:
            process.leave()
        assert [process.wait() for process in load.processes] == [0] * len(load.processes)


def restart_all(target, load, stop=signal.SIGTERM):
    for gateway in target.cluster.gateways:
        target.restart(gateway, stop)
        load.wait_for_progress()


def counters(target):
    gateway = target.cluster.gateway
    url = "{}://{}:{}/v1/entities/counter?include=state&limit=1000".format(target.url.partition(":")[0], *gateway.public)
    page = httpx.get(url, verify=target.context, trust_env=False).raise_for_status().json()
    return {counter["id"]: counter["state"]["value"] for counter in page["entities"]}


def check_rollout(target, go_load, place, full):
    rounds = 3 if full else 1
    with running_load(target, go_load, place) as load:
        for _ in range(rounds):
            restart_all(target, load)

    failures, written, moves = load.reports("failed"), load.reports("version"), load.reports("moved")
    print(f"{2 * rounds} restarts, {sum(map(len, written.values()))} commands, {sum(map(len, failures.values()))} failures")
    assert not failures, "\n".join(f"{client}: {len(errors)} times, first {errors[0]}" for client, errors in sorted(failures.items()))

    for client, versions in load.reports("version", "event").items():
        assert versions == list(range(1, len(versions) + 1)), f"{client} has missed or repeated a version"
    assert counters(target) == {client: len(versions) for client, versions in written.items()}

    # Each round has stopped both gateways, so it has met every lasting connection.
    for client in load.reports("version", "event"):
        assert len(moves[client]) >= rounds or not sorts([client]) & STREAMS, f"the restarts have not met {client}"


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "tls"])
def test_no_request_fails_behind_tcp(programs, go_load, tmp_path, full, has_tls):
    with site(programs, tmp_path, has_tls=has_tls) as target:
        check_rollout(target, go_load, tmp_path, full)


@pytest.mark.parametrize("proxy", PROXIES, ids=lambda proxy: proxy.name)
def test_no_request_fails_behind_proxy(programs, tools, go_load, tmp_path, full, proxy):
    with site(programs, tmp_path, (proxy, tools)) as target:
        check_rollout(target, go_load, tmp_path, full)


def test_no_request_fails_behind_debians_caddy(programs, tools, go_load, tmp_path, full):
    # Only unpacked, because installing the package would start a server.
    unpack = "apt-get -qq -o APT::Sandbox::User=root download caddy && dpkg-deb --extract caddy_*.deb debian"
    subprocess.run(unpack, shell=True, cwd=tmp_path, check=True)
    newest = next(proxy for proxy in PROXIES if proxy.name == "Caddy")
    proxy = dataclasses.replace(newest, words=(str(tmp_path / "debian/usr/bin/caddy"), *newest.words[1:]))

    with site(programs, tmp_path, (proxy, tools)) as target:
        check_rollout(target, go_load, tmp_path, full)


@pytest.mark.proof
def test_clients_without_retries_notice_kills(programs, go_load, tmp_path):
    with site(programs, tmp_path) as target, running_load(target, go_load, tmp_path) as load:

        def kill_all(_):
            restart_all(target, load, signal.SIGKILL)
            return sorts(load.reports("failed"))

        repeat_until_met(WITHOUT_RETRIES, kill_all, seconds=600)
