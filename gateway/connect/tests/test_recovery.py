"""Imports and flows into Berth after a restore in which their positions have survived, and their commands have not."""

import shutil
import sqlite3
import time
import unittest
from contextlib import closing

from cluster import Berth
from connector import PROGRAM, Connector, run, settings_for
from support import Program, folder, full_only
from test_files import save
from test_flows import STOPPED

from harness import until

ADD = '{kind: "counter", id: "%s", command: "add", body: {by: .}}'


class Restore(unittest.TestCase):
    def setUp(self):
        self.place = folder("restore")
        self.archive, self.earlier = self.place / "now", self.place / "earlier"
        self.archive.mkdir()
        self.settings = {"BERTH_ARCHIVE__URL": str(self.archive), "BERTH_ARCHIVE__RESTORE": "latest", "BERTH_ARCHIVE__INTERVAL": "1s"}

    def back_up(self, berth):
        self.assertEqual(berth.nodes[0].stop(), 0)
        shutil.copytree(self.archive, self.earlier)
        berth.nodes[0].start()

    def restore(self, berth, outage_seconds=0):
        berth.kill_all()
        time.sleep(outage_seconds)
        berth.nodes[0].wipe()
        shutil.rmtree(self.archive)
        self.earlier.rename(self.archive)
        berth.start()

    @full_only
    def test_a_running_import_passes_no_lost_line(self):
        lines, count = self.place / "lines.ndjson", 6000
        lines.write_text("".join(f"{line}\n" for line in range(1, count + 1)))
        words = ["import", str(lines), "--jq", ADD % "running"]
        with Berth(shards=1, node_settings=self.settings) as berth:

            def total():
                return (berth.state("counter", "running") or {}).get("value", 0)

            with Program("import", [PROGRAM, *words], settings_for(berth)) as importer:
                importer.doom()
                until("the import has begun", total)
                self.back_up(berth)
                backed_up = total()
                until("the import has gone on", lambda: total() > backed_up)
                self.restore(berth, outage_seconds=3)
                self.assertEqual(importer.wait(90), 1)
                self.assertIn("recovered or restored meanwhile", importer.log())
            self.assertEqual(run(berth, *words, "--trust-progress").returncode, 0)
            self.assertEqual([event["data"]["by"] for event in berth.history("counter", "running")], list(range(1, count + 1)))

    def test_lost_commands_are_noticed_and_run_again(self):
        lines, outbox, settings = self.place / "lines.ndjson", self.place / "outbox.db", self.settings
        with (
            Berth(shards=1, node_settings=settings) as berth,
            closing(sqlite3.connect(outbox, timeout=30, isolation_level=None)) as database,
        ):
            database.execute("create table outbox (id integer primary key, key text, payload text, berth_number bigint unique)")
            sources = {"file": f'files = "{lines}"', "rows": f'sqlite = "{outbox}", outbox = "outbox"'}
            flow = "[flows.{0}]\nfrom = [{{ {1} }}]\nsteps = [{{ jq = '{2}' }}]\nto = {{ commands = true }}\n"
            unused = 'dead_letters = { folder = "failed" }\n'
            flows = "".join(flow.format(name, source, ADD % name) + unused for name, source in sources.items())
            # The only record of this flow is a dead letter, which is repaired and replayed in the lost time.
            wrong, letters = self.place / "wrong.ndjson", self.place / "letters"
            save(wrong, '"one"\n')
            mended = flow.format("mended", f'files = "{wrong}"', ADD % "mended") + f'dead_letters = {{ folder = "{letters}" }}\n'
            connector = Connector(berth, flows + mended)

            def added():
                return [[event["data"]["by"] for event in berth.history("counter", name)] for name in ("import", "file", "rows")]

            def append(number):
                save(lines, "".join(f"{line}\n" for line in range(1, number + 1)))
                database.execute("insert into outbox (payload) values (?)", [number])
                return run(berth, "import", str(lines), "--jq", ADD % "import")

            for number in (1, 2):
                self.assertEqual(append(number).returncode, 0)
                with connector:
                    until("all have arrived", lambda number=number: added() == [[1, 2][:number]] * 3)
                    [letter] = until("the wrong record is a letter", lambda: list(letters.rglob("*.json")))
                    self.assertEqual(connector.stop(), 0)
                if number == 1:
                    self.back_up(berth)

            letter.write_text(letter.read_text().replace('"one"', "1"))
            self.assertEqual(connector.run("replay", "mended").returncode, 0)
            ledgers = list(berth.entities("berth-import"))
            self.restore(berth)
            # The ledgers are now as in a shard that has lost nothing.
            for ledger in ledgers:
                berth.command("berth-import", ledger["id"], "store", {"ledger": ledger["state"]})

            self.assertIn("--trust-progress", append(3).stderr)
            imported = run(berth, "import", str(lines), "--jq", ADD % "import", "--trust-progress")
            self.assertEqual((imported.returncode, added()), (0, [[1, 2, 3], [1], [1]]), imported.stderr)
            self.assertIn("2 commands imported, 1 command imported before", imported.stderr)
            with connector:
                until("all flows have stopped", lambda: connector.metric(STOPPED) == 3)
                self.assertRegex(connector.log(), "recovered or restored.*berth-connect reset file")
                self.assertEqual(connector.stop(), 0)
            self.assertEqual(added(), [[1, 2, 3], [1], [1]])
            self.assertIn("--accept-loss", connector.run("reset", "mended").stderr)
            repairs = (("reset", "file"), ("resume", "rows"), ("reset", "mended", "--accept-loss"))
            self.assertEqual([connector.run(*words).returncode for words in repairs], [0, 0, 0])
            with connector:
                until("the flows go on", lambda: added() == [[1, 2, 3], [1, 2, 3], [1, 3]])
                until("the log names the replayed record", lambda: "its dead letter was replayed" in connector.log())
