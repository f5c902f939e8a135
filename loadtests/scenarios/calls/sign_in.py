#!/usr/bin/env python3
"""Checks the ways in which an endpoint signs in, against real servers on loopback.

With --keycloak, calls read Keycloak's own admin API with client credentials, while several tokens expire. With --minio, calls signed by
SigV4 write, read, list and delete an object. No secret or token may be in a log or in the cluster's data.
"""

import argparse
import json
import os
import secrets
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import HOST, Cluster, Local, Process, Shape, add_programs_option, ask, free_port, metric, until
from scenarios.calls import caller

TOKEN_SECONDS = 8
# The start of each of Keycloak's tokens: {"alg":"RS256" in base64.
TOKEN_START = "eyJhbGciOiJSUzI1Ni"


@contextmanager
def cluster_with(programs: str, endpoint: str, secret: str) -> Iterator[Cluster]:
    """A cluster whose endpoint has these settings, and the secret in the variable SECRET."""
    settings = {"SECRET": secret, "KEY_ID": "berth"}
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder, "berth.toml")
        config.write_text(f'[node.scripts]\ntime_max = "5s"\n[node.endpoints.api]\n{endpoint}')
        with Local(Shape(programs, nodes=1, shards=2, node_settings=settings), "berth", "--scripts", "--config", str(config)) as cluster:
            caller.deploy(cluster)
            yield cluster
            for file in filter(Path.is_file, Path(cluster.place).rglob("*")):
                content = file.read_bytes()
                assert secret.encode() not in content and TOKEN_START.encode() not in content, f"{file} has a secret"


def realm(secret: str) -> dict[str, Any]:
    client = {"clientId": "berth", "secret": secret, "serviceAccountsEnabled": True, "publicClient": False}
    user = {"username": "service-account-berth", "enabled": True, "serviceAccountClientId": "berth"}
    user |= {"clientRoles": {"realm-management": ["view-users"]}}
    return {"realm": "shop", "enabled": True, "accessTokenLifespan": TOKEN_SECONDS, "clients": [client], "users": [user]}


def check_keycloak(programs: str, distribution: str, folder: str) -> None:
    home, port, secret = Path(shutil.copytree(distribution, f"{folder}/keycloak")), free_port(), f"{secrets.token_hex(8)}+/:%"
    (home / "data/import").mkdir(parents=True)
    (home / "data/import/shop.json").write_text(json.dumps(realm(secret)))
    words = [str(home / "bin/kc.sh"), "start-dev", "--import-realm", f"--http-host={HOST}", f"--http-port={port}"]
    with Process("keycloak", words, {"JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1"}, f"{folder}/keycloak.log"):
        until("Keycloak is ready", lambda: ask(port, "GET", "/realms/shop").status == 200, 600)
        for client_auth, seconds in (("basic", 3 * TOKEN_SECONDS), ("body", 1)):
            endpoint = f"""
                url = "http://{HOST}:{port}/admin/realms/shop"
                oauth.token_url = "http://{HOST}:{port}/realms/shop/protocol/openid-connect/token"
                oauth.client_id = "berth"
                oauth.client_secret.env = "SECRET"
                oauth.client_auth = "{client_auth}"
            """
            with cluster_with(programs, endpoint, secret) as cluster:
                count, end = 0, float("inf")
                while time.monotonic() < end:
                    result = caller.result_of(cluster, str(count), {"path": "/users/count", "within": 50_000})
                    assert result != "unsent" and result["response"]["status"] == 200, (result, cluster.view("/v1/calls"))
                    count, end = count + 1, min(end, time.monotonic() + seconds)
                    time.sleep(0.5)
                failed = metric(cluster.gateway.admin, "berth_node_call_attempts_total", 0, outcome="failed")
            print(f"Keycloak, {client_auth}: {count} calls in {seconds} s with tokens of {TOKEN_SECONDS} s; {failed:.0f} attempts failed")


def check_minio(programs: str, program: str, folder: str) -> None:
    port, secret = free_port(), secrets.token_hex(16)
    words = [program, "server", f"{folder}/minio", "--address", f"{HOST}:{port}", "--certs-dir", f"{folder}/certificates"]
    settings = {"MINIO_ROOT_USER": "berth", "MINIO_ROOT_PASSWORD": secret, "HOME": folder}
    settings |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off"}
    endpoint = f"""
        url = "http://{HOST}:{port}"
        aws = {{ region = "us-east-1", service = "s3", access_key_id.env = "KEY_ID", secret_access_key.env = "SECRET" }}
    """
    place, text = {"path": "/letters/day=1:2", "segments": ["Köln + (1).txt"]}, "Dear Ann,\n" * 500
    steps: list[tuple[dict[str, Any], int, str]] = [
        ({"method": "PUT", "path": "/letters"}, 200, ""),
        ({"method": "PUT", **place, "body": text, "headers": {"content-type": "text/plain", "x-amz-meta-to": "Ann  B"}}, 200, ""),
        (place, 200, text),
        ({"path": "/letters", "query": {"prefix": "day=1:2/Köln +", "list-type": 2}}, 200, "<KeyCount>1</KeyCount>"),
        ({"method": "DELETE", **place}, 204, ""),
        (place, 404, "NoSuchKey"),
    ]
    with Process("minio", words, settings, f"{folder}/minio.log"):
        until("MinIO is ready", lambda: ask(port, "GET", "/minio/health/cluster").status == 200)
        for key, calls in ((secret, steps), (secret[::-1], [(place, 403, "SignatureDoesNotMatch")])):
            with cluster_with(programs, endpoint, key) as cluster:
                for number, (call, status, part) in enumerate(calls):
                    response = caller.result_of(cluster, str(number), call)["response"]
                    assert response["status"] == status and part in (response["body"] or ""), (call, response)
    print(f"MinIO: {len(steps)} signed requests were accepted, and one with a wrong key was refused")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--keycloak", type=os.path.abspath, metavar="FOLDER", help="an unpacked Keycloak, which needs Java")
    parser.add_argument("--minio", type=os.path.abspath, metavar="PROGRAM", help="MinIO's server")
    options = parser.parse_args()
    if not options.keycloak and not options.minio:
        parser.error("name --keycloak, --minio or both")
    with tempfile.TemporaryDirectory() as folder:
        if options.minio:
            check_minio(options.programs, options.minio, folder)
        if options.keycloak:
            check_keycloak(options.programs, options.keycloak, folder)


if __name__ == "__main__":
    main()
