"""Injects faults of each class in the catalogue of chaos faults. Each must raise its finding and its alert, and both must end
afterwards. Needs promtool, curl, openssl, a C compiler, and the namespaces that `loadtests/run alerts` makes."""

import contextlib
import hashlib
import json
import os
import resource
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from chaos import catalogue, disks, limits, shim
from chaos.cluster import Cluster, Shape
from chaos.network import IN_NAMESPACE, Namespaces
from deploy.trials.issuer import AUDIENCE, Issuer
from harness import HOST, ask, metric, until
from scenarios.alerts import protocols, rules
from scenarios.alerts.observer import Observer
from scenarios.alerts.storage import SECRET, FailingStorage

Scenario = Callable[[Cluster, Observer], None]

# As the chart sets them for nodes with volumes.
NODES = {"BERTH_CLUSTER__LEAVE_ON_SIGTERM": "false", "BERTH_CLUSTER__REPLACE_AFTER": "5min"}
DISK_BYTES = 320 << 20
# On a small disk, the reserve is a twentieth.
BELOW_RESERVE_BYTES = DISK_BYTES // 25
CONNECTIONS_MAX = 32
GATEWAY = {"BERTH_CONNECTIONS_MAX": str(CONNECTIONS_MAX), "BERTH_HEADER_TIMEOUT": "2min", "BERTH_LEAVE_DELAY": "0s", **protocols.MCP}
STUCK_KINDS = str(Path(__file__).with_name("stuck"))
# The settings for those kinds. Nothing listens at that port in a node's namespace.
STUCK = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_ENDPOINTS": '{provider = {url = "http://127.0.0.1:9"}}'}
UNSERVED = {"BerthShardsWithoutOwner"}
TESTED_CLASSES: set[str] = set()


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return shim.build(str(tmp_path_factory.mktemp("shim")))


def scenario(fault_class: str, **node_settings: str):
    """Makes a test of a scenario, with a cluster that must be sound before and afterwards. A scenario removes its
    fault before it returns, but may leave processes to be started."""
    TESTED_CLASSES.add(fault_class)

    def as_test(run: Scenario):
        def test(programs, library):
            with started(programs, library, node_settings) as cluster:
                observer = Observer(cluster)
                observer.expect_sound()

                run(cluster, observer)

                cluster.start()
                observer.expect_sound()

        return test

    return as_test


def test_every_fault_class_has_a_scenario():
    assert {row.kind for row in catalogue.ROWS.values()} <= TESTED_CLASSES


def commands(cluster: Cluster, protocol: str = "rest", seconds: float = 30) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda number: protocols.send(protocol, cluster.address, f"counter/{number}/add", seconds), range(5)))


def empty(folder: str) -> None:
    subprocess.run(["find", folder, "-mindepth", "1", "-delete"], check=True)


def as_admin(cluster: Cluster, *words: str) -> None:
    """Runs `berth` with an admin's key. Outside loopback a change needs one, so the gateway restarts with a key, and then without."""
    gateway, settings, key = cluster.gateway, cluster.gateway.settings, secrets.token_hex(24)
    entry = f'{{name = "admin", hash = "sha256:{hashlib.sha256(key.encode()).hexdigest()}", roles = ["admin"]}}'
    gateway.kill()
    gateway.settings = settings | {"BERTH_ADMIN_AUTH__KEYS": f"[{entry}]", "BERTH_ADMIN_AUTH__ALLOW_ANONYMOUS": "false"}
    gateway.start()
    until("the gateway is ready", lambda: ask(gateway.admin, "GET", "/readyz").status == 200)
    command = [f"{cluster.shape.programs}/berth", *words, "--url", "{}:{}".format(*gateway.admin), "--token-file", "-"]
    subprocess.run(command, input=key, text=True, check=True, stdout=subprocess.DEVNULL)
    gateway.kill()
    gateway.settings = settings
    cluster.start()


@scenario("processes")
def test_nodes_killed_in_turn(cluster: Cluster, observer: Observer) -> None:
    cluster.nodes[0].kill()
    observer.expect({"node-silent"}, {"BerthWarningFinding:node-silent", "BerthNodesMissing", "BerthCopiesMissing"})
    assert observer.status("--check").returncode == 0
    cluster.nodes[1].kill()
    observer.expect({"quorum-lost", "node-cut-off"}, UNSERVED)
    assert observer.status("--check").returncode == 3
    assert metric(cluster.nodes[2].admin, "berth_node_owned_shards") == 0, "a leader without a quorum counts as an owner"
    cluster.nodes[2].kill()
    observer.expect({"no-cluster"}, UNSERVED | {"BerthGatewayWithoutNodes"})


@scenario("processes")
def test_nobody_left_to_report(cluster: Cluster, observer: Observer) -> None:
    cluster.gateway.kill()
    observer.expect(None, {"BerthGatewaysDown"})
    cluster.kill_all()
    observer.expect(None, UNSERVED | {"BerthGatewaysDown"})
    assert "BerthGatewaysDown" in rules.firing(observer.scrapes + [{}] * rules.STATE_MINUTES), "no alert fires without any target"


@scenario("processes")
def test_one_of_two_gateways_killed(cluster: Cluster, observer: Observer) -> None:
    cluster.gateways.append(cluster.new_gateway(2))
    cluster.start()
    cluster.gateways[1].kill()
    observer.expect(set(), {"BerthGatewaysMissing"})


@scenario("links")
def test_node_cut_off_from_its_peers(cluster: Cluster, observer: Observer) -> None:
    alone, *others = cluster.nodes
    for other in others:
        cluster.cut(alone, other)
    observer.expect({"node-cut-off"}, {"BerthWarningFinding:node-cut-off"})
    for other in others:
        cluster.heal(alone, other)


@scenario("links")
def test_one_link_cut(cluster: Cluster, observer: Observer) -> None:
    cluster.cut(*cluster.nodes[:2])
    observer.expect({"replicas-behind", "link-broken"}, {"BerthWarningFinding:replicas-behind", "BerthWarningFinding:link-broken"})
    cluster.heal(*cluster.nodes[:2])


@scenario("links")
def test_gateway_cut_off_from_an_owner(cluster: Cluster, observer: Observer) -> None:
    cluster.cut(cluster.gateway, cluster.nodes[0])
    observer.expect({"link-broken"}, {"BerthWarningFinding:link-broken"})
    cluster.heal(cluster.gateway, cluster.nodes[0])


@scenario("disks")
def test_disk_hangs(cluster: Cluster, observer: Observer) -> None:
    cluster.nodes[0].doom()
    cluster.nodes[0].control.add(shim.HOLD, shim.WRITE | shim.SYNC)
    observer.expect({"disk-hangs"}, {"BerthDiskFault"}, lambda: commands(cluster))
    assert observer.status("--check").returncode == 4
    cluster.nodes[0].control.clear()


@scenario("disks")
def test_disks_fill_in_turn(cluster: Cluster, observer: Observer) -> None:
    first, *others = (node.data for node in cluster.nodes)
    disks.fill(first, leave=BELOW_RESERVE_BYTES)
    observer.expect({"disk-full"}, {"BerthWarningFinding:disk-full"})
    for folder in others:
        disks.fill(folder, leave=BELOW_RESERVE_BYTES)
    observer.expect({"no-room-for-writes"}, {"BerthCriticalFinding:no-room-for-writes"})
    until("commands are refused", lambda: ask(cluster.address, "POST", "/v1/entities/counter/a/add", {}).status == 429)
    for folder in (first, *others):
        disks.make_room(folder)


@scenario("disks")
def test_store_damaged(cluster: Cluster, observer: Observer) -> None:
    cluster.nodes[0].stop(signal.SIGINT)
    disks.cut_tail(next(Path(cluster.nodes[0].data).glob("*.redb")), 0.9)
    cluster.start()
    observer.expect({"disk-repaired"}, {"BerthDiskRepaired"})
    until("the repair ends", lambda: observer.status("--check").returncode == 0)
    # The finding ends after a day.
    cluster.kill_all()
    for process in cluster.processes:
        process.control.jump(25 * 3600)


@scenario("disks")
def test_all_journals_damaged(cluster: Cluster, observer: Observer) -> None:
    """No node has a sound copy, until the operator puts copies of the disks back."""
    commands(cluster)
    for node in cluster.nodes:
        node.stop(signal.SIGINT)
    for node in cluster.nodes:
        shutil.copytree(node.data, f"{node.data}.copy")
        for path in Path(node.data).glob("log.*"):
            path.write_bytes(bytes(path.stat().st_size))
    cluster.start_all()

    def is_reported() -> bool:
        return "BerthLastCopyAtRisk" in rules.firing([rules.scrape(cluster)] * rules.STATE_MINUTES)

    until("the alert fires", is_reported, 120)
    assert "no-sound-copy" in observer.findings()
    for node in cluster.nodes:
        node.kill()
        empty(node.data)
        shutil.copytree(f"{node.data}.copy", node.data, dirs_exist_ok=True)


@scenario("disks")
def test_clients_give_up_on_slow_disks(cluster: Cluster, observer: Observer) -> None:
    for node in cluster.nodes:
        node.control.add(shim.DELAY, shim.WRITE | shim.SYNC, shim.JOURNAL, seconds=1.5)
    for protocol in protocols.PROTOCOLS:

        def give_up(protocol: str = protocol) -> None:
            abandoned = partial(metric, cluster.gateway.admin, "berth_gateway_outcomes_total", outcome="abandoned")
            before = abandoned()
            commands(cluster, protocol, seconds=1)
            until(f"each command through {protocol} counts once", lambda: abandoned() == before + 5, 15)

        observer.expect({"requests-fail"}, {"BerthRequestsFail"}, give_up)
    assert metric(cluster.gateway.admin, "berth_gateway_requests_total", route="command", status="499") >= 5
    assert metric(cluster.gateway.admin, "berth_gateway_grpc_calls_total", code="Cancelled") >= 5
    for node in cluster.nodes:
        node.control.clear()


@scenario("disks")
def test_archive_out_of_reach(cluster: Cluster, observer: Observer) -> None:
    archive, aside = Path(cluster.place, "archive"), Path(cluster.place, "aside")
    archive.mkdir()
    for node in cluster.nodes:
        node.kill()
        node.settings["BERTH_ARCHIVE__URL"] = archive.as_uri()
    cluster.start()
    observer.expect_sound()
    archive.rename(aside)
    archive.touch()
    commands(cluster)
    # A lag of up to a minute is no warning.
    time.sleep(60)
    observer.expect({"archive-behind"}, {"BerthArchiveBehind"})
    assert "because a folder cannot be used" in observer.status("--json").stdout
    archive.unlink()
    aside.rename(archive)


@scenario("credentials")
def test_storage_refuses(cluster: Cluster, observer: Observer) -> None:
    with FailingStorage(cluster.network.harness_host()) as storage:
        for node in cluster.nodes:
            node.kill()
            node.settings |= storage.settings
        cluster.start()
        for answer, cause in (((404, "NoSuchBucket"), "no such bucket"), ((403, "InvalidAccessKeyId"), "refuses the credentials")):
            storage.answer = answer
            until(f"the status says: {cause}", lambda: cause in observer.status().stdout)
            observer.expect({"archive-refused"}, {"BerthCriticalFinding:archive-refused"}, lambda: commands(cluster))
            checked = observer.status("--check")
            assert checked.returncode == 4 and SECRET not in checked.stdout + observer.status("--json").stdout
            assert all(ask(node.admin, "GET", "/readyz").status == 200 for node in cluster.nodes)
        # An outage is not critical. The storage's client retries for a while before it fails.
        storage.answer = 503, "ServiceUnavailable"
        until("`berth status --check` passes", lambda: observer.status("--check").returncode == 0, 240)
        assert "the storage answers with the status 503" in observer.status("--json").stdout
        for node in cluster.nodes:
            node.kill()
            node.settings = {name: value for name, value in node.settings.items() if name not in storage.settings}


@scenario("limits")
def test_gateway_without_files(cluster: Cluster, observer: Observer) -> None:
    with limits.limited(cluster.gateway.pid, resource.RLIMIT_NOFILE, 3):
        observer.expect(None, {"BerthGatewaysDown"})


@scenario("limits")
def test_gateway_without_connections(cluster: Cluster, observer: Observer) -> None:
    with contextlib.ExitStack() as connections:
        for _ in range(CONNECTIONS_MAX):
            connections.enter_context(socket.create_connection(cluster.address))
        observer.expect({"connections-wait"}, {"BerthCriticalFinding:connections-wait"})


@scenario("limits")
def test_callers_over_their_rate(cluster: Cluster, observer: Observer) -> None:
    settings = cluster.gateway.settings
    cluster.gateway.settings = settings | {"BERTH_RATE_LIMIT__REQUESTS": "1"}
    cluster.restart(cluster.gateway)
    observer.expect({"requests-refused"}, {"BerthRequestsRefused"}, lambda: commands(cluster))
    cluster.gateway.kill()
    cluster.gateway.settings = settings


@scenario("clocks")
def test_node_clock_ahead(cluster: Cluster, observer: Observer) -> None:
    cluster.nodes[0].control.jump(3600)
    observer.expect({"clock-wrong"}, {"BerthWarningFinding:clock-wrong"})
    cluster.nodes[0].control.clear()


@scenario("clocks")
def test_gateway_clock_behind(cluster: Cluster, observer: Observer) -> None:
    """The nodes refuse the idempotency keys that the gateway makes. The clients use only gRPC."""
    cluster.gateway.control.jump(-3600)
    observer.expect({"requests-fail"}, {"BerthRequestsFail"}, lambda: commands(cluster, "grpc"))
    cluster.gateway.control.clear()


@scenario("members", BERTH_CLUSTER__LEAVE_ON_SIGTERM="true")
def test_nodes_leave_in_turn(cluster: Cluster, observer: Observer) -> None:
    first, second, _ = cluster.nodes
    first.stop()
    cluster.nodes.remove(first)
    observer.expect({"replicas-missing"}, {"BerthCopiesMissing"})
    second.leave()
    observer.expect({"drain-blocked"}, {"BerthDrainCannotFinish"})
    for _ in range(2):
        cluster.add_node().start()
    second.wait()
    cluster.nodes.remove(second)


@scenario("members", BERTH_CLUSTER__ID="shop")
def test_all_disks_lost(cluster: Cluster, observer: Observer) -> None:
    cluster.gateway.settings["BERTH_CLUSTER_ID"] = "shop"
    cluster.restart(cluster.gateway)
    for node in cluster.nodes:
        node.kill()
        empty(node.data)
    cluster.start_all()
    observer.expect({"cluster-replaced"}, {"BerthClusterReplacedEmpty"})
    # Only a new gateway serves the empty cluster.
    cluster.gateway.kill()


@scenario("members", BERTH_CLUSTER__ID="shop", **STUCK)
def test_restored_with_a_pending_call(cluster: Cluster, observer: Observer) -> None:
    cluster.kill_all()
    cluster.gateway.settings["BERTH_CLUSTER_ID"] = "shop"
    for node in cluster.nodes:
        node.settings |= {"BERTH_ARCHIVE__URL": f"{cluster.place}/archive", "BERTH_ARCHIVE__INTERVAL": "1s"}
    cluster.start()
    as_admin(cluster, "deploy", STUCK_KINDS)
    cluster.command("order", "a", "charge", {})
    charged = time.monotonic()

    def is_archived() -> bool:
        # The gauge is renewed only about once a second.
        passed = time.monotonic() - charged
        return all(metric(node.admin, "berth_node_archive_lag_seconds") + 2 < passed for node in cluster.nodes)

    until("the archive has the call", is_archived)
    for node in cluster.nodes:
        node.kill()
        empty(node.data)
        node.settings["BERTH_ARCHIVE__RESTORE"] = "latest"
    cluster.start()
    observer.expect({"cluster-restored", "calls-held"}, {"BerthClusterRestored", "BerthCallsHeld"})
    # The finding of the restore ends with the gateway's restart.
    as_admin(cluster, "calls", "release", "--confirm")
    cluster.delete("order", "a", erase=True)


@scenario("members", **STUCK)
def test_message_parked(cluster: Cluster, observer: Observer) -> None:
    as_admin(cluster, "deploy", STUCK_KINDS)
    cluster.command("order", "other", "open", {})
    cluster.command("order", "a", "notify", {})
    observer.expect({"messages-parked"}, {"BerthMessagesParked"})
    cluster.delete("order", "other", erase=True)


@scenario("members")
def test_healthy_rollout(cluster: Cluster, _: Observer) -> None:
    """The scrapes are about a second apart, and count as 15 seconds apart."""
    cluster.gateways.append(cluster.new_gateway(2))
    cluster.start()
    scrapes, done = [], threading.Event()

    def record() -> None:
        while not done.wait(1):
            scrapes.append(rules.scrape(cluster))
            for gateway in cluster.gateways:
                ask(gateway.public, "POST", f"/v1/entities/counter/{len(scrapes)}/add", {})

    with ThreadPoolExecutor() as pool:
        recording = pool.submit(record)
        try:
            for process in cluster.processes:
                process.stop()
                enough = len(scrapes) + 3
                until("the process is missed", lambda: len(scrapes) >= enough)
                cluster.start()
        finally:
            done.set()
        recording.result()
    fired = rules.firing(scrapes + [rules.scrape(cluster)] * 40, 15, ever=True)
    assert not fired, f"the rollout has raised {fired}"


@scenario("overlaps")
def test_kill_beside_a_cut_link(cluster: Cluster, observer: Observer) -> None:
    """Neither fault alone stops a shard, and a majority still answers the gateway."""
    cluster.nodes[2].kill()
    cluster.cut(*cluster.nodes[:2])
    observer.expect({"no-owner", "node-cut-off", "node-silent"}, UNSERVED)
    cluster.heal(*cluster.nodes[:2])


@scenario("credentials")
def test_gateway_of_another_cluster(cluster: Cluster, observer: Observer) -> None:
    cluster.gateway.kill()
    cluster.gateway.settings["BERTH_CLUSTER_ID"] = "another"
    cluster.gateway.start()
    observer.expect({"no-cluster", "peer-refused"}, {"BerthGatewayWithoutNodes"})
    cluster.gateway.kill()
    del cluster.gateway.settings["BERTH_CLUSTER_ID"]


@scenario("credentials")
def test_issuer_never_reached(cluster: Cluster, observer: Observer) -> None:
    """Nothing listens at that port in the gateway's namespace."""
    gateway, settings = cluster.gateway, cluster.gateway.settings
    gateway.kill()
    issuer = {"BERTH_AUTH__JWT__ISSUER": "http://127.0.0.1:9", "BERTH_AUTH__JWT__AUDIENCE": "shop", "BERTH_AUTH__ALLOW_ANONYMOUS": "false"}
    gateway.settings = {name: value for name, value in settings.items() if name not in protocols.MCP} | issuer
    gateway.start()
    observer.expect({"keys-missing"}, {"BerthTokenKeysMissing"})
    assert observer.status("--check").returncode == 4
    assert ask(gateway.admin, "GET", "/readyz").status == 200, "the outage has taken the gateway out of service"
    gateway.kill()
    gateway.settings = settings


@scenario("credentials")
def test_audience_mistyped(cluster: Cluster, observer: Observer) -> None:
    gateway, settings, folder = cluster.gateway, cluster.gateway.settings, Path(cluster.place)
    with Issuer(folder, HOST) as issuer:
        (folder / "jwks.json").write_text(json.dumps(issuer.documents["/keys"]))
        users, intended = issuer.token("ann"), issuer.token("ann", aud="typo")
    jwt = {"ISSUER": issuer.url, "AUDIENCE": "typo", "DEFAULT_ROLES": "write", "JWKS_FILE": str(folder / "jwks.json")}
    gateway.settings = {name: value for name, value in settings.items() if name not in protocols.MCP}
    gateway.settings |= {f"BERTH_AUTH__JWT__{name}": value for name, value in jwt.items()} | {"BERTH_AUTH__ALLOW_ANONYMOUS": "false"}
    cluster.restart(gateway)

    def write(token: str, count: int = 3) -> set[int]:
        headers = {"authorization": f"Bearer {token}"}
        return {ask(gateway.public, "POST", "/v1/entities/counter/a/add", {}, headers).status for _ in range(count)}

    assert write(users.rpartition(".")[0] + "." + intended.rpartition(".")[2]) == {401}
    assert not observer.findings(), "tokens with a wrong signature have raised a finding"
    assert write(users) == {401}
    observer.expect({"tokens-refused"}, {"BerthCriticalFinding:tokens-refused"})
    assert (done := observer.status("--check")).returncode == 4 and AUDIENCE in done.stdout and "typo" in done.stdout, done
    # One accepted token shows that the setting is right, and that the others are their users' mistakes.
    assert (write(intended), write(users)) == ({200}, {401})
    observer.expect(set(), {"BerthCredentialsRefused"}, lambda: write(users, 100))
    gateway.kill()
    gateway.settings = settings


@scenario("credentials")
def test_certificate_runs_out(cluster: Cluster, observer: Observer) -> None:
    certificate, key = f"{cluster.place}/tls.crt", f"{cluster.place}/tls.key"
    words = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop -days 20".split()
    subprocess.run([*words, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    cluster.gateway.settings |= {"BERTH_TLS__CERTIFICATE_FILE": certificate, "BERTH_TLS__KEY_FILE": key}
    cluster.restart(cluster.gateway)
    cluster.gateway.control.jump(17 * 86400)
    observer.expect({"certificate-expiring"}, {"BerthCertificateExpiring"})
    cluster.gateway.control.jump(21 * 86400)
    observer.expect({"certificate-expired"}, {"BerthCertificateExpired"})
    cluster.gateway.control.clear()


@contextlib.contextmanager
def started(programs: str, library: str, node_settings: dict[str, str]) -> Iterator[Cluster]:
    """Three nodes and a gateway, each in a network namespace. Each node has a small disk in memory."""
    if not os.environ.get(IN_NAMESPACE):
        pytest.fail(f"this test adds links and mounts, so run it with `{IN_NAMESPACE}=1 unshare --map-root-user --net --mount pytest`")

    shape = Shape(programs, shards=3, shim=library, node_settings=NODES | node_settings, gateway_settings=GATEWAY)
    with contextlib.ExitStack() as stack:
        cluster = Cluster(shape, stack.enter_context(contextlib.closing(Namespaces())), stack.enter_context(tempfile.TemporaryDirectory()))
        for node in cluster.nodes:
            os.mkdir(node.data)
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", node.data], check=True)
            stack.callback(subprocess.run, ["umount", node.data], check=True)
        stack.enter_context(cluster)
        until("each node owns a shard", lambda: all(metric(node.admin, "berth_node_owned_shards") for node in cluster.nodes))
        commands(cluster)
        yield cluster
