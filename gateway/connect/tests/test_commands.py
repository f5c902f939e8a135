"""The sink of commands: what becomes of a rejection when the connector or a replay is killed."""

import json
import unittest

from cluster import shared_berth
from connector import Connector
from support import folder, full_only, unique

from harness import until


def targets(letters):
    return [json.loads(path.read_text())["value"]["id"] for path in letters.glob("*/*.json")]


class Commands(unittest.TestCase):
    def test_a_rejection_survives_a_kill_and_its_replay_has_one_effect(self):
        berth, name, source, letters = shared_berth(), unique("commands"), folder("commands") / "in.ndjson", folder("letters")
        commands = [("open", None), ("withdraw", {"amountCents": 5}), ("deposit", {"amountCents": 1})]
        records = [{"kind": "account", "id": name, "command": command, "body": body} for command, body in commands]
        lines = [json.dumps(record) + "\n" for record in records]
        source.write_text("".join(lines[:2]))
        flow = f'[flows.{name}]\nfrom = [{{ files = "{source}" }}]\nto = {{ commands = true }}\n'

        def amounts():
            return [(event["type"], event["data"]["amountCents"]) for event in berth.history("account", name)[1:]]

        self.assertIn("needs `dead_letters`", Connector(berth, flow).refusal())
        with Connector(berth, flow + f'dead_letters = {{ folder = "{letters}" }}\n') as connector:
            [path] = until("the rejection is a letter", lambda: list(letters.glob("*/*.json")))
            # This is what a kill leaves at the worst moment: Berth has rejected the command, and nothing says so.
            self.assertEqual((connector.stop(), connector.run("reset", name).returncode), (0, 0))
            path.unlink()

            berth.command("account", name, "deposit", {"amountCents": 100})
            source.write_text("".join(lines))
            connector.start()
            until("the last record has taken effect", lambda: len(amounts()) > 1)
            self.assertEqual(amounts(), [("deposited", 100), ("deposited", 1)])
            [path] = letters.glob("*/*.json")
            letter = path.read_text()
            self.assertIn("insufficient-funds", json.loads(letter)["cause"])

            # The second round is a replay that was killed before it had removed the letter.
            for _ in range(2):
                path.write_text(letter)
                replay = connector.run("replay", name)
                self.assertEqual((replay.returncode, path.exists()), (0, False), replay.stderr)
                self.assertEqual(amounts(), [("deposited", 100), ("deposited", 1), ("withdrawn", 5)])

    def connector_with_letters(self, name, letters):
        """Its flow makes a dead letter of a withdrawal from the accounts NAME-kept and NAME-erased."""
        berth, source = shared_berth(), folder("commands") / "in.ndjson"
        withdrawal = {"kind": "account", "command": "withdraw", "body": {"amountCents": 5}}
        records = [{**withdrawal, "id": f"{name}-{end}"} for end in ("kept", "erased")]
        source.write_text("".join(json.dumps(record) + "\n" for record in records))
        for record in records:
            berth.command("account", record["id"], "open", None)
        flow = f'[flows.{name}]\nfrom = [{{ files = "{source}" }}]\nto = {{ commands = true }}\ndead_letters = {{ folder = "{letters}" }}'
        return Connector(berth, flow)

    def test_a_replay_sends_nothing_to_an_erased_entity(self):
        name, letters = unique("commands"), folder("letters")
        with self.connector_with_letters(name, letters) as connector:
            until("both commands are letters", lambda: len(targets(letters)) == 2)
            connector.stop()
            shared_berth().delete("account", f"{name}-erased", erase=True)
            connector.run("replay", name)
        self.assertEqual(targets(letters), [f"{name}-kept"])

    @full_only
    def test_a_running_flow_removes_commands_to_erased_entities(self):
        name, letters = unique("commands"), folder("letters")
        with self.connector_with_letters(name, letters) as connector:
            until("both commands are letters", lambda: len(targets(letters)) == 2)
            shared_berth().delete("account", f"{name}-erased", erase=True)
            until("the flow has swept", lambda: "dead letters of erased entities were removed" in connector.log())
        self.assertEqual(targets(letters), [f"{name}-kept"])

    def test_a_command_that_took_effect_is_no_letter_when_its_repetition_is_invalid(self):
        berth, name, source, letters = shared_berth(), unique("commands"), folder("commands") / "in.ndjson", folder("letters")
        source.write_text("{}\n")
        berth.command("counter", f"{name}-event", "add", {"by": 1})
        # One record has a sequence number, and the other an idempotency key. The second run stands for a kind that has become stricter.
        for body, is_first in (("1", True), ('"one"', False)):
            flow = f"""
                [flows.{name}]
                from = [{{ files = "{source}" }}, {{ feed = "counter", prefix = "{name}-", from = "start" }}]
                steps = [{{ jq = '{{kind: "counter", id: "{name}", command: "add", body: {{by: {body}}}}}' }}]
                to = {{ commands = true }}
                dead_letters = {{ folder = "{letters}" }}
            """
            with Connector(berth, flow) as connector:
                until("both records are done", lambda: connector.metric("berth_connect_records_read_total") == 2)
                self.assertEqual(connector.stop(), 0)
            if is_first:
                self.assertIn("take effect a second time", connector.run("reset", name).stderr)
                self.assertEqual(connector.run("reset", name, "--accept-repeats").returncode, 0)
        self.assertEqual((berth.state("counter", name)["value"], list(letters.rglob("*.json"))), (2, []))
