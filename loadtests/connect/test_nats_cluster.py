"""Streams with three replicas, whose leaders are killed."""

import unittest

from connect.broker_cases import TO_COMMANDS, added, additions
from connect.cluster import shared_berth
from connect.connector import Connector
from connect.harness import HOST, free_port, full_only, unique, until
from connect.kills import KIND
from connect.nats_broker import JetStream
from connect.servers import Nats


@full_only
class Cluster(unittest.TestCase):
    def test_records_pass_both_ways_once_while_leaders_change(self):
        routes = [f"nats://{HOST}:{free_port()}" for _ in range(3)]
        servers = {
            name: Nats("--name", name, "--cluster_name", "test", "--cluster", route, "--routes", ",".join(routes))
            for name, route in zip("abc", routes, strict=True)
        }
        broker, berth, entity = JetStream(servers["a"]), shared_berth(), unique("entity")
        incoming, outgoing = (until("a stream is created", lambda n=name: broker.create(n, num_replicas=3)) for name in ("IN", "OUT"))
        flows = f"[flows.in]\nfrom = [{broker.source(incoming)}]\n{TO_COMMANDS}\n"
        flows += f'[flows.out]\nfrom = [{{ feed = "{KIND}", prefix = "{entity}" }}]\nto = {broker.sink(outgoing)}'

        def settled_leader(stream):
            cluster = broker.ask(f"STREAM.INFO.{stream}", {})["cluster"]
            return [replica.get("current") for replica in cluster.get("replicas", [])] == [True, True] and cluster.get("leader")

        def has_all():
            expected = [value["by"] for _, value in broker.read(incoming)]
            self.assertEqual(added(berth, entity), expected)
            self.assertEqual([event["data"]["by"] for _, event in broker.read(outgoing)], expected)
            return True

        with Connector(berth, flows.replace(broker.url, ",".join(server.url for server in servers.values()))):
            for number, stream in enumerate([incoming, outgoing] * 3):
                leader = servers[until("the stream has all its replicas", lambda stream=stream: settled_leader(stream))]
                amounts = range(100 * number + 1, 100 * number + 100)
                until("records are published", lambda amounts=amounts: broker.publish(incoming, additions(entity, *amounts)) is None)
                leader.kill()
                leader.start()
                until("all records have passed", has_all)
