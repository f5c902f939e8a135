"""JetStream as a sink and as a source."""

import contextlib
import socket
import sqlite3
import threading

import broker_cases
from broker_cases import TO_COMMANDS, additions
from kills import KIND
from nats_broker import JetStream
from servers import Nats, shared_nats
from support import folder, unique

from harness import HOST, free_port, until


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
            self.assertGreater(connector.metric("berth_connect_source_losses_total"), 0)

    def read_with_losses(self, connector, *amounts):
        """Runs a reader until these amounts have been added, and returns the losses that it has counted."""
        with connector:
            self.await_added(*amounts)
            losses = connector.metric("berth_connect_source_losses_total")
            self.assertEqual(connector.stop(), 0)
        return losses

    def publish_under(self, stream, subject, *amounts):
        self.broker.publish(stream, [(subject, value) for _, value in additions(self.entity, *amounts)])

    def test_a_purge_is_told_from_replaced_messages(self):
        stream = self.broker.create(max_msgs_per_subject=1)
        connector = self.reader_of(stream)
        self.publish_under(stream, "a", 1)
        self.assertEqual(self.read_with_losses(connector, 1), 0)
        self.publish_under(stream, "a", 2, 3)
        self.assertEqual(self.read_with_losses(connector, 1, 3), 0)
        # The stream has as many subjects as before, but not the one that was read.
        self.publish_under(stream, "unread", 4)
        self.broker.remove_all(stream)
        self.publish_under(stream, "b", 5)
        self.publish_under(stream, "c", 6)
        self.assertEqual(self.read_with_losses(connector, 1, 3, 5, 6), 1)
        self.assertIn("subjects were purged", connector.log())
        # The subject that was read last is still there, but another one is gone.
        self.publish_under(stream, "b", 7)
        self.broker.ask(f"STREAM.PURGE.{stream}", {"filter": f"{stream}.b"})
        self.publish_under(stream, "c", 8)
        self.assertEqual(self.read_with_losses(connector, 1, 3, 5, 6, 8), 1)

    def test_deleted_last_messages_are_reported_once_and_cost_no_consumers(self):
        stream = self.broker.create()
        connector = self.reader_of(stream)
        self.publish_under(stream, "kept", 1)
        self.publish_under(stream, "wrong", 2, 3)
        self.broker.ask(f"STREAM.PURGE.{stream}", {"filter": f"{stream}.wrong"})
        with connector:
            until("the loss is counted", lambda: connector.metric("berth_connect_source_losses_total") == 2)
            until("the consumer waits", lambda: self.consumers(stream)[0]["num_waiting"])
            [first] = self.consumers(stream)
            self.publish_under(stream, "kept", 4)
            self.await_added(1, 4)
            self.assertEqual([consumer["name"] for consumer in self.consumers(stream)], [first["name"]])
            self.assertEqual(connector.metric("berth_connect_source_losses_total"), 2)

    def test_a_failing_sink_leaves_no_consumers_behind(self):
        stream, file = self.broker.create(), folder("sqlite") / "shop.db"
        connector = self.connector(f'from = [{self.broker.source(stream)}]\nto = {{ sqlite = "{file}", sql = "update t set n = $1" }}')
        database = self.enterContext(contextlib.closing(sqlite3.connect(file, timeout=30, isolation_level=None)))
        database.execute("create table t as select null as n")
        self.broker.publish(stream, additions(self.entity, 1))
        with connector:
            until("the sink works", lambda: database.execute("select n from t where n is not null").fetchall())
            # Each attempt to write now fails, and opens the source again.
            database.execute("drop table t")
            self.broker.publish(stream, additions(self.entity, 2))
            until("the flow has retried", lambda: connector.metric("berth_connect_retries_total") >= 4)
            # One may be on its way out.
            self.assertLessEqual(len(self.consumers(stream)), 2)

    def consumers(self, stream):
        return self.broker.ask(f"CONSUMER.LIST.{stream}", {})["consumers"]

    def test_labels_let_streams_of_one_name_feed_a_flow(self):
        other, stream = JetStream(Nats()), self.broker.create()
        other.create(stream)
        self.broker.publish(stream, additions(self.entity, 1, 2))
        self.assertIn("`label`", self.connector(f"from = [{self.broker.source(stream)}, {other.source(stream)}]\n{TO_COMMANDS}").refusal())
        second = other.source(stream, ', label = "other"')
        connector = self.connector(f"from = [{self.broker.source(stream)}, {second}]\n{TO_COMMANDS}")
        self.read_with_losses(connector, 1, 2)
        other.publish(stream, additions(self.entity, 3))
        self.read_with_losses(connector, 1, 2, 3)

    def test_a_work_queue_is_refused(self):
        self.assertIn("retention limits", self.reader_of(self.broker.create(unique("queue"), retention="workqueue")).refusal())

    def test_an_edited_stream_stays_the_same(self):
        self.broker = JetStream(server := Nats())
        stream = self.broker.create()
        server.stop()
        server.start()
        # NATS 2.9 now stores another creation time, which it states after its next start.
        until("the stream is edited", lambda: self.broker.ask(f"STREAM.UPDATE.{stream}", {"name": stream, "subjects": [f"{stream}.>"]}))
        self.broker.publish(stream, additions(self.entity, 1, 2))
        with self.reader_of(stream) as connector:
            self.await_added(1, 2)
            server.stop()
            server.start()
            until("a message is published", lambda: self.broker.publish(stream, additions(self.entity, 3)) is None)
            self.await_added(1, 2, 3)
            self.assertEqual(connector.stop(), 0)
            self.repair(connector, "reset")
            self.broker.publish(stream, additions(self.entity, 4))
            self.await_added(1, 2, 3, 4)

    def test_positions_pass_a_leaf_node(self):
        hub, leaf, port = folder("config") / "hub.conf", folder("config") / "leaf.conf", free_port()
        hub.write_text(f'jetstream {{ domain: hub }}\nleafnodes {{ listen: "{HOST}:{port}" }}')
        leaf.write_text(f'leafnodes {{ remotes: [{{ url: "nats://{HOST}:{port}" }}] }}')
        self.broker = JetStream(Nats("-c", str(hub)))
        stream, entrance = self.broker.create(), Nats("-c", str(leaf), has_streams=False)
        self.broker.source = lambda name: f'{{ nats = "{entrance.url}", stream = "{name}", from = "start", domain = "hub" }}'
        until("the leaf node reaches the hub", lambda: JetStream(entrance).publish(stream, additions(self.entity, 1)) is None)
        connector = self.copier_of(stream)
        self.copy(connector, 1)
        self.assertGreater(self.broker.end("KV_berth-positions"), 0)
        self.broker.publish(stream, additions(self.entity, 2))
        self.copy(connector, 1, 2)

    def test_odd_headers_make_dead_letters(self):
        stream = self.broker.create()
        headers = (b"\r\nA: b", b"\r\nCustomer: M\xfcller", b" 404 No Messages", b"\r\nno colon", b"\r\nA: b")
        for amount, header in enumerate(headers, 1):
            self.broker.publish_raw(f"{stream}.odd".encode(), b"NATS/1.0%s\r\n\r\n" % header, additions(self.entity, amount)[0][1])
        with self.reader_of(stream) as connector:
            self.await_added(1, 3, 5)
            self.broker.publish_raw(f"{stream}.odd".encode(), b"NATS/1.0 404\r\n\r\n", additions(self.entity, 6)[0][1])
            self.await_added(1, 3, 5, 6)
        causes = sorted(letter["cause"] for letter in self.dead_letters())
        self.assertEqual(causes, ["a header has no colon", "the header Customer is not UTF-8"])
        self.assertEqual(connector.run("replay", self.flow).returncode, 0)
        self.await_added(1, 3, 5, 6, 2, 4)

    def test_a_record_larger_than_its_stream_is_a_dead_letter(self):
        stream = self.broker.create(max_bytes=5000, discard="new")
        self.add(1, 2)
        steps = """steps = [{ jq = 'if .version == 1 then .padding = "x" * 6000 else . end' }]"""
        with self.connector(f'from = [{{ feed = "{KIND}", prefix = "{self.entity}" }}]\n{steps}\nto = {self.broker.sink(stream)}'):
            self.await_written(stream, 2)
        self.assertEqual(len(self.dead_letters()), 1)

    def test_a_duplicate_without_a_sequence_is_retried(self):
        stream, port, forged = self.broker.create(max_msgs=1, discard="new"), free_port(), threading.Event()
        listener = socket.create_server((HOST, port))

        def forward(source, target):
            """Replaces each refusal by the answer that a replicated stream of NATS 2.10 gives to the retry of a refused message."""
            with contextlib.suppress(OSError), source.makefile("rb") as lines, target:
                for line in lines:
                    if b"maximum messages exceeded" in line:
                        line = b'{"stream":"S","seq":0,"duplicate":true}'.ljust(len(line) - 2) + b"\r\n"
                        forged.set()
                    target.sendall(line)

        def serve():
            with listener:
                ends = listener.accept()[0], socket.create_connection((HOST, self.broker.port))
            for pair in (ends, ends[::-1]):
                threading.Thread(target=forward, args=pair, daemon=True).start()

        threading.Thread(target=serve, daemon=True).start()
        self.add(1, 2)
        sink = self.broker.sink(stream).replace(self.broker.url, f"nats://{HOST}:{port}")
        with self.connector(f'from = [{{ feed = "{KIND}", prefix = "{self.entity}" }}]\nto = {sink}'):
            until("the stream is full", forged.is_set)
            self.broker.ask(f"STREAM.UPDATE.{stream}", {"name": stream, "subjects": [f"{stream}.>"]})
            self.await_written(stream, 1, 2)
