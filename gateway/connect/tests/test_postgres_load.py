"""The speed of the PostgreSQL sink, the cost of a stall, and the outbox under kills."""

import contextlib
import http.client
import json
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import kills
from cluster import Berth, shared_berth
from connector import Connector
from servers import shared_postgres
from support import FULL, full_only

from benchmarks.measure.load import add
from harness import HOST, until

EVENTS = 400_000
COUNTERS = 10_000
ROUNDS = 3


def feed_seconds(berth):
    """The time in which one reader gets all events."""
    with contextlib.closing(http.client.HTTPConnection(HOST, berth.port)) as connection:
        began, page, count = time.monotonic(), {"cursor": "", "caughtUp": False}, 0
        while not page["caughtUp"]:
            connection.request("GET", f"/v1/feed?kind=counter&limit=1000&cursor={page['cursor']}")
            page = json.load(connection.getresponse())
            count += len(page["events"])
        assert count == EVENTS, count
        return time.monotonic() - began


def sink_seconds(berth, flow):
    database = shared_postgres().database("create table events (id text, version bigint, data jsonb, primary key (id, version))")
    config = f"""
        [flows.{flow}]
        from = [{{ feed = "counter" }}]
        to = {{ postgres = "DATABASE", sql = "insert into events values ($1->>'id', ($1->'version')::bigint, $1->'data')" }}
    """
    with Connector(berth, config, {"DATABASE": database.url}) as connector:
        began = time.monotonic()
        while connector.metric("berth_connect_records_written_total") < EVENTS:
            assert time.monotonic() - began < 120, connector.log()
            time.sleep(0.05)
        seconds = time.monotonic() - began
    assert database.value("select count(*) from events") == EVENTS
    return seconds


class Load(unittest.TestCase):
    @full_only
    def test_speed_is_half_of_the_feeds(self):
        with Berth(nodes=3, shards=6) as berth:
            add(berth, ((f"{number % COUNTERS:05}", str(number)) for number in range(EVENTS)), 256)
            rounds = [(feed_seconds(berth), sink_seconds(berth, f"round{number}")) for number in range(ROUNDS)]
        for feed, sink in rounds:
            print(f"feed {EVENTS / feed:.0f}/s, sink {EVENTS / sink:.0f}/s, ratio {feed / sink:.2f}", flush=True)
        self.assertGreaterEqual(sorted(feed / sink for feed, sink in rounds)[ROUNDS // 2], 0.5)

    def test_a_stall_costs_little_memory_and_no_dead_letter(self):
        # At full size, the backlog is three times the allowance.
        documents, seconds, timeout = (10_000, 60, "20s") if FULL else (50, 0, "1s")
        berth, database = shared_berth(), shared_postgres().database("create table documents (id text, bytes int)")
        config = f"""
            [flows.stalled]
            from = [{{ feed = "document" }}]
            dead_letters = {{ table = "letters" }}

            [flows.stalled.to]
            postgres = "DATABASE"
            sql = "insert into documents values ($1->>'id', length($1->'data'->>'value'))"
            timeout = "{timeout}"
        """
        with Connector(berth, config, {"DATABASE": database.url}) as connector:
            opened = "select count(*) from berth_positions where right(partition, 3) = '/16'"
            until("all partitions are open", lambda: database.value(opened) == 16)
            before, began = connector.memory_mib(), time.monotonic()
            with database.connect() as blocker, blocker.transaction(), ThreadPoolExecutor(8) as pool:
                blocker.execute("lock table documents")
                list(pool.map(lambda number: berth.command("document", str(number), "put", {"value": "x" * 20_000}), range(documents)))
                until("a transaction times out", lambda: connector.metric("berth_connect_retries_total"))
                time.sleep(max(0, began + seconds - time.monotonic()))
                cost = connector.memory_mib("VmHWM") - before
            expected = [(documents, documents, 20_000)]
            until("all have arrived", lambda: database.rows("select count(*), count(distinct id), min(bytes) from documents") == expected)
            print(f"the stall has cost {cost:.0f} MiB above {before:.0f}; catching up, {connector.memory_mib('VmHWM') - before:.0f}")
        self.assertEqual(database.value("select count(*) from letters"), 0)
        self.assertLessEqual(cost, 64)

    @full_only
    def test_each_outbox_row_has_one_effect_under_kills(self):
        server, is_over = shared_postgres(), threading.Event()
        database = server.database(
            "create table outbox (id bigint generated always as identity primary key, key text, payload jsonb, berth_number bigint unique);"
            "create table orders (amount bigserial)"
        )
        config = """
            [flows.outbox]
            from = [{ postgres = "DATABASE", outbox = "outbox" }]
            steps = [{ jq = '{kind: "counter", id: (. % 8 | tostring), command: "add", body: {by: .}}' }]
            to = { commands = true }
            dead_letters = { folder = "failed" }
        """
        insert = """with made as (insert into orders select from generate_series(1, 10) returning amount)
                    insert into outbox (payload) select to_jsonb(amount) from made order by amount"""

        def write():
            while not is_over.wait(0.05):
                with contextlib.suppress(AssertionError):
                    database.rows(insert)

        with Berth(nodes=3) as berth, ThreadPoolExecutor(1) as pool:
            first, second = (Connector(berth, config, {"DATABASE": database.url}) for _ in range(2))
            pool.submit(write)
            try:
                kills.inflict_faults(berth, first, second, server, lambda: sum(one["version"] for one in berth.entities("counter")))
            finally:
                is_over.set()
            pool.shutdown()
            until("the outbox is empty", lambda: not database.value("select count(*) from outbox"))
            self.assertEqual((first.stop(), second.stop()), (0, 0))
            for entity in range(8):
                ordered = database.rows("select amount from orders where amount %% 8 = %s order by amount", entity)
                self.assertEqual([(event["data"]["by"],) for event in berth.history("counter", str(entity))], ordered)
