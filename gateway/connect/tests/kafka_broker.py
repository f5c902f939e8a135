"""Kafka as a broker for the tests, through the client confluent-kafka.

The tests start Apache Kafka, unless CONNECT_TEST_KAFKA=HOST:PORT names a broker that needs no credentials. They create topics that begin
with `berth-test-` there, and delete them at the end. CONNECT_TEST_KAFKA_RESTART may hold a command that kills that broker and starts it
again.
"""

import contextlib
import json
import os
import secrets
import shlex
import subprocess
import unittest
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from kafka_server import PASSWORD, USER, KafkaCluster
from kills import Server
from support import at_end, folder, need, unique

from harness import WAIT_SECONDS_MAX, until

PARTITIONS = 3
TIMEOUT_SECONDS = 30
own_brokers_only = unittest.skipIf(os.environ.get("CONNECT_TEST_KAFKA"), "needs the brokers that the tests start")


class Restarted:
    """A broker that a command kills and starts."""

    def __init__(self, command: str) -> None:
        self.words = shlex.split(command)

    def kill(self) -> None:
        subprocess.run(self.words, check=True)

    def start(self) -> None:
        pass


class Kafka:
    server: Server | None

    def __init__(self, brokers: int = 1) -> None:
        need("confluent-kafka==2.16.2")
        from confluent_kafka import Producer
        from confluent_kafka.admin import AdminClient

        _prefer_current_library()
        if address := os.environ.get("CONNECT_TEST_KAFKA"):
            restart = os.environ.get("CONNECT_TEST_KAFKA_RESTART")
            self.address, self.server = address, Restarted(restart) if restart else None
        else:
            self.server = self.cluster = KafkaCluster(brokers)
            self.address = self.cluster.address("OPEN")
        self.prefix = f"berth-test-{secrets.token_hex(4)}-"
        self.positions = f"{self.prefix}positions"
        # How connectors reach the brokers.
        self.access = f'kafka = "{self.address}"'
        self.settings = {"bootstrap.servers": self.address, "reconnect.backoff.max.ms": 200, "log_level": 0}
        self.admin = AdminClient(self.settings)
        # Keys go to the same partitions as those of connectors.
        self.producing = {**self.settings, "enable.idempotence": True, "partitioner": "murmur2", "message.timeout.ms": 30_000}
        self.producer = Producer(self.producing)
        if address:
            at_end.callback(self.delete_all)

    def secure(self, mechanism: str = "SCRAM-SHA-512") -> None:
        """From now on, connectors use SCRAM over TLS, and have only the permissions that the manual lists."""
        from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, ResourcePatternType, ResourceType

        permissions = [
            *((ResourceType.TOPIC, self.prefix, operation) for operation in ("READ", "WRITE", "DESCRIBE_CONFIGS")),
            (ResourceType.TOPIC, self.positions, "CREATE"),
            (ResourceType.TRANSACTIONAL_ID, "berth-connect/", "WRITE"),
            (ResourceType.GROUP, "berth-connect-", "READ"),
        ]
        rules = [
            AclBinding(kind, name, ResourcePatternType.PREFIXED, f"User:{USER}", "*", AclOperation[operation], AclPermissionType.ALLOW)
            for kind, name, operation in permissions
        ]
        for created in self.admin.create_acls(rules).values():
            created.result()
        password = folder("secret") / "password"
        password.write_text(PASSWORD)
        auth = f'{{ mechanism = "{mechanism}", user = "{USER}", password = {{ file = "{password}" }} }}'
        tls = f'{{ ca_file = "{self.cluster.certificates.authority}" }}'
        self.access = f'kafka = "{self.cluster.address("SCRAM")}", tls = {tls}, auth = {auth}'

    def partitions(self, name: str, offset: int) -> list[Any]:
        from confluent_kafka import TopicPartition

        return [TopicPartition(name, partition, offset) for partition in range(PARTITIONS)]

    def create(self, name: str | None = None, bytes_max: int | None = None, config: dict[str, str] | None = None) -> str:
        from confluent_kafka.admin import NewTopic

        config = {"max.message.bytes": str(bytes_max or 1 << 20), "unclean.leader.election.enable": "false", **(config or {})}
        topic = NewTopic(name or self.prefix + unique("topic"), PARTITIONS, config=config)

        def is_created() -> bool:
            with _as_assertion():
                self.admin.create_topics([topic], operation_timeout=TIMEOUT_SECONDS)[topic.topic].result()
            return True

        # A deletion of the same name may still be under way.
        until("the topic is created", is_created)
        until("its partitions have leaders", lambda: self.end(topic.topic) >= 0)
        return str(topic.topic)

    def config(self, name: str) -> dict[str, str]:
        from confluent_kafka.admin import ConfigResource, ResourceType

        with _as_assertion():
            [described] = self.admin.describe_configs([ConfigResource(ResourceType.TOPIC, name)]).values()
            return {key: entry.value for key, entry in described.result().items()}

    def is_replicated(self) -> bool:
        """Whether all replicas of all partitions are in sync."""
        with _as_assertion():
            topics = self.admin.list_topics(timeout=TIMEOUT_SECONDS).topics.values()
        return all(len(one.isrs) == len(self.cluster.brokers) for topic in topics for one in topic.partitions.values())

    def delete(self, name: str) -> None:
        from confluent_kafka import Producer

        with _as_assertion():
            self.admin.delete_topics([name], operation_timeout=TIMEOUT_SECONDS)[name].result()
            until("the topic is gone", lambda: name not in self.admin.list_topics(timeout=TIMEOUT_SECONDS).topics)
        # The producer's sequence numbers would not fit a new topic of this name.
        self.producer = Producer(self.producing)

    def delete_positions(self) -> None:
        self.delete(self.positions)

    def delete_all(self) -> None:
        for name in self.admin.list_topics(timeout=TIMEOUT_SECONDS).topics:
            if name.startswith(self.prefix):
                self.delete(name)

    def remove_all(self, name: str) -> None:
        from confluent_kafka import OFFSET_END

        with _as_assertion():
            for removal in self.admin.delete_records(self.partitions(name, OFFSET_END)).values():
                removal.result()

    def publish(self, name: str, records: Sequence[tuple[str, bytes]], producer: Any = None) -> None:
        producer, failures = self.producer if producer is None else producer, []
        with _as_assertion():
            for key, value in records:
                producer.produce(name, value, key, on_delivery=lambda error, _: failures.append(error))
            assert producer.flush(WAIT_SECONDS_MAX) == 0 and not any(failures), failures

    def transaction(self, identity: str) -> Any:
        """A producer that has begun a transaction."""
        from confluent_kafka import Producer

        producer = Producer({**self.producing, "transactional.id": identity})
        producer.init_transactions(WAIT_SECONDS_MAX)
        producer.begin_transaction()
        return producer

    def read(self, name: str, parse: Callable[[bytes], Any] = json.loads, partitions: int = PARTITIONS) -> list[tuple[str, Any]]:
        return [(message.key().decode(), parse(message.value())) for message in self.messages(name, partitions)]

    def messages(self, name: str, partitions: int = PARTITIONS) -> list[Any]:
        from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError

        reading = {"enable.partition.eof": True, "enable.auto.commit": False, "isolation.level": "read_committed", "fetch.wait.max.ms": 10}
        records, ended = [], set[int]()
        with _as_assertion(), contextlib.closing(Consumer({**self.settings, **reading, "group.id": self.prefix})) as consumer:
            consumer.assign(self.partitions(name, OFFSET_BEGINNING)[:partitions])
            while len(ended) < partitions:
                message: Any = consumer.poll(TIMEOUT_SECONDS)
                assert message is not None, "the broker does not answer"
                if message.error():
                    assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                    ended.add(message.partition())
                else:
                    records.append(message)
        return records

    def end(self, name: str) -> int:
        from confluent_kafka import IsolationLevel
        from confluent_kafka.admin import AdminClient, OffsetSpec

        asked = {partition: OffsetSpec.latest() for partition in self.partitions(name, 0)}
        # An older client would go on asking former leaders, or remember that the topic was missing.
        admin = AdminClient(self.settings)
        with _as_assertion():
            ends = admin.list_offsets(asked, isolation_level=IsolationLevel.READ_UNCOMMITTED, request_timeout=TIMEOUT_SECONDS)
            return sum(int(end.result().offset) for end in ends.values())

    def source(self, name: str) -> str:
        return self.sink(name).replace("{", '{ from = "start",', 1)

    def sink(self, name: str) -> str:
        return f'{{ {self.access}, topic = "{name}", positions_topic = "{self.positions}" }}'


def _prefer_current_library() -> None:
    """A berth-connect that links to the system's librdkafka gets the Python package's instead, which is about as new as the one in
    releases. Versions before 2.6.1 cannot use SCRAM with Kafka 4."""
    import confluent_kafka

    libraries = Path(confluent_kafka.__file__).parents[1] / "confluent_kafka.libs"
    for library in libraries.glob("librdkafka-*"):
        with contextlib.suppress(FileExistsError):
            (libraries / "librdkafka.so.1").symlink_to(library.name)
        os.environ["LD_LIBRARY_PATH"] = os.pathsep.join(filter(None, (str(libraries), os.environ.get("LD_LIBRARY_PATH"))))


@contextlib.contextmanager
def _as_assertion() -> Iterator[None]:
    from confluent_kafka import KafkaException

    try:
        yield
    except KafkaException as error:
        raise AssertionError(f"Kafka: {error}") from error
