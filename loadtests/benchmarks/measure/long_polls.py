#!/usr/bin/env python3
"""Checks that one gateway can hold more long polls at one node than the node takes other requests, and that a live query beside them
stays free while nothing changes.

Passes if no poll is refused, the idle query never runs, and it then shows a write.
"""

import argparse
import contextlib
import resource
import socket
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from harness import HOST, WAIT_SECONDS_MAX, Cluster, Shape, add_programs_option, metric, until
from harness.watch import Watch

POLLS = 9000
IDLE_SECONDS = 5
TOTALS = "/v1/totals/counter?sum=value"


def follow(cluster: Cluster, number: int) -> socket.socket:
    """Follows the events of a counter that does not exist, for which the gateway keeps a long poll."""
    stream = socket.create_connection(cluster.address, WAIT_SECONDS_MAX)
    stream.sendall(f"GET /v1/entities/counter/{number}/events HTTP/1.1\r\nhost: {HOST}\r\naccept: text/event-stream\r\n\r\n".encode())
    head = stream.recv(4096)
    assert b" 200 " in head and b"retry-after" not in head, head
    return stream


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    options = parser.parse_args()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    node = {"BERTH_INDEXES": '[{kind="counter",on=["value"]}]'}
    shape = Shape(options.programs, nodes=1, node_settings=node, gateway_settings={"BERTH_STREAMS_MAX": str(2 * POLLS)})
    with Cluster(shape) as cluster, contextlib.ExitStack() as stack:
        for number in range(POLLS):
            stack.enter_context(follow(cluster, number))
        watch = stack.enter_context(Watch(cluster, [TOTALS]))

        def runs() -> float:
            return metric(cluster.gateway.admin, "berth_gateway_live_query_runs_total")

        def is_idle() -> bool:
            before = runs()
            time.sleep(IDLE_SECONDS)
            return before > 0 and runs() == before

        until("the live query rests", is_idle)
        assert metric(cluster.gateway.admin, "berth_gateway_node_calls_total", result="node-busy") == 0, "polls were refused"
        cluster.command("counter", "written", "add", {"by": 7})
        until("the live query shows the write", lambda: watch.last(TOTALS)["result"]["groups"][0]["sum"]["value"] == 7)
    print(f"a live query rests beside {POLLS} long polls")


if __name__ == "__main__":
    main()
