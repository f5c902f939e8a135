"""TLS and SASL, through a proxy that puts TLS in front of a single broker which accepts any password."""

import os
import ssl
import unittest

from chaos.servers import Certificates

from connect.broker_cases import TO_COMMANDS, added, additions
from connect.cluster import shared_berth
from connect.connector import Connector
from connect.harness import HOST, folder, unique, until
from connect.kafka_broker import Kafka
from connect.kafka_proxy import Proxy
from connect.kills import KIND

PASSWORD = "correct-horse-battery"


@unittest.skipIf(os.environ.get("CONNECT_TEST_KAFKA"), "needs the broker that the tests start")
class Access(unittest.TestCase):
    def test_records_pass_both_ways_over_mutual_tls_with_a_password(self):
        ours, others = Certificates(folder("tls") / "server"), Certificates(folder("tls") / "server")
        broker, berth, entity = Kafka(), shared_berth(), unique("entity")
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ours.authority)
        context.load_cert_chain(ours.certificate, ours.key)
        context.verify_mode = ssl.CERT_REQUIRED
        proxy, incoming, outgoing = Proxy(int(broker.address.rpartition(":")[2]), context), broker.create(), broker.create()

        def connector(authority):
            tls = f'{{ ca_file = "{authority}", certificate_file = "{ours.certificate}", key_file = "{ours.key}" }}'
            access = f'kafka = "{HOST}:{proxy.port}", tls = {tls}, auth = {{ mechanism = "PLAIN", user = "shop", password = "SECRET" }}'
            flows = f'[flows.in]\nfrom = [{{ topic = "{incoming}", {access} }}]\n{TO_COMMANDS}\n'
            flows += f'[flows.out]\nfrom = [{{ feed = "{KIND}", prefix = "{entity}" }}]\nto = {{ topic = "{outgoing}", {access} }}'
            return Connector(berth, flows, {"SECRET": PASSWORD})

        self.assertIn("certificate verify failed", connector(others.authority).run("check", "in").stderr)
        self.assertEqual(proxy.logins, [])
        broker.publish(incoming, additions(entity, 1, 2))
        with connector(ours.authority) as running:
            until("the events are in the topic", lambda: [event["data"]["by"] for _, event in broker.read(outgoing)] == [1, 2])
            self.assertEqual(added(berth, entity), [1, 2])
            self.assertIn(f"\0shop\0{PASSWORD}".encode(), proxy.logins[0])
            self.assertNotIn(PASSWORD, running.log())
