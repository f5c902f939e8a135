"""The faults that the tests of calls share. Knows nothing of their loads."""

import random
import socket
import time
from collections.abc import Callable

from harness import HOST, Client, Cluster, until
from scenarios.calls.provider import Provider


class Faults:
    """Each fault returns whether its effect was seen. With `are_off`, it takes its time and looks for the effect, but does no harm."""

    def __init__(self, cluster: Cluster, provider: Provider, seed: int, are_off: bool) -> None:
        self.cluster, self.provider, self.chance, self.are_off = cluster, provider, random.Random(seed), are_off
        # The number of shards once all accepted splits have ended.
        self.shards = cluster.shape.shards

    def kill(self, seconds: float) -> bool:
        """Kills a node, and starts it again after this time."""
        node = self.chance.choice(self.cluster.nodes)
        self._inflict(node.kill)
        was_down = not node.is_running()

        time.sleep(seconds)
        self.cluster.start()
        return was_down

    def hand_off(self) -> bool:
        node = self.chance.choice(self.cluster.nodes)
        pid = node.pid
        self._inflict(lambda: self.cluster.restart(node))
        return node.pid != pid

    def outage(self, seconds: float) -> bool:
        self._inflict(self.provider.stop)
        with socket.socket() as probe:
            was_down = probe.connect_ex((HOST, self.provider.port)) != 0

        time.sleep(seconds)
        if was_down:
            self.provider.start()
        return was_down

    def begin_split(self) -> bool:
        """Has the shards doubled. `await_splits` checks that they do."""
        before = self.shards
        self._inflict(self._double)
        return self.shards > before

    def await_splits(self) -> None:
        until(f"there are {self.shards} shards", lambda: self.cluster.view("/v1/cluster")["splits"]["shards"] == self.shards)

    def _double(self) -> None:
        self.shards *= 2
        status, answer = Client(self.cluster.gateway.admin).call("POST", "/v1/cluster/split", {"to": self.shards, "confirm": True})
        assert status == 200, f"the split to {self.shards} shards was refused: {answer}"

    def _inflict(self, harm: Callable[[], None]) -> None:
        if not self.are_off:
            harm()
