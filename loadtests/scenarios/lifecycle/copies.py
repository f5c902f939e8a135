"""The copies outside the cluster: a consumer group and a SQL mirror. Each is behind when the first event happens."""

import contextlib
import json
import sqlite3
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

from harness import Process
from scenarios.lifecycle.case import Case, Snapshot
from scenarios.lifecycle.world import CursorLost, Entity

# So many entities have ids in all of the mirror's 16 partitions.
PACERS = 128


def identity(event: Any) -> tuple[Any, ...]:
    return event["kind"], event["id"], event["version"], event.get("history")


def without_defaults(state: Any) -> Any:
    """Reads have the defaults of added fields at once, whereas a mirror gets them with the entity's next event."""
    if not isinstance(state, dict):
        return state
    return {name: without_defaults(value) for name, value in state.items() if name not in ("deposit", "floor") or value != 0}


class Group(Case):
    """The only member of a group, which copies all events. It keeps no cursor of its own, so it sleeps through every event."""

    def arm(self) -> None:
        self.events: dict[tuple[Any, ...], Any] = {}
        self.work()
        self.version = self.write()

    def write(self) -> int:
        return self.world.command("clerk", "copied", "set", {})["version"]

    def is_pending(self) -> bool:
        has_cursors = all(partition["cursor"] for partition in self.sync([])["state"]["partitions"])
        return has_cursors and bool(self.events) and ("clerk", "copied", self.version, None) not in self.events

    def sync(self, reports: list[Any]) -> Any:
        return self.world.command("berth-consumer", "copy", "sync", {"member": "only", "filter": {}, "from": "start", "reports": reports})

    def work(self) -> None:
        group, reports = self.sync([]), []
        partitions = group["state"]["partitions"]
        for held in group["reply"]["held"]:
            number = held["partition"]
            try:
                cursor = self.read(number, len(partitions), partitions[number]["cursor"] or "")
            except CursorLost:
                # A restore takes the group's cursors back, possibly to before a deletion that is forgotten.
                if not {"restore", "forgetting"} <= self.suffered:
                    raise
                self.events = {key: event for key, event in self.events.items() if event["partition"] != number}
                cursor = self.read(number, len(partitions), "")
            reports.append({"partition": number, "epoch": held["epoch"], "cursor": cursor})
        self.sync(reports)

    def read(self, partition: int, count: int, cursor: str) -> str:
        for page in self.world.pages(partition=f"{partition}/{count}", cursor=cursor):
            self.store(partition, page)
        return page["cursor"]

    def store(self, partition: int, page: Any) -> None:
        if restored := page.get("restoredTo"):
            own = {key: datetime.fromisoformat(event["time"]) for key, event in self.events.items() if event["partition"] == partition}
            for key in (key for key, time in own.items() if time > datetime.fromisoformat(restored)):
                del self.events[key]
        for event in page["events"]:
            if event["type"] == "berth-deleted" and event["data"].get("erased"):
                self.events = {key: kept for key, kept in self.events.items() if key[:2] != (event["kind"], event["id"])}
            self.events.setdefault(identity(event), event | {"partition": partition})

    def catch_up(self) -> None:
        self.work()
        self.suffered.add("forgetting")

    def before_loss(self) -> None:
        self.write()
        self.work()

    def after_restore(self) -> None:
        # It gets the version of the lost event.
        self.write()

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        self.work()
        copy, source = ({(*identity(event), event["time"]) for event in events} for events in (self.events.values(), snapshot.events))
        # It keeps the events that the cluster has forgotten.
        copy = {event for event in copy if event[0] != "session" or event in source}
        if copy != source:
            yield f"Copies: it lacks {list(source - copy)[:3]}, and wrongly has {list(copy - source)[:3]}"


class Mirror(Case):
    """berth-connect copies all states to SQLite. The accounts of a bank always add up to zero."""

    transfer = {Entity("bank.account", f"main/{number}"): cents for number, cents in enumerate((2, -1, -1))}
    account_bytes = 0
    # Each commit moves a position, so this sees every committed sum, which polling would not.
    audit = """create trigger audit after update on berth_positions when new.partition not like '%#row'
               begin insert into sums select total(cents) from balances; end"""

    def arm(self) -> None:
        world, place = self.world, Path(self.world.place)
        self.database, config = place / "mirror.db", place / "flows.toml"
        config.write_text(
            f'url = ["{world.url}"]\nadmin_listen = ""\n'
            f'[flows.mirror]\nfrom = [{{ feed = "*", view = "states" }}]\nto = {{ sqlite = "{self.database}", table = "states" }}\n'
        )
        self.flow = Process("mirror", [f"{world.shape.programs}/berth-connect", "--config", str(config), "run"], {}, place / "mirror.log")
        world.command("bank", "main", "set", {})
        for account in self.transfer:
            world.command(*account, "set", {})
        self.flow.start()
        self.transfers = 0
        world.wait("the mirror has the accounts", self.has_all_transfers)
        self.query("create table sums (cents)")
        self.query("create view balances as select json_extract(state, '$.cents') as cents from states where kind = 'bank.account'")
        self.query(self.audit)
        with self.connect() as connection:
            # It must not stop in the middle of a commit, where it could block readers.
            connection.execute("begin immediate")
            self.flow.pause()
        for account in self.transfer:
            world.send("POST", f"{account.path}/pad", {"bytes": self.account_bytes}, {"prefer": "return=minimal"})
        self.move_money()

    def connect(self) -> contextlib.closing[sqlite3.Connection]:
        return contextlib.closing(sqlite3.connect(f"file:{self.database}?mode=rw", timeout=self.world.patience, uri=True))

    def query(self, statement: str) -> list[Any]:
        try:
            with self.connect() as connection:
                return connection.execute(statement).fetchall()
        except sqlite3.OperationalError as error:
            raise AssertionError(f"the mirror cannot be read: {error}") from error

    def move_money(self) -> None:
        commands = [account.message("add", {"cents": cents}) for account, cents in self.transfer.items()]
        self.world.command("bank", "main", "run", {"commands": commands})
        self.transfers += 1

    def has_all_transfers(self) -> bool:
        found = self.query("select id, json_extract(state, '$.cents') from states where kind = 'bank.account'")
        return dict(found) == {account.id: cents * self.transfers for account, cents in self.transfer.items()}

    def is_pending(self) -> bool:
        return not self.has_all_transfers()

    def before_loss(self) -> None:
        self.flow.resume()
        if "restore" not in self.suffered:
            self.move_money()
            self.world.wait("Copies: the mirror has the transfer that will be lost", self.has_all_transfers)

    def catch_up(self) -> None:
        self.flow.resume()
        if "restore" in self.suffered:
            return
        # An idle partition renews its cursor only every few minutes of real time, so each gets an event.
        name = f"pacer-{self.world.skipped_seconds}"
        messages = [Entity("clerk", f"{name}-{number}").message("set") for number in range(PACERS)]
        self.world.command("clerk", name, "send", {"messages": messages})
        count = f"select count(*) from states where kind = 'clerk' and id like '{name}-%'"
        self.world.wait("Copies: it has caught up", lambda: self.query(count) == [(PACERS,)])

    def probe(self) -> None:
        self.flow.resume()

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        if (sums := self.query("select distinct cents from sums")) != [(0,)]:
            yield f"Copies: its commits had the sums {sums}"
        if "restore" in self.suffered:
            if "history-changed" not in self.flow.log():
                yield "Copies: it has a lost transfer, and was not told"
            return
        rows = self.query("select kind, id, state from states where kind like 'org%' or kind = 'session'")
        copy = {Entity(kind, name): json.loads(state) for kind, name, state in rows}
        source = {entity: state for entity, state in snapshot.states.items() if entity.kind.startswith(("org", "session"))}
        copy, source = without_defaults(copy), without_defaults(source)
        if wrong := [str(entity) for entity in copy | source if copy.get(entity) != source.get(entity)]:
            yield f"Copies: it differs in {wrong}"
        if not self.has_all_transfers():
            yield "Copies: it lacks a transfer"

    def close(self) -> None:
        self.flow.kill()


class PagedMirror(Mirror):
    """Two accounts fill a page of the feed, so each transfer spans two pages."""

    account_bytes = 530_000


def copies(moves_shards: bool) -> list[type[Case]]:
    """Large accounts are costly, so they cross only the events that affect the feed's cursors."""
    return [Group, PagedMirror if moves_shards else Mirror]
