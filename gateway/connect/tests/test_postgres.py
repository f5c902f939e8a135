"""The PostgreSQL sink, its dead letters and the outbox, against a real server."""

import re
import shutil
import unittest

from cluster import shared_berth
from connector import Connector
from servers import Database, PgBouncer, shared_postgres
from support import unique

from harness import until

EVENTS = "create table events (id text, version int, amount int constraint is_small check (amount < 100))"
INSERT = "insert into events values ($1->>'id', ($1->>'version')::int, ($1->'data'->>'by')::int)"
OUTBOX = "create table outbox (id bigint generated always as identity primary key, key text, payload jsonb, berth_number bigint unique)"
LETTERS = 'dead_letters = { table = "letters" }'


class Case(unittest.TestCase):
    def setUp(self):
        self.berth, self.flow = shared_berth(), unique("flow")
        self.prefix = f"{self.flow}/"

    def prepare(self, schema=EVENTS):
        self.database = shared_postgres().database(schema)

    def connector(self, to=f'sql = "{INSERT}"', more="", feed='feed = "counter"', **variables):
        config = f"""
            [flows.{self.flow}]
            from = [{{ {feed}, prefix = "{self.prefix}" }}]
            to = {{ postgres = "DATABASE", {to} }}
            {more}
        """
        return Connector(self.berth, config, {"DATABASE": self.database.url, **variables})

    def add(self, *amounts, entity="a"):
        for amount in amounts:
            self.berth.command("counter", self.prefix + entity, "add", {"by": amount})

    def expect(self, query, expected):
        def is_equal():
            self.assertEqual(self.database.rows(query), expected)
            return True

        until(query, is_equal)

    def expect_amounts(self, *amounts):
        self.expect("select amount from events order by id, version", [(amount,) for amount in amounts])

    def sessions(self, condition):
        return self.database.rows(f"select pid from pg_stat_activity where datname = current_database() and {condition}")


class Sink(Case):
    def test_a_refused_record_becomes_a_dead_letter_and_can_be_replayed(self):
        self.prepare()
        self.add(1, 500, 2, 1 << 40, 3)
        with self.connector(more=LETTERS) as connector:
            self.expect_amounts(1, 2, 3)
            letters = self.database.rows("select position, cause from letters order by time")
            self.assertEqual(len(letters), 2)
            self.assertIn(f"counter/{self.prefix}a version 2", letters[0][0])
            self.assertIn("is_small", letters[0][1])
            self.assertIn("22003", letters[1][1])
            self.database.rows("alter table events drop constraint is_small")
            self.assertNotEqual(connector.run("replay", self.flow).returncode, 0)
            self.expect_amounts(1, 500, 2, 3)
            self.expect("select replays from letters", [(1,)])

    def test_without_dead_letters_the_partition_stops_and_loses_nothing(self):
        self.prepare()
        self.add(1, 500, 2)
        with self.connector() as connector:
            until("the partition stops", lambda: connector.metric("berth_connect_partitions_stopped") == 1)
            self.assertIn("is_small", connector.log())
            self.database.rows("alter table events drop constraint is_small")
            connector.kill()
            connector.start()
            self.expect_amounts(1, 500, 2)

    def test_text_stays_text_and_nul_is_a_dead_letter(self):
        self.prepare("create table texts (id text, value text)")
        texts = ["'); drop table texts; --", '$1 \\ " é 😀', "a\0b", "last"]
        for text in texts:
            self.berth.command("document", self.prefix + "it's", "put", {"value": text})
        statement = r"""sql = '''insert into texts values ($2, $1->'data'->>'value' || '\' || $$'$$) -- a comment'''"""
        with self.connector(statement, LETTERS, 'feed = "document"'):
            self.expect("select value from texts order by value", [(f"{text}\\'",) for text in sorted(texts) if "\0" not in text])
            self.expect("select count(distinct id), min(length(id)) from texts", [(3, 32)])
            self.assertIn(r"a\u0000b", self.database.value("select record from letters"))

    def test_a_page_is_one_query(self):
        self.prepare("create table queries (began timestamptz, record jsonb, text text)")
        self.add(1, 2, 3)
        with self.connector(r"""sql = '''insert into queries values (statement_timestamp(), $1, '\' || $$'$$); -- a comment'''"""):
            self.expect("select count(*), count(distinct began), min(text) from queries", [(3, 1, "\\'")])

    def test_a_deferred_constraint_names_its_record(self):
        self.prepare("create table events (id text, version int, amount int unique deferrable initially deferred)")
        self.add(1, 1, 2)
        with self.connector(more=LETTERS):
            self.expect_amounts(1, 2)
            self.expect("select count(*) from letters", [(1,)])

    def test_a_trigger_refuses_one_record_and_constraints_stay_deferred_for_the_others(self):
        self.prepare(
            "create table ids (id text primary key); "
            "create table events (id text references ids deferrable initially deferred, version int, amount int); "
            "create function refuse() returns trigger language plpgsql as $$ begin raise exception 'too large'; end $$; "
            "create trigger refuse before insert on events for each row when (new.amount > 100) execute function refuse()"
        )
        self.add(1, 500, 2)
        with self.connector(f"""sql = ["{INSERT}", "insert into ids values ($1->>'id') on conflict do nothing"]""", LETTERS):
            self.expect_amounts(1, 2)
            self.expect("select position('too large' in cause) > 0 from letters", [(True,)])

    def test_own_codes_and_row_policies_make_dead_letters(self):
        self.prepare(
            f"{EVENTS}; create sequence attempts; create function refuse() returns trigger language plpgsql as $$ begin "
            "if new.amount = 2 then raise exception 'no' using errcode = 'U0001'; end if; "
            "if new.amount = 3 then raise insufficient_privilege; end if; "
            "if new.amount = 4 and nextval('attempts') = 1 then raise serialization_failure; end if; return new; end $$; "
            "create trigger refuse before insert on events for each row execute function refuse(); "
            "alter table events enable row level security; create policy small on events with check (amount <> 5); "
            f"create role {self.flow}; grant all on events, attempts to {self.flow}; grant all on schema public to {self.flow}"
        )
        self.add(1, 2, 3, 4, 5, 6)
        with self.connector(more=LETTERS, DATABASE=f"{self.database.url}&options=-crole%3D{self.flow}"):
            self.expect_amounts(1, 4, 6)
            self.expect("select count(*) from letters", [(3,)])

    def test_row_security_on_changed_tables_and_dead_letters_is_refused(self):
        self.prepare(f"{EVENTS}; create role {self.flow}")
        update = "sql = \"update events set amount = 1 where id = $1->>'id'\""
        self.assertEqual(self.connector(update, LETTERS).run("check").returncode, 0)
        self.database.rows(f"grant all on all tables in schema public to {self.flow}")
        connector = self.connector(update, LETTERS, DATABASE=f"{self.database.url}&options=-crole%3D{self.flow}")
        self.assertNotIn("row-level", connector.run("check").stderr)
        self.database.rows("alter table events enable row level security; alter table letters enable row level security")
        self.assertIn("hides all rows of events", connector.refusal())
        self.database.rows("create policy all_rows on events using (true)")
        replayed = connector.run("replay", self.flow)
        self.assertIn('hides all rows of "letters"', replayed.stderr)
        self.assertNotEqual(replayed.returncode, 0)

    @unittest.skipUnless(shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer"), "needs the package pgbouncer")
    def test_checks_behind_a_pooler_leave_no_statement(self):
        self.prepare()
        self.assertEqual(self.connector().run("check").returncode, 0)
        with PgBouncer(self.database) as pooler, pooler.database.connect() as first, pooler.database.connect() as second:
            # The pool gets two sessions, which have the first names that the library gives.
            with first.transaction(), second.transaction():
                for session in (first, second):
                    session.execute("prepare s0 as select 1")
            connector = self.connector(DATABASE=pooler.database.url)
            for _ in range(3):
                checked = connector.run("check")
                self.assertEqual(checked.returncode, 0, checked.stderr)
            with first.transaction(), second.transaction():
                for session in (first, second):
                    self.assertEqual(session.execute("select name from pg_prepared_statements").fetchall(), [("s0",)])
            self.add(1, 2)
            with connector:
                self.expect_amounts(1, 2)

    def test_a_role_needs_only_privileges_on_tables(self):
        self.prepare(
            f"{EVENTS}; create table berth_positions (flow text, partition text, holder text, position text, primary key (flow, partition))"
        )
        self.database.rows(f"revoke temporary on database {self.database.name} from public; create role {self.flow}")
        url = f"{self.database.url}&options=-crole%3D{self.flow}"
        self.assertIn("permission denied for table events", self.connector(DATABASE=url).refusal())
        self.database.rows(f"grant insert on events to {self.flow}; grant select, insert, update on berth_positions to {self.flow}")
        self.add(1, 2)
        with self.connector(DATABASE=url):
            self.expect_amounts(1, 2)

    def test_only_a_replay_needs_the_table_of_receipts(self):
        self.prepare(f"create table amounts (amount int check (amount <> 2)); create role {self.flow}")
        config = f"""
            [flows.{self.flow}]
            from = [{{ feed = "counter", prefix = "{self.prefix}" }}]
            to = {{ postgres = "DATABASE", sql = "insert into amounts values (($1->'data'->>'by')::int)" }}
            dead_letters = {{ table = "letters" }}
        """
        owner = Connector(self.berth, config, {"DATABASE": self.database.url})
        self.assertEqual(owner.run("check").returncode, 0)
        self.database.rows(f"drop table berth_receipts; grant all on amounts, letters, berth_positions to {self.flow}")
        self.add(1, 2, 3)
        with Connector(self.berth, config, {"DATABASE": f"{self.database.url}&options=-crole%3D{self.flow}"}) as connector:
            self.expect("select amount from amounts order by 1", [(1,), (3,)])
            self.database.rows("alter table amounts drop constraint amounts_amount_check")
            self.assertIn("create table berth_receipts", connector.run("replay", self.flow).stderr)
            self.assertEqual(owner.run("check").returncode, 0)
            self.database.rows(f"grant select on berth_receipts to {self.flow}")
            self.assertIn("permission denied", connector.run("replay", self.flow).stderr)
            self.expect("select count(*) from amounts", [(2,)])
            self.database.rows(f"grant insert on berth_receipts to {self.flow}")
            self.assertEqual(connector.run("replay", self.flow).returncode, 0)
            self.expect("select amount from amounts order by 1", [(1,), (2,), (3,)])

    def test_a_wrong_flow_is_refused_with_file_key_and_cause(self):
        self.prepare()
        for to, key, cause in [
            ('sql = "insert into evnts values ($1)"', "sql", '"evnts" does not exist'),
            ('sql = "insert into events (id) values ($1) on conflict (id) do nothing"', "sql", "no unique or exclusion constraint"),
            ('sql = "insert into events (id, version) values ($1, $3)"', "sql", "no parameter $3"),
            ("sql = \"insert into events values ($1, 'one')\"", "sql", "invalid input syntax"),
            ('sql = "delete from events"', "sql", "must use $1"),
            ('table = "states"', "table", 'view = "states"'),
        ]:
            said = self.connector(to).refusal()
            for part in ("connect.toml", f"flows.{self.flow}.to.{key}", cause):
                self.assertIn(part, said)
        self.assertIn("the flow needs this table", self.connector('table = "events"', feed='feed = "counter", view = "states"').refusal())

    def test_a_missing_table_is_an_outage_and_no_dead_letter(self):
        self.prepare()
        with self.connector(more=LETTERS) as connector:
            self.database.rows("alter table events rename to elsewhere")
            self.add(1, 2)
            until("the flow retries", lambda: connector.metric("berth_connect_retries_total") > 1)
            self.database.rows("alter table elsewhere rename to events")
            self.expect_amounts(1, 2)
            self.expect("select count(*) from letters", [(0,)])

    def test_partitions_that_deadlock_still_count_once(self):
        self.prepare("create table totals (parity int primary key, total int); insert into totals values (0, 0), (1, 0)")
        self.database.rows(f"alter database {self.database.name} set deadlock_timeout = 20")
        for entity in range(8):
            self.add(1 + entity % 2, 2 - entity % 2, entity=str(entity))
        by = "($1->'data'->>'by')::int"
        with self.connector(f'sql = ["update totals set total = total + {by} where parity = {by} % 2", "select pg_sleep(0.02)"]'):
            self.expect("select total from totals order by parity", [(16,), (8,)])


class Fencing(Case):
    def test_a_commit_whose_answer_is_lost_is_not_repeated(self):
        self.prepare()
        server = Database(shared_postgres(), "postgres")
        with self.connector():
            self.add(1)
            self.expect_amounts(1)
            self.expect("select count(*) from berth_positions where partition like '%%/16'", [(16,)])
            # A commit then takes effect, but waits for a standby before it answers.
            server.rows("alter system set synchronous_standby_names = 'absent'")
            try:
                server.rows("select pg_reload_conf()")
                for amount in range(2, 100):
                    self.add(amount)
                    is_done = f"select 1 from events where amount = {amount}"
                    until("the commit ends or waits", lambda: self.sessions("wait_event = 'SyncRep'") or self.database.rows(is_done))
                    if waiting := self.sessions("wait_event = 'SyncRep'"):
                        break
                server.rows("select pg_terminate_backend(%s)", waiting[0][0])
            finally:
                server.rows("alter system reset synchronous_standby_names")
                server.rows("select pg_reload_conf()")
            self.add(amount + 1)
            self.expect_amounts(*range(1, amount + 2))

    def test_a_frozen_holder_with_an_open_transaction_is_evicted(self):
        self.prepare()
        # With the same name, the successor need not wait for the lease.
        frozen, successor = (self.connector(f'sql = "{INSERT}", connections = 1', BERTH_CONNECT_MEMBER="same") for _ in range(2))
        with frozen:
            self.add(1)
            self.expect_amounts(1)
            with self.database.connect() as blocker, blocker.transaction():
                # In this mode, the page waits only after it has locked its position.
                blocker.execute("lock table events in share mode")
                self.add(2)
                is_writing = "backend_xid is not null and application_name like 'berth-connect%'"
                [(pid,)] = until("the page waits", lambda: self.sessions(f"wait_event = 'relation' and {is_writing}"))
                frozen.pause()
            with successor:
                self.add(3)
                self.expect_amounts(1, 2, 3)
                self.assertRegex(shared_postgres().log(), rf"\[{pid}\] FATAL: +terminating connection due to administrator command")
                frozen.resume()
                self.add(4)
                self.expect_amounts(1, 2, 3, 4)

    def test_commits_that_the_database_has_lost_are_written_again(self):
        self.prepare()
        with self.connector():
            self.add(1)
            self.expect_amounts(1)
            self.database.rows("create table backup as table berth_positions")
            self.add(2)
            self.expect_amounts(1, 2)
            self.database.rows(
                "delete from events where amount = 2; "
                "update berth_positions p set position = b.position from backup b where b.partition = p.partition"
            )
            self.add(3)
            self.expect_amounts(1, 2, 3)


class States(Case):
    FEED = 'feed = "counter", view = "states"'

    def test_the_table_follows_changes_deletions_and_erasures(self):
        self.prepare('create schema "My Shop"')
        query = """select right(id, 1), version, state from "My Shop"."a""; drop" order by id"""
        for entity in "abcd":
            self.add(1, entity=entity)
        with self.connector("""table = 'My Shop.a"; drop'""", feed=self.FEED) as connector:
            self.expect(query, [(entity, 1, {"value": 1}) for entity in "abcd"])
            connector.kill()
            self.add(1 << 60)
            self.berth.delete("counter", self.prefix + "b")
            self.berth.delete("counter", self.prefix + "c", erase=True)
            self.berth.delete("counter", self.prefix + "d", erase=True)
            self.add(7, entity="d")
            connector.start()
            self.expect(query, [("a", 2, {"value": (1 << 60) + 1}), ("d", 3, {"value": 7})])

    def test_row_security_cannot_keep_a_deleted_row(self):
        self.prepare(f"create role {self.flow}")
        self.assertEqual(self.connector('table = "states"', feed=self.FEED).run("check").returncode, 0)
        self.database.rows(f"grant all on all tables in schema public to {self.flow}")
        connector = self.connector('table = "states"', feed=self.FEED, DATABASE=f"{self.database.url}&options=-crole%3D{self.flow}")
        self.add(1)
        with connector:
            self.expect("select count(*) from states", [(1,)])
            self.database.rows(
                "alter table states enable row level security; create policy reads on states for select using (true); "
                "create policy some_rows on states using (version > 1) with check (true)"
            )
            self.berth.delete("counter", self.prefix + "a")
            until("the flow waits", lambda: 'may hide rows of "states" from `delete`' in connector.log())
            refused = connector.run("check")
            self.assertEqual(refused.returncode, 1)
            self.database.rows(re.findall("run `(.*?)`", refused.stderr)[-1])
            self.expect("select count(*) from states", [(0,)])

    def test_a_dropped_or_another_table_is_filled(self):
        self.prepare()
        self.add(1)
        for table in ("states", "states", "others"):
            self.database.rows(f"drop table if exists {table}")
            with self.connector(f'table = "{table}"', feed=self.FEED) as connector:
                self.expect(f"select version from {table}", [(1,)])
                connector.stop()

    def test_a_replay_brings_back_no_old_or_erased_state(self):
        self.prepare(
            "create table states (kind text, id text, version bigint, updated timestamptz, state jsonb, primary key (kind, id), "
            "constraint is_small check ((state->>'value')::int < 100))"
        )
        query = "select right(id, 1), state->>'value' from states order by id"
        for entity in "abc":
            self.add(500, entity=entity)
        with self.connector('table = "states"', LETTERS, self.FEED) as connector:
            self.expect("select count(*) from letters", [(3,)])
            self.add(-499)
            self.berth.delete("counter", self.prefix + "b", erase=True)
            self.expect(query, [("a", "1")])
            self.expect("select right(key, 1) from letters order by key", [("a",), ("c",)])
            self.database.rows("alter table states drop constraint is_small")
            self.assertEqual(connector.run("replay", self.flow).returncode, 0)
            self.expect(query, [("a", "1"), ("c", "500")])


class OutboxCase(Case):
    def reader(self, flow=None, table="outbox", columns="", by=".", url=None):
        config = f"""
            [flows.{flow or self.flow}]
            from = [{{ postgres = "DATABASE", outbox = "{table}", columns = {{ {columns} }} }}]
            steps = [{{ jq = '{{kind: "counter", id: "{self.prefix}a", command: "add", body: {{by: {by}}}}}' }}]
            to = {{ commands = true }}
            dead_letters = {{ postgres = "DATABASE", table = "letters" }}
        """
        return Connector(self.berth, config, {"DATABASE": url or self.database.url})

    def expect_added(self, *amounts):
        self.expect("select count(*) from outbox", [(0,)])
        self.assertEqual([event["data"]["by"] for event in self.berth.history("counter", self.prefix + "a")], list(amounts))

    def insert(self, *amounts):
        for amount in amounts:
            self.database.rows(f"insert into outbox (payload) values ('{amount}')")


class Outbox(OutboxCase):
    def test_a_layout_of_debezium_needs_an_order(self):
        self.prepare(
            "create table outbox (id uuid primary key default gen_random_uuid(), aggregatetype varchar(255) default 'order', "
            "aggregateid varchar(255) default 'a', type varchar(255) default 'paid', payload jsonb)"
        )
        columns = 'key = "aggregateid", with = ["aggregatetype", "type"]'
        self.assertIn("add berth_number", self.reader(columns=columns).refusal())
        self.database.rows("alter table outbox add berth_number bigint unique")
        self.assertRegex(self.reader(columns=columns).refusal(), "has the type uuid.*berth_order")
        self.database.rows("alter table outbox add berth_order bigint generated always as identity")
        self.insert(*range(1, 11))
        by = '(select([.aggregatetype, .type] == ["order", "paid"]) | .payload)'
        with self.reader(columns=f'{columns}, order = "berth_order"', by=by):
            self.expect_added(*range(1, 11))

    def test_a_late_commit_is_not_skipped(self):
        self.prepare(OUTBOX)
        with self.reader(), self.database.connect() as slow:
            with slow.transaction():
                slow.execute("insert into outbox (payload) values ('1')")
                self.database.rows("""insert into outbox (payload) values ('2'), (null), ('"text"'), ('3')""")
                self.expect_added(2, 3)
            self.expect_added(2, 3, 1)
            self.expect("select stage from letters order by position", [("source",), ("sink",)])

    def test_a_row_with_its_own_number_is_not_lost(self):
        self.prepare(OUTBOX)
        with self.reader() as connector:
            self.database.rows(f"insert into outbox (payload, berth_number) values ('1', 0), ('2', null), ('3', {2**63 - 1})")
            self.expect_added(1, 2, 3)
            self.database.rows(f"insert into outbox (payload, berth_number) values ('4', {10**15}), ('5', null)")
            until("the flow names the row", lambda: "row 4 of outbox has a berth_number" in connector.log())
            self.database.rows("update outbox set berth_number = null where id = 4")
            self.expect_added(1, 2, 3, 5, 4)

    def test_a_restored_database_repeats_nothing_and_loses_nothing(self):
        self.prepare(f"{OUTBOX}; create table sent (like outbox)")
        self.database.rows("create rule keep as on delete to outbox do also insert into sent select old.*")
        with self.reader() as connector:
            self.database.rows("insert into outbox (payload) values ('1'), ('2')")
            self.expect_added(1, 2)
            connector.stop()
            self.database.rows("insert into outbox overriding system value table sent; update berth_outboxes set last_number = 0")
            self.database.rows("insert into outbox (payload) values ('3')")
            self.assertIn("is older than", connector.run("resume", self.flow).stdout)
            connector.start()
            self.expect_added(1, 2, 3)

    def secured_reader(self):
        """Its role has all privileges, but no policy."""
        self.prepare(f"{OUTBOX}; create role {self.flow}; grant all on schema public to {self.flow}; grant all on outbox to {self.flow}")
        return self.reader(url=f"{self.database.url}&options=-crole%3D{self.flow}")

    def test_rows_hidden_by_row_security_are_refused_or_reported(self):
        connector = self.secured_reader()
        self.database.rows("alter table outbox enable row level security; create policy others on outbox to postgres using (true)")
        for command in ("select", "update", "delete"):
            self.assertIn(f'hides all rows of "outbox" from `{command}`', connector.refusal())
            self.database.rows(f"create policy may_{command} on outbox for {command} using (payload <> '2')")
        self.insert(1, 2)
        with connector:
            self.expect("select payload from outbox", [(2,)])
            self.assertIn("may hide rows", connector.log())
            self.database.rows(re.findall("run `(.*?)`", connector.log())[-1])
            self.expect_added(1, 2)
        self.assertNotIn("row-level", connector.run("check").stderr)
        self.database.rows("create policy narrow on outbox as restrictive using (key = 'a')")
        self.assertIn("may hide rows", connector.run("check").stderr)
        self.database.rows(f"alter role {self.flow} bypassrls")
        self.assertNotIn("row-level", connector.run("check").stderr)

    def test_a_running_flow_notices_row_security(self):
        with self.secured_reader() as connector:
            self.insert(1)
            self.expect_added(1)
            self.database.rows("alter table outbox enable row level security")
            self.insert(2)
            until("the flow retries", lambda: "hides all rows" in connector.log() and connector.metric("berth_connect_retries_total"))
            self.database.rows("alter table outbox disable row level security")
            self.expect_added(1, 2)

    def test_outboxes_of_two_databases_feed_one_flow(self):
        self.prepare(f"{OUTBOX}; {EVENTS}")
        shop, billing = self.database, shared_postgres().database(OUTBOX)

        def connector(*names, billing_url=billing.url):
            sources = ", ".join(f'{{ postgres = "{name}", outbox = "outbox" }}' for name in names)
            sink = '{ postgres = "SHOP", sql = "insert into events (amount) values (cast($1 as int))" }'
            variables = {"SHOP": shop.url, "BILLING": billing_url}
            return Connector(self.berth, f"[flows.{self.flow}]\nfrom = [{sources}]\nto = {sink}", variables)

        # The first outbox keeps its position when the second is added.
        for names, amounts in [(["SHOP"], [1]), (["SHOP", "BILLING"], [2, 3]), (["SHOP", "BILLING"], [4, 5])]:
            for database, amount in zip((shop, billing), amounts, strict=False):
                database.rows(f"insert into outbox (payload) values ('{amount}')")
            with connector(*names) as running:
                self.expect("select amount from events order by 1", [(amount,) for amount in range(1, amounts[-1] + 1)])
                self.assertEqual(running.stop(), 0)
        self.assertIn("are the same table", connector("SHOP", "BILLING", billing_url=shop.url).refusal())

    def test_a_preview_changes_nothing(self):
        self.prepare(f"{OUTBOX}; insert into outbox (payload) values ('41')")
        self.assertIn("41", self.reader().run("try", self.flow).stdout)
        self.expect("select berth_number, to_regclass('berth_outboxes') from outbox", [(None, None)])

    def test_a_misspelt_or_shared_outbox_is_refused(self):
        self.prepare(OUTBOX)
        self.assertIn('create table "outbx"', self.reader(table="outbx").refusal())
        with self.reader():
            self.assertIn(f"is read by the flow {self.flow}", self.reader("second").refusal())
