"""JetStream as a sink and as a source."""

from connect import broker_cases
from connect.broker_cases import TO_COMMANDS, additions
from connect.harness import unique, until
from connect.kills import KIND
from connect.nats_broker import JetStream
from connect.servers import shared_nats


class Streams(broker_cases.Cases):
    broker: JetStream

    @classmethod
    def setUpClass(cls):
        cls.broker = JetStream(shared_nats())

    def test_a_subject_selects_messages_across_pages_of_large_ones(self):
        stream = self.broker.create()
        large = [("other", b'"' + b"x" * 700_000 + b'"')]
        self.broker.publish(stream, [one for amount in (1, 2, 3) for one in large + additions(self.entity, amount) + large])
        source = self.broker.source(stream, f', subject = "*.{self.entity}"')
        with self.connector(f"from = [{source}]\n{TO_COMMANDS}") as connector:
            self.await_added(1, 2, 3)
            self.assertEqual((self.dead_letters(), connector.metric("berth_connect_retries_total")), ([], 0))

    def test_a_full_stream_is_an_outage_and_loses_nothing(self):
        stream = self.broker.create(max_msgs=1, discard="new")
        for amount in (1, 2):
            self.berth.command(KIND, self.entity, "add", {"by": amount})
        with self.connector(f'from = [{{ feed = "{KIND}", prefix = "{self.entity}" }}]\nto = {self.broker.sink(stream)}') as connector:
            until("the sink retries", lambda: connector.metric("berth_connect_retries_total"))
            self.broker.remove_all(stream)
            until("the second event is stored", lambda: [event["version"] for _, event in self.broker.read(stream)] == [2])
        self.assertEqual(self.dead_letters(), [])

    def test_messages_beyond_a_limit_per_subject_are_reported(self):
        stream = self.broker.create(max_msgs_per_subject=2)
        self.broker.publish(stream, [("first", additions(self.entity, 1)[0][1]), *additions(self.entity, 2, 3, 4)])
        with self.reader_of(stream) as connector:
            self.await_added(1, 3, 4)
            until("the log tells of the loss", lambda: "deleted before they were read" in connector.log())

    def test_a_work_queue_is_refused(self):
        self.assertIn("retention limits", self.reader_of(self.broker.create(unique("queue"), retention="workqueue")).refusal())
