"""Every way in which a client can see a state. Each read makes its request for both clusters, and sends nothing."""

import secrets
from collections.abc import Callable
from typing import Any, NamedTuple

from scenarios.changes.load import Entity, Write
from scenarios.changes.transports import Request, Transport, over_grpc, over_mcp, over_rest, over_socket
from scenarios.changes.world import ROLES

WITHOUT_MCP = (over_rest, over_socket, over_grpc)


class Target(NamedTuple):
    entity: Entity
    # One of its commands, after which the state can still be read.
    write: Write
    # 0 for the changed cluster, and 1 for the reference.
    side: int

    def get(self, is_live: bool = False, **parameters: Any) -> Request:
        return Request("get", str(self.entity.kind), self.entity.id, parameters, is_live)

    def command(self, name: str, body: Any, key: str = "") -> Request:
        return Request("command", str(self.entity.kind), self.entity.id, command=name, body=body, key=key or secrets.token_hex(8))

    def find(self, is_live: bool = False, **parameters: Any) -> Request:
        return Request("find", str(self.entity.kind), parameters=parameters, is_live=is_live)

    def query(self, is_live: bool = False, order: str = "", include: str = "state") -> Request:
        where = [f"@tenant:eq:{self.entity.tenant}"]
        return self.find(is_live, where=where, order=order or self.entity.kind.field, include=[include])

    def totals(self, is_live: bool = False) -> Request:
        """Covers the index rows of all tenants."""
        field = self.entity.kind.field
        parameters = {"group": ["@tenant", field]} if field in ("level", "title") else {"group": ["@tenant"], "sum": [field]}
        return Request("totals", str(self.entity.kind), parameters=parameters, is_live=is_live)

    def feed(self) -> Request:
        kind = str(self.entity.kind)
        return Request("feed", kind, parameters={"kind": kind, "prefix": self.entity.id, "view": "states"})

    def query_in_decision(self) -> Request:
        return self.command("query", {"index": "total" if self.entity.kind.field == "total" else "own"})


class Read(NamedTuple):
    name: str
    request: Callable[[Target], Request]
    transports: tuple[Transport, ...] = (*WITHOUT_MCP, over_mcp)
    roles: tuple[str, ...] = ROLES
    # It shows the state after the target's write, and so runs with the role of that write.
    is_past: bool = False
    # A follower may answer it, before it has the last commands.
    may_lag: bool = False
    uses_index: bool = False
    # Its answer depends on every entity of the kind.
    covers_kind: bool = False


READS = [
    Read("linearizable", lambda target: target.get()),
    Read("strict", lambda target: target.get(consistency="strict"), WITHOUT_MCP),
    Read("session", lambda target: target.get(consistency="session"), WITHOUT_MCP, may_lag=True),
    Read("stale", lambda target: target.get(consistency="stale"), WITHOUT_MCP, may_lag=True),
    Read("retry", lambda target: target.command("record", target.write.bodies[target.side], target.write.key), is_past=True),
    Read("past state", lambda target: target.get(version=target.write.versions[target.side]), is_past=True),
    Read("until", lambda target: target.get(until=[f"{target.entity.kind.field}:ge:0"])),
    Read("watch", lambda target: target.get(is_live=True), (over_rest, over_socket)),
    Read("listing", lambda target: target.find(include=["state"]), covers_kind=True),
    Read("feed of states", Target.feed, WITHOUT_MCP, roles=("write",)),
    Read("query", Target.query, uses_index=True),
    Read("included relatives", lambda target: target.query(order="total", include="peer"), uses_index=True),
    Read("totals", Target.totals, uses_index=True, covers_kind=True),
    Read("live query", lambda target: target.query(is_live=True), WITHOUT_MCP, uses_index=True),
    Read("live totals", lambda target: target.totals(is_live=True), WITHOUT_MCP, uses_index=True),
    Read("read in a decision", lambda target: target.command("read", {"id": target.write.bodies[1]["peer"]})),
    Read("query in a decision", Target.query_in_decision, uses_index=True),
]
