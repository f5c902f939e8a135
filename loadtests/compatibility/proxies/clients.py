"""What particular clients need from a proxy, as functions like those of checks.py: signed-in browsers, and the smoke test of k6."""

import asyncio

from chaos import wire
from compatibility.proxies.checks import Site, must
from harness import ROOT, environment

# With the request's other lines, these nearly fill 64 KiB of headers and 16 KiB of a token.
LARGE_HEADERS = [
    ("Cookie", "; ".join(f"part{number}={'c' * 4050}" for number in range(16))),
    ("Authorization", f"Bearer {'t' * 16_000}"),
]


async def passes_large_headers(site: Site) -> None:
    """The proxy leaves it to the gateway to judge the size of headers, so the answer is the same with and without it."""
    entity = site.entity("counter", "cookies")
    await site.add(entity)
    path = wire.entity_path(entity)

    direct = await site.direct.request("GET", path, None, LARGE_HEADERS, timeout=30)
    try:
        answer = await site.through.request("GET", path, None, LARGE_HEADERS, timeout=30)
        found = (answer.status, answer.headers.get("content-type"))
    except OSError as error:
        # A proxy may close the connection before it has read the whole request.
        found = (0, str(error))
    must(found == (direct.status, direct.headers["content-type"]), "refused", f"the proxy itself has answered large headers: {found}")


async def passes_smoke_test(site: Site) -> None:
    """One journey has every request of the test."""
    settings = environment({"BASE_URL": "http://{}:{}".format(*site.proxy), "P95_MS": "60000"})
    options = ["--quiet", "--no-usage-report", "--address=", "--vus=1", "--iterations=1"]
    script = ROOT / "loadtests/k6/smoke.js"
    k6 = await asyncio.create_subprocess_exec(
        "k6", "run", *options, script, env=settings, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    printed, _ = await k6.communicate()
    must(k6.returncode == 0, "failed", printed.decode().partition("\nsent ")[0])


CLIENT_CHECKS = {"headers": passes_large_headers, "smoke.js": passes_smoke_test}
