"""A cluster for one size of the benchmark, with every way to reach it. It knows no single operation."""

import contextlib
import hashlib
import http.client
import itertools
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import json_format

from benchmarks.growth.meter import Meter
from benchmarks.growth.row import Setup
from benchmarks.growth.wire import Socket
from harness import ROOT, WAIT_SECONDS_MAX, Cluster, Shape, environment, until
from scenarios.changes.transports import grpc_types

sys.path.insert(0, str(ROOT / "shared/conformance"))
import clients

KINDS = Path(__file__).with_name("kinds")
# The headers of an end user, whose principal is `key:use`. All other requests have every role.
AS_USER = {"authorization": "Bearer use"}
MINIMAL = {"prefer": "return=minimal, wait=30"}
BATCH_ITEMS_MAX = 100
PASSING_STATUSES = (424, 429, 503)


def shape_of(programs: str, setup: Setup, keys: Path) -> Shape:
    nodes = {
        "BERTH_FEED__KINDS": "*",
        "BERTH_SCRIPTS__ENABLED": "true",
        "BERTH_SCRIPTS__EXAMPLES": "document,crdt-set,crdt-map,cart",
        "BERTH_SCRIPTS__TIME_MAX": "5s",
        # Otherwise the store would write a row's data up to a minute later, while another row is measured.
        "BERTH_STORE__FLUSH_INTERVAL": "200ms",
    }
    gateway = {
        "BERTH_AUTH__ANONYMOUS_ROLES": "read,write,erase,replicate",
        "BERTH_AUTH__KEYS_FILE": str(keys),
        "BERTH_MCP__BUSY_KINDS": "*",
        "BERTH_MCP__KINDS": "*",
    }
    shape = Shape(programs, nodes=3 if setup == "three nodes" else 1, node_settings=nodes, gateway_settings=gateway)
    if setup == "frequent retention":
        # This node applies retention every second, and not every 15 minutes.
        shape.node_program = "examples/changes"
        shape.node_settings |= {"BERTH_APP__IS_CHANGED": "false", "BERTH_APP__HAS_RETENTION": "false", "BERTH_FEED__KEEP": "0s"}
        del shape.node_settings["BERTH_SCRIPTS__EXAMPLES"]
    return shape


class Venue:
    """`lasting` ends the cluster. What a row opens for itself goes into `of_row`."""

    def __init__(self, programs: str, setup: Setup, lasting: contextlib.ExitStack) -> None:
        self.programs = programs
        self.lasting = lasting
        self.of_row = lasting.enter_context(contextlib.ExitStack())
        self.scratch = Path(lasting.enter_context(tempfile.TemporaryDirectory(prefix="berth-growth-")))
        self.files = {path.name: path.read_text() for path in KINDS.iterdir()}
        self._numbers = itertools.count()
        self._drivers: dict[str, clients.Driver] = {}

        keys = self.scratch / "keys.toml"
        keys.touch(0o600)
        keys.write_text(f'[[keys]]\nname = "use"\nhash = "sha256:{hashlib.sha256(b"use").hexdigest()}"\nroles = ["use"]\n')
        self.cluster = lasting.enter_context(Cluster(shape_of(programs, setup, keys)))
        self.admin_url = "http://{}:{}".format(*self.cluster.gateway.admin)
        self._connections = {
            is_admin: lasting.enter_context(contextlib.closing(http.client.HTTPConnection(*address, timeout=WAIT_SECONDS_MAX)))
            for is_admin, address in ((False, self.cluster.address), (True, self.cluster.gateway.admin))
        }
        options = [("grpc.enable_http_proxy", 0)]
        self._channel = lasting.enter_context(grpc.insecure_channel("{}:{}".format(*self.cluster.address), options))

        self.deploy({})
        self.meter = Meter([process.pid for process in self.cluster.processes])
        self.meter.calibrate()

    def new_name(self) -> str:
        return f"n{next(self._numbers)}"

    def request(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None, status: int = 200, is_admin: bool = False
    ) -> bytes:
        """Sends a request on a kept connection until it is admitted. A path without a slash at its start is that of an entity."""
        path = path if path.startswith("/") else f"/v1/entities/{path}"
        data = body if body is None or isinstance(body, bytes) else json.dumps(body, separators=(",", ":")).encode()
        all_headers = {"prefer": "wait=30"} | ({"content-type": "application/json"} if data else {}) | (headers or {})
        connection = self._connections[is_admin]

        def attempt() -> tuple[int, bytes] | None:
            try:
                connection.request(method, path, data, all_headers)
                response = connection.getresponse()
            except ConnectionError:
                # The gateway has closed the connection while it was idle.
                connection.close()
                return None
            answer = response.status, response.read()
            return None if response.status in PASSING_STATUSES else answer

        found, text = until(f"{method} {path} is admitted", attempt)
        if found != status:
            raise RuntimeError(f"{method} {path} gets {found}, and not {status}: {text[:500]!r}")
        return text

    def get(self, path: str, headers: dict[str, str] | None = None) -> Any:
        return json.loads(self.request("GET", path, None, headers))

    def post(self, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
        """Runs a command, whose response leaves out the state."""
        return json.loads(self.request("POST", path, {} if body is None else body, MINIMAL | (headers or {})))

    def run_all(self, commands: Iterable[tuple[str, Any]]) -> None:
        """Runs commands in batches. Each is a path and a body. One without a body is a deletion."""
        items = (
            {"method": "DELETE", "path": f"/v1/entities/{path}"}
            if body is None
            else {"method": "POST", "path": f"/v1/entities/{path}", "body": body}
            for path, body in commands
        )
        for batch in itertools.batched(items, BATCH_ITEMS_MAX):
            while batch:
                answers = self.post("/v1/batch/commands", {"requests": batch})["responses"]
                failed = [(item, answer) for item, answer in zip(batch, answers) if answer["status"] >= 300]
                if wrong := [answer for _, answer in failed if answer["status"] not in PASSING_STATUSES]:
                    raise RuntimeError(f"a command of a batch gets {wrong[0]}")
                batch = tuple(item for item, _ in failed)

    def grpc(self, method: str, members: dict[str, Any], count: int = 1) -> Any:
        """Returns work that calls a method, and reads this many messages, or all if there are fewer."""
        request = json_format.ParseDict(members, grpc_types(method)[0]()).SerializeToString()
        # On the wire, a single response is a stream of one message.
        call = self._channel.unary_stream(f"/berth.v1.{method}")

        def work() -> None:
            responses = call(request, WAIT_SECONDS_MAX)
            if not list(itertools.islice(responses, count)):
                raise RuntimeError(f"{method} has no response")
            responses.cancel()

        return work

    def socket(self) -> Socket:
        """A socket that lasts as long as the row."""
        return self.of_row.enter_context(Socket(self.cluster.address))

    def driver(self, client: str) -> Any:
        if client not in self._drivers:
            words = clients.command(client, Path(self.programs), self.scratch)
            self._drivers[client] = self.lasting.enter_context(clients.Driver(words, self.scratch / f"{client}.log"))
        return self._drivers[client]

    def folder(self, files: dict[str, str]) -> str:
        folder = self.scratch / self.new_name()
        folder.mkdir()
        for name, text in files.items():
            (folder / name).write_text(text)
        return str(folder)

    def program(self, name: str, *words: str) -> bytes:
        """Runs one of Berth's programs against this cluster, and returns its output."""
        variables = environment({"BERTH_URL": self.cluster.url, "BERTH_ADMIN_URL": self.admin_url} if name == "berth" else {})
        command = [f"{self.programs}/{name}", *words]
        done = subprocess.run(command, env=variables, cwd=self.scratch, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(
                f"{name} {' '.join(words)[:200]} ends with {done.returncode}: {(done.stdout + done.stderr)[-1500:].decode()}"
            )
        return done.stdout

    def deploy(self, files: dict[str, str]) -> None:
        """Deploys the present files, with these added or replaced."""
        self.files |= files
        self.program("berth", "deploy", self.folder(self.files))
