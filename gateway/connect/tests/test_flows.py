"""What all flows have in common: their checks, steps, dead letters, sharing and shutdown. The sink is SQLite, so no server is needed."""

import contextlib
import json
import os
import signal
import sqlite3
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from cluster import Berth, shared_berth
from connector import Connector
from support import folder, full_only, unique

from harness import HOST, ask, until

PARTITIONS, STOPPED = "berth_connect_partitions", "berth_connect_partitions_stopped"


class Flow:
    """A flow from the feed of the ids with its own prefix into a table of texts."""

    def __init__(self, berth=None):
        self.berth, self.name, self.folder = berth or shared_berth(), unique("flow"), folder("flow")
        self.prefix, self.database, self.letters = f"{self.name}/", self.folder / "out.db", self.folder / "failed"
        self.query("create table results (record text check (record not like '%refused%'))")

    def connector(self, *steps, kinds=("counter",), source="", more="", variables=None):
        sources = ", ".join(f'{{ feed = "{kind}", prefix = "{self.prefix}"{source} }}' for kind in kinds)
        steps = ", ".join(step if step.startswith("{ enrich") else f"{{ jq = '{step}' }}" for step in steps)
        sink = f'{{ sqlite = "{self.database}", sql = "insert into results values ($1)" }}'
        return Connector(self.berth, f"[flows.{self.name}]\nfrom = [{sources}]\nsteps = [{steps}]\nto = {sink}\n{more}", variables)

    def query(self, statement):
        with contextlib.closing(sqlite3.connect(self.database, timeout=30)) as connection, connection:
            return connection.execute(statement).fetchall()

    def results(self):
        return [json.loads(record) for (record,) in self.query("select record from results order by rowid")]

    def add(self, *amounts):
        for amount in amounts:
            self.berth.command("counter", f"{self.prefix}{amount % 40}", "add", {"by": amount})

    def put(self, entity, value):
        self.berth.command("document", self.prefix + entity, "put", {"value": value})

    def expect(self, expected):
        def compare():
            results = sorted(self.results(), key=json.dumps)
            assert results == sorted(expected, key=json.dumps), results
            return True

        until("the table has the expected rows", compare)

    def group(self):
        return f"connect/{self.name}/feed:counter/{self.prefix}"


class Flows(unittest.TestCase):
    def test_sources_merge_and_steps_filter_split_and_enrich(self):
        flow, large = Flow(), 2**63 + 1
        flow.put("known", {"large": large})
        flow.add(1, 2, 3)
        ids = f'if .n == 1 then "{flow.prefix}known" elif .n == 3 then "{flow.prefix}missing" else null end'
        steps = [
            "(.data.by // .data.value.large) | select(. != 2) | {n: .}, {n: (. + 10)}",
            f'{{ enrich = "document", id = \'{ids}\', as = "with" }}',
        ]
        expected = [{"n": 1, "with": {"large": large}}, *({"n": n, "with": None} for n in (11, 3, 13, large, large + 10))]
        connector = flow.connector(*steps, kinds=("counter", "document"))

        preview = connector.run("try", flow.name)
        self.assertEqual(preview.returncode, 0, preview.stderr)
        self.assertCountEqual(map(json.loads, preview.stdout.splitlines()), expected)
        self.assertEqual(len(connector.run("try", flow.name, "--limit", "2").stdout.splitlines()), 2)
        self.assertEqual((flow.results(), flow.berth.state("berth-consumer", flow.group())), ([], None))

        with connector:
            flow.expect(expected)
            until("the metrics agree", lambda: connector.metric("berth_connect_records_written_total", flow=flow.name) == 6)
            until("the dropped record is read too", lambda: connector.metric("berth_connect_records_read_total") == 4)
            self.assertEqual([ask(connector.admin_port, "GET", path)[0] for path in ("/livez", "/readyz")], [200, 200])
            self.assertEqual(connector.stop(), 0)

    def test_the_target_of_a_command_may_not_depend_on_enrich(self):
        flow = Flow()
        flow.put("known", {"name": "alice"})
        flow.add(1)
        for target, body, is_refused in ((".id", ".with", False), (".with.name", "1", True)):
            config = f"""
                [flows.{flow.name}]
                from = [{{ feed = "counter", prefix = "{flow.prefix}" }}]
                steps = [
                  {{ enrich = "document", id = '"{flow.prefix}known"', as = "with" }},
                  {{ jq = '{{kind: "document", id: {target}, command: "put", body: {{value: {body}}}}}' }},
                ]
                to = {{ commands = true }}
            """
            preview = Connector(flow.berth, config).run("try", flow.name)
            self.assertEqual((preview.returncode, "depends on `enrich`" in preview.stderr), (is_refused, is_refused), preview.stderr)

    def test_a_wrong_flow_is_refused_with_file_key_and_cause(self):
        flow = Flow()
        for connector, key, cause in [
            (flow.connector(".data | selct(.by)"), "steps[0].jq", "selct"),
            (flow.connector(kinds=("counter", "countr")), "from[1].feed", "countr"),
            (flow.connector('{ enrich = "documnt", id = ".id", as = "x" }'), "steps[0].enrich", "no such kind"),
            (flow.connector(more=f'dead_letters = {{ folder = "{flow.database}" }}'), "dead_letters.folder", "cannot write"),
        ]:
            refusal = connector.refusal()
            self.assertIn(f"{connector.config}: flows.{flow.name}.{key}: ", refusal)
            self.assertIn(cause, refusal)
        self.assertIsNone(flow.berth.state("berth-consumer", flow.group()))
        self.assertEqual(flow.connector().run("check").stdout, f"{flow.name}: ok\n")
        self.assertIn(flow.name, flow.connector().run("run", "other").stderr)

    def test_a_bad_record_stops_its_partition_until_there_are_dead_letters(self):
        flow = Flow()
        flow.add(1, 41, 81, 121)
        step = '.data.by | if . == 41 then error("no 41") elif . == 81 then "refused" end'
        with flow.connector(step) as connector:
            until("a partition has stopped", lambda: connector.metric(STOPPED) == 1)
            self.assertRegex(connector.log(), f"{flow.prefix}1 version 2 at .*no 41")
            self.assertEqual(connector.stop(), 0)
        self.assertEqual(flow.results(), [])

        letters = f'dead_letters = {{ folder = "{flow.letters}" }}'
        with flow.connector(step, more=letters) as connector:
            flow.expect([1, 121])
            self.assertEqual((connector.metric("berth_connect_dead_letters_total"), connector.metric(STOPPED)), (2, 0))
            self.assertEqual(flow.connector(".data.by", more=letters).run("replay", flow.name).returncode, 1)
            flow.expect([1, 41, 121])

        [file] = Path(flow.letters, flow.name).iterdir()
        letter = json.loads(file.read_text())
        self.assertEqual((letter["stage"], letter["value"], letter["replays"]), ("sink", "refused", 1))
        self.assertIn(f"{flow.prefix}1 version 3", letter["position"])
        file.write_text(json.dumps({**letter, "value": 81}))
        self.assertEqual(connector.run("replay", flow.name).returncode, 0)
        self.assertEqual((sorted(flow.results()), file.exists()), ([1, 41, 81, 121], False))

    def test_no_record_ends_the_process(self):
        flow = Flow()
        step = '.data.value | if . == "memory" then [range(200) | "x" * 4000000] '
        step += 'elif . == "stack" then "[" * 4000000 | fromjson else tonumber end'
        with flow.connector(step, kinds=("document",), more=f'dead_letters = {{ folder = "{flow.letters}" }}') as connector:
            for value in ("[" * 20_000, "stack", "memory", "1"):
                flow.put("a", value)
            flow.expect([1])
            # A worker that somebody kills is no record's fault.
            for task in Path(f"/proc/{connector.pid}/task").iterdir():
                for worker in (task / "children").read_text().split():
                    os.kill(int(worker), signal.SIGKILL)
            flow.put("a", "2")
            flow.expect([1, 2])
        letters = sorted((json.loads(path.read_text()) for path in flow.letters.rglob("*.json")), key=lambda letter: letter["time"])
        for letter, cause in zip(letters, ("cannot parse", "nested too deeply", "384 MiB of memory"), strict=True):
            self.assertIn(cause, letter["cause"])

    def test_many_flows_share_one_long_poll(self):
        with Berth(gateway_settings={"BERTH_LIVE_QUERIES_MAX": "2"}) as berth:
            names = [unique("flow") for _ in range(8)]
            sources = {name: f'from = [{{ feed = "counter", prefix = "{name}" }}]' for name in names}
            config = "".join(f'[flows.{name}]\n{sources[name]}\nto = {{ files = "out" }}\n' for name in names)
            with Connector(berth, config) as connector:
                until("it has all partitions", lambda: connector.metric(PARTITIONS) == 128)
                until("they have caught up", lambda: not connector.metric("berth_connect_lag_seconds"))
                self.assertEqual(ask(berth.port, "GET", "/v1/feed?kind=cart&from=now&wait=1")[0], 200)
                for number in range(64):
                    berth.command("counter", f"{names[number % 8]}-{number}", "add", {"by": 1})
                # A reader that is not woken would ask only after two minutes.
                until("all events have arrived", lambda: connector.metric("berth_connect_records_written_total") == 64)
                self.assertEqual(connector.metric("berth_connect_retries_total"), 0)

    def test_a_letter_that_is_replayed_before_its_page_has_one_effect(self):
        for letters in ('folder = "{}"', 'table = "letters"'):
            self.replay_early(letters)

    def replay_early(self, letters):
        flow = Flow()
        flow.add(1, 41)
        more = f"dead_letters = {{ {letters.format(flow.letters)} }}"
        # No position of the flow can be stored, so its page is never committed.
        self.assertEqual(flow.connector().run("check").returncode, 0)
        stalled = "before update of position on berth_positions when new.partition like '%/16'"
        flow.query(f"create trigger stall {stalled} begin select raise(ignore); end")
        with flow.connector('.data.by | if . == 1 then error("no") end', more=more) as connector:
            until("there is a letter", lambda: connector.metric("berth_connect_dead_letters_total"))
            self.assertEqual(connector.stop(), 0)
        connector = flow.connector(".data.by | ., . + 100", more=more)
        self.assertEqual((connector.run("replay", flow.name).returncode, flow.results()), (0, [1, 101]))
        flow.query("drop trigger stall")
        for expected in ([1, 101, 41, 141], [1, 101, 41, 141] * 2):
            with connector:
                until("the page is written", lambda: connector.metric("berth_connect_records_read_total") == 2)
                self.assertEqual(connector.stop(), 0)
            self.assertEqual(flow.results(), expected)
            self.assertEqual(connector.run("reset", flow.name).returncode, 0)

    def test_processes_share_a_flow_and_hand_it_over(self):
        flow = Flow()
        with flow.connector(".data.by") as first, flow.connector(".data.by") as second:
            flow.add(*range(1, 41))
            until("each has half", lambda: first.metric(PARTITIONS) == second.metric(PARTITIONS) == 8)
            flow.add(*range(41, 81))
            self.assertEqual(first.stop(), 0)
            self.assertEqual(len(flow.berth.state("berth-consumer", flow.group())["members"]), 1)
            flow.add(*range(81, 121))
            flow.expect(range(1, 121))

    def test_a_doubled_group_continues_and_a_reset_flow_begins_again(self):
        flow = Flow()
        flow.add(*range(1, 41))
        connector = flow.connector(".data.by")

        def run_until(expected):
            with connector:
                flow.expect(expected)
                self.assertEqual(connector.stop(), 0)
            flow.expect(expected)

        run_until(range(1, 41))
        # The positions in the sink win over those of the group.
        flow.berth.command("berth-consumer", flow.group(), "reset", {"filter": {"kinds": ["counter"], "prefix": flow.prefix}})
        flow.berth.command("berth-consumer", flow.group(), "double")
        flow.add(*range(41, 81))
        run_until(range(1, 81))
        self.assertEqual(connector.run("reset", flow.name).returncode, 0)
        run_until([*range(1, 81)] * 2)

    def test_from_now_means_the_first_start(self):
        flow = Flow()
        flow.add(1)
        connector = flow.connector(".data.by", source=', from = "now"')
        with connector:
            until("it has the partitions", lambda: connector.metric(PARTITIONS) == 16)
            self.assertEqual(connector.stop(), 0)
        flow.add(2)
        with connector:
            flow.expect([2])
            self.assertEqual(connector.stop(), 0)

        self.assertEqual(connector.run("reset", flow.name).returncode, 0)
        with connector:
            flow.expect([2, 2])

    def test_pages_are_traced(self):
        flow, exports = Flow(), []

        class Collector(BaseHTTPRequestHandler):
            def do_POST(self):
                exports.append(self.rfile.read(int(self.headers["content-length"])))
                self.send_response_only(200)
                self.end_headers()

        with ThreadingHTTPServer((HOST, 0), Collector) as collector:
            threading.Thread(target=collector.serve_forever, args=(0.05,), daemon=True).start()
            self.addCleanup(collector.shutdown)
            address = f"http://{HOST}:{collector.server_port}"
            variables = {"OTEL_EXPORTER_OTLP_ENDPOINT": address, "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf"}
            flow.add(1)
            with flow.connector(".data.by", variables=variables) as connector:
                flow.expect([1])
                self.assertEqual(connector.stop(), 0)
        self.assertTrue(any(b"write page" in export and flow.name.encode() in export for export in exports), exports)

    @full_only
    def test_a_running_flow_is_not_reset(self):
        flow = Flow()
        with flow.connector() as connector:
            until("it has the partitions", lambda: connector.metric(PARTITIONS) == 16)
            self.assertIn("stop all its processes", connector.run("reset", flow.name).stderr)
