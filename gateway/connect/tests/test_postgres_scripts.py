"""SQL mirrors of deployed kinds."""

import contextlib
import sqlite3
import unittest
from decimal import Decimal

from cluster import Berth
from connector import Connector
from servers import shared_postgres
from support import folder

from harness import until
from scenarios.deployments.tally import SETTINGS, deploy, upload

ENTITIES = 300
FLOW = """
    [flows.tallies]
    from = [{ feed = "tally", view = "states" }]
    to = { postgres = "DATABASE", table = "tallies" }
"""
BILL = """
import { kind, t } from "berth";
const state = t.object({ total: t.decimal(2) });
kind({
  name: "bill", state, initial: { total: "0.00" }, commands: { put: state }, events: { put: state },
  decide: { put: (_, data) => ({ events: [{ type: "put", data }] }) },
  evolve: { put: (_, data) => data },
});
"""


class Mirror(unittest.TestCase):
    def test_the_table_ends_with_the_migrated_states(self):
        berth, database = Berth(node_settings=SETTINGS), shared_postgres().database()
        deploy(berth, 1, 0)
        for entity in range(ENTITIES):
            berth.command("tally", str(entity), "add", {})

        def has_only(version, state):
            self.assertEqual(database.rows("select version, state, count(*) from tallies group by 1, 2"), [(version, state, ENTITIES)])
            return True

        with Connector(berth, FLOW, {"DATABASE": database.url}):
            until("the table is filled", lambda: has_only(1, {"shape": 0, "total": 1, "migrations": []}))
            deploy(berth, 2, 1)
            until("the table has the new states", lambda: has_only(2, {"shape": 1, "total": 1, "migrations": [1]}))

    def test_decimals_keep_all_their_digits(self) -> None:
        berth, database, file = Berth(node_settings=SETTINGS), shared_postgres().database(), folder("sqlite") / "bills.db"
        upload(berth, {"bill.js": BILL})
        totals = ["0.10", "0.20", "9007199254740993.01"]
        for entity, total in enumerate(totals):
            berth.command("bill", str(entity), "put", {"total": total})
        config = f"""
            [flows.postgres]
            from = [{{ feed = "bill", view = "states" }}]
            to = {{ postgres = "DATABASE", table = "bills" }}

            [flows.sqlite]
            from = [{{ feed = "bill", view = "states" }}]
            to = {{ sqlite = "{file}", table = "bills" }}
        """

        def totals_in_sqlite() -> list[str]:
            with contextlib.closing(sqlite3.connect(file, timeout=30)) as connection, contextlib.suppress(sqlite3.OperationalError):
                return [total for (total,) in connection.execute("select state->>'total' from bills order by id")]
            return []

        query = "select sum((state->>'total')::numeric) from bills"
        with Connector(berth, config, {"DATABASE": database.url}):
            until("PostgreSQL has the exact sum", lambda: database.rows(query) == [(Decimal("9007199254740993.31"),)])
            until("SQLite has the texts", lambda: totals_in_sqlite() == totals)
