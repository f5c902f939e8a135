"""Kafka as a sink and as a source. kafka_broker.py says how to name a broker. berth-connect needs the Cargo feature `kafka`."""

from connect import broker_cases
from connect.broker_cases import TO_COMMANDS, additions
from connect.harness import until
from connect.kafka_broker import Kafka
from connect.kills import KIND


class Topics(broker_cases.Cases):
    broker: Kafka

    @classmethod
    def setUpClass(cls):
        cls.broker = Kafka()

    def test_only_committed_records_become_commands(self):
        topic = self.broker.create()
        for amount, end in ((1, "commit"), (2, "abort"), (3, "commit")):
            producer = self.broker.transaction(topic)
            self.broker.publish(topic, additions(self.entity, amount), producer)
            getattr(producer, f"{end}_transaction")()
        with self.reader_of(topic) as connector:
            self.await_added(1, 3)
            until("the page is done", lambda: connector.metric("berth_connect_records_read_total") == 2)
            self.assertEqual(connector.stop(), 0)
            # The marker of the last commit expires too, which is no loss.
            self.broker.remove_all(topic)
            self.broker.publish(topic, additions(self.entity, 4))
            connector.start()
            self.await_added(1, 3, 4)

    def test_a_writer_continues_after_it_was_fenced_and_behind_an_open_transaction(self):
        topic, positions = self.broker.create(), self.broker.positions

        def add(version):
            self.berth.command(KIND, self.entity, "add", {"by": version})

        def await_versions(*versions):
            until("the topic has the events", lambda: tuple(event["version"] for _, event in self.broker.read(topic)) == versions)

        with self.connector(f'from = [{{ feed = "{KIND}", prefix = "{self.entity}" }}]\nto = {self.broker.sink(topic)}') as connector:
            add(1)
            await_versions(1)
            # Another holder takes each transactional id, which is also the key of its position, and leaves a transaction open.
            for key in {key for key, _ in self.broker.read(positions, bytes, partitions=1) if topic in key}:
                other = self.broker.transaction(key)
            self.broker.publish(topic, [("stray", b'{"version": 0}')], other)
            add(2)
            await_versions(1, 2)
            unrelated = self.broker.transaction(topic)
            unrelated.produce(positions, b"-", b"unrelated", partition=0)
            unrelated.flush()
            add(3)
            await_versions(1, 2, 3)
            connector.kill()
            connector.start()
            until("the partitions are held", lambda: connector.metric("berth_connect_partitions") == 16)
            add(4)
            # The last position cannot be read yet, so nothing may be written.
            self.assertRaises(AssertionError, until, "a write", lambda: len(self.broker.read(topic)) > 3, seconds=3)
            unrelated.abort_transaction()
            await_versions(1, 2, 3, 4)

    def test_a_topic_in_which_positions_would_expire_is_refused(self):
        source = self.broker.source(self.broker.create()).replace(self.broker.positions, self.broker.create())
        self.assertIn("set cleanup.policy=compact", self.connector(f"from = [{source}]\n{TO_COMMANDS}").refusal())

    def test_properties_cannot_weaken_the_guarantees(self):
        for properties, said in (('"isolation.level" = "read_uncommitted"', "cannot be set"), ('"compression.type" = "rar"', "rar")):
            source = self.broker.source("any").replace(" }", f", properties = {{ {properties} }} }}")
            self.assertIn(said, self.connector(f"from = [{source}]\n{TO_COMMANDS}").refusal())
