"""Mirrors, exports and imports of families."""

import contextlib
import functools
import json
import sqlite3
import unittest
from pathlib import Path

from cluster import Berth
from connector import Connector, run
from support import folder, once_per_file, unique

from harness import metric, until
from scenarios.deployments.tally import SETTINGS, upload

# A page's transaction begins with an update of its position, so the trigger sees every state that was committed before.
TABLES = """
    pragma journal_mode = wal;
    create table accounts (kind text, id text, version bigint, updated text, state text, primary key (kind, id));
    create table berth_positions (flow text, partition text, holder text not null, position text not null, primary key (flow, partition));
    create view report as select total(json_extract(state, '$.cents')) as cents, total(version) as versions,
        exists (select 1 from berth_positions where position = '!incomplete') as incomplete from accounts;
    create table reports (cents, versions, incomplete);
    create trigger audit after update on berth_positions begin insert into reports select * from report; end;
"""
PAYEES = 6


@once_per_file
def banks():
    berth = Berth(node_settings=SETTINGS)
    upload(berth, {"bank.js": Path(__file__).with_name("bank.js").read_text()})
    return berth


def test_a_mirror_gets_the_new_default_of_a_release() -> None:
    berth = Berth(node_settings=SETTINGS)
    file = folder("notes") / "notes.db"

    def release(fields: str, initial: str) -> None:
        members = f"state: t.object({{ {fields} }}), initial: {{ {initial} }}, commands: {{ add: t.object({{}}) }}"
        code = """
            events: { added: t.object({}) },
            evolve: { added: (state) => state },
            decide: { add: () => ({ events: [{ type: "added", data: {} }] }) },
        """
        upload(berth, {"note.js": f"import {{ kind, t }} from 'berth'; export default kind({{ name: 'note', {members}, {code} }});"})

    def mirrored() -> list[object]:
        with contextlib.closing(sqlite3.connect(file, timeout=30)) as database:
            return [json.loads(state) for (state,) in database.execute("select state from notes")]

    release("text: t.string()", "text: ''")
    for number in range(20):
        berth.command("note", str(number), "add", {})
    flow = f'[flows.notes]\nfrom = [{{ feed = "note", view = "states" }}]\nto = {{ sqlite = "{file}", table = "notes" }}'
    connector = Connector(berth, flow)
    with connector:
        until("the table is filled", lambda: connector.metric("berth_connect_records_written_total") == 20)
        assert mirrored() == [{"text": ""}] * 20
        assert connector.stop() == 0

    # A reader that is idle would take up to two minutes to ask.
    release("text: t.string(), stars: t.integer({ default: 3 })", "text: '', stars: 3")
    with connector:
        until("all rows have the default", lambda: mirrored() == [{"text": "", "stars": 3}] * 20)
        berth.command("note", "0", "add", {})
        until("each state has come once more", lambda: connector.metric("berth_connect_records_written_total") == 21)


class Bank(unittest.TestCase):
    def setUp(self):
        self.berth, self.bank, self.file, self.versions = banks(), unique("bank"), folder("bank") / "bank.db", 0
        self.berth.command("bank", self.bank, "add", {"cents": 0})
        self.database = self.enterContext(contextlib.closing(sqlite3.connect(self.file, timeout=30, isolation_level=None)))
        self.database.executescript(TABLES)

    def pay(self, payers):
        for payer in payers:
            to = [f"{self.bank}/{payer + 1 + place}" for place in range(PAYEES)]
            self.berth.command("bank.account", f"{self.bank}/{payer}", "pay", {"to": to})
            self.versions += 1 + PAYEES

    def mirror(self, jq="."):
        config = f"""
            [flows.{self.bank}]
            from = [{{ feed = "bank.account", view = "states", prefix = "{self.bank}/" }}]
            steps = [{{ jq = '{jq}' }}]
            to = {{ sqlite = "{self.file}", table = "accounts" }}
        """
        return Connector(self.berth, config)

    def rows(self, statement):
        return self.database.execute(statement).fetchall()

    def await_mirror(self):
        until("the mirror is complete", lambda: self.rows("select * from report") == [(0, self.versions, 0)])


class Tenants(Bank):
    def test_a_mirror_of_repeatedly_updated_accounts_always_balances(self):
        self.pay([*range(0, 60, 4), *range(1, 60, 9)])
        with self.mirror():
            self.await_mirror()
            self.pay(range(60, 0, -5))
            self.await_mirror()
        self.assertEqual(self.rows("select distinct cents, incomplete from reports where versions > 0"), [(0, 0)])

    def test_an_export_has_exactly_one_family(self):
        bank, other = self.bank, f"{self.bank}-other"
        for kind, entity in ("bank", other), ("bank.account", f"{other}/1"), ("bank.account", f"{bank}/1"), ("bank.account", f"{bank}/12"):
            self.berth.command(kind, entity, "add", {"cents": 0})

        def ids(*words):
            done = run(self.berth, "export", "--family", *words)
            self.assertEqual(done.returncode, 0, done.stderr)
            return sorted(json.loads(line)["id"] for line in done.stdout.splitlines())

        for view in [], ["--states"]:
            self.assertEqual(ids(f"bank/{bank}", *view), [bank, f"{bank}/1", f"{bank}/12"])
            self.assertEqual(ids(f"bank/{bank}", "bank", *view), [bank])
            self.assertEqual(ids(f"bank.account/{bank}/1", *view), [f"{bank}/1"])
        for words, cause in ([bank], "a kind and an id"), (["bank/misspelt"], "not-found"), ([f"bank/{bank}", "cart"], "nor below it"):
            done = run(self.berth, "export", "--family", *words)
            self.assertNotEqual(done.returncode, 0)
            self.assertIn(cause, done.stderr)

    def test_imported_siblings_share_commits_and_keep_their_own_order(self):
        bank, file = unique("imported"), self.file.with_name("accounts.ndjson")
        lines = [("bank", bank, 0)] + [("bank.account", f"{bank}/{account}", cents) for account in range(80) for cents in (1, 2)]
        file.write_text("".join(json.dumps({"kind": k, "id": i, "command": "add", "body": {"cents": c}}) + "\n" for k, i, c in lines))
        commits = functools.partial(metric, self.berth.nodes[0].admin, "berth_node_batch_records_count")
        before = commits()
        done = run(self.berth, "import", str(file), "--order", "entity")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertLess(commits() - before, len(lines))
        for account in range(0, 80, 9):
            self.assertEqual([event["data"]["cents"] for event in self.berth.history("bank.account", f"{bank}/{account}")], [1, 2])


class Backlog(Bank):
    def test_a_mirror_says_when_it_is_incomplete(self):
        self.pay(range(0, 250, 7))
        with self.mirror('.padding = "x" * 100000') as connector:
            self.await_mirror()
            until("the gauge is back", lambda: connector.metric("berth_connect_partitions_incomplete") == 0)
            self.assertIn("the mirror is incomplete", connector.log())
        self.assertEqual(self.rows("select distinct incomplete from reports where cents <> 0"), [(1,)])
