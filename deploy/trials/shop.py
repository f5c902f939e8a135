"""Steps whose nodes run the example shop. Its customers sign in, get mail and pay at a provider in a pod of its own."""

import contextlib
import json
import secrets
import tempfile
import threading
import uuid
from collections.abc import Iterator
from typing import Any

from .losses import wait_until_archived
from .release import NO_VOLUMES, Release, attempt, require, wait_for

STOCK = 10_000
CENTS = 450
# The provider names itself by the address on which it listens.
LISTEN = "0.0.0.0:9000"


class Shop:
    """A release of the shop with one product, and one verified customer."""

    def __init__(self, release: Release, *values: str) -> None:
        require(release.options.shop_image, "this step needs --shop-image")
        self.release, self.provider, self.values = release, release.object_name("trial-provider"), values
        release.remove()
        self.start_provider()
        self.running(release.options.shop_image).install()
        release.wait_until_served()
        self.staff, self.ann = (self.ask_provider(f"id/sign-in/{name}", {})["access_token"] for name in ("staff", "ann"))
        self.command(self.staff, "product/sencha/describe", {"name": "Sencha", "cents": CENTS, "tags": ["tea"]})
        self.command(self.staff, "product/sencha/restock", {"quantity": STOCK})
        self.command(self.ann, "customer/ann/register", {"email": "ann@example.com"})
        wait_for("the mail", lambda: self.ask_provider("mail/messages/ann@example.com"))
        self.command(self.ann, "customer/ann/verify", {"code": self.ask_provider("mail/messages/ann@example.com")[0]["text"]})
        wait_for("the customer to be verified", lambda: self.state("customer/ann").get("status") == "active")

    def start_provider(self) -> None:
        kubectl, name = self.release.kubectl, self.provider
        kubectl("delete", "service", name, "--ignore-not-found")
        options = [f"--image={self.release.options.shop_image}", f"--labels={self.release.selector},trial={name}", "--port=9000"]
        # An image that is built like Berth's has no temporary folder.
        container = {"name": name, "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}]}
        pod = {"spec": {"enableServiceLinks": False, "containers": [container], "volumes": [{"name": "tmp", "emptyDir": {}}]}}
        options += ["--override-type=strategic", f"--overrides={json.dumps(pod)}"]
        # With SHOP_ROLE=provider it would listen only on loopback.
        kubectl("run", name, *options, "--expose", f"--env=BERTH_APP__PROVIDER_LISTEN={LISTEN}", "--", "--ephemeral")
        wait_for("the provider", lambda: attempt("kubectl", "get", "--raw", self.path("id/keys")).returncode == 0)
        keys, archive_key = json.dumps(self.ask_provider("id/keys")), secrets.token_hex(32)
        kubectl("create", "secret", "generic", name, f"--from-literal=jwks.json={keys}", f"--from-literal=archive-key={archive_key}")
        kubectl("label", "secret", name, self.release.selector)

    def running(self, image: str, mistake: str = "") -> Release:
        """The release with this image of the nodes."""
        repository, _, tag = image.rpartition(":")
        jwt = {"issuer": f"http://{LISTEN}/id", "audience": "shop", "jwks_file": "/etc/trial/jwks.json", "default_roles": ["use"]}
        tables = {
            "nodes.image": {"repository": repository, "tag": tag},
            "nodes.extraEnv": [{"name": "SHOP_ROLE", "value": "node"}, {"name": "SHOP_MISTAKE", "value": mistake}],
            "endpoints": {name: {"url": f"http://{self.provider}:9000/{name}"} for name in ("payments", "mail")},
            "auth.jwt": jwt | {"claims": {"roles": "realm_access.roles"}},
            "gateways.extraVolumes": [{"name": "trial", "secret": {"secretName": self.provider}}],
            "gateways.extraVolumeMounts": [{"name": "trial", "mountPath": "/etc/trial"}],
        }
        given = [f"--set-json={key}={json.dumps(table)}" for key, table in tables.items()]
        return Release(self.release.options, [*self.release.arguments, *given, *(f"--set={value}" for value in (NO_VOLUMES, *self.values))])

    def path(self, route: str) -> str:
        return f"/api/v1/namespaces/{self.release.options.namespace}/pods/{self.provider}:9000/proxy/{route}"

    def ask_provider(self, route: str, body: object = None) -> Any:
        if body is None:
            return json.loads(self.release.kubectl("get", "--raw", self.path(route)))
        with tempfile.NamedTemporaryFile("w") as file:
            print(json.dumps(body), file=file, flush=True)
            return json.loads(self.release.kubectl("create", "--raw", self.path(route), "--filename", file.name))

    def command(self, token: str, path: str, body: object) -> Any:
        status, answer = self.release.ask("POST", f"/v1/entities/{path}", token, body)
        require(status in (200, 201), f"{path} was answered with {status}: {answer}")
        return answer

    def state(self, entity: str) -> Any:
        status, answer = self.release.ask("GET", f"/v1/entities/{entity}", self.ann)
        require(status == 200, f"reading {entity} was answered with {status}: {answer}")
        return answer["state"]

    def order(self) -> None:
        self.command(self.ann, "cart/ann/set", {"product": "sencha", "quantity": 1})
        order = f"order/{self.command(self.ann, 'order?command=checkout', {'card': 'good'})['id']}"
        wait_for(f"{order} to be paid", lambda: self.state(order)["status"] == "paid")
        wait_for("the cart to be emptied", lambda: not self.state("cart/ann")["items"])

    @contextlib.contextmanager
    def ordering(self) -> Iterator[None]:
        """Orders around the block, without retries. Each order must be paid, and take the money and the stock once."""
        stop = threading.Event()
        outcomes: list[Exception | None] = []

        def order_on() -> None:
            while not stop.wait(0.2) and not any(outcomes):
                try:
                    self.order()
                    outcomes.append(None)
                except Exception as error:
                    outcomes.append(error)

        customer = threading.Thread(target=order_on)
        customer.start()
        try:
            yield
        finally:
            stop.set()
            customer.join()
        require(outcomes and not any(outcomes), f"an order has failed: {outcomes[-1:]}")
        charged, sold = len(self.ask_provider("payments/ledger")), STOCK - self.state("product/sencha")["stock"]
        print(f"{len(outcomes)} orders were paid, with {charged} charges, and {sold} items left the stock")
        require(len(outcomes) == charged == sold, "these numbers must be equal")


def shop(release: Release) -> None:
    store = Shop(release)
    with store.ordering():
        release.restart("nodes", "gateways")
    require(release.ask("POST", "/v1/entities/product/sencha/restock", store.ann, {"quantity": 1})[0] == 403, "a customer may restock")


def rehearse(release: Release) -> None:
    options = release.options
    require(options.archive_url and options.next_shop_image, "this step needs --archive-url and --next-shop-image")
    archive = f"archive.url={options.archive_url.rstrip('/')}/{uuid.uuid4().hex[:8]}"
    store = Shop(release, archive, f"archive.keySecret={release.object_name('trial-provider')}", "rehearse.enabled=true")
    # The faulty release adds a timer to customers who have yet to verify their address.
    store.command(store.ask_provider("id/sign-in/bob", {})["access_token"], "customer/bob/register", {"email": "bob@example.com"})
    wait_until_archived(release)

    def log() -> str:
        return release.kubectl("logs", f"job/{release.object_name('rehearse')}", "--container", "rehearse")

    with store.ordering():
        pods = release.pods("nodes")
        store.running(options.next_shop_image, "new-timer").refuses("upgrade", ["rehearse.enabled=true"], "pre-upgrade hooks failed")
        require("raise STATE_VERSION (customer/bob)" in log(), f"the log does not name the mistake:\n{log()}")
        require(release.pods("nodes") == pods, "the faulty release has replaced a node")
        store.running(options.next_shop_image).upgrade()
        print(log().strip())
        require("as before" in log() and "Skipped" not in log(), "the Job has not compared the two programs")
        require(not set(pods) & set(release.pods("nodes")), "the correct release has not replaced the nodes")
