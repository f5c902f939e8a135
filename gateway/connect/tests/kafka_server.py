"""Apache Kafka on loopback, in KRaft mode, from the jars that Maven fetches into target/. Needs a JDK of version 25 or later, and mvn."""

import base64
import fcntl
import functools
import itertools
import os
import subprocess
from pathlib import Path

from servers import find
from support import Program, folder

from chaos.servers import Certificates
from harness import HOST, TARGET, WAIT_SECONDS_MAX, free_port, until

VERSION = "4.4.0"
USER, PASSWORD = "berth", "correct-horse-battery"
JAVA = ["-Xmx384m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
# OPEN needs no credentials and may do anything. SCRAM has TLS. MUTUAL demands a client's certificate and SASL's PLAIN. PROXIED is
# like OPEN, but advertises a port at which a test may put a proxy.
PROTOCOLS = {"CONTROLLER": "PLAINTEXT", "OPEN": "PLAINTEXT", "SCRAM": "SASL_SSL", "MUTUAL": "SASL_SSL", "PROXIED": "PLAINTEXT"}
SCRAM_LOGIN = "org.apache.kafka.common.security.scram.ScramLoginModule required"


@functools.cache
def java() -> list[str]:
    """The command that runs a class of Kafka's, or KafkaRead."""
    place, source = TARGET / f"kafka-{VERSION}", Path(__file__).with_name("KafkaRead.java")
    place.mkdir(parents=True, exist_ok=True)
    classes, compiled = f"{place}/jars/*{os.pathsep}{place}", place / "KafkaRead.class"
    with open(place / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not compiled.exists() or compiled.stat().st_mtime < source.stat().st_mtime:
            artifact = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>".format
            needed = (artifact("org.apache.kafka", "kafka_2.13", VERSION), artifact("org.slf4j", "slf4j-simple", "1.7.36"))
            dependencies = "".join(f"<dependency>{one}</dependency>" for one in needed)
            project = f"<modelVersion>4.0.0</modelVersion>{artifact('berth', 'tests', 0)}<dependencies>{dependencies}</dependencies>"
            (place / "pom.xml").write_text(f"<project>{project}</project>")
            fetch = [find("mvn", "maven"), "--quiet", "--batch-mode", "dependency:copy-dependencies", "-DoutputDirectory=jars"]
            subprocess.run(fetch, cwd=place, check=True)
            subprocess.run([find("javac", "default-jdk-headless"), "-proc:none", "-cp", classes, "-d", place, source], check=True)
    return [find("java", "default-jdk-headless"), *JAVA, "-cp", classes]


class Broker(Program):
    """One process, which is a controller too."""

    def __init__(self, number: int) -> None:
        place = folder("kafka")
        self.number, self.properties = number, place / "server.properties"
        self.ports, self.proxy_port = {listener: free_port() for listener in PROTOCOLS}, free_port()
        super().__init__(f"kafka-{number}", [*java(), "kafka.Kafka", str(self.properties)], place=place)

    def await_start(self) -> None:
        until(f"{self.name} has started", lambda: "Kafka Server started" in "".join(self.log_since_start()), 3 * WAIT_SECONDS_MAX)


class KafkaCluster:
    """Brokers, which run once it is constructed. `USER` has no permissions yet. `kill` takes the brokers in turn."""

    def __init__(self, count: int = 1) -> None:
        self.brokers, self.certificates = [Broker(number) for number in range(count)], Certificates(folder("tls") / "server")
        self.victims = itertools.cycle(self.brokers)
        identity = base64.urlsafe_b64encode(os.urandom(16)).decode().rstrip("=")
        users = [f"--add-scram=SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]" for bits in (256, 512)]
        for broker in self.brokers:
            broker.properties.write_text("".join(f"{name}={value}\n" for name, value in self.settings(broker).items()))
            words = ["kafka.tools.StorageTool", "format", f"--cluster-id={identity}", f"--config={broker.properties}", *users]
            formatted = subprocess.run([*java(), *words], capture_output=True, text=True)
            assert formatted.returncode == 0, formatted.stdout + formatted.stderr
        self.start()

    def address(self, listener: str) -> str:
        return ",".join(f"{HOST}:{broker.ports[listener]}" for broker in self.brokers)

    def kill(self) -> None:
        next(self.victims).kill()

    def start(self) -> None:
        stopped = [broker for broker in self.brokers if not broker.is_running()]
        for broker in stopped:
            broker.start()
        for broker in stopped:
            broker.await_start()

    def read_with_java(self, topic: str) -> list[list[str]]:
        """The key and the value of each committed record. It reads with SCRAM over TLS."""
        properties = self.certificates.folder / "client.properties"
        properties.write_text(f"""
            bootstrap.servers={self.address("SCRAM")}
            security.protocol=SASL_SSL
            sasl.mechanism=SCRAM-SHA-512
            sasl.jaas.config={SCRAM_LOGIN} username="{USER}" password="{PASSWORD}";
            ssl.truststore.type=PEM
            ssl.truststore.location={self.certificates.authority}
        """)
        words = [*java(), "KafkaRead", str(properties), topic]
        read = subprocess.run(words, capture_output=True, encoding="utf-8", timeout=3 * WAIT_SECONDS_MAX)
        assert read.returncode == 0, read.stderr[-2000:]
        return [line.split("\t", 1) for line in read.stdout.splitlines()]

    def settings(self, broker: Broker) -> dict[str, object]:
        count, keystore = len(self.brokers), broker.folder / "keystore.pem"
        keystore.write_text(self.certificates.key.read_text() + self.certificates.certificate.read_text())
        advertised = {**broker.ports, "PROXIED": broker.proxy_port}
        plain = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_{USER}="{PASSWORD}";'
        return {
            "node.id": broker.number,
            "process.roles": "broker,controller",
            "log.dirs": broker.folder / "data",
            "controller.quorum.voters": ",".join(f"{one.number}@{HOST}:{one.ports['CONTROLLER']}" for one in self.brokers),
            "controller.listener.names": "CONTROLLER",
            "inter.broker.listener.name": "OPEN",
            "listeners": ",".join(f"{name}://{HOST}:{port}" for name, port in broker.ports.items()),
            "advertised.listeners": ",".join(f"{name}://{HOST}:{port}" for name, port in advertised.items()),
            "listener.security.protocol.map": ",".join(f"{name}:{protocol}" for name, protocol in PROTOCOLS.items()),
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": keystore,
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.certificates.authority,
            "listener.name.scram.sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512",
            "listener.name.scram.scram-sha-256.sasl.jaas.config": f"{SCRAM_LOGIN};",
            "listener.name.scram.scram-sha-512.sasl.jaas.config": f"{SCRAM_LOGIN};",
            "listener.name.mutual.ssl.client.auth": "required",
            "listener.name.mutual.sasl.enabled.mechanisms": "PLAIN",
            "listener.name.mutual.plain.sasl.jaas.config": plain,
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "auto.create.topics.enable": "false",
            "default.replication.factor": count,
            "min.insync.replicas": min(count, 2),
            "offsets.topic.replication.factor": count,
            "offsets.topic.num.partitions": count,
            "transaction.state.log.replication.factor": count,
            "transaction.state.log.min.isr": min(count, 2),
            "transaction.state.log.num.partitions": count,
            # The topic of positions must not inherit this.
            "unclean.leader.election.enable": "true",
            "log.cleaner.backoff.ms": 200,
            "log.cleaner.dedupe.buffer.size": 4 << 20,
            "num.network.threads": 1,
            "num.io.threads": 2,
        }
