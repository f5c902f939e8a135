"""The tests that every broker must pass, as a sink and as a source. A "channel" is a topic or a stream."""

import contextlib
import json
import random
import re
import threading
import time
import unittest
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Protocol

from cluster import Berth, shared_berth
from connector import PROGRAM, Connector
from kills import ENTITIES, KILLS, KIND, Server, compare, inflict_faults, output_equals_histories
from support import EARLIER, folder, unique

from harness import until

TO_COMMANDS = """
    steps = [{ jq = '{kind: "counter", id: .data.id, command: "add", body: {by: .data.by}}' }]
    to = { commands = true }
"""
LETTERS = 'dead_letters = { folder = "failed" }'


class Broker(Protocol):
    """Its methods raise AssertionError while the broker does not answer."""

    # None if the broker cannot be killed.
    server: Server | None

    def create(self, name: str | None = None, bytes_max: int | None = None) -> str:
        """Creates a channel whose records may have `bytes_max`, and returns its name."""

    def delete(self, name: str) -> None: ...

    def delete_positions(self) -> None:
        """Deletes the topic or bucket in which all flows keep their positions."""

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

    def add(self, *amounts: int) -> None:
        for amount in amounts:
            self.berth.command(KIND, self.entity, "add", {"by": amount})

    def writer_to(self, channel: str) -> Connector:
        return self.connector(f'from = [{{ feed = "{KIND}", prefix = "{self.entity}" }}]\nto = {self.broker.sink(channel)}')

    def await_written(self, channel: str, *amounts: int) -> None:
        def has_arrived() -> bool:
            self.assertEqual([event["data"]["by"] for _, event in self.broker.read(channel)], list(amounts))
            return True

        until("the channel has the events", has_arrived)

    def copier_of(self, channel: str, berth: Berth | None = None) -> Connector:
        """Its sink shows every repetition."""
        return Connector(berth or self.berth, f'[flows.{self.flow}]\nfrom = [{self.broker.source(channel)}]\nto = {{ files = "out" }}')

    def copy(self, connector: Connector, *amounts: int) -> None:
        """Runs a copier until its files have the last of these amounts. They must have no others."""

        def copied() -> list[int]:
            files = (connector.folder / "out").glob("*.ndjson")
            return sorted(json.loads(line)["data"]["by"] for file in files for line in file.read_text().splitlines())

        with connector:
            until("the last record is copied", lambda: amounts[-1] in copied())
            self.assertEqual((connector.stop(), copied()), (0, list(amounts)))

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

    def test_two_clusters_each_get_every_record(self) -> None:
        channel = self.broker.create()
        self.broker.publish(channel, additions(self.entity, 1, 2))
        with Berth() as other:
            first, second = self.copier_of(channel), self.copier_of(channel, other)
            self.copy(first, 1, 2)
            self.broker.publish(channel, additions(self.entity, 3))
            self.copy(second, 1, 2, 3)
            self.assertIn("another Berth cluster", second.log())
            self.broker.publish(channel, additions(self.entity, 4))
            self.copy(first, 1, 2, 3, 4)
            self.copy(second, 1, 2, 3, 4)

    def test_a_restored_cluster_keeps_its_position(self) -> None:
        channel = self.broker.create()
        self.broker.publish(channel, additions(self.entity, 1))
        with Berth(shards=1, node_settings={"BERTH_ARCHIVE__URL": str(folder("archive")), "BERTH_ARCHIVE__RESTORE": "latest"}) as berth:
            connector, identity = self.copier_of(channel, berth), berth.get("/v1/replicas")["cluster"]
            self.copy(connector, 1)
            self.assertEqual(berth.nodes[0].stop(), 0)
            berth.gateway.kill()
            (berth.folder / "node-1").rename(berth.folder / "lost")
            berth.nodes[0].start()
            berth.gateway.start()
            until("the cluster is restored", berth.is_settled)
            self.assertNotEqual(berth.get("/v1/replicas")["cluster"], identity)
            self.broker.publish(channel, additions(self.entity, 2))
            self.copy(connector, 1, 2)

    def test_a_source_outlives_its_deleted_position(self) -> None:
        channel = self.broker.create()
        self.broker.publish(channel, additions(self.entity, 1, 2))
        connector = self.copier_of(channel)
        self.copy(connector, 1, 2)
        self.broker.delete_positions()
        self.broker.publish(channel, additions(self.entity, 3))
        self.copy(connector, 1, 2, 3)
        self.assertIn("has lost the position", connector.log())

    def test_a_replaced_or_emptied_sink_stops_the_flow(self) -> None:
        channel = self.broker.create()
        self.add(1, 2)
        with self.writer_to(channel) as connector:
            self.await_written(channel, 1, 2)
            self.assertEqual(connector.stop(), 0)
            self.broker.delete(channel)
            self.broker.create(channel)
            # Other records take the numbers of ours.
            self.broker.publish(channel, [(f"{KIND}/{self.entity}", b'{"data": {"by": 0}}')] * 8)
            connector.start()
            self.await_stop(connector, "was created again")
            self.repair(connector, "resume")
            self.add(3)
            self.await_written(channel, *[0] * 8, 3)
            until("the page is done", lambda: connector.metric("berth_connect_records_written_total") == 1)
            # No further event makes the sink look.
            self.broker.remove_all(channel)
            self.await_stop(connector, "was emptied")
            self.repair(connector, "reset")
            self.await_written(channel, 1, 2, 3)

    def test_a_sink_may_be_emptied_after_its_reset(self) -> None:
        channel = self.broker.create()
        self.add(1, 2)
        with self.writer_to(channel) as connector:
            self.await_written(channel, 1, 2)
            for _ in range(2):
                self.assertEqual(connector.stop(), 0)
                self.assertEqual(connector.run("reset", self.flow).returncode, 0)
                self.broker.remove_all(channel)
                connector.start()
                self.await_written(channel, 1, 2)

    @unittest.skipUnless(EARLIER, "needs --earlier, the folder of an earlier release's programs")
    def test_flows_survive_an_upgrade_and_a_rollback(self) -> None:
        incoming, outgoing, earlier = self.broker.create(), self.broker.create(), f"{EARLIER}/berth-connect"
        copier = self.copier_of(incoming)
        flows = f'from = [{self.broker.source(incoming)}]\n{TO_COMMANDS}\n[flows.{self.flow}-out]\n'
        self.flow += "-in"
        relay = self.connector(flows + f'from = [{{ feed = "{KIND}", prefix = "{self.entity}" }}]\nto = {self.broker.sink(outgoing)}')
        # The earlier release lacks this key, and the flows that it has begun do not need it.
        for connector in (copier, relay):
            connector.config.write_text(re.sub(r' from = "start",|, from = "start"', "", connector.config.read_text()))
        for amount, program in enumerate((earlier, PROGRAM, earlier, PROGRAM), 1):
            for connector in (copier, relay):
                connector.words = [program if word in (earlier, PROGRAM) else word for word in connector.words]
            self.broker.publish(incoming, additions(self.entity, amount))
            self.copy(copier, *range(1, amount + 1))
            with relay:
                self.await_written(outgoing, *range(1, amount + 1))
                self.assertEqual(relay.stop(), 0)
        # The commands of the earlier release are recognised.
        self.repair(relay, "reset")
        with relay:
            self.broker.publish(incoming, additions(self.entity, 5))
            self.await_written(outgoing, 1, 2, 3, 4, 5)

    def test_a_new_flow_of_commands_must_name_its_start(self) -> None:
        connector = self.reader_of(self.broker.create())
        named = connector.config.read_text()
        connector.config.write_text(re.sub(r' from = "start",|, from = "start"', "", named))
        self.assertIn("say where it begins", connector.run("check").stderr)
        connector.config.write_text(named.replace('"start"', '"now"'))
        self.assertIn("oldest message", connector.run("check").stderr)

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
    channel = broker.create()
    flow = f"[flows.{unique('kills')}]\nfrom = [{broker.source(channel)}]\n{TO_COMMANDS}{LETTERS}"
    with Berth(nodes=3) as berth:
        first, second = Connector(berth, flow), Connector(berth, flow)
        with publishing(broker, channel) as ids:
            inflict_faults(berth, first, second, broker.server, lambda: sum(entity["version"] for entity in berth.entities(KIND)))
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


def both_ways_hold(
    broker: Broker, channels: tuple[str, str], is_whole: Callable[[], bool], read: Callable[[str], list[Any]], kills: tuple[int, int]
) -> None:
    """Records go from the first channel to entities, and their events to the second. `kills` are those of two connectors and of the
    servers, each of which waits until the cluster `is_whole`. `read` returns a channel's values for the final comparison."""
    (incoming, outgoing), (connector_kills, server_kills), flow = channels, kills, unique("kills")
    flows = f"[flows.{flow}-in]\nfrom = [{broker.source(incoming)}]\n{TO_COMMANDS}{LETTERS}\n"
    flows += f'[flows.{flow}-out]\nfrom = [{{ feed = "{KIND}" }}]\nto = {broker.sink(outgoing)}'
    assert broker.server, "the broker cannot be killed"
    with Berth() as berth, Connector(berth, flows) as first, Connector(berth, flows) as second:

        def progress() -> list[int]:
            return [sum(entity["version"] for entity in berth.entities(KIND)), broker.end(outgoing)]

        def advance(after: str) -> None:
            before = until("the output can be read", progress)
            until(f"both flows work after {after}", lambda: all(now > then for now, then in zip(progress(), before, strict=True)), 300)
            # Otherwise every kill would come just after a commit.
            time.sleep(random.uniform(0, 0.5))

        with publishing(broker, incoming, pause_seconds=0.25) as ids:
            advance("their start")
            for number in range(1, connector_kills + 1):
                victim = random.choice((first, second))
                victim.kill()
                victim.start()
                advance("a kill of a connector")
                if number % (connector_kills // server_kills) == 0:
                    until("all replicas are up to date", is_whole, 300)
                    broker.server.kill()
                    advance("a kill of a server")
                    broker.server.start()
        until("all replicas are up to date", is_whole, 300)

        def are_equal(read: Callable[[str], list[Any]]) -> int:
            records, histories = read(incoming), [event for entity in ids for event in berth.history(KIND, entity)]
            expected = [(entity, record["by"]) for entity in ids for record in records if record["id"] == entity]
            assert [(event["id"], event["data"]["by"]) for event in histories] == expected, "the histories differ from the source"
            compare(read(outgoing), histories)
            return len(records)

        until("all records have passed", lambda: are_equal(lambda channel: [value for _, value in broker.read(channel)]), 300)
        # A repetition could still be on its way.
        assert (first.stop(), second.stop()) == (0, 0), "a connector has failed at its end"
        assert "has stopped" not in first.log() + second.log(), "a partition has stopped"
        count = are_equal(read)
    print(f"{count} records have passed once and in order, after {connector_kills} kills of connectors and {server_kills} of servers")


@contextlib.contextmanager
def publishing(broker: Broker, channel: str, pause_seconds: float = 0.05) -> Iterator[list[str]]:
    """Keeps adding records to a channel. It gives the ids of their entities."""
    ids, is_over = [str(number) for number in range(ENTITIES)], threading.Event()

    def publish() -> None:
        amount = 0
        while not is_over.wait(pause_seconds):
            # Each entity gets several records at once, whose order a page must keep.
            amount += 3
            chosen = [ids[(amount + step) % ENTITIES] for step in range(3)]
            with contextlib.suppress(AssertionError):
                broker.publish(channel, [one for entity in {ids[0], *chosen} for one in additions(entity, amount, amount + 1, amount + 2)])

    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(publish)
        try:
            yield ids
        finally:
            is_over.set()
        result.result()
