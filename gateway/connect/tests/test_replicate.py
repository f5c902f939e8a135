"""Three clusters, 80 ms apart, with a connector for each direction. The tests share them, and run in the order of their numbers.

The expected states follow from the acknowledged commands alone. Times are checked only with --full.
"""

import collections
import contextlib
import itertools
import time
import unittest

from connector import PROGRAM, run
from replicate_load import Addition, Watcher, add
from replicate_regions import KINDS, Region, Replicate
from support import FULL, PARTITION_SECONDS, Program, folder, full_only

from chaos.servers import Certificates
from harness import HOST, ask, free_port, until
from harness.client import entity_path

ROUND_TRIP_SECONDS = 0.08
ENTITIES, PER_SECOND, LOAD_SECONDS = (10_000, 1000, 30) if FULL else (60, 120, 0.5)
IDLE_SECONDS = 20 if FULL else 0
EQUAL_SECONDS_MAX = 30


class ThreeRegions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.regions = cls.eu, cls.us, cls.asia = [Region(name) for name in ("eu", "us", "asia")]
        until("the regions are ready", lambda: all(region.is_settled() for region in cls.regions))
        cls.connectors = [Replicate(*pair, ROUND_TRIP_SECONDS) for pair in itertools.permutations(cls.regions, 2)]
        cls.sums, cls.others = collections.Counter(), {}
        for connector in cls.connectors:
            connector.start()
        until("the first passes have ended", lambda: all(connector.metric("passes_total") for connector in cls.connectors))

    def between(self, source, target):
        return next(each for each in self.connectors if (each.source, each.target) == (source, target))

    def add(self, additions, per_second=float("inf")):
        began = add(additions, per_second)
        for addition in additions:
            self.sums[addition.entity] += addition.by
        return began

    def expected(self):
        return {("crdt-counter", entity): {"value": value} for entity, value in self.sums.items()} | self.others

    def processor_seconds(self):
        groups = {
            "nodes": [node for region in self.regions for node in region.nodes],
            "gateways": [region.gateway for region in self.regions],
            "connectors": self.connectors,
        }
        return {name: sum(it.processor_seconds() for it in programs) for name, programs in groups.items()} | {"test": time.process_time()}

    @contextlib.contextmanager
    def partition(self, *regions):
        """Cuts off each of these regions."""
        links = [each.link for each in self.connectors if each.source in regions or each.target in regions]
        for link in links:
            link.cut()
        try:
            yield
        finally:
            for link in links:
                link.heal(resets=not FULL)

    def assert_equal_soon(self, what):
        """Also checks the lag: as soon as it says so, the regions must be equal."""
        began = time.monotonic()
        until("the lags have passed the last write", lambda: all(connector.has_passed(began) for connector in self.connectors))
        seconds = time.monotonic() - began
        for region in self.regions:
            self.assert_same(region.states(), self.expected(), f"the states of {region.name}")
        if what:
            print(f"\n{len(self.expected())} entities are equal {seconds:.1f} s after {what}", flush=True)
            first = self.eu.replicas()
            for region in (self.us, self.asia):
                self.assert_same(region.replicas(), first, f"the replicas of {region.name} and eu")
        if FULL:
            self.assertLess(seconds, EQUAL_SECONDS_MAX)
        for name in ("divergences_total", "refusals_total"):
            self.assertEqual(sum(connector.metric(name) for connector in self.connectors), 0, name)

    def assert_same(self, found, expected, what):
        wrong = [(key, found.get(key), expected.get(key)) for key in sorted(found | expected) if found.get(key) != expected.get(key)]
        self.assertFalse(wrong[:5], f"{what} differ in {len(wrong)} entities")

    def test_1_changes_arrive_within_a_second(self):
        count = int(PER_SECOND * LOAD_SECONDS)
        additions = [Addition(self.regions[number % 3].port, f"c{number % ENTITIES:05}", 1) for number in range(count)]
        watchers = [Watcher(region.port) for region in self.regions]
        try:
            before = self.processor_seconds()
            began = self.add(additions, PER_SECOND)
            rate = count / (time.monotonic() - began)
            cores = {name: round((now - before[name]) * rate / count, 2) for name, now in self.processor_seconds().items()}
            self.assert_equal_soon("")
            time.sleep(0.1)
        finally:
            for watcher in watchers:
                watcher.stop()
        # Each command is one event in every region. If two arrived as one, the later counts as missing, which errs on the safe side.
        # Further events would be taken for early arrivals.
        self.assertLessEqual(max(watcher.versions for watcher in watchers), count)
        delays = []
        for number, addition in enumerate(additions):
            times = [watcher.seen[addition.entity][number // ENTITIES :] or [float("inf")] for watcher in watchers]
            delays.append(max(each[0] for each in times) - (began + number / PER_SECOND))
        median, slow = (sorted(delays)[int(count * share)] for share in (0.5, 0.99))
        print(f"\n{rate:.0f} commands a second are in all regions after {median:.2f} s (median) and {slow:.2f} s (99 %)")
        print(f"cores in use: {cores}", flush=True)
        self.assertGreater(median, ROUND_TRIP_SECONDS, "the links delay nothing")
        if FULL:
            self.assertLess(slow, 1)
            self.assertGreater(rate, PER_SECOND * 0.98)

    def test_2_regions_are_equal_after_a_partition(self):
        eu, us, asia = self.regions
        # These changes reach asia only if us passes them on.
        self.between(eu, asia).link.cut()
        for entity in ("deleted", "erased"):
            eu.command("crdt-map", entity, "put", {"key": "name", "value": "private"})
        eu.command("crdt-set", "tags", "add", {"element": "kept"})
        eu.command("crdt-set", "tags", "add", {"element": "removed"})
        until("all regions have the set", lambda: all((each.state("crdt-set", "tags") or {}).get("size") == 2 for each in self.regions))
        until("asia has the maps", lambda: asia.state("crdt-map", "erased") and asia.state("crdt-map", "deleted"))
        with self.partition(*self.regions):
            began = time.monotonic()
            amounts = list(zip(self.regions, (1, -20, 300), strict=True))
            self.add([Addition(region.port, f"c{number:05}", by) for number in range(ENTITIES) for region, by in amounts])
            for element in ("kept", "removed"):
                eu.command("crdt-set", "tags", "remove", {"element": element})
            us.command("crdt-set", "tags", "add", {"element": "kept"})
            us.delete("crdt-map", "deleted")
            us.delete("crdt-map", "erased", erase=True)
            for entity in ("deleted", "erased"):
                asia.command("crdt-map", entity, "put", {"key": "late", "value": "private"})
            self.others["crdt-set", "tags"] = {"elements": ["kept"], "size": 1}
            crashed = self.between(eu, us)
            crashed.kill()
            crashed.start()
            time.sleep(max(0, began + PARTITION_SECONDS - time.monotonic()))
            until("the connector is ready without its source", lambda: ask(crashed.admin_port, "GET", "/readyz")[0] == 200)
            self.assertFalse([each.name for each in self.connectors if each.has_passed(began)])
            self.assertEqual(crashed.metric("lag_seconds"), 1e9)
            self.assertNotEqual(eu.state("crdt-counter", "c00000"), us.state("crdt-counter", "c00000"))
        self.assert_equal_soon("a partition")
        self.assertEqual(crashed.metric("passes_total"), 0, "a restart continues from the stored position")
        for region in self.regions:
            self.assertNotIn("private", str(region.history("crdt-map", "erased")), region.name)

    def test_3_regions_are_equal_after_a_restore(self):
        eu, us, asia = self.regions
        self.add([Addition(eu.port, "archived", 1)])
        eu.command("crdt-map", "erased-later", "put", {"key": "name", "value": "private"})
        archive, archived = eu.copy_archive(), eu.states()
        # The archive lacks these, but the peers have them.
        self.add([Addition(eu.port, f"c{number:05}", 4000) for number in range(ENTITIES)])
        eu.delete("crdt-map", "erased-later", erase=True)
        self.assert_equal_soon("")
        with self.partition(eu):
            # These are acknowledged, but no region keeps them.
            add([Addition(eu.port, f"c{number:05}", 50_000) for number in range(0, ENTITIES, 10)])
            eu.restore(archive)
            self.assert_same(eu.states(), archived, "the restored states")
            # Under the old origin, the first of these would replace the totals that only the peers have.
            self.add([Addition(region.port, f"c{number:05}", 600_000) for number in range(0, ENTITIES, 5) for region in (eu, asia)])
            status = self.between(us, eu).status()
            self.assertEqual(status.returncode, 1, status)
            self.assertIn("has not ended", status.stderr)
        self.assert_equal_soon("a restore")
        for connector in (self.between(us, eu), self.between(eu, us)):
            until("the status says that the pass has ended", lambda connector=connector: connector.status().returncode == 0)
        self.assertNotIn("private", str(eu.history("crdt-map", "erased-later")))

    def test_4_idle_regions_write_nothing(self):
        path = "/v1/feed?" + "".join(f"kind={kind}&" for kind in KINDS)
        cursors, began = [region.get(path + "from=now")["cursor"] for region in self.regions], time.monotonic()
        # A second connector for the same direction sends every entity again.
        with Replicate(self.eu, self.us, ROUND_TRIP_SECONDS, "--pass-interval", "1s") as second:
            until("a pass has ended", lambda: second.metric("passes_total"))
            self.assertGreaterEqual(second.metric("entities_total"), len(self.expected()))
            self.assertEqual((second.metric("changed_total"), second.stop()), (0, 0))
        time.sleep(max(0, began + IDLE_SECONDS - time.monotonic()))
        until("all connectors are at work", lambda: all(connector.has_passed(began) for connector in self.connectors))
        for region, cursor in zip(self.regions, cursors, strict=True):
            page = region.get(f"{path}cursor={cursor}")
            self.assertEqual((page["events"], page["caughtUp"]), ([], True), region.name)

    def test_5_mistakes_are_named(self):
        eu, us = self.eu, self.us
        right = {"BERTH_FROM_TOKEN": eu.tokens["replicate"], "BERTH_TO_TOKEN": us.tokens["replicate"], "BERTH_CONNECT_ADMIN_LISTEN": ""}
        both = f"--from {eu.url} --to {us.url}"
        for words, variables, message in [
            (f"--from {eu.url} --to http://localhost:{eu.port}", {"BERTH_TO_TOKEN": eu.tokens["replicate"]}, "the same cluster"),
            (both, {"BERTH_FROM_TOKEN": eu.tokens["write"]}, "the source .*with the role `replicate`"),
            (both, {"BERTH_TO_TOKEN": eu.tokens["replicate"]}, "the target does not accept.*401"),
            (f"{both} --to {self.asia.url}", {}, "--to must name gateways of one cluster"),
            (f"{both} --from {us.url} --status", {}, "--from must name gateways of one cluster"),
            (f"--from {eu.url}/v1 --to {us.url}", {}, "the source has no /v1/replicas.*without a path"),
            (f"{both} --kind counter", {}, 'the source has no replicated kind "counter".*crdt-counter, crdt-map'),
            (f"{both} --kind crdt-set", {"BERTH_TO_TOKEN": us.tokens["replicate:crdt-counter"]}, "the target has no replicated kind"),
            (f"{both} --kind crdt-set --status", {}, "no connector has replicated"),
            (f"--from http://{HOST}:{eu.gateway.admin[1]} --to {us.url}", {}, "the source has no /v1/replicas.*update"),
            (f"--from http://me:{eu.tokens['write']}@{HOST}:{eu.port} --to {us.url}", {}, "--from must be an address"),
            (f"{both} --to-token-file missing", {}, "the token for --to: the file missing cannot be read"),
            (f"{both} --to-ca-file missing", {}, "--to is not encrypted"),
            (f"{both} --token-file missing", {}, "begin with --from and --to"),
        ]:
            with self.subTest(message):
                result = run(us, "replicate", *words.split(), variables=right | variables, cwd=us.folder)
                self.assertEqual(result.returncode, 1, result)
                self.assertRegex(result.stderr, message)
                for token in (*eu.tokens.values(), *us.tokens.values()):
                    self.assertNotIn(token, result.stdout + result.stderr)

    def test_6_each_side_has_its_own_authorities(self):
        words, gateways = [PROGRAM, "replicate", "--kind", "crdt-map"], contextlib.ExitStack()
        for flag, region in (("from", self.eu), ("to", self.us)):
            certificates, port, admin_port = Certificates(folder("certificates") / "server"), free_port(), free_port()
            settings = {
                "BERTH_LISTEN": f"{HOST}:{port}",
                "BERTH_ADMIN_LISTEN": f"{HOST}:{admin_port}",
                "BERTH_TLS__CERTIFICATE_FILE": str(certificates.certificate),
                "BERTH_TLS__KEY_FILE": str(certificates.key),
            }
            gateways.enter_context(Program("gateway", region.gateway.words, region.gateway.settings | settings))
            words += [f"--{flag}", f"https://{HOST}:{port}", f"--{flag}-ca-file", str(certificates.authority)]
        tokens = {"BERTH_FROM_TOKEN": self.eu.tokens["replicate"], "BERTH_TO_TOKEN": self.us.tokens["replicate"]}
        with gateways, self.partition(self.eu), Program("encrypted", words, tokens | {"BERTH_CONNECT_ADMIN_LISTEN": ""}) as connector:
            state = self.eu.command("crdt-map", "a/b é?", "put", {"key": "large", "value": 2**63})["state"]
            self.others["crdt-map", "a/b é?"] = state
            until("the map has arrived", lambda: self.us.state("crdt-map", "a/b é?") == state)
            for token in tokens.values():
                self.assertNotIn(token, connector.log())

    @full_only
    def test_7_a_new_token_brings_a_kind_that_was_left_out(self):
        eu, us = self.eu, self.us
        connector = Replicate(eu, us, ROUND_TRIP_SECONDS)
        connector.token_file.write_text(eu.tokens["replicate:crdt-counter"])
        with self.partition(eu), connector:
            self.others["crdt-set", "late"] = eu.command("crdt-set", "late", "add", {"element": "a"})["state"]
            until("the pass over the counters has ended", lambda: connector.metric("passes_total"))
            self.assertEqual((connector.metric("unmatched_kinds"), us.call("GET", entity_path("crdt-set", "late"))[0]), (2, 404))
            self.assertIn("crdt-set is left out", connector.log())
            narrow = {"BERTH_FROM_TOKEN": eu.tokens["replicate:crdt-counter"]}
            until("the status names the gap", lambda: "some kinds are not replicated" in connector.status(narrow).stderr)
            connector.token_file.write_text(eu.tokens["replicate"])
            until("the set has arrived", lambda: us.state("crdt-set", "late"))

    @full_only
    def test_8_a_role_that_was_withdrawn_skips_nothing(self):
        eu, connectors = self.eu, [each for each in self.connectors if each.source is self.eu]
        self.assert_equal_soon("")
        keys, headers = eu.keys.read_text(), {"authorization": f"Bearer {eu.tokens['replicate']}"}
        eu.keys.write_text(keys.replace('["replicate"]', '["read:*:shared-"]'))
        until("the role is gone", lambda: b'"kinds":[]' in ask(eu.port, "GET", "/v1/replicas", None, headers)[1])
        self.add([Addition(eu.port, "hidden", 1)])
        before = {each: each.metric("retries_total") for each in connectors}
        until("the connectors have tried again", lambda: all(each.metric("retries_total") > before[each] + 2 for each in connectors))
        eu.keys.write_text(keys)
        self.assert_equal_soon("")
