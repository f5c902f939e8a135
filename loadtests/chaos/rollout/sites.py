"""Two distant gateways behind a load balancer, and their restarts. Knows nothing of the load."""

import contextlib
import functools
import signal
import ssl
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx

from chaos.rollout.distance import FAR, distance
from compatibility.proxies.programs import Proxy, Running, Tools
from harness import HOST, ROOT, Cluster, Gateway, Process, Shape, free_port, metric, until


@dataclass
class Site:
    cluster: Cluster
    url: str
    # For HTTP/2 and gRPC.
    http2_url: str
    # The file of the gateways' certificate, if they have one.
    certificate: Path | None

    @functools.cached_property
    def context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.certificate)

    def restart(self, gateway: Gateway, stop: signal.Signals = signal.SIGTERM) -> None:
        """Returns when the balancer uses the gateway again."""
        assert gateway.stop(stop) == (0 if stop == signal.SIGTERM else -stop), gateway.log_tail()
        gateway.start()
        self.wait_until_used(gateway)

    def wait_until_used(self, gateway: Gateway) -> None:
        def is_used() -> bool:
            with contextlib.suppress(httpx.TransportError):
                httpx.get(f"{self.url}/v1/entities/counter/probe", verify=self.context, trust_env=False)
            return metric(gateway.admin, "berth_gateway_requests_total", 0, status="404") > 0

        until(f"the balancer uses {gateway.name}", is_used)


@contextlib.contextmanager
def site(programs: str, place: Path, proxy: tuple[Proxy, Tools] | None = None, has_tls: bool = False) -> Iterator[Site]:
    """Without a proxy, the balancer works on the level of TCP. Everything that the block starts is in the site's network."""
    with contextlib.ExitStack() as stack:
        stack.enter_context(distance(place / "distance.log"))

        settings = {"BERTH_MCP__KINDS": "counter", "BERTH_MCP__BUSY_KINDS": "counter", **(make_certificate(place) if has_tls else {})}
        cluster = stack.enter_context(Cluster(Shape(programs, nodes=1, gateways=2, shards=2, gateway_settings=settings), place / "cluster"))

        if proxy:
            (program, tools), ports = proxy, [gateway.public[1] for gateway in cluster.gateways]
            running = Running(program, "deploy", tools, str(place / "proxy"), ports, FAR)
            stack.enter_context(running.process)
            url, http2_url = f"http://{FAR}:{running.port}", f"http://{FAR}:{running.http2_port}"
        else:
            port, gateways = free_port(), [f"{gateway.public[1]}:{gateway.admin[1]}" for gateway in cluster.gateways]
            words = [sys.executable, "-m", "chaos.rollout.balancer", str(port), FAR, *gateways]
            stack.enter_context(Process("balancer", words, {"PYTHONPATH": str(ROOT / "loadtests")}, place / "balancer.log"))
            url = http2_url = f"{'https' if has_tls else 'http'}://{HOST}:{port}"

        made = Site(cluster, url, http2_url, place / "tls.crt" if has_tls else None)
        for gateway in cluster.gateways:
            made.wait_until_used(gateway)
        yield made


def make_certificate(place: Path) -> dict[str, str]:
    """Returns the gateways' settings."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=berth -keyout tls.key -out tls.crt"
    subprocess.run([*request.split(), "-addext", f"subjectAltName=IP:{HOST}"], cwd=place, check=True, capture_output=True)
    return {"BERTH_TLS__CERTIFICATE_FILE": str(place / "tls.crt"), "BERTH_TLS__KEY_FILE": str(place / "tls.key")}
