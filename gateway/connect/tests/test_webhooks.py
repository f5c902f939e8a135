"""Webhooks in both directions, with the package standardwebhooks on the other side."""

import collections
import contextlib
import http.client
import json
import shutil
import signal
import sqlite3
import ssl
import subprocess
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from cluster import shared_berth
from connector import Connector
from receiver import Receiver, Reply, new_key, webhook
from servers import shared_postgres
from support import folder, full_only, is_listening, need, unique

from chaos.servers import Certificates
from harness import HOST, ask, free_port, until


class Case(unittest.TestCase):
    def setUp(self):
        self.berth, self.flow, self.place = shared_berth(), unique("flow"), folder("webhook")
        self.keys = self.place / "keys"
        self.dead_letters = f'dead_letters = {{ folder = "{self.place}/letters" }}'

    def write_keys(self, *keys):
        (self.place / "new").write_text("\n".join(keys))
        (self.place / "new").rename(self.keys)

    def letters(self):
        return [json.loads(path.read_text()) for path in sorted((self.place / "letters").rglob("*.json"))]


class Outgoing(Case):
    def connector(self, receiver, to="", feed="counter", **variables):
        self.write_keys(receiver.key)
        config = f"""
            [flows.{self.flow}]
            from = [{{ feed = "{feed}", prefix = "{self.flow}", from = "start" }}]
            {self.dead_letters}

            [flows.{self.flow}.to]
            webhook = "ADDRESS"
            secret = {{ file = "{self.keys}" }}
            {to}
        """
        return Connector(self.berth, config, {"ADDRESS": receiver.url, **variables})

    def add(self, *amounts, entity=""):
        for amount in amounts:
            self.berth.command("counter", self.flow + entity, "add", {"by": amount})

    def test_an_entity_gets_one_request_at_a_time_and_entities_run_in_parallel(self):
        running, overlaps, together = collections.Counter(), [], threading.Barrier(4)

        def reply(call):
            running[call.body["id"]] += 1
            overlaps.append(running[call.body["id"]])
            if call.body["version"] == 1:
                together.wait(30)
            time.sleep(0.01)
            running[call.body["id"]] -= 1
            return Reply(204)

        receiver = Receiver(reply)
        for entity in "abcé":
            self.add(1, 2, 3, entity=entity)
        with self.connector(receiver):
            until("all have arrived", lambda: len(receiver.calls) == 12)
        for entity in "abcé":
            sent = [call.body["data"] for call in receiver.calls if call.body["id"] == self.flow + entity]
            self.assertEqual(sent, [{"by": 1}, {"by": 2}, {"by": 3}])
        self.assertEqual((set(overlaps), receiver.unverified, together.broken), ({1}, 0, False))
        self.assertEqual(len({call.headers["webhook-id"] for call in receiver.calls}), 12)

    def test_outages_are_retried_with_the_same_id_and_redirects_are_not_followed(self):
        elsewhere, long = Receiver(), "x" * 200_000
        replies = [
            Reply(307, None, {"location": elsewhere.url}),
            Reply(500, long),
            Reply(429, None, {"retry-after": "1"}),
            Reply(200, long),
        ]
        receiver = Receiver(lambda _: replies.pop(0) if replies else Reply())
        self.add(1, 2)
        with self.connector(receiver) as connector:
            until("the second event arrives", lambda: len(receiver.calls) == 5)
            self.assertIn("redirects are not followed", connector.log())
        self.assertEqual([call.body["version"] for call in receiver.calls], [1, 1, 1, 1, 2])
        self.assertEqual(len({call.headers["webhook-id"] for call in receiver.calls}), 2)
        self.assertGreaterEqual(receiver.calls[3].time - receiver.calls[2].time, 1)
        self.assertEqual((elsewhere.calls, elsewhere.unverified, self.letters()), ([], 0, []))

    def test_a_failing_record_delays_only_its_key(self):
        odd, is_broken = f"{self.flow}odd", True
        receiver = Receiver(lambda call: Reply(500 if is_broken and call.body["id"] == odd else 200))

        def versions():
            return [call.body["version"] for call in receiver.calls if call.body["id"] == odd]

        self.add(1, entity="odd")
        with self.connector(receiver, "concurrency = 1") as connector:
            until("the log names the record", lambda: f"counter/{odd} version 1" in connector.log())
            self.add(2, entity="odd")
            for number in range(80):
                self.add(1, entity=str(number))
            until("all others have arrived", lambda: connector.metric("berth_connect_records_written_total") == 80)
            until("both records are held", lambda: connector.metric("berth_connect_held_records") == 2)
            self.assertGreater(connector.metric("berth_connect_lag_seconds"), 0)
            # The position has not passed them.
            self.assertEqual((connector.stop(), set(versions())), (0, {1}))
            is_broken = False
            connector.start()
            until("the key goes on", lambda: versions()[-2:] == [1, 2])
        self.assertEqual(self.letters(), [])

    def test_an_outbox_keeps_the_rows_behind_a_failing_one(self):
        path, is_broken = self.place / "shop.db", True
        receiver = Receiver(lambda call: Reply(500 if is_broken and call.body == 1 else 200))
        config = f"""
            [flows.{self.flow}]
            from = [{{ sqlite = "{path}", outbox = "outbox" }}]
            to = {{ webhook = "ADDRESS", secret = "KEY" }}
        """
        with contextlib.closing(sqlite3.connect(path, timeout=60, isolation_level=None)) as database:
            database.execute("create table outbox (id integer primary key, key text, payload text, berth_number bigint unique)")
            with Connector(self.berth, config, {"ADDRESS": receiver.url, "KEY": receiver.key}):
                for number in (1, 2, 3):
                    database.execute("insert into outbox (key, payload) values (?, ?)", (number, number))
                    until("the row is sent", lambda number=number: number in [call.body for call in receiver.calls])
                self.assertEqual(database.execute("select count(*) from outbox").fetchall(), [(3,)])
                is_broken = False
                until("the outbox is empty", lambda: not database.execute("select 1 from outbox").fetchall())
        self.assertEqual([call.body for call in receiver.calls if call.body != 1], [2, 3])

    def test_a_time_limit_makes_a_dead_letter_without_an_answer(self):
        receiver, total = Receiver(lambda call: Reply(500 if call.body["version"] == 1 else 200)), f"total-{self.flow}"
        answer = f"""answer = '{{kind: "counter", id: "{total}", command: "add", body: {{by: .record.data.by}}}}'"""
        self.add(1, 20)
        with self.connector(receiver, f'give_up_after = "1s"\n{answer}'):
            self.assertEqual(until("the next record is answered", lambda: self.berth.state("counter", total))["value"], 20)
        [letter] = self.letters()
        self.assertRegex(letter["cause"], "given up after .* 500")
        self.assertGreaterEqual(receiver.calls[-2].time - receiver.calls[0].time, 1)

    def test_a_refusal_is_a_dead_letter_and_410_stops_the_partition(self):
        receiver = Receiver(lambda call: Reply(call.body["data"]["by"], f"no: {call.headers['authorization'].split()[1]}"))
        self.add(400, 413, 422, 200)
        with self.connector(receiver, 'authorization = "TOKEN"', TOKEN="Bearer private-token") as connector:
            until("all have been sent", lambda: len(receiver.calls) == 4)
            self.add(410)
            until("the partition stops", lambda: connector.metric("berth_connect_partitions_stopped"))
        self.assertEqual(sorted(letter["value"]["data"]["by"] for letter in self.letters()), [400, 413, 422])
        self.assertIn("no: [secret]", self.letters()[0]["cause"])

    def test_keys_rotate_without_a_restart_over_tls(self):
        certificates = Certificates(self.place / "server")
        receiver, key = Receiver(tls=certificates), new_key()
        with self.connector(receiver, f'tls = {{ ca_file = "{certificates.authority}" }}') as connector:
            self.add(1)
            until("the old key works", lambda: receiver.calls)
            receiver.verifier = webhook(key)
            self.add(2)
            until("the old key fails", lambda: receiver.unverified)
            self.write_keys(receiver.key, key)
            until("the new key works", lambda: len(receiver.calls) == 2)
            self.assertEqual(len(receiver.calls[1].headers["webhook-signature"].split()), 2)
            self.assertNotIn(receiver.key[6:], connector.log())

    def test_an_answer_has_one_effect_although_its_webhook_is_repeated(self):
        has_died, total = threading.Event(), f"total-{self.flow}"

        def reply(call):
            if call.body["version"] == 2:
                has_died.wait(30)
            return Reply(200, {"fee": call.body["version"] * 10})

        receiver = Receiver(reply)
        self.add(1, 1)
        answer = f"""answer = '{{kind: "counter", id: "{total}", command: "add", body: {{by: .body.fee}}}}'"""
        with self.connector(receiver, answer) as connector:
            until("the second webhook waits", lambda: len(receiver.calls) == 2)
            connector.kill()
            has_died.set()
            connector.start()
            until("both are repeated", lambda: connector.metric("berth_connect_records_written_total") == 2)
        self.assertEqual([call.body["version"] for call in receiver.calls], [1, 2, 1, 2])
        self.assertEqual([event["data"]["by"] for event in self.berth.history("counter", total)], [10, 20])

    def test_a_replay_keeps_the_id_and_repeats_only_the_rejected_command(self):
        receiver, target = Receiver(), f"target-{self.flow}"
        count = f'{{kind: "counter", id: "{target}", command: "add", body: {{by: 1}}}}'
        deposit = f'{{kind: "account", id: "{target}", command: "deposit", body: {{amountCents: 5}}}}'
        self.add(1)
        with self.connector(receiver, f"answer = '{count}, {deposit}'") as connector:
            [letter] = until("the deposit is rejected", self.letters)
            self.assertIn("was delivered with status 200", letter["cause"])
            self.berth.command("account", target, "open")
            self.assertEqual(connector.run("replay", self.flow).returncode, 0)
        self.assertEqual([call.headers["webhook-id"] for call in receiver.calls], [letter["id"]] * 2)
        self.assertEqual((self.berth.state("counter", target)["value"], self.berth.state("account", target)["balanceCents"]), (1, 5))

    def test_a_replay_sends_a_repaired_answer(self):
        receiver, target = Receiver(), f"target-{self.flow}"
        self.berth.command("account", target, "open")
        self.berth.command("account", target, "deposit", {"amountCents": 10})
        self.add(1)
        answer = f"""answer = '{{kind: "account", id: "{target}", command: "withdraw", body: {{amountCents: %d}}}}'"""
        with self.connector(receiver, answer % 300):
            until("the withdrawal is rejected", self.letters)
        self.assertEqual(self.connector(receiver, answer % 3).run("replay", self.flow).returncode, 0)
        self.assertEqual(self.berth.state("account", target)["balanceCents"], 7)

    def test_a_killed_replay_and_another_response_have_one_effect(self):
        replies = [Reply(200, {"cents": 300}), Reply(200, {"cents": 3}), Reply(400), Reply(200, {"cents": 4})]
        receiver, target = Receiver(lambda _: replies.pop(0)), f"target-{self.flow}"
        self.berth.command("account", target, "open")
        self.berth.command("account", target, "deposit", {"amountCents": 10})
        self.add(1)
        answer = f"""answer = '{{kind: "account", id: "{target}", command: "withdraw", body: {{amountCents: .body.cents}}}}'"""
        with self.connector(receiver, answer) as connector:
            until("the withdrawal is rejected", self.letters)
        shutil.copytree(self.place / "letters", self.place / "before")
        self.assertEqual(connector.run("replay", self.flow).returncode, 0)
        # This is what a kill right after the command leaves.
        shutil.rmtree(self.place / "letters")
        (self.place / "before").rename(self.place / "letters")
        self.assertEqual([connector.run("replay", self.flow).returncode for _ in range(2)], [1, 0])
        self.assertEqual((self.berth.state("account", target)["balanceCents"], replies), (7, []))

    def test_an_answer_that_was_applied_without_a_number_is_not_applied_again(self):
        target = f"target-{self.flow}"

        def reply(call):
            # An earlier release has applied another response under this key, and was stopped before it stored its position.
            key = {"idempotency-key": f"answer-{call.headers['webhook-id']}-0-0"}
            self.berth.call("POST", f"/v1/entities/counter/{target}/add", {"by": 1}, key)
            return Reply(200, {"fee": 2})

        self.add(1)
        answer = f"""answer = '{{kind: "counter", id: "{target}", command: "add", body: {{by: .body.fee}}}}'"""
        with self.connector(Receiver(reply), answer) as connector:
            until("the other response is a letter", self.letters)
        self.assertEqual((connector.run("replay", self.flow).returncode, self.berth.state("counter", target)["value"]), (1, 1))
        self.assertIn("may have taken effect", self.letters()[0]["cause"])

    def test_typos_in_an_answer_are_refused_before_any_webhook(self):
        receiver, answer = Receiver(), """answer = '{kind: "counter", id: .record.id, command: "add", body: {by: 1}}'"""
        for right, wrong in [("counter", "countr"), ("add", "ad"), ("record", "recrod"), ("body", "bdy")]:
            self.assertRegex(self.connector(receiver, answer.replace(right, wrong)).run("check").stderr, f"to.answer: .*`{wrong}`")

    def test_wrong_settings_are_refused_without_their_secrets(self):
        receiver = Receiver()
        self.assertIn("to.answer", self.connector(receiver, "answer = '{kind'").refusal())
        said = self.connector(receiver, ADDRESS=f"http://user:hunter2@{HOST}:1/").refusal()
        self.assertIn("to.webhook", said)
        self.assertNotIn("hunter2", said)
        connector = self.connector(receiver)
        self.write_keys("hunter2")
        self.assertIn("openssl rand", connector.refusal())
        self.assertNotIn("hunter2", connector.log())


class Incoming(Case):
    @contextlib.contextmanager
    def listening(self, to="commands = true", more="", key=None, amount=".amount", **variables):
        self.key, self.port = key or new_key(), free_port()
        self.write_keys(self.key)
        config = f"""
            [flows.{self.flow}]
            from = [{{ webhook = "{HOST}:{self.port}", secret = {{ file = "{self.keys}" }} {more} }}]
            steps = [{{ jq = '{{kind: "counter", id: "{self.flow}", command: "add", body: {{by: {amount}}}}}' }}]
            to = {{ {to} }}
            {self.dead_letters}
        """
        with Connector(self.berth, config, variables) as connector:
            until("the port is open", lambda: is_listening(self.port))
            yield connector

    def headers(self, name, body, key=None, age=0):
        sent = datetime.now(UTC) - timedelta(seconds=age)
        signature = webhook(key or self.key).sign(name, sent, body)
        return {"webhook-id": name, "webhook-timestamp": str(int(sent.timestamp())), "webhook-signature": signature}

    def post(self, name, body='{"amount": 1}', **options):
        return ask(self.port, "POST", "/", body.encode(), self.headers(name, body, **options))[0]

    def total(self):
        return (self.berth.state("counter", self.flow) or {}).get("value")

    def test_success_comes_after_the_effect_and_a_repetition_has_none(self):
        with self.listening() as connector:
            for number in range(1, 6):
                self.assertEqual((self.post(f"msg_{number}"), self.total()), (204, number))
            connector.kill()
            connector.start()
            until("the port is open", lambda: is_listening(self.port))
            self.assertEqual((self.post("msg_1"), self.total()), (204, 5))
            self.assertEqual((self.post("msg_bad", '{"amount": "é"}'), self.total()), (204, 5))
            self.assertEqual([letter["position"] for letter in self.letters()], ["webhook msg_bad"])

    def test_a_database_gets_simultaneous_repetitions_once(self):
        database = shared_postgres().database("create table hooks (amount int check (amount <> 7))")
        sink = '''postgres = "DATABASE", sql = "insert into hooks select cast($1->'body'->>'by' as int) from pg_sleep(0.02)"'''
        key, ports = new_key(), []
        with contextlib.ExitStack() as running, ThreadPoolExecutor(8) as pool:
            for _ in range(2):
                running.enter_context(self.listening(sink, key=key, DATABASE=database.url))
                ports.append(self.port)

            def post(amount, port):
                body = json.dumps({"amount": amount})
                return ask(port, "POST", "/", body.encode(), self.headers(f"msg_{amount}", body))[0]

            sent = [pool.submit(post, amount, port) for amount in range(20) for port in ports * 2]
            self.assertEqual({future.result() for future in sent}, {204})
        self.assertEqual(database.rows("select amount from hooks order by 1"), [(amount,) for amount in range(20) if amount != 7])
        self.assertEqual([letter["position"] for letter in self.letters()], ["webhook msg_7"])

    def test_senders_are_served_and_sent_away_after_sigterm(self):
        def post(connection, name):
            connection.request("POST", "/", b'{"amount": 1}', self.headers(name, '{"amount": 1}'))
            response = connection.getresponse()
            response.read()
            return response.status, response.getheader("connection")

        with self.listening(BERTH_CONNECT_LEAVE_DELAY="10min") as connector:
            kept = http.client.HTTPConnection(HOST, self.port, timeout=60)
            self.assertEqual(post(kept, "before"), (204, None))
            connector.doom()
            connector.signal(signal.SIGTERM)
            until("it has begun to leave", lambda: "senders to leave" in connector.log())
            self.assertEqual(ask(connector.admin_port, "GET", "/readyz")[0], 503)
            self.assertEqual((post(kept, "during"), self.post("new"), self.total()), ((204, "close"), 204, 3))

    def test_the_idle_timeout_is_a_setting(self):
        with self.listening(BERTH_CONNECT_IDLE_TIMEOUT="100ms"):
            kept = http.client.HTTPConnection(HOST, self.port, timeout=20)
            kept.request("GET", "/")
            kept.getresponse().read()
            self.assertEqual(kept.sock.recv(1), b"", "the default would keep it for longer than the socket waits")

    def test_only_sigterm_waits_for_load_balancers(self):
        for number, delay in ((signal.SIGINT, "10min"), (signal.SIGTERM, "100ms")):
            with self.listening(BERTH_CONNECT_LEAVE_DELAY=delay) as connector:
                self.assertEqual(connector.stop(number), 0)

    def test_what_is_not_signed_now_has_no_effect(self):
        with self.listening(more=', tolerance = "1min"') as connector:
            signed = self.headers("a", '{"amount": 1}')
            statuses = [
                self.post("a", key=new_key()),
                self.post("a", age=120),
                self.post("a", age=-120),
                ask(self.port, "POST", "/", b'{"amount": 9}', signed)[0],
                ask(self.port, "POST", "/", b'{"amount": 1}')[0],
                ask(self.port, "GET", "/", None, signed)[0],
                self.post("a", "amount=1"),
                ask(self.port, "POST", "/", None, {**signed, "content-length": str(2 << 20)})[0],
            ]
            self.assertEqual((statuses, self.total(), self.letters()), ([401, 401, 401, 401, 401, 405, 400, 413], None, []))
            self.assertEqual(self.post("a", age=30), 204)
            self.assertEqual(connector.metric("berth_connect_refusals_total", flow=self.flow), 7)
            self.assertEqual(connector.log().count("401 Unauthorized: no signature matches"), 1)

    def deliver_twice(self, signature, sign, amount=".amount"):
        """`sign` makes the headers of a key and a body."""
        body = '{"id": "evt_1", "amount": 3, "name": "Müller"}'
        with self.listening(more=f', signature = "{signature}"', amount=amount):
            keys = (new_key(), self.key, self.key)
            statuses = [ask(self.port, "POST", "/", body.encode(), sign(key, body))[0] for key in keys]
            self.assertEqual((statuses, self.total()), ([401, 204, 204], 3))

    def test_a_record_from_github_has_its_event(self):
        # @octokit/webhooks-methods has made this signature.
        signature = "sha256=4364f926e0273c9bdde352325f4ec235dcae001a69d70d5a0a0c72d9321533b8"
        headers = {"x-hub-signature-256": signature, "x-github-delivery": "1", "x-github-event": "push"}
        with self.listening(more=', signature = "github"', key="a secret of the repository", amount="(.event | length) * .body.amount"):
            self.assertEqual((ask(self.port, "POST", "/", b'{"amount": 3}', headers)[0], self.total()), (204, 12))

    @full_only
    def test_the_library_of_svix_signs(self):
        need("svix==2.12.0")
        import svix

        def sign(key, body):
            now = datetime.now(UTC)
            signature = svix.Webhook(key).sign("msg_1", now, body)
            return {"svix-id": "msg_1", "svix-timestamp": str(int(now.timestamp())), "svix-signature": signature}

        self.deliver_twice("standard", sign)

    @full_only
    def test_the_library_of_stripe_signs(self):
        need("stripe==17.2.0")
        import stripe

        self.deliver_twice("stripe", lambda key, body: {"stripe-signature": stripe.WebhookSignature.generate_signature_header(body, key)})

    @full_only
    def test_the_library_of_github_signs(self):
        subprocess.run(["npm", "install", "--silent", "--prefix", self.place, "@octokit/webhooks-methods@6.0.0"], check=True)
        script = "import { sign } from '@octokit/webhooks-methods'; console.log(await sign(...process.argv.slice(1)))"

        def sign(key, body):
            signature = subprocess.check_output(["node", "--input-type=module", "-e", script, key, body], cwd=self.place, text=True)
            return {"x-hub-signature-256": signature.strip(), "x-github-delivery": "1", "x-github-event": "push"}

        self.deliver_twice("github", sign, ".body.amount")

    def test_keys_rotate_without_a_restart(self):
        with self.listening():
            key = new_key()
            self.write_keys(self.key, key)
            until("the new key works", lambda: self.post("new", key=key) == 204)
            self.assertEqual(self.post("old"), 204)
            self.write_keys(key)
            until("the old key is revoked", lambda: self.post("old") == 401)

    def test_the_port_speaks_tls(self):
        certificates, body = Certificates(self.place / "server"), '{"amount": 7}'
        with self.listening(more=f', tls = {{ certificate_file = "{certificates.certificate}", key_file = "{certificates.key}" }}'):
            context = ssl.create_default_context(cafile=certificates.authority)
            with contextlib.closing(http.client.HTTPSConnection(HOST, self.port, context=context)) as connection:
                connection.request("POST", "/", body, self.headers("a", body))
                self.assertEqual((connection.getresponse().status, self.total()), (204, 7))

    def stall(self, requests):
        """Sends requests while the sink is stalled. Exactly those that succeed may have an effect."""
        is_free = threading.Event()
        receiver = Receiver(lambda _: Reply(200 if is_free.wait(60) else 500))
        with self.listening('webhook = "ADDRESS", secret = "KEY"', ADDRESS=receiver.url, KEY=receiver.key), ThreadPoolExecutor(400) as pool:
            results = [pool.submit(self.post, "first", '{"amount": 0}')]
            until("the sink stalls", lambda: receiver.calls)
            results += [pool.submit(self.post, str(number), json.dumps({"amount": number})) for number in range(1, requests)]
            until("one is refused", lambda: any(result.done() and result.result() == 429 for result in results))
            self.assertNotIn(204, [result.result() for result in results if result.done()])
            is_free.set()
            statuses = [result.result() for result in results]
            self.assertEqual(self.post("last", '{"amount": -1}'), 204)
        arrived = {call.body["body"]["by"] for call in receiver.calls}
        for number, status in enumerate(statuses):
            self.assertIn((status, number in arrived), [(204, True), (429, False), (503, True)])

    def test_a_full_queue_answers_429(self):
        self.stall(320)

    @full_only
    def test_a_request_that_waits_too_long_gets_429_and_has_no_effect(self):
        self.stall(40)
