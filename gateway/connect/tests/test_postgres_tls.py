"""PostgreSQL over TLS, with SCRAM passwords and client certificates."""

import shutil
import subprocess
import unittest

from cluster import shared_berth
from connector import Connector
from servers import Postgres
from support import folder, unique

from chaos.servers import Certificates
from harness import HOST, until

PASSWORD, ENCODED = "p@ss:w/rd é", "p%40ss%3Aw%2Frd%20%C3%A9"
ACCESS = f"""
hostssl all shop,rotating {HOST}/32 scram-sha-256
hostssl all holder {HOST}/32 cert
"""


class Tls(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.ours, cls.others = (Certificates(folder("certificates") / "server") for _ in range(2))
        cls.server = Postgres(ACCESS, (cls.ours.certificate, cls.ours.key, cls.ours.authority))
        cls.database = cls.server.database(
            f"create role shop login superuser password '{PASSWORD}'; create role holder login superuser; create table events (id text)"
        )

    def connector(self, query, tls="", user=f"shop:{ENCODED}", host=HOST, more=""):
        self.flow = unique("flow")
        config = f"""
            [flows.{self.flow}]
            from = [{{ feed = "counter", prefix = "{self.flow}" }}]
            to = {{ postgres = "DATABASE", sql = "insert into events values ($1->>'id')", tls = {{ {tls} }} {more} }}
            dead_letters = {{ table = "letters" }}
        """
        url = f"postgres://{user}@{host}:{self.server.port}/{self.database.name}?{query}"
        return Connector(shared_berth(), config, {"DATABASE": url})

    def expect_row(self, entity):
        shared_berth().command("counter", entity, "add", {"by": 1})
        until("the row arrives", lambda: self.database.rows("select 1 from events where id = %s", entity))

    def test_each_sslmode_checks_what_libpq_checks(self):
        ours, others = f'ca_file = "{self.ours.authority}"', f'ca_file = "{self.others.authority}"'
        other_name = f"&hostaddr={HOST}", "other.test"
        for query, tls, (address, host), refusal in [
            ("sslmode=verify-full&channel_binding=require", ours, ("", HOST), None),
            (f"sslmode=verify-full&sslrootcert={self.ours.authority}", "", ("", HOST), None),
            ("sslmode=verify-full", ours, other_name, "not valid for name"),
            ("sslmode=verify-full", "", ("", HOST), "certificate"),
            ("", ours, other_name, "not valid for name"),
            ("sslmode=verify-ca", ours, other_name, None),
            ("sslmode=verify-ca", others, ("", HOST), "certificate"),
            ("sslmode=require", others, ("", HOST), "certificate"),
            ("sslmode=require", "", ("", HOST), None),
            ("", "", ("", HOST), None),
            # Linux connects to this machine, but the address is not one of loopback.
            ("", "", ("", "0.0.0.0"), "certificate.*sslmode=require"),
            ("sslmode=require", "", ("", "0.0.0.0"), None),
            ("sslmode=disable", "", ("", HOST), "no encryption"),
        ]:
            with self.subTest(query=query, tls=tls, host=host):
                result = self.connector((query + address).lstrip("&"), tls, host=host).run("check")
                self.assertEqual(result.returncode, 1 if refusal else 0, result.stderr)
                if refusal:
                    self.assertRegex(result.stderr, f"to.postgres: .*{refusal}")

    def test_certificates_as_in_the_postgresql_manual_work(self):
        place, key = folder("manual"), "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        # Before OpenSSL 3.2, `x509 -req` makes version 1. `forged` has the name of `root`, and another key.
        commands = [f"req -x509 {key} -subj /CN=root -keyout {name}.key -out {name}.crt" for name in ("root", "forged")]
        commands += ["req -x509 -newkey rsa:2048 -nodes -subj /CN=db.test -keyout self.key -out self.crt"]
        for name, subject, days in (("signed", "db.test", 2), ("expired", "db.test", -1), ("holder", "holder", 2)):
            commands += [f"req -new {key} -subj /CN={subject} -keyout {name}.key -out {name}.csr"]
            commands += [f"x509 -req -in {name}.csr -days {days} -CA root.crt -CAkey root.key -out {name}.crt"]
        for words in commands:
            subprocess.run(["openssl", *words.split()], cwd=place, check=True, capture_output=True)
        self.server = Postgres(ACCESS, (place / "signed.crt", place / "signed.key", place / "root.crt"))
        self.database = self.server.database(
            f"create role shop login superuser password '{PASSWORD}'; create role holder login superuser; create table events (id text)"
        )

        def check(mode, authority="", host="db.test", refusal="", more="", **others):
            tls = (authority and f'ca_file = "{place}/{authority}.crt"') + more
            result = self.connector(f"sslmode={mode}&hostaddr={HOST}", tls, host=host, **others).run("check")
            self.assertEqual((result.returncode, refusal in result.stderr), (bool(refusal), True), (mode, authority, result.stderr))

        def serve(name, version):
            self.server.close()
            for ending in ("crt", "key"):
                shutil.copyfile(place / f"{name}.{ending}", self.server.folder / f"server.{ending}")
            with open(self.server.folder / "data/postgresql.conf", "a") as settings:
                settings.write(f"ssl_max_protocol_version = 'TLSv{version}'\n")
            self.server.start()

        check("prefer")
        check("verify-full&channel_binding=require", "root")
        check("verify-full", "root", "other.test", "certificate")
        check("verify-ca", "forged", refusal="certificate")
        check("verify-full", "root", user="holder", more=f', certificate_file = "{place}/holder.crt", key_file = "{place}/holder.key"')
        serve("expired", "1.2")
        check("require")
        check("verify-ca", "root", refusal="certificate")
        serve("self", "1.3")
        check("verify-full", "self")
        check("verify-ca", "root", refusal="certificate")

    def test_a_server_without_tls_gets_no_password(self):
        self.database.rows("alter system set ssl = off")
        self.addCleanup(self.reload, "on")
        self.addCleanup(self.database.rows, "alter system reset ssl")
        self.reload("off")
        self.assertIn("does not support TLS", self.connector("sslmode=require").refusal())
        self.assertIn("sslmode=disable", self.connector("", host="0.0.0.0").refusal())

    def reload(self, ssl):
        self.database.rows("select pg_reload_conf()")
        until("the setting holds", lambda: self.database.value("show ssl") == ssl)

    def test_a_wrong_password_is_refused_and_never_shown(self):
        said = self.connector("sslmode=require", user="shop:not-the-password").refusal()
        self.assertIn("password authentication failed", said)
        self.assertNotIn("not-the-password", said)

    def test_a_password_file_can_be_rotated(self):
        self.database.rows("create role rotating login superuser password 'the-first'")
        password = folder("secret") / "password"
        password.write_text("the-first\n")
        more = f', password = {{ file = "{password}" }}'
        with self.connector("", f'ca_file = "{self.ours.authority}"', "rotating", more=more) as connector:
            self.expect_row(f"{self.flow}a")
            password.write_text("the-second\n")
            self.database.rows("alter role rotating password 'the-second'")
            self.database.rows("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'rotating'")
            self.expect_row(f"{self.flow}b")
            self.assertNotRegex(connector.log(), "the-first|the-second")

    def test_a_client_certificate_replaces_the_password(self):
        words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=holder -keyout holder.key -out holder.crt"
        words += " -CA authority.crt -CAkey authority.key -addext basicConstraints=CA:FALSE"
        place = self.ours.authority.parent
        subprocess.run(["openssl", *words.split()], cwd=place, check=True, capture_output=True)
        tls = f'ca_file = "{place}/authority.crt"'
        self.assertIn("requires a valid client certificate", self.connector("", tls, "holder").refusal())
        with self.connector("", f'{tls}, certificate_file = "{place}/holder.crt", key_file = "{place}/holder.key"', "holder"):
            self.expect_row(self.flow)
