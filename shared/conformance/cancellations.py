#!/usr/bin/env python3
"""Cancels calls of the Python and Go clients at random moments, over TLS, directly and through nginx.

    shared/conformance/cancellations.py [--programs FOLDER] [--calls 10000] [--seed 1]

No connection, task or goroutine may be left over, and the next call must work. Garbage collection is off, so that it cannot hide a
leak. It needs Linux, nginx, openssl, Go, and a Python with the client's dependencies.
"""

import argparse
import contextlib
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from clients import HERE, ROOT

sys.path.insert(0, str(ROOT / "loadtests"))
from chaos.servers import Certificates
from harness import HOST, Cluster, Shape, add_programs_option, free_port, until

NGINX = """
daemon off;
master_process off;
pid nginx.pid;
events {{ worker_connections 4096; }}
http {{
    access_log off;
    {folders}
    upstream berth {{ server {gateway} max_fails=0; keepalive 64; }}
    server {{
        listen {host}:{port} ssl http2;
        ssl_certificate {certificates.certificate};
        ssl_certificate_key {certificates.key};
        location / {{ proxy_pass https://berth; proxy_http_version 1.1; proxy_set_header Connection ""; }}
    }}
}}
"""


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextlib.contextmanager
def nginx(folder: Path, gateway: str, certificates: Certificates) -> Iterator[str]:
    port = free_port()
    folders = " ".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(NGINX.format(folders=folders, gateway=gateway, host=HOST, port=port, certificates=certificates))
    with subprocess.Popen([shutil.which("nginx") or "/usr/sbin/nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            until("nginx listens", lambda: is_listening(port))
            yield f"{HOST}:{port}"
        finally:
            process.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser, "debug")
    parser.add_argument("--calls", type=int, default=10_000, help="cancelled calls for each client and way (default: 10000)")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        certificates = Certificates(folder / "server")
        subprocess.run(["go", "build", "-o", folder / "cancel", "./cancel"], cwd=HERE / "drivers/go", check=True)
        python = [sys.executable, str(HERE / "drivers/cancel.py")]
        clients = {
            "Python": [*python, "built-in", str(options.calls)],
            # The pool of httpx is slow.
            "Python with a transport of its own": [*python, "own", str(options.calls // 10)],
            "Go": [str(folder / "cancel"), str(options.calls)],
        }
        variables = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        variables |= {"SSL_CERT_FILE": str(certificates.authority), "PYTHONPATH": str(ROOT / "shared/python")}
        tls = {"BERTH_TLS__CERTIFICATE_FILE": str(certificates.certificate), "BERTH_TLS__KEY_FILE": str(certificates.key)}
        failures = 0
        with Cluster(Shape(options.programs, nodes=1, shards=2, gateway_settings=tls)) as cluster:
            gateway = "{}:{}".format(*cluster.gateways[0].listen)
            with nginx(folder, gateway, certificates) as proxy:
                for way, address in (("directly", gateway), ("through nginx", proxy)):
                    for client, words in clients.items():
                        print(f"{client}, {way}: ", end="", flush=True)
                        failures += subprocess.call([*words, str(options.seed), f"https://{address}"], env=variables) != 0
    sys.exit(f"{failures} runs have failed" if failures else None)


if __name__ == "__main__":
    main()
