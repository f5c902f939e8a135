"""Changes that operators make to a running cluster, with real processes. Needs openssl and minio."""

import contextlib
import hashlib
import itertools
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.trials.issuer import AUDIENCE, Issuer, write_certificates
from harness import HOST, Cluster, Process, ask, environment, free_port, metric, until

# As the chart sets them for nodes with volumes.
VOLUMES = {"BERTH_CLUSTER__LEAVE_ON_SIGTERM": "false", "BERTH_CLUSTER__REPLACE_AFTER": "5min"}
EXPIRY = "berth_certificate_expiry_timestamp_seconds"


@contextlib.contextmanager
def writing(cluster: Cluster) -> Iterator[None]:
    """Writes to all shards around the block, through a gateway that is ready, and without retries. No write may fail."""
    statuses: list[int] = []
    stop = threading.Event()

    def write() -> None:
        while not stop.wait(0.2):
            gateway = next((one for one in cluster.gateways if ask(one.admin, "GET", "/readyz").status == 200), cluster.gateway)
            statuses.append(ask(gateway.public, "POST", f"/v1/entities/counter/{len(statuses) % 40}/add", {"by": 1}).status)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
        before = len(statuses)
        until("every shard is written again", lambda: len(statuses) > before + 40 or set(statuses) - {200})
    finally:
        stop.set()
        writer.join()
    assert set(statuses) == {200}, [status for status in statuses if status != 200]
    print(f"all {len(statuses)} writes succeeded")


def peer(**settings: object) -> dict[str, str]:
    return {f"BERTH_PEER__{name.upper()}": str(value) for name, value in settings.items()}


def certificates(folder: Path) -> dict[str, str]:
    write_certificates(folder, "DNS:pod")
    return peer(certificate_file=folder / "tls.crt", key_file=folder / "tls.key", ca_file=folder / "ca.crt")


@pytest.fixture
def roll_out(start_cluster, programs, pytestconfig):
    """A function that starts a cluster with the first peer settings, and restarts its programs in turn for each step.
    With --earlier, the first step is also an upgrade."""

    def run(first, *steps):
        cluster = start_cluster(
            programs=pytestconfig.option.earlier or programs,
            gateways=2,
            node_settings=first | VOLUMES,
            gateway_settings=first | {"BERTH_LEAVE_DELAY": "2s"},
        )

        with writing(cluster):
            # In this order, both an old and a new gateway meet old and new nodes.
            for step, process in itertools.product(steps, [cluster.gateways[0], *cluster.nodes, cluster.gateways[1]]):
                assert process.stop() == 0
                process.settings = {name: value for name, value in process.settings.items() if "_PEER__" not in name} | step
                cluster.restart(process, programs=programs)

    return run


def test_switch_on_mtls(roll_out, tmp_path):
    secret, files = peer(secret="a" * 32), certificates(tmp_path)
    roll_out(secret, secret | files, files)


def test_back_up_with_mtls(start_cluster, programs, tmp_path):
    files, port, url = certificates(tmp_path), free_port(), "s3://backups/berth"
    (tmp_path / "store/backups").mkdir(parents=True)
    server = {"MINIO_ROOT_USER": "berth", "MINIO_ROOT_PASSWORD": "a-password", "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    storage = {"AWS_ACCESS_KEY_ID": "berth", "AWS_SECRET_ACCESS_KEY": "a-password", "AWS_ENDPOINT_URL": f"http://{HOST}:{port}"}
    verify = [f"{programs}/berth", "verify", "--from", url, "--entity", "counter/a"]
    with Process("minio", ["minio", "server", "--address", f"{HOST}:{port}", str(tmp_path / "store")], server, tmp_path / "minio.log"):
        until("MinIO serves", lambda: ask(port, "GET", "/minio/health/cluster").status == 200)
        cluster = start_cluster(nodes=1, node_settings=files | storage | {"BERTH_ARCHIVE__URL": url}, gateway_settings=files)
        cluster.command("counter", "a", "add", {"by": 471108})
        until("it is archived", lambda: b"471108" in subprocess.run(verify, env=environment(storage), capture_output=True).stdout)


def test_rotate_secret(roll_out):
    old, new = "a" * 32, "b" * 32
    roll_out(peer(secret=old), peer(secret=old, other_secret=new), peer(secret=new, other_secret=old), peer(secret=new))


def test_remove_two_nodes(start_cluster):
    cluster = start_cluster(nodes=5, node_settings=VOLUMES)
    replicas = str(cluster.view("/v1/cluster/shards")["shards"][0]["replicas"])
    first, second, _third = (node for name, node in cluster.by_id().items() if name in replicas)
    with writing(cluster):
        assert first.stop() == 0 and second.stop() == 0
    until("the others have all replicas", cluster.is_settled)
    for node in cluster.nodes:
        node.leave()
    until("the whole cluster has stopped", lambda: not any(node.is_running() for node in cluster.nodes), 60)


def test_stop_in_turn(start_cluster):
    cluster = start_cluster(node_settings=VOLUMES)
    for node in cluster.nodes:
        node.leave()
        assert node.wait(60) == 0


def test_wait_for_failed_node(start_cluster):
    """A failure is no sign that the whole cluster stops, so the wait is longer than in test_stop_in_turn."""
    cluster = start_cluster(node_settings=VOLUMES)
    failed, stopping, _third = cluster.nodes
    failed.kill()
    until("its shards have new owners", lambda: "node-silent" in (done := status(cluster)).stdout and done.returncode == 0)
    with writing(cluster):
        stopping.leave()
        time.sleep(40)
        assert stopping.is_running()
        failed.start()
        assert stopping.wait() == 0


def status(cluster: Cluster) -> subprocess.CompletedProcess[str]:
    command = [f"{cluster.shape.programs}/berth", "status", "--check", "--url", "http://{}:{}".format(*cluster.gateway.admin)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_expire_certificate(start_cluster, tmp_path):
    files = certificates(tmp_path)
    cluster = start_cluster(nodes=1, node_settings=files, gateway_settings=files)
    for process in cluster.processes:
        assert round((metric(process.admin, EXPIRY, port="peer") - time.time()) / 86400) == 365
    assert "certificate" not in status(cluster).stdout
    write_certificates(tmp_path, "DNS:pod", days=0)
    until("the status names the certificate", lambda: "certificate of the peer port" in status(cluster).stdout)
    write_certificates(tmp_path, "DNS:pod")
    until("the renewal is noticed", lambda: (done := status(cluster)).returncode == 0 and "certificate" not in done.stdout)


def test_lose_issuer(start_cluster, tmp_path):
    keys = tmp_path / "keys.toml"
    keys.write_text(f'[[keys]]\nname = "shop"\nhash = "sha256:{hashlib.sha256(b"shop").hexdigest()}"\nroles = ["write"]\n')
    with Issuer(tmp_path, HOST) as issuer:
        cluster = start_cluster(nodes=1)
        gateway, token = cluster.gateway, issuer.token("ann")
        jwt = {"ISSUER": issuer.url, "AUDIENCE": AUDIENCE, "DEFAULT_ROLES": "write", "JWKS_CA_FILE": str(tmp_path / "ca.crt")}
        gateway.settings |= {f"BERTH_AUTH__JWT__{name}": value for name, value in jwt.items()} | {"BERTH_AUTH__KEYS_FILE": str(keys)}

        def write(credential: str) -> int:
            return ask(gateway.public, "POST", "/v1/entities/counter/a/add", {"by": 1}, {"authorization": f"Bearer {credential}"}).status

        def readiness(new_until: float = 0) -> int:
            return ask(gateway.admin, "GET", f"/readyz?new-issuers-until={new_until:.0f}").status

        def restart(path: str) -> None:
            gateway.kill()
            gateway.settings["BERTH_AUTH__JWT__JWKS_URL"] = issuer.url + path
            gateway.start()
            until("the fetch has failed", lambda: metric(gateway.admin, "berth_auth_issuers_without_keys") and write("shop") == 200)

        restart("/typo")
        assert readiness() == 503
        issuer.is_down = True
        restart("/keys")
        until("the gateway is ready despite the outage", lambda: readiness() == 200)
        assert (readiness(time.time() + 60), write(token)) == (503, 503)
        assert (done := status(cluster)).returncode != 0 and issuer.url in done.stdout, done
        issuer.is_down = False
        until("the keys are fetched", lambda: readiness(time.time() + 60) == 200)
        assert write(token) == 200
        until("the status is clean", lambda: status(cluster).returncode == 0)


def test_change_issuer(start_cluster, tmp_path):
    with Issuer(tmp_path, HOST) as issuer:
        cluster = start_cluster(nodes=3)
        gateway = cluster.gateway
        jwt = {"AUDIENCE": AUDIENCE, "DEFAULT_ROLES": "write", "JWKS_URL": f"{issuer.url}/keys", "JWKS_CA_FILE": str(tmp_path / "ca.crt")}

        def restart(**settings: str) -> None:
            gateway.kill()
            gateway.settings |= {f"BERTH_AUTH__JWT__{name}": value for name, value in (jwt | settings).items()}
            gateway.start()

        def write(name: str):
            headers = {"authorization": f"Bearer {issuer.token('ann', iss=name)}"}
            return ask(gateway.public, "POST", "/v1/entities/counter/a/add", {"by": 1}, headers)

        restart(ISSUER="https://typo.test")
        until("the gateway refuses the token", lambda: write("https://old.test").status == 401)
        restart(ISSUER="https://old.test")
        until("the corrected issuer works", lambda: write("https://old.test").status == 200)
        time.sleep(2)

        restart(ISSUER="https://new.test")
        until("the status names the remedy", lambda: 'auth.jwt.replaces to "https://old.test"' in " ".join(status(cluster).stdout.split()))
        assert (write("https://new.test").status, ask(gateway.admin, "GET", "/readyz").status) == (503, 503)
        restart(ISSUER="https://new.test", REPLACES="https://old.test")
        until("the new issuer works", lambda: write("https://new.test").status == 200)
