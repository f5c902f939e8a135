#!/usr/bin/env python3
"""Runs the tests that `berth k6` writes, with real k6 and real clusters. Other arguments go to unittest, such as `-k tracker`."""

import argparse
import asyncio
import contextlib
import hashlib
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from faulty_proxy import proxy

from compatibility.proxies.programs import PROXIES, Running, Tools, add_tools_option
from harness import Local, Process, Shape, add_programs_option, environment, free_port, until
from scenarios.families.tracker import KINDS as TRACKER
from scenarios.families.tracker import Tracker

HERE = Path(__file__).resolve().parent
VENUE = HERE / "kinds"
# The statuses of k6 after a crossed threshold, and after an exception in its setup.
CROSSED, REFUSED = 99, 107
# A busy machine must not fail a test.
SETTINGS = {"P95_MS": "60000", "VUS": "2", "DURATION": "1s"}
ONCE = ["--vus=1", "--iterations=1"]
PLAN = '{ at: "2030-01-01T00:00:00Z", ticket: crypto.randomUUID(), contact: "ann@example.com", code: "ABC-1234" }'
ROOM = f'const venue = entity("venue", id), room = venue.child("venue.room", "1"); venue.send("plan", {PLAN}); room.send("create");'
SLOW_SCRIPTS = {"BERTH_SCRIPTS__TIME_MAX": "5s"}


def accepted(report):
    """The commands that were accepted, and never rejected."""
    return set(re.findall(r"(?m)^  (\S+/\S+) +[1-9]\d* +0 ", report))


class Case(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.journey = self.folder / "load/journey.js"

    def berth(self, *words, program="berth"):
        done = subprocess.run([f"{options.programs}/{program}", *words], cwd=self.folder, env=environment({}), capture_output=True)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.decode()

    @contextlib.contextmanager
    def serving(self, *arguments, program="berth", settings=()):
        # Nothing listens at the endpoints.
        endpoints = [f'node.endpoints.{name}.url = "http://127.0.0.1:{free_port()}"' for name in ("mail", "model", "payments")]
        config = self.folder / "berth.toml"
        config.write_text("\n".join(['node.scripts.time_max = "5s"', *endpoints, *settings]))
        with Local(Shape(options.programs, nodes=1, shards=2), program, "--config", str(config), *map(str, arguments)) as cluster:
            until("the kinds are served", lambda: "/docs" in cluster.gateway.log())
            yield cluster

    def seat(self):
        self.berth("init", "shop")
        self.berth("k6", "load", "--kinds", "shop/kinds")
        return self.enterContext(self.serving("--kinds", self.folder / "shop/kinds", "--page-port", free_port()))

    def venue(self):
        self.berth("k6", "load", "--kinds", VENUE)
        return self.enterContext(self.serving("--kinds", VENUE))

    @contextlib.contextmanager
    def private(self):
        """Yields the cluster, and the settings for its service and one end user."""
        keys = [
            f'{{ name = "{name}", hash = "sha256:{hashlib.sha256(name.encode()).hexdigest()}", roles = ["{role}"] }}'
            for name, role in {"service": "write", "ann": "use"}.items()
        ]
        (self.folder / "tokens").write_text("ann\n")
        users = {"API_KEY": "service", "TOKENS": str(self.folder / "tokens")}
        self.berth("k6", "load", "--kinds", HERE / "private")
        with self.serving("--kinds", HERE / "private", settings=[f"gateway.auth.keys = [{', '.join(keys)}]"]) as cluster:
            yield cluster, users

    def rewrite(self, lines):
        self.journey.write_text(f'import {{ entity, shared }} from "./lib/entities.js";\nexport default function (id) {{ {lines} }}')

    def start(self, url, profile, flags=(), **settings):
        words = ["k6", "run", "--quiet", "--no-color", "--no-usage-report", "--address=", *flags, f"{self.folder}/load/{profile}.js"]
        k6 = self.enterContext(Process("k6", words, SETTINGS | {"BASE_URL": url} | settings, self.folder / "k6.log"))
        k6.doom()
        return k6

    def finish(self, k6, status=0):
        ended, report = k6.wait(900), "".join(k6.log_since_start())
        self.assertEqual(ended, status, f"{self.journey.read_text()}\n{report[:3000]}\n…\n{report[-4000:]}")
        return report

    def k6(self, url, profile="smoke", status=0, **settings):
        return self.finish(self.start(url, profile, **settings), status)


class Unedited(Case):
    def test_new_project_passes(self):
        self.assertEqual(accepted(self.k6(self.seat().url)), {"seat/hold", "seat/buy"})

    def test_tracker_passes_for_services_and_end_users(self):
        core = {"org/found", "org.billing/buy", "org.project/create", "org.issue/open", "org.issue/edit", "org.issue.comment/write"}
        with Tracker(options.programs, self.folder, ["bob"], nodes=1, **SLOW_SCRIPTS) as cluster:
            cluster.deploy()
            for source in (["--url", cluster.url], ["--kinds", TRACKER]):
                self.berth("k6", "load", *source)
                self.assertLessEqual(core, accepted(self.k6(cluster.url, ERASE="true")))
            (self.folder / "tokens").write_text("ann\r\nbob\n\n")
            report = self.k6(cluster.url, TOKENS="tokens", PWD=str(self.folder))
            self.assertLessEqual(core, accepted(report))
            self.assertNotIn("refused to end users", report)
            self.assertEqual({org["state"]["admins"][0] for org in cluster.entities("org")}, {"key:ann", "key:bob"})

    def test_rust_examples_pass(self):
        for program, arguments, expected in [
            ("berth", [], {"account/withdraw", "cart/add-item", "counter/add", "document/put"}),
            ("examples/seats", ["--page-port", free_port()], {"seat/hold"}),
            ("examples/shop", [], {"cart/set", "product/describe", "product/restock"}),
            ("examples/chat", [], {"chat/clear"}),
        ]:
            with self.subTest(program), self.serving(*arguments, program=program) as cluster:
                self.berth("k6", "load", "--url", cluster.url, program=program)
                report = self.k6(cluster.url)
                self.assertLessEqual(expected, accepted(report), report)
                self.assertNotIn("chat/ask", accepted(report))

    def test_hidden_entities_and_fields_pass(self):
        with self.private() as (cluster, users):
            report = self.k6(cluster.url, **users)
            self.assertEqual(accepted(report), {"customer/register", "club/found", "club/leave"})
            self.assertRegex(report, "sent again with API_KEY: .*read customer")
            register = 'const one = entity("customer", id); one.send("register", {}, { asService: true });'
            self.rewrite(register + 'one.read({ until: "count:eq:1" })')
            self.k6(cluster.url, **users)

    def test_unique_values_differ_and_pass(self):
        kinds = ["phone", "handle", "badge"]
        self.berth("k6", "load", "--kinds", HERE / "unique")
        self.assertEqual(self.journey.read_text().count('shift: "11:11"'), 3)
        with self.serving("--kinds", HERE / "unique") as cluster:
            self.assertEqual(accepted(self.k6(cluster.url)), {f"{kind}/{name}" for kind in kinds for name in ("create", "work")})
            self.berth("k6", "load", "--url", cluster.url, "--kind", "phone")
            self.k6(cluster.url)
            until("every phone has its value", lambda: all(phone["state"]["held"] for phone in cluster.entities("phone")))

    def test_options_of_k6_pass(self):
        report = self.k6(self.seat().url, "load", flags=["--vus=2", "--duration=1s"])
        self.assertRegex(report, "ok +end: every acknowledged version exists")

    def test_every_profile_runs_the_journey(self):
        url = self.seat().url
        for profile, seconds in {"load": 2, "soak": 2, "rollout": 2, "stress": 10, "spike": 10, "breakpoint": 10}.items():
            with self.subTest(profile):
                page, peak = self.folder / f"{profile}.html", "11" if profile == "breakpoint" else "3"
                report = self.k6(url, profile, RATE="1", PEAK=peak, DURATION=f"{seconds}s", VUS="40", RETRY="10s", REPORT=str(page))
                self.assertIn("<td>seat/buy</td>", page.read_text())
                self.assertRegex(report, rf"sent \S+ journeys per second \(\S+ planned\) and \S+ requests per second, for {seconds} s")
                self.assertEqual("every acknowledged version exists" in report, profile != "breakpoint")
                if profile == "breakpoint":
                    self.assertRegex(report, r"last rate that was kept: \d+ journeys per second")


class Edited(Case):
    def test_calls_and_erasures_wait_for_the_user(self):
        # `open` is accepted only if the hostile text of its schema arrives unchanged.
        cluster, harmless = self.venue(), {"venue/open", "venue/plan", "venue/look", "venue.room/create"}
        self.assertEqual(accepted(self.k6(cluster.url)), harmless)
        self.assertEqual(list(cluster.entities("venue.booking")), [])
        self.assertIn("has venue.booking make HTTP calls", self.journey.read_text())
        self.journey.write_text(re.sub(r"// ((const )?booking\b)", r"\1", self.journey.read_text()))
        self.berth("k6", "load", "--kinds", VENUE)
        self.assertEqual(accepted(self.k6(cluster.url)), harmless | {"venue.booking/book"})

    def test_deletions_are_no_losses(self):
        cluster = self.venue()
        original = self.journey.read_text()
        for command in ("demolish", "forget"):
            self.journey.write_text(original.replace(f'// venue.send("{command}"', f'venue.send("{command}"'))
            report = self.k6(cluster.url, ERASE="true")
            self.assertIn(f"venue/{command}", accepted(report))
            first = re.search(r"ids begin with (\S+)", report)[1] + "1-0"
            self.assertEqual([event["data"] for event in cluster.history("venue", first)], [{"erased": True}])

    def test_removed_histories_are_not_counted_as_right(self):
        url, original = self.venue().url, self.journey.read_text()
        # The venue's last write is its deletion, which cannot be told from a lost write. An erasure also takes the room's history.
        for command, right, unchecked in [("demolish", ["1"], 1), ("forget", [], 2)]:
            content = re.search(rf'// venue.send\("{command}", (.*)\); //', original)[1]
            self.rewrite(f'{ROOM} venue.send("{command}", {content})')
            report = self.k6(url, flags=ONCE, ERASE="true")
            self.assertEqual(re.findall(r"end: every acknowledged version exists +(\d+)", report), right)
            self.assertIn(f"not checked at the end: the last write to {unchecked} entities", report)

    def test_journeys_spread_over_all_tokens(self):
        users = [f"user{number}" for number in range(16)]
        (self.folder / "tokens").write_text("\n".join(users))
        self.berth("k6", "load", "--kinds", TRACKER)
        self.rewrite('entity("org", id).send("found", { name: id })')
        with Tracker(options.programs, self.folder, users, nodes=1, **SLOW_SCRIPTS) as cluster:
            cluster.deploy()
            self.k6(cluster.url, "load", flags=["--vus=2", "--iterations=8"], TOKENS=str(self.folder / "tokens"))
            self.assertEqual(len({org["state"]["admins"][0] for org in cluster.entities("org")}), 8)

    def test_locked_out_end_users_fail_the_test(self):
        with self.private() as (cluster, users):
            self.rewrite('entity("club", id).send("found", {}, { asService: true }); entity("club", id).send("leave")')
            report = self.k6(cluster.url, status=CROSSED, **users)
            self.assertRegex(report, "ok +rejected_commands ")
            self.assertIn("nearly always rejected for end users: club/leave\n", report)

    def test_creation_between_reads_is_no_refusal(self):
        (self.folder / "tokens").write_text("ann\n")
        with self.serving() as cluster, proxy(cluster, "created_meanwhile", "add") as url:
            self.berth("k6", "load", "--url", cluster.url, "--kind", "counter")
            self.rewrite('if (!entity("counter", id).read()) throw new Error("nobody has created it")')
            self.assertNotIn("refused to end users", self.k6(url, flags=ONCE, TOKENS=str(self.folder / "tokens")))

    def test_mistakes_fail_with_their_cause(self):
        url = self.venue().url
        for lines, cause in [
            ('entity("venue", id).send("refuse")', "nearly always rejected: venue/refuse"),
            ('entity("venue", "real").send("look")', "may be a real entity"),
            ('entity("venue", id).send("lok")', "lists no command venue/lok"),
            ('entity("venue", id).send("plan")', "venue/plan: 400"),
            ('entity("venu", id).read()', "unknown-kind"),
        ]:
            self.rewrite(lines)
            self.assertIn(cause, self.k6(url, status=CROSSED))

    def test_journeys_compete_for_shared_entities(self):
        with self.serving() as cluster:
            self.berth("k6", "load", "--url", cluster.url, "--kind", "counter")
            self.rewrite('const counter = shared("counter"); counter.send("add"); counter.read({ until: "value:gt:0" })')
            sent = int(re.search(r"counter/add +(\d+)", self.k6(cluster.url, ENTITIES="2", VUS="4"))[1])
            values = [counter["state"]["value"] for counter in cluster.entities("counter")]
            self.assertTrue(len(values) <= 2 and sum(values) == sent, values)


class Guards(Case):
    def test_other_data_is_refused_and_kept(self):
        cluster = self.seat()
        prefix = re.search(r"ids begin with (\S+)", self.k6(cluster.url))[1]
        cluster.command("seat", "z1", "hold", {"guest": "ann"})
        before = [seat["id"] for seat in cluster.entities("seat")]
        self.assertIn("other data, such as seat/z1", self.k6(cluster.url, status=REFUSED))
        self.k6(cluster.url, "erase", REFUSED, PREFIX="z")
        self.k6(cluster.url, ALLOW_OTHER_DATA="true", ERASE="true")
        self.assertEqual([seat["id"] for seat in cluster.entities("seat")], before)
        self.assertIn("no entity has an id that begins with", self.k6(cluster.url, "erase", CROSSED, PREFIX="k6-mistyped-"))
        self.assertIn(f"found {len(before) - 1} root entities", self.k6(cluster.url, "erase", PREFIX=prefix))
        self.assertEqual([seat["id"] for seat in cluster.entities("seat")], ["z1"])

    def test_faulty_proxies_fail_the_test(self):
        cluster = self.seat()
        checks = {"dropped_write": "end: every", "stale_read": "read: sees", "old_state": "read: a version", "stripped_keys": "retry: has"}
        for fault, check in ({"none": ""} | checks).items():
            with self.subTest(fault), proxy(cluster, fault, "buy") as url:
                self.assertRegex(self.k6(url, status=CROSSED if check else 0), f"FAILED +{check}" if check else "smoke: passed")

    def test_commands_that_reach_too_far_are_left_out(self):
        with self.serving("--kinds", HERE / "reaching") as cluster:
            self.assertIn("Warning: the commands could not be tried", self.berth("k6", "load", "--url", cluster.url))
            self.assertIn("no command was answered", self.k6(cluster.url))
            self.berth("deployments", "--url", "http://{}:{}".format(*cluster.gateway.admin), "--out", "deployed")
            self.berth("k6", "load", "--kinds", "deployed")
            for command in ("book", "forward", "postpone", "set"):
                self.assertRegex(self.journey.read_text(), rf'// \w+.send\("{command}".* sends a message to depot/(ams|rtm), which may be')
            self.assertEqual(accepted(self.k6(cluster.url)), {"shipment/store"})

    def test_latency_limit_includes_retries(self):
        with proxy(self.seat(), "refused_first", "") as url:
            for profile in ("smoke", "load"):
                report = self.k6(url, profile, CROSSED, flags=["--vus=1", "--iterations=1"], P95_MS="999")
                self.assertRegex(report, r"FAILED +request_latency\{operation:command\}")

    def test_only_a_rollout_may_change_shapes(self):
        with proxy(self.seat(), "new_shape", "") as url:
            for profile, status in {"rollout": 0, "load": CROSSED}.items():
                self.k6(url, profile, status, flags=["--vus=1", "--iterations=1"], ALLOW_RETRIES="true")

    def test_later_writes_hide_no_lost_one(self):
        with self.serving() as cluster:
            self.berth("k6", "load", "--url", cluster.url, "--kind", "counter")
            for fault, commands, check in [
                ("replaced_write", ["add", "reset", "add"], "end: every acknowledged version has its state"),
                ("forgotten_write", ["add", "add"], "retry: has no second effect"),
            ]:
                self.rewrite("".join(f'entity("counter", id).send("{command}");' for command in commands))
                with self.subTest(fault), proxy(cluster, fault, "reset") as url:
                    self.assertRegex(self.k6(url, "load", CROSSED, flags=["--vus=1", "--iterations=1"]), f"FAILED +{check}")

    def test_deleted_parent_hides_no_lost_write(self):
        cluster = self.venue()
        # The room has no history at all, or its deletion takes the version of the lost write.
        for fault, more in {"dropped_write": "", "lost_update": 'room.send("create"); room.read();'}.items():
            self.rewrite(f'{ROOM} {more} venue.send("demolish")')
            with self.subTest(fault), proxy(cluster, fault, "create") as url:
                self.assertRegex(self.k6(url, status=CROSSED, flags=ONCE), "FAILED +end: every acknowledged version exists")

    def test_stale_child_of_shared_entity_fails(self):
        cluster = self.venue()
        # Only the second journey reads.
        self.rewrite(
            'const venue = shared("venue", 0), room = venue.child("venue.room", "1"); if (id.endsWith("-1")) return room.read();'
            f'venue.send("plan", {PLAN}); room.send("create"); room.send("create")'
        )
        twice = ["--vus=1", "--iterations=2"]
        self.k6(cluster.url, flags=twice)
        with proxy(cluster, "stale_read", "") as url:
            # The smoke test also reads the second write back, which is the other wrong read.
            self.assertRegex(self.k6(url, status=CROSSED, flags=twice), r"FAILED +read: sees the caller's own writes +\d+ +2\n")

    def test_deletion_does_not_pass_as_erasure(self):
        cluster = self.seat()
        with proxy(cluster, "plain_deletion", "") as url:
            self.assertRegex(self.k6(url, status=CROSSED, flags=ONCE, ERASE="true"), "FAILED +erase: the entity is erased")

    def test_audit_finds_one_dropped_write_under_load(self):
        with self.serving() as cluster, proxy(cluster, "dropped_write", "reset") as url:
            self.berth("k6", "load", "--url", cluster.url, "--kind", "counter")
            report = self.k6(url, "load", CROSSED, RATE="5", DURATION="3s", VUS="15", RETRY="10s")
            self.assertRegex(report, r"FAILED +end: every acknowledged version exists +\d+ +[1-9]\n")


class Ingress(Case):
    def replace_a_node_behind(self, name):
        chosen, tools = next(each for each in PROXIES if each.name == name), Tools(options.tools)
        tools.install([chosen])
        self.berth("k6", "load", "--kinds", TRACKER)
        cluster = Tracker(options.programs, self.folder, **SLOW_SCRIPTS)
        cluster.gateways.append(cluster.new_gateway(2))
        self.enterContext(cluster).deploy()
        running = Running(chosen, "deploy", tools, str(self.folder / name), [gateway.public[1] for gateway in cluster.gateways])
        self.enterContext(running.process)
        asyncio.run(running.wait())

        def journeys():
            return sum(1 for _ in cluster.entities("org"))

        k6 = self.start(f"http://127.0.0.1:{running.port}", "rollout", RATE=str(options.rate), DURATION=f"{options.seconds}s", VUS="40")
        until("the load has begun", journeys)
        cluster.add_node()
        cluster.start()
        self.assertEqual(cluster.nodes[0].stop(), 0)
        until("the other nodes have all shards", cluster.is_settled)
        meanwhile, report = journeys(), self.finish(k6)
        print(f"{name} {tools.version(chosen)}: the node had left after {meanwhile} of {journeys()} journeys\n{report}")
        self.assertLess(meanwhile, journeys(), "the change has outlasted the load: give more --seconds")
        self.assertIn("org.issue.comment/write", accepted(report))

    def test_node_is_replaced_behind_nginx(self):
        self.replace_a_node_behind("nginx")

    def test_node_is_replaced_behind_traefik(self):
        self.replace_a_node_behind("Traefik")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    add_tools_option(parser)
    parser.add_argument("--rate", type=int, default=1, help="journeys per second behind an ingress (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=60, help="duration of that load (default: %(default)s)")
    options, rest = parser.parse_known_args()
    unittest.main(argv=[sys.argv[0], *rest], verbosity=2)
