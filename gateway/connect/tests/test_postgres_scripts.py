"""A PostgreSQL mirror of a deployed kind."""

import unittest

from cluster import Berth
from connector import Connector
from servers import shared_postgres

from deployments.tally import SETTINGS, deploy
from harness import until

ENTITIES = 300
FLOW = """
    [flows.tallies]
    from = [{ feed = "tally", view = "states" }]
    to = { postgres = "DATABASE", table = "tallies" }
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
