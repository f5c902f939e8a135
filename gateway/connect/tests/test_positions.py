"""What operators do to a flow's database: restores, dropped and emptied tables, and a second Berth cluster."""

import subprocess
import unittest
from pathlib import Path

from cluster import Berth
from connector import PROGRAM, Connector, run, settings_for
from support import EARLIER, folder, once_per_file
from test_files import save
from test_flows import STOPPED
from test_postgres import EVENTS, OUTBOX, Case, OutboxCase

from harness import until

STATES = 'feed = "counter", view = "states"'
SINK_LOSSES = "berth_connect_sink_losses_total"
WATCHED = "select count(*) from berth_positions where partition = 'events#table'"
# A folder with berth-connect of an earlier release.


@once_per_file
def other_berth():
    return Berth(shards=1)


class Restores:
    def tool(self, name, *words):
        server = next(Path(word) for word in self.database.server.words if word.endswith("/postgres"))
        subprocess.run([server.with_name(name), "-d", self.database.url, *words], check=True)

    def dump(self):
        self.backup = folder("dump") / "dump"
        self.tool("pg_dump", "-Fc", "-f", self.backup)

    def empty(self):
        self.database.rows("drop schema public cascade; create schema public")

    def restore(self):
        self.tool("pg_restore", self.backup)

    def expect_stop(self, connector, cause):
        until(f"the log has {cause!r}", lambda: cause in connector.log() and connector.metric(STOPPED))
        self.assertIn(f"berth-connect resume {self.flow}", connector.log())
        self.assertEqual(connector.stop(), 0)

    def repair(self, connector, command):
        done = connector.run(command, self.flow)
        self.assertEqual(done.returncode, 0, done.stderr)

    def into_events(self, source):
        sink = '{ postgres = "DATABASE", sql = "insert into events (amount) values (cast($1 as int))" }'
        return Connector(self.berth, f"[flows.{self.flow}]\nfrom = [{{ {source} }}]\nto = {sink}", {"DATABASE": self.database.url})

    def expect_events(self, *amounts):
        self.expect("select amount from events order by 1", [(amount,) for amount in amounts])


class Sinks(Restores, Case):
    def test_a_restore_beside_a_running_flow_doubles_nothing(self):
        self.prepare()
        self.add(1)
        with self.connector() as connector:
            self.expect_amounts(1)
            self.dump()
            self.add(2)
            self.expect_amounts(1, 2)
            self.empty()
            self.add(3)
            until("the flow has tried again", lambda: connector.metric("berth_connect_retries_total") > 2)
            self.expect("select to_regclass('berth_positions')", [(None,)])
            self.restore()
            self.expect_amounts(1, 2, 3)

    def test_dropped_positions_stop_the_flow_until_it_is_resumed(self):
        self.prepare()
        self.add(1)
        with self.connector() as connector:
            self.expect_amounts(1)
            connector.stop()
            self.database.rows("drop table berth_positions")
            self.add(2)
            connector.start()
            self.expect_stop(connector, "has lost the flow's positions")
            self.expect_amounts(1)
            self.repair(connector, "resume")
            connector.start()
            self.expect_amounts(1, 2)

    def test_one_deleted_position_stops_its_partition(self):
        self.prepare()
        self.add(1)
        with self.connector() as connector:
            self.expect_amounts(1)
            connector.stop()
            self.database.rows("delete from berth_positions where partition like '%%/16'")
            self.add(2)
            connector.start()
            self.expect_stop(connector, "has lost the flow's positions")
            self.expect_amounts(1)
            self.repair(connector, "resume")
            connector.start()
            self.expect_amounts(1, 2)

    def test_a_truncated_table_stops_the_flow(self):
        self.prepare()
        self.add(1)
        with self.connector() as connector:
            self.expect(WATCHED, [(1,)])
            self.database.rows("truncate events")
            self.add(2)
            self.expect_stop(connector, "events was truncated or created again")
            self.expect_amounts()
            self.repair(connector, "reset")
            connector.start()
            self.expect_amounts(1, 2)
            connector.stop()
            self.database.rows(f"drop table events; {EVENTS}")
            connector.start()
            until("all partitions have stopped", lambda: connector.metric(STOPPED) == 16)
            connector.stop()
            self.repair(connector, "resume")
            self.add(3)
            connector.start()
            self.expect_amounts(3)
            self.database.rows("truncate events")
            self.add(4)
            self.expect_amounts(4)

    def test_a_truncated_partitioned_table_stops_the_flow(self):
        self.prepare(f"{EVENTS} partition by range (amount); create table small partition of events default")
        self.add(1)
        with self.connector() as connector:
            self.expect(WATCHED, [(1,)])
            self.database.rows("truncate events")
            self.add(2)
            self.expect_stop(connector, "events was truncated or created again")

    def test_rewrites_and_queues_stop_nothing(self):
        self.prepare()
        self.add(1)
        with self.connector() as connector:
            self.expect(WATCHED, [(1,)])
            self.database.rows("vacuum full events")
            self.add(2)
            self.expect_amounts(1, 2)
            connector.stop()
            self.dump()
            self.empty()
            self.restore()
            self.add(3)
            connector.start()
            self.expect_amounts(1, 2, 3)
            connector.stop()
            self.database.rows("delete from events")
            connector.start()
            until("the loss is counted", lambda: connector.metric(SINK_LOSSES) == 1 and "for a queue" in connector.log())
            self.database.rows("vacuum full events")
            self.add(4)
            self.expect_amounts(4)
            self.assertEqual(connector.metric(STOPPED), 0)

    def test_a_restore_reports_lost_replays(self):
        self.prepare()
        self.add(1, 500)
        with self.connector(more='dead_letters = { folder = "letters" }') as connector:
            self.expect_amounts(1)
            connector.stop()
            self.database.rows("alter table events drop constraint is_small")
            self.dump()
            self.repair(connector, "replay")
            self.add(2)
            connector.start()
            self.expect_amounts(1, 500, 2)
            self.assertEqual((connector.metric(SINK_LOSSES), connector.stop()), (0, 0))
            self.empty()
            self.restore()
            connector.start()
            self.expect_amounts(1, 2)
            self.assertIn("before 1 dead letters were replayed", connector.log())
            self.assertEqual((connector.metric(SINK_LOSSES), connector.stop()), (1, 0))
            self.database.rows("truncate events")
            self.repair(connector, "reset")
            connector.start()
            self.expect_amounts(1, 500, 2)

    def test_a_restored_sink_of_files_stops_until_it_is_reset(self):
        self.prepare()
        place = folder("in")
        save(place / "a.ndjson", "1\n")
        with self.into_events(f'files = "{place}"') as connector:
            self.expect_events(1)
            self.dump()
            save(place / "b.ndjson", "2\n")
            self.expect_events(1, 2)
            connector.stop()
            self.empty()
            self.restore()
            save(place / "c.ndjson", "3\n")
            connector.start()
            self.expect_stop(connector, "the sink is older")
            self.expect_events(1)
            self.database.rows("truncate events")
            self.repair(connector, "reset")
            connector.start()
            self.expect_events(1, 2, 3)

    def test_a_second_cluster_gets_no_positions(self):
        self.prepare()
        self.add(1)
        with self.connector():
            self.expect_amounts(1)
            own, self.berth = self.berth, other_berth()
            self.add(50, entity="b")
            with self.connector() as second:
                until("the log advises a reset", lambda: f"berth-connect reset {self.flow}" in second.log())
                self.assertIn("another Berth cluster", second.log())
            self.berth = own
            self.add(2, entity="b")
            self.expect_amounts(1, 2)

    def test_an_emptied_table_of_states_is_filled_again(self):
        self.prepare("")
        self.add(1)
        with self.connector('table = "states"', feed=STATES) as connector:
            self.expect("select version from states", [(1,)])
            self.expect("select count(*) from berth_positions where partition like '%%#row'", [(1,)])
            self.berth.delete("counter", self.prefix + "a")
            self.expect("select version from states", [])
            self.add(1)
            self.expect("select count(*) from berth_positions where partition like '%%#row' and position <> ''", [(1,)])
            self.assertNotIn("has lost rows", connector.log())
            self.database.rows("truncate states")
            self.add(1)
            until("the flow notices", lambda: "has lost rows" in connector.log())
            self.expect("select version from states", [(4,)])
            connector.stop()
            self.database.rows("truncate states; delete from berth_positions where partition like '%%#row'")
            connector.start()
            self.expect("select version from states", [(4,)])


class Outboxes(Restores, OutboxCase):
    def test_restored_rows_wait_for_the_operator(self):
        self.prepare(OUTBOX)
        self.insert(1, 2)
        connector = self.reader()
        self.assertEqual(connector.run("check").returncode, 0)
        self.dump()
        with connector:
            self.expect_added(1, 2)
            connector.stop()
            self.empty()
            self.restore()
            self.insert(3)
            connector.start()
            self.expect_stop(connector, "was sent had the id 2")
            self.database.rows("delete from outbox where id <= 2")
            self.repair(connector, "resume")
            connector.start()
            self.expect_added(1, 2, 3)

    def test_an_outbox_restored_alone_sends_nothing(self):
        self.prepare(OUTBOX)
        self.insert(1, 2)
        self.dump()
        with self.reader() as connector:
            self.expect_added(1, 2)
            self.database.rows("drop table outbox")
            self.restore()
            self.insert(3)
            self.expect_stop(connector, "was sent had the id 2")
            self.database.rows("delete from outbox where id <= 2")
            self.repair(connector, "resume")
            connector.start()
            self.expect_added(1, 2, 3)
            self.database.rows("vacuum full outbox")
            self.insert(4)
            self.expect_added(1, 2, 3, 4)
            connector.stop()
            self.insert(5)
            self.dump()
            self.empty()
            self.restore()
            connector.start()
            self.expect_added(1, 2, 3, 4, 5)

    def test_numbers_are_durable_without_synchronous_commit(self):
        self.prepare(
            f"{OUTBOX}; create table seen (setting text); "
            "create rule watch as on update to outbox do also insert into seen values (current_setting('synchronous_commit'))"
        )
        self.database.rows(f"alter database {self.database.name} set synchronous_commit = off")
        self.insert(1)
        with self.reader():
            self.expect_added(1)
        self.expect("select distinct setting from seen", [("local",)])

    def test_a_second_cluster_takes_no_rows(self):
        self.prepare(OUTBOX)
        self.insert(1)
        with self.reader() as connector:
            self.expect_added(1)
            connector.stop()
            self.insert(2)
            own, self.berth = self.berth, other_berth()
            with self.reader() as second:
                self.expect_stop(second, "another Berth cluster")
            self.berth = own
            connector.start()
            self.expect_added(1, 2)

    def test_a_second_spelling_is_refused(self):
        self.prepare(f"{OUTBOX}; create schema other; create table other.outbox (like outbox)")
        for flow, table, status in [("a", "outbox", 0), ("b", "public.outbox", 1), ("c", "other.outbox", 0), ("a", "outbox", 0)]:
            checked = self.reader(flow, table).run("check")
            self.assertEqual((checked.returncode, "read by the flow a as outbox" in checked.stderr), (status, bool(status)), checked.stderr)


@unittest.skipUnless(EARLIER, "needs --earlier")
class Releases(Restores, OutboxCase):
    def test_flows_and_imports_continue_in_both_directions(self):
        self.prepare(f"{EVENTS}; {OUTBOX}; create table queue (like outbox including all)")
        lines = folder("in") / "lines.ndjson"
        command = '{kind: "counter", id: "%s", command: "add", body: {by: .}}'
        rows = """to = { postgres = "DATABASE", sql = "insert into events (id, amount) values ('%s', cast($1 as int))" }"""
        config = f"""
            [flows.feed]
            from = [{{ feed = "counter", prefix = "{self.prefix}a" }}]
            steps = [{{ jq = ".data.by" }}]
            {rows % "feed"}
            [flows.states]
            from = [{{ {STATES}, prefix = "{self.prefix}a" }}]
            to = {{ postgres = "DATABASE", table = "states" }}
            [flows.files]
            from = [{{ files = "{lines}" }}]
            {rows % "files"}
            [flows.queue]
            from = [{{ postgres = "DATABASE", outbox = "queue" }}]
            {rows % "queue"}
            [flows.outbox]
            from = [{{ postgres = "DATABASE", outbox = "outbox" }}]
            steps = [{{ jq = '{command % (self.prefix + "a")}' }}]
            to = {{ commands = true }}
            dead_letters = {{ folder = "failed" }}
        """
        connector = Connector(self.berth, config, {"DATABASE": self.database.url})
        place, earlier = connector.words.index(PROGRAM), str(Path(EARLIER, "berth-connect"))
        for number, program in enumerate([earlier, PROGRAM, earlier, PROGRAM], 1):
            numbers = range(1, number + 1)
            save(lines, "".join(f"{line}\n" for line in numbers))
            self.insert(number)
            self.database.rows(f"insert into queue (payload) values ('{number}')")
            words = ["import", str(lines), "--jq", command % (self.prefix + "imported")]
            # Release 0.7.0 cannot continue an import that this release has run.
            subprocess.run([earlier if number == 1 else PROGRAM, *words], env=settings_for(self.berth), check=True)
            connector.words[place] = program
            with connector:
                self.expect_added(*numbers)
                self.expect("select id, amount from events order by 1, 2", [(a, b) for a in ("feed", "files", "queue") for b in numbers])
                self.expect("select version from states", [(number,)])
                self.assertEqual((connector.metric(STOPPED), connector.stop()), (0, 0))
            self.assertEqual(self.berth.state("counter", self.prefix + "imported"), {"value": sum(numbers)})
        self.assertIn("0 commands imported", run(self.berth, *words).stderr)
