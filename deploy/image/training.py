"""Sends a mix of requests to a real cluster of three nodes, and ends its programs so that they write their profiles."""

import asyncio
import base64
import collections
import contextlib
import hashlib
import json
import random
import secrets
import signal
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from typing import Any, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "loadtests"))
from chaos import wire
from harness import Cluster, Node, Shape, Stuck, ask, until
from harness.cluster import worker_statuses
from harness.scripts import marked

MIX = Path(__file__).with_name("training.toml")
IDS = 200
# Shares of the commands that have a client's idempotency key, and of the requests that have an API key.
KEYED_SHARE = AUTHORIZED_SHARE = 0.5
# An overloaded cluster refuses some requests. If more fail, the profile would describe how errors are answered.
SUCCESS_SHARE_MIN = 0.8
PATIENCE_SECONDS = 30
# Only names: the key is in a file.
ISSUER, AUDIENCE = "https://issuer.invalid", "training"


class Error(Exception):
    """The training gave no usable profile."""


class Request(NamedTuple):
    weight: float
    path: str
    body: str | None = None
    user: bool = False


class Mix(NamedTuple):
    requests: list[Request]
    node_settings: dict[str, str]
    modules: dict[str, str]


class Phase(NamedTuple):
    connections: int
    share_of_time: float
    requests: list[Request]
    ids: int = IDS


def read_mix(path: Path) -> Mix:
    try:
        mix = tomllib.loads(path.read_text())
        if unknown := set(mix) - {"requests", "nodes", "scripts"}:
            raise ValueError(f"unknown keys {sorted(unknown)}")
        requests, settings = [Request(**request) for request in mix.get("requests", [])], dict(mix.get("nodes", {}))
        if not requests or not all(request.weight > 0 and str(request.path).startswith("/") for request in requests):
            raise ValueError("it needs requests, each with a weight above 0 and a path that begins with /")
        if not all(isinstance(value, str) for value in settings.values()):
            raise ValueError("the values in [nodes] must be strings")
        for request in requests:
            document(request, "0", "0")
        modules = {Path(name).name: (path.parent / name).read_text() for name in mix.get("scripts", [])}
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise Error(f"cannot use {path}: {error}; {MIX} is an example") from error
    return Mix(requests, ({"BERTH_SCRIPTS__ENABLED": "true"} if modules else {}) | settings, modules)


def sign_in(folder: Path) -> tuple[dict[str, str], list[str]]:
    """Makes a key. Returns the variables with which a gateway trusts it, and a token for the user of each id."""

    def openssl(*words: str | Path, given: bytes = b"") -> bytes:
        try:
            return subprocess.run(["openssl", *words], input=given, capture_output=True, check=True).stdout
        except (OSError, subprocess.CalledProcessError) as error:
            raise Error(f"the requests of users need openssl: {error}") from error

    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    def token(number: int) -> str:
        claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": f"id-{number}", "exp": time.time() + 86_400}
        message = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
        return f"{message}.{encoded(openssl('dgst', '-sha256', '-sign', private, given=message.encode()))}"

    private, public = folder / "private.pem", folder.absolute() / "keys.json"
    private.write_bytes(openssl("genrsa", "2048"))
    modulus = bytes.fromhex(openssl("rsa", "-in", private, "-noout", "-modulus").decode().removeprefix("Modulus="))
    public.write_text(json.dumps({"keys": [{"kty": "RSA", "n": encoded(modulus), "e": "AQAB"}]}))
    settings = {"ISSUER": ISSUER, "AUDIENCE": AUDIENCE, "JWKS_FILE": str(public), "DEFAULT_ROLES": '["use"]'}
    return {f"BERTH_AUTH__JWT__{name}": value for name, value in settings.items()}, [token(number) for number in range(IDS)]


def deploy(cluster: Cluster, modules: dict[str, str]) -> None:
    """A new cluster refuses a deployment until it has committed its version."""

    def is_served() -> bool:
        answer = ask(cluster.gateway.admin, "PUT", "/v1/deployment", {"modules": marked(modules)})
        if 400 <= answer.status < 500:
            raise Error(f"the scripts cannot be deployed: {answer.json()}")
        return answer.status == 200 and bool(answer.json()["complete"])

    until("the scripts are deployed", is_served)


def fill(text: str, entity: str, new: str) -> str:
    return text.replace("{id}", entity).replace("{new}", new)


def document(request: Request, entity: str, new: str) -> Any:
    return None if request.body is None else json.loads(fill(request.body, entity, new))


def phases(requests: list[Request]) -> list[Phase]:
    """Reads and writes also run apart, because their batches are larger then."""
    reads, writes = ([request for request in requests if (request.body is None) == is_read] or requests for is_read in (True, False))
    return [
        Phase(1, 0.3, requests),
        Phase(8, 0.1, requests),
        Phase(64, 0.1, requests),
        Phase(64, 0.1, reads),
        Phase(64, 0.15, writes),
        Phase(256, 0.15, requests),
        Phase(64, 0.1, requests[:1], ids=1),
    ]


class Load:
    """Clients of two gateways, of which only the second asks for an API key or a token."""

    def __init__(self, cluster: Cluster, api_key: str, tokens: list[str]) -> None:
        self.pools = [wire.Pool(*gateway.public) for gateway in cluster.gateways]
        self.api_key, self.tokens, self.random = api_key, tokens, random.Random(0)
        self.sent: collections.Counter[Request] = collections.Counter()
        self.failures: dict[Request, list[str]] = collections.defaultdict(list)

    async def run(self, requests: list[Request], seconds: float) -> None:
        first = [(request, number) for request in requests if request.body and "{id}" in request.path for number in range(IDS)]

        async def create() -> None:
            while first:
                await self.send(*first.pop(0))

        await asyncio.gather(*(create() for _ in range(16)))
        for phase in phases(requests):
            end = time.monotonic() + seconds * phase.share_of_time
            await asyncio.gather(*(self.keep_sending(phase, end) for _ in range(phase.connections)))
        for pool in self.pools:
            pool.close()

    async def keep_sending(self, phase: Phase, end: float) -> None:
        weights = [request.weight for request in phase.requests]
        while time.monotonic() < end:
            await self.send(self.random.choices(phase.requests, weights)[0], self.random.randrange(phase.ids))

    async def send(self, request: Request, number: int) -> None:
        entity, new = f"id-{number}", f"{self.random.getrandbits(64):016x}"
        is_authorized = request.user or self.random.random() < AUTHORIZED_SHARE
        credential = self.tokens[number] if request.user else self.api_key
        headers = [("Authorization", f"Bearer {credential}")] if is_authorized else []
        if request.body is not None and self.random.random() < KEYED_SHARE:
            headers.append(("Idempotency-Key", new))
        method, path = "GET" if request.body is None else "POST", fill(request.path, entity, new)
        self.sent[request] += 1
        try:
            answer = await self.pools[is_authorized].request(method, path, document(request, entity, new), headers, PATIENCE_SECONDS)
        except OSError as error:
            self.failures[request].append(str(error))
            return
        if answer.status >= 400:
            self.failures[request].append(f"{answer.status} {answer.raw[:300].decode(errors='replace')}")

    def check(self) -> None:
        for request, failures in self.failures.items():
            if len(failures) > self.sent[request] * (1 - SUCCESS_SHARE_MIN):
                raise Error(f"{len(failures)} of {self.sent[request]} requests to {request.path} failed, the last with: {failures[-1]}")
        print(f"trained with {self.sent.total()} requests, of which {sum(map(len, self.failures.values()))} failed", flush=True)


def release_workers(node: Node) -> None:
    """Lets the workers of a node write their profile, at the price of its own. A node that stops kills its workers, but those of a
    killed node end by themselves."""
    workers = set(node.workers())
    node.kill()
    until(f"the workers of {node.name} have ended", lambda: workers.isdisjoint(pid for pid, _ in worker_statuses()))


def train(node: Path, gateway: Path, mix: Path, seconds: float, folder: Path) -> list[Path]:
    """Returns the raw profiles, which are in `folder`."""
    requests, node_settings, modules = read_mix(mix)
    of_users, tokens = sign_in(folder) if any(request.user for request in requests) else ({}, [])
    api_key = secrets.token_hex(16)
    cluster = Cluster(Shape(str(gateway.absolute().parent), gateways=2, node_program=str(node.absolute()), node_settings=node_settings))
    digest = hashlib.sha256(api_key.encode()).hexdigest()
    cluster.gateways[1].settings["BERTH_AUTH__KEYS"] = f'[{{name="training", roles=["write"], hash="sha256:{digest}"}}]'
    cluster.gateways[1].settings |= of_users
    raw = {process: folder.absolute() / f"{process.name}.profraw" for process in cluster.processes}
    for process, path in raw.items():
        process.settings["LLVM_PROFILE_FILE"] = str(path)
    killed = cluster.nodes[0] if modules else None
    try:
        # Workers inherit no variables, so they write to the working directory.
        with contextlib.chdir(folder), cluster:
            if modules:
                deploy(cluster, modules)
            load = Load(cluster, api_key, tokens)
            asyncio.run(load.run(requests, seconds))
            load.check()
            # A profile is written when `main` returns. Unlike SIGTERM, SIGINT does not make a node wait for a successor.
            for process in reversed(cluster.processes):
                process.check_alive()
                if process is killed:
                    release_workers(killed)
                elif status := process.stop(signal.SIGINT):
                    raise Error(f"{process.name} ended with status {status}:\n{process.log_tail()}")
    except (Stuck, RuntimeError) as error:
        raise Error(f"the cluster failed: {error}") from error
    written = {process: path for process, path in raw.items() if path.is_file() and path.stat().st_size}
    if not all(process in written for process in cluster.nodes if process is not killed):
        raise Error(f"{node} wrote no profile: build it with -Cprofile-generate in RUSTFLAGS")
    if not all(process in written for process in cluster.gateways):
        print(f"{gateway} is not instrumented, so the profile is only for the node", flush=True)
    of_workers = list(folder.glob("default_*.profraw"))
    if modules and not of_workers:
        print(f"the workers for scripts wrote no profile: link {node} with -Wl,-init,__llvm_profile_initialize", flush=True)
    return [*written.values(), *of_workers]
