#!/usr/bin/env python3
"""The npm clients sign in through oidc-provider, knowing only the URL of /mcp, and ask for a missing scope. Tokens for another
audience are refused. Needs `npm ci` in this folder."""

import argparse
import base64
import sys
import tempfile
import urllib.parse
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import HOST, Cluster, Process, Shape, add_programs_option, ask, free_port, until
from scenarios.agents.support import FOLDER, Official, Plain

ITEM = {"sku": "tea", "quantity": 1, "unitPriceCents": 450}


def sign_in_and_step_up(cluster: Cluster, name: str) -> None:
    with Official(name, f"{cluster.url}/mcp", "--sign-in", "ann") as client:
        assert list(client.tools()) == ["find", "get", "history", "totals"]
        assert client.send({"do": "token"})["scope"] == "read:cart"
        assert client.call("cart_add-item", id=name, version=0, arguments=ITEM)["version"] == 1
        token = client.send({"do": "token"})
        assert "write:cart" in token["scope"].split()
        assert client.call("history", kind="cart", id=name)["events"][0]["principal"] == "jwt:ann"
    rest = ask(cluster.address, "GET", f"/v1/entities/cart/{name}", headers={"authorization": f"Bearer {token['access_token']}"})
    assert rest.status == 401 and b"another audience" in rest.body, rest
    print(f"{name}: signed in with read:cart, and got write:cart when it needed that; REST refuses its token")


def check_audiences(cluster: Cluster, port: int) -> None:
    for audience, status in [(f"{cluster.url}/mcp", 200), ("https://rest.example", 401), ("https://other.example/mcp", 401)]:
        form = urllib.parse.urlencode({"grant_type": "client_credentials", "scope": "write:cart", "resource": audience}).encode()
        headers = {"content-type": "application/x-www-form-urlencoded"}
        headers["authorization"] = f"Basic {base64.b64encode(b'server:secret').decode()}"
        token = ask(port, "POST", "/token", form, headers).json()["access_token"]
        answer = Plain(cluster.address, token).send("tools/list", {})
        assert answer.status == status, answer
        assert status == 200 or (b"another audience" in answer.body and "resource_metadata=" in answer.headers["www-authenticate"])
        print(f"a token for {audience} gets {status}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    programs, port = parser.parse_args().programs, free_port()
    jwt = {"ISSUER": f"http://{HOST}:{port}", "AUDIENCE": "https://rest.example", "ROLES_CLAIM": "scope"}
    settings = {f"BERTH_AUTH__JWT__{name}": value for name, value in (jwt | {"DEFAULT_ROLES": "audit:cart"}).items()}
    settings |= {"BERTH_MCP__KINDS": "cart", "BERTH_MCP__SCOPES": "read:cart"}
    with tempfile.NamedTemporaryFile() as log, Process("provider", ["node", str(FOLDER / "provider.js"), str(port)], {}, log.name):
        until("the provider answers", lambda: ask(port, "GET", "/jwks").status == 200)
        with Cluster(Shape(programs, nodes=1, gateway_settings=settings)) as cluster:
            for name in ("client", "client-negotiating", "sdk"):
                sign_in_and_step_up(cluster, name)
            check_audiences(cluster, port)


if __name__ == "__main__":
    main()
