"""A server that speaks S3, on loopback: `moto_server` of PyPI's `moto[server]`, which must be on the path."""

import contextlib
import http.client
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator

from chaos.network import die_with_parent

HOST, BUCKET = "127.0.0.1", "backups"
START_SECONDS_MAX = 60


@contextlib.contextmanager
def server(port: int) -> Iterator[dict[str, str]]:
    """Runs the server with an empty bucket; port 0 takes a free one. Yields the settings of nodes that archive there."""
    program = shutil.which("moto_server")
    if program is None:
        raise SystemExit("--s3 needs moto_server on the path: pip install 'moto[server]'")
    # Fails if another server has the port.
    with socket.create_server((HOST, port)) as probe:
        port = probe.getsockname()[1]
    # No child is to find the user's own endpoint or identity. With a key of its own, none asks a metadata service.
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    settings = {
        "AWS_ENDPOINT_URL": f"http://{HOST}:{port}",
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": "dummy",
        "AWS_REGION": "us-east-1",
        "BERTH_ARCHIVE__URL": f"s3://{BUCKET}/berth",
    }
    environment = {**os.environ, **settings, "AWS_EC2_METADATA_DISABLED": "true"}
    words, quiet = [program, "--host", HOST, "--port", str(port)], subprocess.DEVNULL
    with subprocess.Popen(words, env=environment, stdout=quiet, stderr=quiet, preexec_fn=die_with_parent) as child:
        try:
            deadline = time.monotonic() + START_SECONDS_MAX
            while not make_bucket(port):
                if child.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"`{' '.join(words)}` does not start")
                time.sleep(0.2)
            yield settings
        finally:
            child.kill()


def make_bucket(port: int) -> bool:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=START_SECONDS_MAX)) as connection:
        try:
            connection.request("PUT", f"/{BUCKET}")
            return connection.getresponse().status == 200
        except ConnectionError:
            return False
