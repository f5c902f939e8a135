"""The cluster of one run, with its clock, its releases and the service that it calls. It knows nothing of cases or events."""

import contextlib
import hashlib
import json
import re
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypeVar

from chaos import shim
from harness import Client, Cluster, Shape, ask, until
from harness.scripts import marked
from scenarios.calls.provider import Provider, Reply, Request

KINDS = Path(__file__).with_name("kinds.js").read_text()
DEPLOYED_KINDS = re.findall(r'define\("([\w.]+)"', KINDS)
USERS = ("member", "guest", "stranger")
# One step of the clock. No run takes that long, so nothing comes due by itself.
STEP_SECONDS = 20 * 60

Value = TypeVar("Value")


class CursorLost(AssertionError):
    """The feed cannot go on from a cursor, so its reader must begin again."""


class Entity(NamedTuple):
    kind: str
    id: str

    @property
    def path(self) -> str:
        return f"/v1/entities/{self}"

    def __str__(self) -> str:
        return f"{self.kind}/{self.id}"

    def message(self, command: str, body: Any = None, **options: Any) -> dict[str, Any]:
        """A command for this entity, as `messages` and `run` take it."""
        return {"kind": self.kind, "id": self.id, "command": command, "body": body or {}, **options}


@dataclass(frozen=True)
class Release:
    """The switches of kinds.js."""

    is_extended: bool = True  # adds fields, the orders' `due`, a kind that anyone may read, and the first child kind of carts
    edition: int = 0  # a later one makes distant timers due, and ends the guest's right to read
    has_orders: bool = True
    state_version: int = 0
    migration: Literal["broken", "fails-for-funds", "replay"] | None = None

    def modules(self) -> dict[str, str]:
        return marked({"kinds.js": KINDS, "release.js": f"export default {json.dumps(asdict(self))};"})


class Service(Provider):
    """Acts on a request when it arrives, and answers once `gate` is open. The path chooses another behaviour."""

    def __init__(self) -> None:
        super().__init__(self.answer)
        self.gate = threading.Event()
        # The token whose requests get 429, and have no effect.
        self.busy_for: str | None = None
        # The idempotency key of each request, by token.
        self.keys: dict[str, list[str]] = defaultdict(list)

    def answer(self, request: Request) -> Reply:
        keys, manner = self.keys[request.body["token"]], request.path.rpartition("/")[2]
        if request.body["token"] == self.busy_for:
            return 429, {}
        keys.append(request.key)
        if manner == "refuse-repetition" and len(keys) == 1:
            return None
        if manner != "at-once":
            self.gate.wait()
        return (422 if manner == "refuse-repetition" else 200), {}


class World(Cluster):
    """Requests without a credential are a server's. All programs share one wall clock, which the chaos tests' shim moves. Unlike the
    clock of `berth --fixture`, that also works with several nodes and with an archive."""

    def __init__(self, shape: Shape, place: Path, shim_library: str, service: Service, patience: float) -> None:
        self.service, self.patience = service, patience
        self.clock, self.skipped_seconds = shim.Control(str(place / "clock")), 0
        self.release, self.are_calls_held = Release(), False
        self.shard_count = shape.shards
        self.faults: list[str] = []
        keys = place / "keys.toml"
        keys.touch(0o600)
        keys.write_text("".join(key_of(name, "use") for name in USERS) + key_of("operator", "admin"))
        clock = self.clock.settings(shim_library)
        shape.gateway_settings |= clock | {"BERTH_AUTH__KEYS_FILE": str(keys), "BERTH_AUTH__ANONYMOUS_ROLES": "write,erase"}
        shape.node_settings |= clock | service.as_endpoints("provider", timeout="15s", concurrency=1000)
        shape.node_settings |= {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_SCRIPTS__TIME_MAX": "5s", "BERTH_FEED__KINDS": "*"}
        super().__init__(shape, place)

    def user(self, name: str) -> Client:
        return Client(self.address, {"authorization": f"Bearer {name}"})

    def wait(self, what: str, condition: Callable[[], Value | None]) -> Value:
        return until(what, condition, self.patience)

    @contextlib.contextmanager
    def judging(self, subject: object) -> Iterator[None]:
        """Records a failed assertion or a crashed program as a fault, so that the other cases go on."""
        try:
            yield
        except (AssertionError, RuntimeError) as error:
            self.faults.append(f"{subject}: {error}".splitlines()[0])

    def admin(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        return Client(self.gateway.admin).call(method, path, body)

    def now(self) -> float:
        return time.time() + self.skipped_seconds

    def due_millis(self, steps: int = 1) -> int:
        """A time that has passed after so many further steps of the clock."""
        return int((self.now() + steps * STEP_SECONDS - 60) * 1000)

    def advance(self, seconds: int = STEP_SECONDS) -> None:
        self.skipped_seconds += seconds
        self.clock.jump(self.skipped_seconds)

    def deploy(self, release: Release) -> None:
        """Deploys a release. Berth takes it as a rollback if it has served before."""
        removed = ["org.order", "org.order.item"] if self.release.has_orders and not release.has_orders else []
        # Rules and kinds come back, timers move, and migrations fail on purpose.
        body = {"modules": release.modules(), "remove": removed, "accept": DEPLOYED_KINDS}

        def attempt() -> Any:
            status, answer = self.admin("PUT", "/v1/deployment", body)
            assert status == 200, answer
            return answer

        # A new cluster refuses families until it has committed its version, and a busy one may not finish its review in time.
        answer = self.wait(f"{release} is accepted", attempt)
        until("all nodes have the deployment", lambda: answer["complete"] or self.view("/v1/deployment")["complete"])
        self.release = release

    def consents_for(self, release: Release) -> tuple[str, ...]:
        """The names that a deployment of this release would have to accept."""
        status, answer = self.admin("PUT", "/v1/deployment", {"modules": release.modules(), "dryRun": True})
        assert status == 200, f"the dry run of {release} is refused: {answer}"
        return tuple(change["accept"] for change in answer["changes"] if change.get("accept"))

    def agenda_of(self, entity: Entity) -> Any:
        """The entity's `timer`, and its `pending` messages and calls."""
        return Client(self.gateway.admin, {"berth-authorization": "Bearer operator"}).get(f"/console/api/pending/{entity}")

    def agendas(self) -> list[Any]:
        return [Client(node.admin).get("/v1/agenda") for node in self.nodes if node.is_running()]

    def retry_parked(self) -> None:
        """Does at once what the nodes would do within a minute. Drops the messages that a restore has left without content."""
        for node in self.nodes:
            for parked in Client(node.admin).get("/v1/agenda")["parked"]:
                ask(node.admin, "DELETE" if parked["command"] == "(erased)" else "POST", f"/v1/agenda/{parked['id']}")

    def pages(self, **request: Any) -> Iterator[Any]:
        """Reads the feed until it has caught up. The problem `history-changed` becomes an empty page with `restoredTo`."""
        while True:
            status, page = self.call("POST", "/v1/feed", {"limit": 1000, **request})
            if status == 410 and "resume" in page and "forgotten" not in page:
                status, page = 200, {"events": [], "restoredTo": page["time"], "cursor": page["resume"], "caughtUp": False}
            if status == 410:
                raise CursorLost(f"the feed answers {page}")
            assert status == 200, f"the feed answers {page}"
            yield page
            if page["caughtUp"]:
                return
            request["cursor"] = page["cursor"]


def key_of(name: str, role: str) -> str:
    digest = hashlib.sha256(name.encode()).hexdigest()
    return f'[[keys]]\nname = "{name}"\nhash = "sha256:{digest}"\nroles = ["{role}"]\nclaims = {{ role = "{name}" }}\n'
