#!/usr/bin/env python3
"""Measures what the feed and indexes cost, and how fast they are read. Each result is a ratio within one run. Needs wrk.

Three clusters take writes in turns: one without derived rows, one with the feed, and one with two indexes. A fourth, with the feed
and an index, is filled with counters and then read. Fails if a request fails or a result is wrong; missed targets are only marked.
"""

import argparse
import contextlib
import http.client
import json
import shutil
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.load import add
from harness import Cluster, Shape, add_programs_option

FEED = {"BERTH_FEED__KINDS": "*"}
BY_UPDATE = '{kind = "counter", on = ["@updated"], with = ["value"]}'
BY_VALUE = '{kind = "counter", on = ["value"]}'
BUSY_COUNTERS = 1000
CONNECTIONS = (64, 256)
LISTING = "/v1/entities/counter?limit=20"
QUERY = "/v1/entities/counter?limit=20&order=-@updated"
SCRIPT = """
local requests = {}
function init(args)
  wrk.headers["Content-Type"] = "application/json"
  for number = 1, tonumber(args[2]) do
    local path = string.format("/v1/entities/counter/%07d", number - 1)
    requests[number] = args[1] == "GET" and wrk.format("GET", path) or wrk.format("POST", path .. "/add", nil, '{"by":1}')
  end
end
function request() return requests[math.random(#requests)] end
function done(summary, latency)
  local e = summary.errors
  print(summary.requests / summary.duration * 1e6, latency:percentile(99), e.connect + e.read + e.write + e.status + e.timeout)
end
"""


@dataclass
class Load:
    rate: float
    p99_micros: float


class Client:
    """One connection to a cluster's gateway."""

    def __init__(self, cluster: Cluster) -> None:
        self.connection = http.client.HTTPConnection(*cluster.address, timeout=60)

    def send(self, path: str, body: str | None = None) -> bytes:
        self.connection.request("POST" if body else "GET", path, body, {"content-type": "application/json"} if body else {})
        response = self.connection.getresponse()
        content = response.read()
        if response.status != 200:
            sys.exit(f"{path} was answered {response.status}: {content.decode()}")
        return content

    def get(self, path: str) -> Any:
        return json.loads(self.send(path))

    def seconds(self, path: str) -> float:
        began = time.perf_counter()
        self.send(path)
        return time.perf_counter() - began


def load(cluster: Cluster, method: str, connections: int, meanwhile: Callable[[], None]) -> Load:
    """Reads or writes the busy counters until `meanwhile` returns."""
    script = Path(cluster.place, "load.lua")
    script.write_text(SCRIPT)
    command = ["wrk", "-t1", f"-c{connections}", "-d1h", "--timeout", "10s", "-s", str(script), cluster.url]
    command += ["--", method, str(BUSY_COUNTERS)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as wrk:
        try:
            meanwhile()
        finally:
            wrk.send_signal(signal.SIGINT)
        rate, p99_micros, errors = map(float, wrk.communicate()[0].splitlines()[-1].split())
    if errors:
        sys.exit(f"{errors:.0f} requests have failed; see the logs in {cluster.place}")
    return Load(rate, p99_micros)


def fill(cluster: Cluster, first: int, end: int) -> None:
    add(cluster, ((f"{number:07}", "fill") for number in range(first, end)), 256)


def report(what: str, ratio: float, target: float, figures: str, is_limit: bool = False) -> None:
    verdict = "met" if (ratio <= target if is_limit else ratio >= target) else "MISSED"
    print(f"{what}: {ratio:.2f} x ({figures}); target {'at most' if is_limit else 'at least'} {target:g}, {verdict}", flush=True)


def measure_writes(options: argparse.Namespace) -> None:
    settings = [{}, FEED, {"BERTH_INDEXES": f"[{BY_UPDATE}, {BY_VALUE}]"}]
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(Cluster(Shape(options.programs, node_settings=more))) for more in settings]
        for cluster in clusters:
            fill(cluster, 0, BUSY_COUNTERS)
        for connections in CONNECTIONS:
            rates: list[list[float]] = [[] for _ in clusters]
            for _ in range(options.rounds):
                for cluster, measured in zip(clusters, rates, strict=True):
                    # Lets the previous cluster write its store.
                    time.sleep(1)
                    measured.append(load(cluster, "POST", connections, lambda: time.sleep(options.seconds)).rate)
            plain, feed, indexes = map(statistics.median, rates)
            report(f"writes with the feed, {connections} connections", feed / plain, 0.9, f"{feed:.0f} and {plain:.0f} a second")
            report(f"writes with two indexes, {connections} connections", indexes / plain, 0.75, f"{indexes:.0f} and {plain:.0f} a second")


def measure_pages(cluster: Cluster, entities: int) -> float:
    """Returns the time of a query's page."""
    # The first seconds after a fill belong to the store's writer.
    time.sleep(6)
    client = Client(cluster)
    if len(client.get(QUERY)["entities"]) != 20:
        sys.exit("the query's page is not full")
    pairs = [(client.seconds(QUERY), client.seconds(LISTING)) for _ in range(1000)]
    query, listing = (statistics.median(times) for times in zip(*pairs, strict=True))
    report(f"a query's page among {entities} entities", query / listing, 2, f"{query * 1e6:.0f} and {listing * 1e6:.0f} µs", True)
    return query


def measure_scans(cluster: Cluster, entities: int, seconds: int) -> None:
    reads = load(cluster, "GET", 256, lambda: time.sleep(seconds)).rate
    client = Client(cluster)
    totals = "/v1/totals/counter?sum=value"
    [group] = client.get(totals)["groups"]
    if group["count"] != entities:
        sys.exit(f"the totals count {group['count']} of {entities} entities")
    rows = entities / statistics.median(client.seconds(totals) for _ in range(5))
    report("rows in totals, against reads", rows / reads, 20, f"{rows:.0f} and {reads:.0f} a second")

    began, events, page = time.perf_counter(), 0, {"cursor": "", "caughtUp": False}
    while not page["caughtUp"]:
        # Only the end of the page is parsed, so that this client does not limit the rate.
        content = client.send(f"/v1/feed?limit=1000&cursor={page['cursor']}")
        events += content.count(b'"kind":"counter"')
        page = json.loads(b"{" + content[content.rindex(b'"cursor"') :])
    rate = events / (time.perf_counter() - began)
    if events != group["sum"]["value"]:
        sys.exit(f"the feed has {events} events, and the counters add up to {group['sum']['value']}")
    report(f"reading {events} earlier events, against reads", rate / reads, 1, f"{rate:.0f} and {reads:.0f} a second")


def measure_live_events(cluster: Cluster) -> None:
    """Both times begin when the write is sent."""
    writer, reader = Client(cluster), Client(cluster).connection
    reader.request("GET", "/v1/feed?from=now", headers={"accept": "text/event-stream"})
    stream = reader.getresponse()
    arrivals: list[float] = []
    count = 300

    def read() -> None:
        while len(arrivals) < count and (line := stream.readline()):
            arrivals.extend([time.perf_counter()] * line.count(b'"kind":"counter"'))

    thread = threading.Thread(target=read, daemon=True)
    thread.start()
    writes = []
    for number in range(count):
        time.sleep(0.01)
        began = time.perf_counter()
        writer.send(f"/v1/entities/counter/{number:07}/add", '{"by":1}')
        writes.append((began, time.perf_counter() - began))
    thread.join(10)
    reader.close()
    if len(arrivals) != count:
        sys.exit(f"the stream has delivered {len(arrivals)} of {count} events")
    live = statistics.median(arrived - began for arrived, (began, _) in zip(arrivals, writes, strict=True))
    write = statistics.median(seconds for _, seconds in writes)
    report("a live event, against a write", live / write, 2, f"{live * 1e6:.0f} and {write * 1e6:.0f} µs at p50", True)


def measure_new_index(cluster: Cluster) -> None:
    """Compares a rolling update that adds an index with one that changes nothing, and then removes the index again."""

    def roll(indexes: str) -> None:
        client = Client(cluster)
        for node in cluster.nodes:
            node.stop()
            node.settings["BERTH_INDEXES"] = indexes
            client.send(QUERY)
            cluster.start()
            client.send(QUERY)

    both = f"[{BY_UPDATE}, {BY_VALUE}]"
    adding = load(cluster, "POST", 8, lambda: roll(both)).p99_micros
    Client(cluster).send("/v1/entities/counter?order=value")
    plain = load(cluster, "POST", 8, lambda: roll(both)).p99_micros
    report("p99 of writes in a rolling update that adds an index", adding / plain, 2, f"{adding:.0f} and {plain:.0f} µs", True)
    roll(f"[{BY_UPDATE}]")


def measure_reading(options: argparse.Namespace) -> None:
    settings = {**FEED, "BERTH_INDEXES": f"[{BY_UPDATE}]", "BERTH_CLUSTER__LEAVE_ON_SIGTERM": "false"}
    few, many = options.entities // 10, options.entities
    with Cluster(Shape(options.programs, node_settings=settings)) as cluster:
        fill(cluster, 0, few)
        among_few = measure_pages(cluster, few)
        measure_live_events(cluster)
        measure_new_index(cluster)
        fill(cluster, few, many)
        among_many = measure_pages(cluster, many)
        figures = f"{among_many * 1e6:.0f} and {among_few * 1e6:.0f} µs"
        report("a query's page among ten times as many entities", among_many / among_few, 1.5, figures, True)
        measure_scans(cluster, many, options.seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--only", choices=["writes", "reading"])
    parser.add_argument("--entities", type=int, default=1_000_000, help="default: %(default)s")
    parser.add_argument("--seconds", type=int, default=3, help="per measurement (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="of writes (default: %(default)s)")
    options = parser.parse_args()
    if options.entities < 10 * BUSY_COUNTERS or min(options.seconds, options.rounds) < 1:
        parser.error(f"--entities must be at least {10 * BUSY_COUNTERS}, and --seconds and --rounds at least 1")
    if not shutil.which("wrk"):
        sys.exit("wrk is not installed: it is the Debian package wrk")
    if options.only != "reading":
        measure_writes(options)
    if options.only != "writes":
        measure_reading(options)


if __name__ == "__main__":
    main()
