"""Measures how long the disk takes for an fsync, and makes it slower for nodes. A hand-off waits for several in a row."""

import os
import statistics
import tempfile
import time

from chaos import shim

PAGE = bytes(4096)
SAMPLES = 200


def median_ms(folder: str) -> float:
    """The time of overwriting one page and syncing it, as the journal does."""
    seconds = []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        file.write(PAGE * SAMPLES)
        os.fsync(file)
        for number in range(SAMPLES):
            began = time.monotonic()
            os.pwrite(file.fileno(), PAGE, number * len(PAGE))
            os.fdatasync(file)
            seconds.append(time.monotonic() - began)
    return 1000 * statistics.median(seconds)


class Delay:
    """Adds a time to each fsync of all nodes that start with `settings`."""

    def __init__(self, folder: str, ms: float) -> None:
        self._control = shim.Control(os.path.join(folder, "fsyncs.faults"))
        self._rule = self._control.add(shim.DELAY, shim.SYNC, seconds=ms / 1000)
        self.settings: dict[str, str] = self._control.settings(shim.build(folder))

    def has_acted(self) -> bool:
        return self._control.hits(self._rule) > 0
