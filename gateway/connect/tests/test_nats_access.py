"""TLS and each kind of credential, against servers that demand them."""

import ssl
import unittest

from broker_cases import LETTERS, TO_COMMANDS, added, additions
from cluster import shared_berth
from connector import Connector
from kills import KIND
from nats_broker import JetStream, Nkey
from servers import Nats
from support import folder, unique

from chaos.servers import Certificates
from harness import HOST, until

RIGHT, WRONG = "correct-horse-battery", "wrong-horse-battery"
# The server says this only to a client that it has let in.
ADMITTED = "has no stream missing"


def configured(text):
    file = folder("config") / "nats.conf"
    file.write_text(text)
    return Nats("-c", str(file))


class Access(unittest.TestCase):
    def check(self, settings, secret):
        flow = f'[flows.f]\nfrom = [{{ stream = "missing", {settings} }}]\n{TO_COMMANDS}{LETTERS}'
        done = Connector(shared_berth(), flow, {"SECRET": secret}).run("check")
        self.assertNotEqual(done.returncode, 0)
        for line in (RIGHT, WRONG, *secret.split()):
            self.assertTrue(len(line) < 16 or line not in done.stdout + done.stderr, done.stderr)
        return done.stderr

    def admits_only(self, server, key, right, wrong):
        settings = f'nats = "{server.url}", auth = {{ {key} = "SECRET" }}'
        self.assertIn(ADMITTED, self.check(settings, right))
        self.assertIn("authorization violation", self.check(settings, wrong).lower())

    def test_records_pass_both_ways_over_mutual_tls_with_a_rotated_password(self):
        ours, others = Certificates(folder("tls") / "server"), Certificates(folder("tls") / "server")
        files = ("--tlscert", str(ours.certificate), "--tlskey", str(ours.key), "--tlscacert", str(ours.authority))
        server = Nats("--tlsverify", *files, "--user", "shop", "--pass", RIGHT)
        context = ssl.create_default_context(cafile=ours.authority)
        context.load_cert_chain(ours.certificate, ours.key)
        broker, berth, entity = JetStream(server, tls=context, user="shop", password=RIGHT), shared_berth(), unique("entity")
        incoming, outgoing, password = broker.create(), broker.create(), folder("secret") / "password"
        password.write_text(WRONG)

        def tls(authority):
            return f'tls = {{ ca_file = "{authority}", certificate_file = "{ours.certificate}", key_file = "{ours.key}" }}'

        access = f', {tls(ours.authority)}, auth = {{ user = "shop", password = {{ file = "{password}" }} }}'
        flows = f"[flows.in]\nfrom = [{broker.source(incoming, access)}]\n{TO_COMMANDS}{LETTERS}\n"
        flows += f'[flows.out]\nfrom = [{{ feed = "{KIND}", prefix = "{entity}" }}]\nto = {broker.sink(outgoing, access)}'
        broker.publish(incoming, additions(entity, 1, 2))
        with Connector(berth, flows) as connector:
            until("the password is refused", lambda: "authorization violation" in connector.log().lower())
            password.write_text(RIGHT)
            until("the events are in the stream", lambda: [event["data"]["by"] for _, event in broker.read(outgoing)] == [1, 2])
            self.assertEqual(added(berth, entity), [1, 2])
            self.assertNotIn("horse", connector.log())
        address = f"tls://shop:{RIGHT}@{HOST}:{server.port}"
        self.assertIn(ADMITTED, self.check(f'nats = "SECRET", {tls(ours.authority)}', address))
        self.assertIn("certificate", self.check(f'nats = "SECRET", {tls(others.authority)}', address))

    def test_a_token_is_checked_and_never_sent_without_the_tls_that_was_asked_for(self):
        server = Nats("--auth", RIGHT)
        self.admits_only(server, "token", RIGHT, WRONG)
        self.assertIn("cannot connect", self.check(f'nats = "tls://{HOST}:{server.port}", auth = {{ token = "SECRET" }}', RIGHT))

    def test_an_nkey_is_checked(self):
        user = Nkey("U")
        self.admits_only(configured(f"authorization {{ users = [{{ nkey: {user.public} }}] }}"), "nkey", user.seed, Nkey("U").seed)

    def test_a_credentials_file_is_checked(self):
        operator, system, account, user = Nkey("O"), Nkey("A"), Nkey("A"), Nkey("U")
        unlimited = dict.fromkeys(("subs", "data", "payload"), -1)
        limits = {**unlimited, "conn": -1, "imports": -1, "exports": -1, "wildcards": True}
        server = configured(f"""
            operator: "{operator.issue(operator, type="operator")}"
            system_account: {system.public}
            resolver: MEMORY
            resolver_preload: {{
                {system.public}: "{operator.issue(system, type="account", limits=limits)}"
                {account.public}: "{operator.issue(account, type="account", limits={**limits, "disk_storage": -1})}"
            }}
        """)

        def file(issuer):
            parts = {"NATS USER JWT": issuer.issue(user, type="user", **unlimited), "USER NKEY SEED": user.seed}
            return "".join(f"-----BEGIN {name}-----\n{text}\n------END {name}------\n\n" for name, text in parts.items())

        self.admits_only(server, "credentials", file(account), file(Nkey("A")))
