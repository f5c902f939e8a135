"""The only member of a consumer group. It keeps no position of its own: each turn continues at the cursors that the group has
stored, as a member does that takes a partition over."""

import asyncio
import urllib.parse
from typing import Any

from chaos import clients, feed_checks, wire
from chaos.feed_checks import Event
from harness import Stuck

PAUSE_SECONDS = 1


class Consumer:
    def __init__(self, pool: wire.Pool, group: str, kind: str) -> None:
        self.pool, self.path, self.kind = pool, f"/v1/entities/berth-consumer/{group}/sync", kind
        self.reports: list[dict[str, Any]] = []
        # Delivery is at least once, so this has the first arrival of each event.
        self.events: dict[tuple[str, int], Event] = {}

    async def keep_reading(self) -> None:
        while True:
            await self.take_turn()
            await asyncio.sleep(PAUSE_SECONDS)

    async def take_turn(self) -> bool:
        """Reports the last pages, and reads one page of each partition. Returns whether all partitions have caught up."""
        body = {"member": "only", "filter": {"kinds": [self.kind]}, "from": "start", "reports": self.reports}
        answer = await clients.until_answered(self.pool, "POST", self.path, body)
        if answer.status != 200:
            raise Stuck(f"POST {self.path}: {answer.status} {answer.raw[:300]!r}")
        group = answer.document()
        partitions = group["state"]["partitions"]
        self.reports = await asyncio.gather(*(self.read(held, partitions) for held in group["reply"]["held"]))
        return len(self.reports) == len(partitions) and all(report["caughtUp"] for report in self.reports)

    async def read(self, held: dict[str, Any], partitions: list[dict[str, Any]]) -> dict[str, Any]:
        """Reads a page of a held partition, and returns its report."""
        number = held["partition"]
        parameters = {"kind": self.kind, "partition": f"{number}/{len(partitions)}", "limit": "1000"}
        if cursor := partitions[number].get("cursor"):
            parameters["cursor"] = cursor
        page = await feed_checks.document(self.pool, f"/v1/feed?{urllib.parse.urlencode(parameters)}")
        for event in page["events"]:
            self.events.setdefault((event["id"], event["version"]), event)
        return {"partition": number, "epoch": held["epoch"], "cursor": page["cursor"], "caughtUp": page["caughtUp"]}
