"""A Berth cluster with the feed switched on."""


from support import PROGRAMS, at_end, folder, once_per_file

from harness import Cluster, Node, Shape


class Berth(Cluster):
    """Runs once it is constructed, and is ready by then unless `waits` is false."""

    def __init__(
        self,
        nodes: int = 1,
        shards: int = 4,
        node_settings: dict[str, str] | None = None,
        gateway_settings: dict[str, str] | None = None,
        waits: bool = True,
    ) -> None:
        self.folder = folder("berth")
        shape = Shape(str(PROGRAMS), nodes, shards=shards, replicas=min(nodes, 3), gateway_settings=gateway_settings or {})
        shape.node_settings = {"BERTH_FEED__KINDS": "*", **(node_settings or {})}
        super().__init__(shape, self.folder)
        self.port = self.address[1]
        at_end.callback(self.kill_all)
        self.start_all()
        if waits:
            self.start()

    def owners(self) -> list[Node]:
        """The owner of each shard that has one."""
        nodes = self.by_id()
        return [nodes[shard["owner"]] for shard in self.view("/v1/cluster/shards")["shards"] if shard["owner"]]


@once_per_file
def shared_berth() -> Berth:
    """A cluster of one node for all tests of a file. They keep apart by `unique` prefixes and flow names."""
    return Berth()
