"""The tests that every broker must pass, as a sink and as a source. A "channel" is a topic or a stream."""

import json
import threading
import unittest
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Protocol

from connect.cluster import Berth, shared_berth
from connect.connector import Connector
from connect.harness import folder, unique, until
from connect.kills import ENTITIES, KILLS, KIND, Server, compare, inflict_faults, output_equals_histories

TO_COMMANDS = """
    steps = [{ jq = '{kind: "counter", id: .data.id, command: "add", body: {by: .data.by}}' }]
    to = { commands = true }
"""


class Broker(Protocol):
    """Its methods raise AssertionError while the broker does not answer."""

    # None if the broker cannot be killed.
    server: Server | None

    def create(self, name: str | None = None, bytes_max: int | None = None) -> str:
        """Creates a channel whose records may have `bytes_max`, and returns its name."""

    def delete(self, name: str) -> None: ...

    def remove_all(self, name: str) -> None:
        """Removes the channel's records, as its retention would."""

    def publish(self, name: str, records: Sequence[tuple[str, bytes]]) -> None:
        """Adds records, each with its key. After a failure, any of them may have been added."""

    def read(self, name: str) -> list[tuple[str, Any]]:
        """The key and the parsed value of each record."""

    def end(self, name: str) -> int:
        """A number that grows with each write to the channel."""

    def source(self, name: str) -> str: ...

    def sink(self, name: str) -> str: ...


def additions(entity: str, *amounts: int) -> list[tuple[str, bytes]]:
    return [(entity, json.dumps({"id": entity, "by": amount}).encode()) for amount in amounts]


def added(berth: Berth, entity: str) -> list[int]:
    return [event["data"]["by"] for event in berth.history(KIND, entity)]


class Cases(unittest.TestCase):
    broker: Broker

    def setUp(self) -> None:
        self.berth, self.flow, self.entity, self.letters = shared_berth(), unique("flow"), unique("entity"), folder("letters")

    def connector(self, body: str) -> Connector:
        return Connector(self.berth, f'[flows.{self.flow}]\ndead_letters = {{ folder = "{self.letters}" }}\n{body}')

    def reader_of(self, channel: str) -> Connector:
        return self.connector(f"from = [{self.broker.source(channel)}]\n{TO_COMMANDS}")

    def dead_letters(self) -> list[Any]:
        return [json.loads(file.read_text()) for file in Path(self.letters, self.flow).glob("*.json")]

    def await_added(self, *amounts: int) -> None:
        def has_arrived() -> bool:
            self.assertEqual(added(self.berth, self.entity), list(amounts))
            return True

        until("the commands have taken effect", has_arrived)

    def await_stop(self, connector: Connector, cause: str) -> None:
        until("the partition has stopped", lambda: connector.metric("berth_connect_partitions_stopped") and cause in connector.log())
        self.assertEqual(connector.stop(), 0)

    def repair(self, connector: Connector, command: str) -> None:
        done = connector.run(command, self.flow)
        self.assertEqual(done.returncode, 0, done.stderr)
        connector.start()

    def test_events_arrive_with_their_keys_and_large_ones_are_dead_letters(self) -> None:
        channel = self.broker.create(bytes_max=20_000)
        ids = [f"{self.entity}/zoë {number}" for number in range(3)]
        for amount in (1, 2, 3):
            for entity in ids:
                self.berth.command(KIND, entity, "add", {"by": amount})
        flow = f"""
            from = [{{ feed = "{KIND}", prefix = "{self.entity}/" }}]
            steps = [{{ jq = 'if .version == 2 then .padding = "x" * 30000 else . end' }}]
            to = {self.broker.sink(channel)}
        """
        histories = [event for entity in ids for event in self.berth.history(KIND, entity) if event["version"] != 2]
        with self.connector(flow):
            until("the channel has the events", lambda: compare([event for _, event in self.broker.read(channel)], histories))
        self.assertEqual([key for key, event in self.broker.read(channel) if key != f"{KIND}/{event['id']}"], [])
        self.assertEqual(sorted(letter["key"] for letter in self.dead_letters()), [f"{KIND}/{entity}" for entity in ids])

    def test_records_become_commands_once_also_after_a_reset_or_a_repair(self) -> None:
        channel = self.broker.create()
        self.broker.publish(channel, [*additions(self.entity, 1, 2), (self.entity, b"<xml/>"), *additions(self.entity, 3)])
        connector = self.reader_of(channel)
        self.assertIn(self.entity, connector.run("try", self.flow).stdout)
        with connector:
            self.await_added(1, 2, 3)
            self.assertEqual(connector.stop(), 0)
            self.broker.publish(channel, additions(self.entity, 4))
            self.repair(connector, "reset")
            until("all is read again", lambda: connector.metric("berth_connect_records_read_total") == 5)
            self.await_added(1, 2, 3, 4)
        [letter] = self.dead_letters()
        self.assertIn(channel, letter["position"])
        repaired = letter["value"].replace("text:<xml/>", additions(self.entity, 5)[0][1].decode())
        Path(self.letters, self.flow, f"{letter['id']}.json").write_text(json.dumps({**letter, "value": repaired}))
        self.assertEqual(connector.run("replay", self.flow).returncode, 0)
        self.await_added(1, 2, 3, 4, 5)

    def test_a_channel_that_was_created_again_stops_the_flow_until_it_is_resumed(self) -> None:
        channel = self.broker.create()
        self.broker.publish(channel, additions(self.entity, 1, 2))
        with self.reader_of(channel) as connector:
            until("the page is done", lambda: connector.metric("berth_connect_records_read_total") == 2)
            # The process never sees the channel missing or shorter than before.
            connector.pause()
            self.broker.delete(channel)
            self.broker.create(channel)
            self.broker.publish(channel, additions(self.entity, 3, 4, 5))
            connector.resume()
            self.await_stop(connector, "was created again")
            self.await_added(1, 2)
            self.repair(connector, "resume")
            self.await_added(1, 2, 3, 4, 5)

    def test_records_that_expired_unread_stop_the_flow_until_it_is_resumed(self) -> None:
        channel = self.broker.create()
        self.broker.publish(channel, additions(self.entity, 1))
        with self.reader_of(channel) as connector:
            until("the page is done", lambda: connector.metric("berth_connect_records_read_total") == 1)
            self.assertEqual(connector.stop(), 0)
            # The expiry of records that were read is no loss.
            self.broker.remove_all(channel)
            self.broker.publish(channel, additions(self.entity, 2))
            connector.start()
            self.await_added(1, 2)
            self.assertEqual(connector.stop(), 0)
            self.broker.publish(channel, additions(self.entity, 3, 4))
            self.broker.remove_all(channel)
            self.broker.publish(channel, additions(self.entity, 5))
            connector.start()
            self.await_stop(connector, "were removed before they were read")
            self.await_added(1, 2)
            self.repair(connector, "resume")
            self.await_added(1, 2, 5)

    def test_a_missing_channel_is_refused_at_the_start(self) -> None:
        self.assertRegex(self.reader_of("missing").refusal(), r"from\[0\]\.(stream|topic).*missing")
        refusal = self.connector(f'from = [{{ feed = "{KIND}" }}]\nto = {self.broker.sink("missing")}').refusal()
        self.assertRegex(refusal, r"to\.(subject|topic).*missing")


def channel_equals_histories(broker: Broker) -> None:
    """The feed is copied to a channel during the faults of `inflict_faults`."""
    channel = broker.create()
    flow = f'[flows.{unique("kills")}]\nfrom = [{{ feed = "{KIND}" }}]\nto = {broker.sink(channel)}'
    output_equals_histories(flow, {}, broker.server, lambda: broker.end(channel), lambda: [event for _, event in broker.read(channel)])


def histories_equal_channel(broker: Broker) -> None:
    """A channel's records become commands during the faults of `inflict_faults`."""
    channel, ids, is_over = broker.create(), [str(number) for number in range(ENTITIES)], threading.Event()
    flow = f"[flows.{unique('kills')}]\nfrom = [{broker.source(channel)}]\n{TO_COMMANDS}"

    def publish() -> None:
        amount = 0
        while not is_over.wait(0.05):
            # Each entity gets several records at once, whose order a page must keep.
            amount += 3
            chosen = [ids[(amount + step) % ENTITIES] for step in range(3)]
            try:
                broker.publish(channel, [one for entity in {ids[0], *chosen} for one in additions(entity, amount, amount + 1, amount + 2)])
            except AssertionError:
                continue

    with Berth(nodes=3) as berth, ThreadPoolExecutor(1) as pool:
        first, second = Connector(berth, flow), Connector(berth, flow)
        publishing = pool.submit(publish)
        try:
            inflict_faults(berth, first, second, broker.server, lambda: sum(entity["version"] for entity in berth.entities(KIND)))
        finally:
            is_over.set()
        publishing.result()
        records = [value for _, value in broker.read(channel)]

        def are_equal() -> bool:
            for entity in ids:
                actual, expected = added(berth, entity), [record["by"] for record in records if record["id"] == entity]
                assert actual == expected, f"{entity} has got {actual}, and the channel has {expected}"
            return True

        until("the histories equal the channel", are_equal)
        # A repetition could still be on its way.
        assert (first.stop(), second.stop()) == (0, 0), "a connector has failed at its end"
        are_equal()
    print(f"{len(records)} records have had one effect each, in order, after {KILLS} kills each", flush=True)
