#!/usr/bin/env python3
"""Signs users in at a real Keycloak on loopback, and uses the example shop with their tokens.

    cargo build --release --example shop
    loadtests/compatibility/keycloak.py [--archive FILE]

Users fill in Keycloak's login form, in the authorization code flow with PKCE. Tokens have the default layout, plus an audience mapper.
Needs Java 25 or later, and Maven to download Keycloak. Ends with 0 if every check holds.
"""

import argparse
import base64
import hashlib
import html
import http.client
import json
import re
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, urlencode, urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from harness import HOST, ROOT, Client, Process, add_programs_option, ask, free_port, until

VERSION = "26.5.6"
PASSWORD = secrets.token_hex(16)
# Nothing connects to it: the script reads the code from the redirect.
CALLBACK = f"http://{HOST}/signed-in"
FORM = {"content-type": "application/x-www-form-urlencoded"}
ENDED = quote('status:in:["paid","unpaid","refunded","rejected"]')


def realm() -> dict[str, Any]:
    """The client `web` names the shop as its audience. The client `other` does not."""

    def user(name: str, *roles: str) -> dict[str, Any]:
        profile = {"username": name, "firstName": name, "lastName": "Example", "email": f"{name}@example.com", "enabled": True}
        return profile | {"credentials": [{"type": "password", "value": PASSWORD}], "realmRoles": ["default-roles-shop", *roles]}

    audience = {"included.custom.audience": "shop", "access.token.claim": "true"}
    mapper = {"name": "audience", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper", "config": audience}
    client = {"publicClient": True, "redirectUris": [CALLBACK]}
    return {
        "realm": "shop",
        "enabled": True,
        "roles": {"realm": [{"name": "staff"}]},
        "clients": [client | {"clientId": "web", "protocolMappers": [mapper]}, client | {"clientId": "other"}],
        "users": [user("ann"), user("eve"), user("sam", "staff")],
    }


def keycloak(archive: Path | None, folder: Path, port: int) -> Process:
    if not archive:
        artifact = f"-Dartifact=org.keycloak:keycloak-quarkus-dist:{VERSION}:tar.gz"
        subprocess.run(["mvn", "--quiet", "--batch-mode", "dependency:copy", artifact, "-DoutputDirectory=."], cwd=folder, check=True)
        archive = next(folder.glob("*.tar.gz"))
    home = folder / "keycloak"
    (home / "data/import").mkdir(parents=True)
    subprocess.run(["tar", "-xzf", archive, "-C", home, "--strip-components=1"], check=True)
    (home / "data/import/shop-realm.json").write_text(json.dumps(realm()))
    words = [str(home / "bin/kc.sh"), "start-dev", "--import-realm", f"--http-host={HOST}", f"--http-port={port}"]
    return Process("keycloak", words, {}, folder / "keycloak.log")


def shop(programs: str, folder: Path, issuer: str, port: int, provider: int) -> Process:
    """The example with its own configuration, apart from the issuer and the ports."""
    text = (ROOT / "deploy/local/examples/shop/shop.toml").read_text()
    config = folder / "shop.toml"
    config.write_text(text.replace("http://127.0.0.1:9000/id", issuer).replace("127.0.0.1:9000", f"{HOST}:{provider}"))
    words = [f"{programs}/examples/shop", "--ephemeral", f"--config={config}", f"--gateway-port={port}", "--admin-port=0"]
    return Process("shop", words, {}, folder / "shop.log")


def sign_in(port: int, user: str, client: str = "web") -> str:
    """Does what a browser would, and returns the access token."""
    base, verifier = "/realms/shop/protocol/openid-connect", secrets.token_urlsafe(48)
    challenge = base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).rstrip(b"=").decode()
    names = {"client_id": client, "redirect_uri": CALLBACK}
    query = names | {"response_type": "code", "scope": "openid", "code_challenge": challenge, "code_challenge_method": "S256"}
    # The page sets several cookies, and `ask` keeps only one header of a name.
    connection = http.client.HTTPConnection(HOST, port, timeout=120)
    connection.request("GET", f"{base}/auth?{urlencode(query)}")
    page = connection.getresponse()
    cookies = "; ".join(cookie.split(";")[0] for cookie in page.headers.get_all("set-cookie", []))
    form = re.search(r'<form [^>]*action="([^"]+)"', page.read().decode())
    connection.close()
    assert form, f"the login page has no form; its status is {page.status}"
    action, login = urlsplit(html.unescape(form[1])), urlencode({"username": user, "password": PASSWORD}).encode()
    redirect = ask(port, "POST", f"{action.path}?{action.query}", login, FORM | {"cookie": cookies})
    assert redirect.status == 302, f"the login of {user} got {redirect.status}"
    code = parse_qs(urlsplit(redirect.headers["Location"]).query)["code"][0]
    grant = names | {"grant_type": "authorization_code", "code": code, "code_verifier": verifier}
    return str(ask(port, "POST", f"{base}/token", urlencode(grant).encode(), FORM).json()["access_token"])


def claims(token: str) -> Any:
    return json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))


def check(what: str, found: object, expected: object) -> None:
    assert found == expected, f"{what}: expected {expected!r}, found {found!r}"
    print(f"ok  {what}", flush=True)


def use_shop(tokens: dict[str, str], port: int, provider: int) -> None:
    ann, eve, sam, stray = (Client((HOST, port), {"authorization": f"Bearer {token}", "prefer": "wait=30"}) for token in tokens.values())
    name, product = claims(tokens["ann"])["sub"], {"name": "Sencha", "cents": 450, "tags": ["tea"]}
    check("a token without the audience is refused", stray.call("GET", "/v1/entities/product")[0], 401)
    check("a customer cannot describe a product", ann.call("POST", "/v1/entities/product/sencha/describe", product)[0], 403)
    sam.command("product", "sencha", "describe", product)
    check("staff can restock", sam.command("product", "sencha", "restock", {"quantity": 3})["state"]["stock"], 3)
    check("a tag finds it", [found["id"] for found in ann.get("/v1/entities/product?where=tags[]:eq:tea")["entities"]], ["sencha"])

    ann.command("customer", name, "register", {"email": "ann@example.com"})
    code = until("the mail arrives", lambda: ask(provider, "GET", "/mail/messages/ann@example.com").json())[0]["text"]
    verified = ann.command("customer", name, "verify?until=status:ne:pending", {"code": code})
    check("the address is verified", verified["state"], {"status": "active", "email": "ann@example.com"})
    ann.command("cart", name, "set", {"product": "sencha", "quantity": 2})
    status, order = ann.call("POST", f"/v1/entities/order?command=checkout&until={ENDED}", {"card": "visa"})
    check("one request pays the order", (status, order["state"]["status"]), (201, "paid"))
    check("the ledger agrees", ask(provider, "GET", "/payments/ledger").json(), {order["id"]: {"status": "charged", "cents": 900}})

    mine, path = f"/v1/entities/order?where=customer:eq:jwt:{name}", f"/v1/entities/order/{order['id']}"
    check("the customer finds the order", [found["id"] for found in ann.get(mine)["entities"]], [order["id"]])
    check("staff can read it", sam.call("GET", path)[0], 200)
    check("another customer cannot", (eve.call("GET", path)[0], eve.call("GET", mine)[0]), (404, 403))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    parser.add_argument("--archive", type=Path, metavar="FILE", help=f"Keycloak's tar.gz (default: download {VERSION})")
    options = parser.parse_args()
    identity, gateway, provider = free_port(), free_port(), free_port()
    with tempfile.TemporaryDirectory(prefix="keycloak-") as folder, keycloak(options.archive, Path(folder), identity):
        until("Keycloak serves the realm", lambda: ask(identity, "GET", "/realms/shop").status == 200, seconds=900)
        with shop(options.programs, Path(folder), f"http://{HOST}:{identity}/realms/shop", gateway, provider):
            until("the shop answers", lambda: ask(gateway, "GET", "/v1/kinds").status == 401)
            tokens = {user: sign_in(identity, user) for user in ("ann", "eve", "sam")} | {"stray": sign_in(identity, "ann", "other")}
            print("the staff's token:", {name: claims(tokens["sam"])[name] for name in ("aud", "sub", "realm_access")})
            use_shop(tokens, gateway, provider)


if __name__ == "__main__":
    main()
