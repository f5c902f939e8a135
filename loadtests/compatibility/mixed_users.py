"""Checks that a cluster fails closed for the role `use` while it is updated from a release that does not know that role.

Earlier nodes would show everything to whoever asks. So a user calls a gateway of this release after each step of the update, and
must neither find a secret nor change an entity. Every request must be refused. two_releases.py runs this.
"""

import hashlib
import signal

from harness import Client, Cluster, Shape, ask, until

SECRET = "hidden-7f3a91"
# Enough to have some in every shard.
IDS = [f"d{number}" for number in range(12)]
INDEXES = '[{kind = "document", on = ["code"]}]'
READS = ["", "?consistency=stale", "?version=1", "/events", "/events?consistency=stale"]
COLLECTIONS = ["/v1/entities/document?include=state", "/v1/entities/document?order=code", "/v1/totals/document?group=code"]
PATHS = [f"/v1/entities/document/{entity}{read}" for entity in IDS for read in READS] + COLLECTIONS
# Release 0.1.0 has neither past states nor queries.
EARLIEST_PATHS = [path for path in PATHS if path not in COLLECTIONS and "version=" not in path]


def keys(**roles: str) -> dict[str, str]:
    """The setting for API keys. Each key is its owner's name."""
    hashes = {name: hashlib.sha256(name.encode()).hexdigest() for name in roles}
    entries = (f'{{name="{name}", hash="sha256:{hashes[name]}", roles=["{role}"]}}' for name, role in roles.items())
    return {"BERTH_AUTH__KEYS": f"[{', '.join(entries)}]"}


def check_refusals(server: Client, status: int, moment: str, served: list[str]) -> None:
    """Sends each request as the user, and the served reads as the server too, which proves that they would reveal the secret."""
    requests: list[tuple[str, str, object]] = [("GET", path, None) for path in PATHS]
    requests += [("POST", f"/v1/entities/document/{entity}/merge", {"patch": {"user": 1}}) for entity in IDS]
    requests += [("DELETE", f"/v1/entities/document/{entity}", None) for entity in IDS]
    requests += [("POST", "/v1/entities/document?command=put", {"value": {}}), ("GET", "/v1/entities/document/d0?until=code:ne:x", None)]
    for method, path, body in requests:
        answer = ask(server.address, method, path, body, {"authorization": "Bearer user"})
        assert answer.status == status and SECRET.encode() not in answer.body, f"{moment}: {method} {path}: {answer}"
    for path in served:
        until(f"the server finds the secret in {path}", lambda: SECRET.encode() in server.send("GET", path).body)
    versions = {entity["id"]: entity["version"] for entity in server.get("/v1/entities/document")["entities"]}
    assert versions == dict.fromkeys(IDS, 1), f"{moment}: the user has changed an entity: {versions}"
    print(f"{moment}: all {len(requests)} requests of the user got {status}", flush=True)


def check_earlier_gateway(cluster: Cluster) -> None:
    """It must not start with a key whose role it would misread."""
    gateway, settings = cluster.gateway, cluster.gateway.settings
    gateway.stop(signal.SIGINT)
    gateway.settings = cluster.gateways[1].settings | {name: value for name, value in settings.items() if "LISTEN" in name}
    gateway.start()
    assert gateway.wait() != 0 and "use" in gateway.log_tail(1), gateway.log_tail()
    print(f"the earlier gateway does not start: {gateway.log_tail(1)}", flush=True)
    gateway.settings = settings
    cluster.restart(gateway)


def run(earlier: str, now: str) -> None:
    shape = Shape(earlier, gateways=2, shards=3, gateway_settings=keys(server="admin"))
    cluster = Cluster(shape)
    cluster.gateways[1].use(now)
    cluster.gateways[1].settings |= keys(server="admin", user="use")
    server = Client(cluster.gateways[1].public, {"authorization": "Bearer server"})
    with cluster:
        for entity in IDS:
            server.command("document", entity, "put", {"value": {"code": SECRET}})
        check_earlier_gateway(cluster)
        check_refusals(server, 503, "all nodes are the earlier release", EARLIEST_PATHS)
        for node in cluster.nodes:
            node.settings["BERTH_INDEXES"] = INDEXES
            cluster.restart(node, programs=now)
            check_refusals(server, 503, f"{node.name} is this release", EARLIEST_PATHS)
        # This lets the cluster version rise. The kind has no rules, so it stays closed.
        cluster.restart(cluster.gateway, programs=now)
        user = {"authorization": "Bearer user"}
        until("all nodes check users", lambda: all(ask(server.address, "GET", path, None, user).status != 503 for path in PATHS))
        check_refusals(server, 403, "all programs are this release", PATHS)
