"""A cluster with known documents whose nodes are restarted when they end, and the means to damage its files."""

import random
import re
import signal
import subprocess
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Cluster, Node, ask, metric, until

DOCUMENTS = range(150)
WAIT_SECONDS = 120


def mark(number: int) -> str:
    return f"document-{number:05}"


def value(number: int) -> str:
    return mark(number) + random.Random(number).randbytes(20_000).hex()


class Supervised(Cluster):
    """A cluster with documents, whose nodes are started again when they end."""

    ends = 0

    def wait(self, what: str, holds: Callable[[], object]) -> None:
        def supervise() -> object:
            for node in self.nodes:
                if node.ended_by_itself() is not None:
                    self.ends += 1
                    node.kill()
                    node.start()
                    node.doom()
            return holds()

        for node in self.nodes:
            node.doom()
        until(what, supervise, WAIT_SECONDS)

    def put(self, numbers: Iterable[int]) -> None:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda number: self.command("document", str(number), "put", {"value": value(number)}), numbers))

    def serves(self, numbers: Iterable[int] = DOCUMENTS) -> bool:
        """Reads the documents' histories until one fails. A missing or wrong one ends the scenario."""
        for number in numbers:
            answer = ask(self.address, "GET", f"/v1/entities/document/{number}/events")
            if answer.status == 404 or (answer.status == 200 and value(number).encode() not in answer.body):
                raise RuntimeError(f"document {number} is lost or wrong: {answer.status} {answer.body[:200]!r}")
            if answer.status != 200:
                return False
        return True

    def check(self) -> subprocess.CompletedProcess[str]:
        words = [f"{self.shape.programs}/berth", "status", "--check", "--url", "http://{}:{}".format(*self.gateway.admin)]
        return subprocess.run(words, capture_output=True, text=True)

    def owned_by(self, node: Node) -> list[int]:
        """Documents of the shards that the node owns."""
        owner = node.identity()["node"]
        return [number for number in DOCUMENTS[:40] if self.view(f"/v1/cluster/explain/document/{number}")["owner"] == owner]

    def owners(self) -> list[str | None]:
        return [shard["owner"] for shard in self.view("/v1/cluster/shards")["shards"]]

    def stop_nodes(self) -> None:
        for node in self.nodes:
            node.stop(signal.SIGINT)

    def heals(self, *repaired: Node) -> None:
        def is_whole() -> bool:
            assert self.serves(), "a document is not served"
            assert all(metric(node.admin, "berth_node_recent_repairs", 0) for node in repaired), "a node has repaired nothing"
            assert not list(Path(self.place).glob("*/damaged.*")), "damaged files are kept"
            return self.is_settled() and all(node.is_running() for node in self.nodes) and self.check().returncode == 0

        self.wait("the cluster has healed", is_whole)


def overwrite(node: Node, files: str, number: int, change: Callable[[bytes], bytes]) -> None:
    """Wherever these files have the document, `change` gets the rest of the file, and returns the bytes to write there."""
    contents = {path: path.read_bytes() for path in Path(node.data).glob(files)}
    places = [(path, found.start()) for path, content in contents.items() for found in re.finditer(mark(number).encode(), content)]
    assert places, f"document {number} is not in {files} of {node.name}"
    for path, offset in places:
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(change(contents[path][offset:]))


def flip(rest: bytes) -> bytes:
    return bytes([rest[0] ^ 1])
