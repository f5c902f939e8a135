"""Checks that operators see why a provider has refused a call that ends as unsent, and that they see no secret."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness import HOST, Local, ask, until

KEY = "key-of-the-account"
KIND = """
import { kind, t } from "berth";

export default kind({
  name: "letter",
  state: t.boolean(),
  initial: false,
  endpoints: ["post"],
  internal: ["answered"],
  commands: { send: t.object({}), answered: t.object({ result: t.callResult() }) },
  events: { marked: t.object({ isUnsent: t.boolean() }) },
  decide: {
    send: () => ({
      events: [{ type: "marked", data: { isUnsent: false } }],
      calls: [{ endpoint: "post", path: "/letters", form: {}, within: 8000, answer: "answered" }],
    }),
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
    assert "no credit is left" in logged[0] and KEY not in berth.log(), logged
