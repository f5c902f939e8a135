"""TLS on a system without root certificates, such as the image. No test can have a certificate of a public authority, so these show that
the handshake runs with the built-in ones, and that they admit no other."""

import subprocess

import pytest
from cluster import shared_berth
from connector import PROGRAM
from receiver import Receiver
from servers import Nats, Postgres
from support import folder

from chaos.servers import Certificates
from harness import HOST, environment

HIDE = 'for place in /etc/ssl /etc/pki /usr/lib/ssl; do [ ! -d $place ] || mount -t tmpfs none $place; done; exec "$@"'
TO_FILES = '{ files = "out" }'


def check(sink, **variables):
    """Returns the output of `berth-connect check` for a flow into `sink`."""
    place = folder("check")
    (place / "connect.toml").write_text(
        f'[flows.f]\nfrom = [{{ feed = "counter", from = "start" }}]\nto = {sink}\ndead_letters = {{ folder = "letters" }}'
    )
    inherited = {name: value for name, value in environment({}).items() if not name.startswith("SSL_CERT_")}
    settings = inherited | {"BERTH_CONNECT_URL": shared_berth().url} | variables
    words = ["unshare", "--map-root-user", "--mount", "sh", "-c", HIDE, "-", PROGRAM, "check", "--config", "connect.toml"]
    return subprocess.run(words, env=settings, cwd=place, capture_output=True, text=True, timeout=120).stderr


@pytest.fixture
def ours():
    return Certificates(folder("tls") / "server")


def test_the_client_has_authorities_built_in(ours):
    url = Receiver(tls=ours).url.removesuffix("/hook")
    assert "UnknownIssuer" in check(TO_FILES, BERTH_CONNECT_URL=url)
    assert "certificates cannot be read" in check(TO_FILES, BERTH_CONNECT_URL=url, SSL_CERT_DIR="/nowhere")


def test_postgres_and_nats_have_them(ours):
    url = f"postgres://postgres@{HOST}:{Postgres(tls=(ours.certificate, ours.key, ours.authority)).port}/postgres?sslmode=verify-full"
    assert "UnknownIssuer" in check('{ postgres = "DATABASE", sql = "select $1" }', DATABASE=url)

    server = Nats("--tls", "--tlscert", str(ours.certificate), "--tlskey", str(ours.key))
    assert "UnknownIssuer" in check(f'{{ nats = "tls://{HOST}:{server.port}", subject = "events" }}')
