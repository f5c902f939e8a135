"""The flows of a cluster that was restored from the backup of a running one."""

import sqlite3
import unittest
from contextlib import closing

import test_flows
from broker_cases import LETTERS, TO_COMMANDS, added, additions
from cluster import Berth
from connector import Connector
from nats_broker import JetStream
from servers import Nats
from support import PROGRAMS, folder

from compatibility.samples import unpack
from harness import Local, Shape, ask, until


class Copy(unittest.TestCase):
    def test_flows_touch_nothing_until_the_release(self):
        archive, outbox = folder("archive"), folder("outbox") / "shop.db"
        backup = {"BERTH_ARCHIVE__RESTORE": "latest", "BERTH_ARCHIVE__INTERVAL": "1s"}
        with (
            Berth(shards=1, node_settings={"BERTH_ARCHIVE__URL": str(archive), **backup}) as production,
            closing(sqlite3.connect(outbox, timeout=30, isolation_level=None)) as database,
        ):
            database.execute("create table outbox (id integer primary key, key text, payload text, berth_number bigint unique)")
            database.execute("insert into outbox (key, payload) values ('a', '5')")
            before = list(database.iterdump())
            until("production is archived", lambda: any(archive.glob("*/positions/*")))

            # Nobody declares this copy.
            staging = Berth(shards=1, node_settings={"BERTH_ARCHIVE__RESTORE_FROM": str(archive), **backup}, waits=False)
            until("the copy serves", lambda: production.command("counter", "busy", "add", {"by": 1}) and staging.is_settled())
            flow = test_flows.Flow(staging)
            flow.add(7)
            steps = """[{ jq = '{kind: "counter", id: "rows", command: "add", body: {by: .}}' }]"""
            rows = f'[flows.rows]\nfrom = [{{ sqlite = "{outbox}", outbox = "outbox" }}]\nsteps = {steps}\n'
            rows += f"to = {{ commands = true }}\n{LETTERS}"

            with staging, flow.connector(".data.by", more=rows) as connector:
                refusals = "the consumer group of"
                until("both flows were refused", lambda: connector.log().count(refusals) >= 2)
                self.assertIn("berth calls release", connector.log())
                self.assertEqual(list(database.iterdump()), before)
                self.assertEqual((flow.results(), flow.query("select name from sqlite_master")), ([], [("results",)]))

                self.assertEqual(ask(staging.gateway.admin, "POST", "/v1/calls/release").status, 200)
                flow.expect([7])
                until("the outbox is sent", lambda: staging.state("counter", "rows") == {"value": 5})

    def test_flows_leave_nats_alone_until_the_release(self):
        archive, broker = folder("archive"), JetStream(Nats())
        with Berth(shards=1, node_settings={"BERTH_ARCHIVE__URL": str(archive)}) as production:
            production.command("counter", "sent", "add", {"by": 7})
            self.assertEqual(production.nodes[0].stop(), 0)
        incoming, outgoing = broker.create(), broker.create()
        broker.publish(incoming, additions("received", 5))

        def streams():
            """Positions would be in a further stream, and a reader would count among the consumers."""
            return {stream["config"]["name"]: stream["state"] for stream in broker.ask("STREAM.LIST", {})["streams"]}

        before = streams()
        copy = {"BERTH_ARCHIVE__RESTORE_FROM": str(archive), "BERTH_ARCHIVE__RESTORE": "latest", "BERTH_ARCHIVE__COPY": "true"}
        reading = f"[flows.reading]\nfrom = [{broker.source(incoming)}]\n{TO_COMMANDS}{LETTERS}"
        writing = f'[flows.writing]\nfrom = [{{ feed = "counter", prefix = "sent" }}]\nto = {broker.sink(outgoing)}'
        with Berth(shards=1, node_settings=copy) as staging, Connector(staging, f"{reading}\n{writing}") as connector:
            for flow in ("reading", "writing"):
                until(f"{flow} was refused twice", lambda flow=flow: connector.metric("berth_connect_retries_total", flow=flow) >= 2)
            self.assertIn("berth calls release", connector.log())
            self.assertEqual((streams(), staging.state("counter", "received")), (before, None))

            self.assertEqual(ask(staging.gateway.admin, "POST", "/v1/calls/release").status, 200)
            until("the stream is read", lambda: staging.state("counter", "received"))
            until("the event is published", lambda: broker.read(outgoing))
            self.assertEqual((added(staging, "received"), [event["data"] for _, event in broker.read(outgoing)]), ([5], [{"by": 7}]))

    def test_a_flow_that_berth_refuses_creates_no_table(self):
        """Such a cluster does not tell whether it is a copy."""
        outbox = folder("outbox") / "shop.db"
        with Berth(shards=1, node_settings={"BERTH_FEED__KINDS": ""}) as berth, closing(sqlite3.connect(outbox)) as database:
            database.execute("create table outbox (id integer primary key, key text, payload text, berth_number bigint unique)")
            rows = f'[flows.rows]\nfrom = [{{ sqlite = "{outbox}", outbox = "outbox" }}]\nto = {{ sqlite = "{outbox}", sql = "select $1" }}'
            before = list(database.iterdump())
            self.assertIn("switch on `[feed]`", Connector(berth, rows).refusal())
            self.assertEqual(list(database.iterdump()), before)

    def test_a_stored_restore_holds_no_flow(self):
        """Release 0.4.0 has restored this cluster. Its calls are held, but it counts as no copy."""
        unpack("0.4.0/restored", place := folder("berth"))
        with Local(Shape(str(PROGRAMS), nodes=1, shards=1), place=place) as berth:
            self.assertEqual(berth.view("/v1/calls")["heldShards"], 1)
            flow = test_flows.Flow(berth)
            flow.add(1, 2)
            with flow.connector(".data.by"):
                flow.expect([1, 2])
