"""Samples running processes with `perf`. Knows nothing of their load."""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import until

# The programs have no frame pointers, so each sample keeps the top of its stack, from which `perf report` finds the callers.
RECORD = ["perf", "record", "--no-buildid", "--freq", "999", "--call-graph", "dwarf,16384", "--mmap-pages", "16M"]
# perf creates its file, reads what the processes have mapped, and only then samples.
START_SECONDS = 0.6
# perf gives up if a thread ends while it attaches, and idle threads of a node end all the time.
ATTEMPTS_MAX = 10


@contextmanager
def recording(roles: dict[int, str], file: Path) -> Iterator[None]:
    """Writes the samples of these processes to `file`, and their roles to a JSON file beside it, because threads share names."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.with_suffix(".json").write_text(json.dumps(roles))

    with start(list(roles), file) as perf:
        try:
            yield
            if perf.poll() is not None:
                sys.exit(f"perf has ended early: {perf.communicate()[1]}")
        finally:
            perf.send_signal(signal.SIGINT)
            perf.wait()


def start(pids: list[int], file: Path) -> subprocess.Popen[str]:
    for _ in range(ATTEMPTS_MAX):
        file.unlink(missing_ok=True)
        perf = subprocess.Popen([*RECORD, "--output", file, "--pid", ",".join(map(str, pids))], stderr=subprocess.PIPE, text=True)
        until("perf has started", lambda: file.exists() or perf.poll() is not None)
        time.sleep(START_SECONDS)
        if perf.poll() is None:
            return perf
        message = perf.communicate()[1]
    sys.exit(f"perf cannot record; the sysctl kernel.perf_event_paranoid may forbid it: {message}")
