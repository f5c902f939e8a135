"""TLS, SASL and permissions. It is also the short run with Apache Kafka, which CI makes."""

import json
import unittest

from broker_cases import LETTERS, TO_COMMANDS, added, additions
from cluster import shared_berth
from connector import Connector
from kafka_broker import Kafka, own_brokers_only
from kafka_server import PASSWORD, USER
from kills import KIND
from support import folder, unique
from test_authorities import check as check_without_authorities

from chaos.servers import Certificates
from harness import until


@own_brokers_only
class Access(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.broker = Kafka()
        cls.broker.secure("SCRAM-SHA-256")

    def test_the_listed_permissions_suffice_with_scram(self):
        broker, berth, entity = self.broker, shared_berth(), unique("entity")
        incoming, outgoing = broker.create(config={"cleanup.policy": "compact"}), broker.create()
        flows = f"[flows.in]\nfrom = [{broker.source(incoming)}]\n{TO_COMMANDS}{LETTERS}\n"
        flows += f'[flows.out]\nfrom = [{{ feed = "{KIND}", prefix = "{entity}" }}]\nto = {broker.sink(outgoing)}'
        connector = Connector(berth, flows)
        for amount in (1, 2):
            broker.publish(incoming, additions(entity, amount))
            with connector:
                until("the event is in the topic", lambda amount=amount: len(broker.read(outgoing)) >= amount)
        self.assertEqual(added(berth, entity), [1, 2])
        self.assertEqual([json.loads(value)["data"]["by"] for _, value in broker.cluster.read_with_java(outgoing)], [1, 2])
        self.assertEqual(broker.config(broker.positions)["unclean.leader.election.enable"], "false")
        self.assertNotIn(PASSWORD, connector.log())

    def test_certificates_and_passwords_are_checked(self):
        ours, others, topic = self.broker.cluster.certificates, Certificates(folder("tls") / "server"), self.broker.prefix + "missing"

        def check(authority, password):
            tls = f'{{ ca_file = "{authority}", certificate_file = "{ours.certificate}", key_file = "{ours.key}" }}'
            auth = f'{{ mechanism = "PLAIN", user = "{USER}", password = "SECRET" }}'
            source = f'{{ kafka = "{self.broker.cluster.address("MUTUAL")}", topic = "{topic}", tls = {tls}, auth = {auth} }}'
            flow = f"[flows.f]\nfrom = [{source}]\n{TO_COMMANDS}{LETTERS}"
            return Connector(shared_berth(), flow, {"SECRET": password}).run("check").stderr

        for authority, password, said in (
            (ours.authority, PASSWORD, "has no topic"),
            (ours.authority, "wrong-horse-battery", "Authentication failed"),
            (others.authority, PASSWORD, "certificate verify failed"),
        ):
            # A check gives up after a few seconds, which a busy machine may need.
            until(f"the check says {said!r}", lambda case=(authority, password), said=said: self.assertIn(said, check(*case)) is None)

    def test_authorities_are_built_in(self):
        sink = f'{{ kafka = "{self.broker.cluster.address("SCRAM")}", topic = "events", tls = {{}} }}'
        until("the handshake runs", lambda: self.assertIn("certificate verify failed", check_without_authorities(sink)) is None)
