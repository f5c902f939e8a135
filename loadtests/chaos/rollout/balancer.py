"""A TCP load balancer that acts like a Service of Kubernetes. It knows nothing of HTTP, and never repeats a connection attempt.

    balancer.py PORT HOST GATEWAY_PORT:ADMIN_PORT...

A gateway gets no new connections from a little after its /readyz has failed. Those that it has stay with it.
"""

import asyncio
import contextlib
import itertools
import sys

from harness import HOST, ask

PROBE_SECONDS = 0.2
# The time until the machines of a cluster have heard that a pod is not ready.
LAG_SECONDS = 0.5
PIECE_BYTES = 1 << 16


class Balancer:
    def __init__(self, host: str) -> None:
        self.host, self.turns = host, itertools.count()
        self.ready: set[int] = set()

    async def probe(self, port: int, admin_port: int) -> None:
        while True:
            if (await asyncio.to_thread(ask, admin_port, "GET", "/readyz")).status == 200:
                self.ready.add(port)
            elif port in self.ready:
                await asyncio.sleep(LAG_SECONDS)
                self.ready.remove(port)
            await asyncio.sleep(PROBE_SECONDS)

    async def serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        with contextlib.closing(to_client), contextlib.suppress(OSError):
            if not self.ready:
                return
            port = sorted(self.ready)[next(self.turns) % len(self.ready)]
            from_gateway, to_gateway = await asyncio.open_connection(self.host, port)
            with contextlib.closing(to_gateway):
                await asyncio.gather(copy(from_client, to_gateway), copy(from_gateway, to_client))


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while piece := await source.read(PIECE_BYTES):
            target.write(piece)
            await target.drain()
    with contextlib.suppress(OSError):
        target.write_eof()


async def main(port: str, host: str, *gateways: str) -> None:
    balancer = Balancer(host)
    async with await asyncio.start_server(balancer.serve, HOST, int(port), backlog=1024):
        await asyncio.gather(*(balancer.probe(*map(int, gateway.split(":"))) for gateway in gateways))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
