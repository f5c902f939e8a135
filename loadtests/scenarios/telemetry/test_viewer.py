"""A receiver that others have written accepts the traces and logs. It is otel-tui, a viewer for terminals that is built on the
OpenTelemetry Collector. The test reads its screen."""

import contextlib
import os
import re
import select
import subprocess
import termios

import pytest

from harness import HOST, ask, free_port, metric, until
from scenarios.telemetry.receiver import QUICK_EXPORT

ESCAPE_OR_SPACE = re.compile(rb"\x1b\[[0-9;?]*[a-zA-Z]|\x1b\(B|\x1b\].*?\x1b\\| ")


@contextlib.contextmanager
def viewer(ports):
    """Yields the viewer's terminal."""
    terminal, inside = os.openpty()
    termios.tcsetwinsize(inside, (200, 500))
    words = ["setsid", "--ctty", "otel-tui", "--disable-internal-metrics", "--host", HOST]
    words += ["--grpc", str(ports["grpc"]), "--http", str(ports["http/protobuf"])]
    with subprocess.Popen(words, stdin=inside, stdout=inside, stderr=inside, env=os.environ | {"TERM": "xterm"}) as process:
        try:
            until("the viewer listens", lambda: read(terminal) is not None and ask(ports["http/protobuf"], "GET", "/").status)
            yield terminal
        finally:
            process.kill()


def read(terminal):
    output = b""
    while select.select([terminal], [], [], 0.2)[0]:
        output += os.read(terminal, 1 << 16)
    return ESCAPE_OR_SPACE.sub(b"", output).decode(errors="replace")


def expect(terminal, *texts):
    def is_shown():
        # A new size makes the viewer draw its whole screen, and not only the changes.
        rows, columns = termios.tcgetwinsize(terminal)
        termios.tcsetwinsize(terminal, (rows ^ 1, columns))
        screen = read(terminal)
        missing = [text for text in texts if text.replace(" ", "") not in screen]
        assert not missing, f"the screen lacks {missing}"
        return True

    until("the viewer shows everything", is_shown, 60)


@pytest.mark.parametrize("protocol", ["grpc", "http/protobuf"])
def test_the_collector_accepts_traces_and_logs(start_tickets, protocol):
    ports = {"grpc": free_port(), "http/protobuf": free_port()}
    settings = {"OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{HOST}:{ports[protocol]}", "OTEL_EXPORTER_OTLP_PROTOCOL": protocol}
    with viewer(ports) as terminal:
        cluster = start_tickets(settings | QUICK_EXPORT)
        cluster.command("ticket", "1", "stamp", {})
        trace = cluster.send("POST", "/v1/entities/ticket/1/tear", {}).json()["traceId"]
        expect(terminal, "berth-gateway", "berth-node", "POST /v1/entities/{kind}/{id}/{command}", "ticket/stamp")

        # The logs are on the third page.
        os.write(terminal, b"\t\t")
        expect(terminal, "kinds deployed", "a script says", "a request failed", trace)
        assert [metric(process.admin, "berth_telemetry_dropped_total") for process in cluster.processes] == [0, 0]
