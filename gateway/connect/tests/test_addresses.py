"""Each outgoing connection of berth-connect passes by a faulty address, and then outlasts the silence of its connections. The tests
wait for real time limits, so they take minutes."""

import pytest
from cluster import shared_berth
from connector import Connector
from kafka_broker import Kafka
from nats_broker import JetStream
from receiver import Receiver
from replicate_regions import Region, Replicate
from servers import shared_nats, shared_postgres
from support import FULL, folder, unique

from harness import HOST, until
from scenarios.outgoing.front import FAULTS, Front

pytestmark = [pytest.mark.full_only, pytest.mark.skipif(not FULL, reason="needs --full"), pytest.mark.parametrize("fault", FAULTS)]


def expect_deliveries(front, sink, count, variables=None):
    """Runs a flow into `sink`. `count` returns the number of events that have arrived there."""
    berth, flow = shared_berth(), unique("flow")
    letters = f'dead_letters = {{ folder = "{folder("letters")}" }}'
    source = f'{{ feed = "counter", prefix = "{flow}", from = "start" }}'
    connector = Connector(berth, f'[flows.{flow}]\nfrom = [{source}]\nto = {sink}\n{letters}', variables)
    front.introduce(connector)
    with front, connector:
        berth.command("counter", flow, "add", {"by": 1})
        until("the first event arrives", lambda: count() >= 1, 180)
        front.silence()
        berth.command("counter", flow, "add", {"by": 1})
        until("the second event arrives", lambda: count() >= 2, 180)


def webhook(receiver, url):
    """The sink, the count of its events, and its variables."""
    sink = '{ webhook = "ADDRESS", secret = "KEY", timeout = "2s" }'
    return sink, lambda: len({call.headers["webhook-id"] for call in receiver.calls}), {"ADDRESS": url, "KEY": receiver.key}


def test_the_feed_goes_on(fault):
    front, receiver = Front(shared_berth().port, fault, folder("front")), Receiver()
    sink, count, variables = webhook(receiver, receiver.url)
    expect_deliveries(front, sink, count, variables | {"BERTH_CONNECT_URL": f"http://{front.address}"})


def test_webhooks_go_on(fault):
    receiver = Receiver()
    front = Front(int(receiver.url.split(":")[2].split("/")[0]), fault, folder("front"))
    expect_deliveries(front, *webhook(receiver, f"http://{front.address}/hook"))


@pytest.mark.parametrize("hosts", ["{address}", "127.0.0.2:{port},127.0.0.3:{port}"])
def test_postgres_goes_on(fault, hosts):
    database = shared_postgres().database("create table events (id text)")
    front = Front(database.server.port, fault, folder("front"))
    hosts = hosts.format(address=front.address, port=front.address.split(":")[1])
    sink = """{ postgres = "DATABASE", sql = "insert into events values ($1->>'id')", timeout = "5s" }"""
    url = database.url.replace(f"{HOST}:{database.server.port}", hosts)
    expect_deliveries(front, sink, lambda: database.value("select count(*) from events"), {"DATABASE": url})


def test_nats_goes_on(fault):
    broker = JetStream(shared_nats())
    front, stream = Front(shared_nats().port, fault, folder("front")), broker.create()
    expect_deliveries(front, broker.sink(stream).replace(broker.url, f"nats://{front.address}"), lambda: broker.end(stream))


def test_kafka_goes_on(fault):
    """librdkafka shuffles the addresses, so a run meets the faulty one only by chance."""
    broker = Kafka()
    server, topic = broker.cluster.brokers[0], broker.create()
    front = Front(server.ports["PROXIED"], fault, folder("front"), healthy=(HOST, server.proxy_port))
    expect_deliveries(front, broker.sink(topic).replace(broker.address, front.address), lambda: len(broker.read(topic)))
    server.kill()


def test_replication_goes_on(fault):
    source, target = Region("source"), Region("target")
    source.start()
    target.start()
    front, replicate = Front(source.port, fault, folder("front")), Replicate(source, target, 0)
    replicate.words[replicate.words.index(replicate.link.url)] = f"http://{front.address}"
    front.introduce(replicate)

    def expect_copy(entity):
        source.command("crdt-counter", entity, "add", {"by": 1})
        until(f"{entity} is replicated", lambda: ("crdt-counter", entity) in target.states(), 180)

    with front, replicate:
        expect_copy("first")
        front.silence()
        expect_copy("second")
    source.kill_all()
    target.kill_all()
