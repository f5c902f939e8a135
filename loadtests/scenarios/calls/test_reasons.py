"""Checks that operators see why a provider has refused a call that ends as unsent, and that they see no secret."""

import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness import HOST, Local, ask, until
from scenarios.agents.support import api_keys

KEY = "key-of-the-account"
KIND = """
import { kind, t } from "berth";

export default kind({
  name: "letter",
  state: t.boolean(),
  initial: false,
  endpoints: ["post"],
  internal: ["answered"],
  commands: { send: t.object({}), jam: t.object({}), answered: t.object({ result: t.callResult() }) },
  events: { marked: t.object({ isUnsent: t.boolean() }) },
  decide: {
    send: () => ({
      events: [{ type: "marked", data: { isUnsent: false } }],
      calls: [{ endpoint: "post", path: "/letters", form: {}, within: 8000, answer: "answered" }],
    }),
    jam() { throw new Error("jammed"); },
    answered: (_, { result }) => ({ events: [{ type: "marked", data: { isUnsent: result === "unsent" } }] }),
  },
  evolve: { marked: (_, { isUnsent }) => isUnsent },
});
"""


class Provider(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = {"message": f"no credit is left for {self.headers['x-key']}", "padding": "é" * 5000}
        self.send_response(429)
        self.end_headers()
        self.wfile.write(json.dumps(body, indent=2, ensure_ascii=False).encode())

    def log_message(self, format: str, *arguments: object) -> None:
        pass


@pytest.fixture
def provider():
    with ThreadingHTTPServer((HOST, 0), Provider) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def test_refusals_are_shown_without_secrets(start_cluster, provider, tmp_path):
    kinds, config = tmp_path / "kinds", tmp_path / "berth.toml"
    kinds.mkdir()
    (kinds / "letter.ts").write_text(KIND)
    config.write_text(f'[node.endpoints.post]\nurl = "http://{HOST}:{provider.server_port}"\nheaders.x-key = {{ env = "POST_KEY" }}\n')

    arguments = ["--kinds", str(kinds), "--config", str(config)]
    cluster = start_cluster(Local, "berth", *arguments, nodes=1, shards=1, node_settings={"POST_KEY": KEY})
    (berth,) = cluster.gateways
    until("the kind is deployed", lambda: b"letter" in ask(berth.public, "GET", "/v1/kinds").body)
    cluster.command("letter", "a", "send", {})
    until("the call has ended as unsent", lambda: cluster.state("letter", "a"))

    shown = ask(berth.admin, "GET", "/v1/calls").json()["endpoints"][0]["lastFailure"]["cause"]
    assert "no credit is left for [secret]" in shown and "\n" not in shown and len(shown) < 400, shown
    logged = until("the end is logged", lambda: [line for line in berth.log().splitlines() if "ended as unsent" in line])
    assert "no credit is left" not in berth.log() and KEY not in berth.log(), logged


def test_refusals_need_admin_and_leave_with_an_erasure(start_cluster, provider, programs, tmp_path):
    access = {"BERTH_ADMIN_AUTH__KEYS": api_keys(operator=["admin"]), "BERTH_ADMIN_AUTH__ANONYMOUS_ROLES": "read"}
    settings = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_ENDPOINTS__POST__URL": f"http://{HOST}:{provider.server_port}"}
    cluster = start_cluster(nodes=1, shards=1, node_settings=settings | access, gateway_settings=access)
    gateway, node, kinds = cluster.gateway.admin, cluster.nodes[0].admin, tmp_path / "kinds"
    kinds.mkdir()
    astray = 'messages: [{ kind: "letter", id: "b", command: "jam" }], calls:'
    (kinds / "letter.ts").write_text(KIND.replace("within: 8000", "within: 600000").replace("calls:", astray))
    deploy = [f"{programs}/berth", "deploy", str(kinds), "--url", "{}:{}".format(*gateway), "--token-file", "-"]
    subprocess.run(deploy, input=b"operator", check=True)
    cluster.command("letter", "a", "send", {})

    admin = {"authorization": "Bearer operator"}
    routes = [(gateway, "/v1/calls"), (gateway, "/console/api/calls"), (node, "/v1/calls"), (node, "/v1/agenda")]

    def count(text, headers=None):
        return sum(text in ask(port, "GET", path, headers=headers).body for port, path in routes)

    until("an administrator sees the response", lambda: count(b"no credit", admin) == len(routes))
    until("an administrator sees the parked message", lambda: count(b"letter/b", admin))
    assert [count(text) for text in (b"status 429", b"no credit", b"letter/b")] == [len(routes), 0, 0]
    findings = until("calls fail", lambda: [it for it in cluster.view("/v1/cluster")["findings"] if it["code"] == "calls-fail"])
    assert "no credit" not in str(findings)

    cluster.delete("letter", "a", erase=True)
    assert [count(text, admin) for text in (b"status 429", b"no credit")] == [len(routes), 0]
