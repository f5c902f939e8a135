"""Flows and their own cluster: a restore that loses events, and credentials and TLS."""

import hashlib
import re
import shutil
import signal
import unittest
from datetime import datetime

import test_flows
from cluster import Berth
from connector import Connector
from support import PROGRAMS, Program, folder
from test_flows import STOPPED

from chaos.servers import Certificates
from harness import HOST, Node, ask, free_port, until


class OwnCluster(unittest.TestCase):
    def test_lost_history_stops_the_flow_until_it_is_resumed(self):
        place = folder("archive")
        archive, earlier = place / "now", place / "earlier"
        archive.mkdir()
        settings = {"BERTH_ARCHIVE__URL": str(archive), "BERTH_ARCHIVE__RESTORE": "latest", "BERTH_ARCHIVE__INTERVAL": "1s"}
        with Berth(shards=1, node_settings=settings) as berth:
            flow, [node] = test_flows.Flow(berth), berth.nodes
            connector = flow.connector("[.version, .data.by]")
            flow.add(1)
            self.assertEqual(node.stop(), 0)
            shutil.copytree(archive, earlier)
            node.start()
            flow.add(41)
            with connector:
                flow.expect([[1, 1], [2, 41]])
                self.assertEqual(connector.stop(), 0)

            berth.kill_all()
            berth.nodes[0].wipe()
            shutil.rmtree(archive)
            earlier.rename(archive)
            berth.start()
            flow.add(81)
            with connector:
                until("a partition has stopped", lambda: connector.metric(STOPPED) and "history-changed" in connector.log())
                self.assertRegex(connector.log(), f"history-changed.*berth-connect resume {flow.name}")
                self.assertEqual(connector.stop(), 0)
            flow.expect([[1, 1], [2, 41]])

            resumed = connector.run("resume", flow.name)
            self.assertEqual(resumed.returncode, 0, resumed.stderr)
            with connector:
                flow.expect([[1, 1], [2, 41], [2, 81]])
                self.assertEqual(connector.metric(STOPPED), 0)

    def test_resume_repeats_all_partitions_after_one_time(self):
        # A restore names one time for all shards. Only a recovery cuts each of them at its own last write.
        with Berth(nodes=3, shards=2) as berth:
            flow = test_flows.Flow(berth)
            survivor, *lost = berth.nodes
            connector = flow.connector("{time, by: .data.by}")
            amounts = list(range(1, 25))
            # Without this node, each write needs the survivor.
            self.assertEqual(lost[0].stop(signal.SIGINT), 0)
            flow.add(*amounts)
            berth.start()
            self.assertEqual(survivor.stop(signal.SIGINT), 0)
            flow.add(*range(41, 65))
            with connector:
                until("the table has all events", lambda: len(flow.results()) == 48)
                self.assertEqual(connector.stop(), 0)

            for node in lost:
                node.kill()
            survivor.start()
            until("all shards are recovered", lambda: recover(survivor))
            until("the feed is served", lambda: berth.call("GET", "/v1/feed")[0] == 200)

            resumed = connector.run("resume", flow.name)
            self.assertEqual(resumed.returncode, 0, resumed.stderr)
            [time] = re.findall(r"repeats all that has survived after (\S+);", resumed.stdout + resumed.stderr)
            kept = [row for row in flow.results() if datetime.fromisoformat(row["time"]) <= datetime.fromisoformat(time)]
            self.assertLess(len(kept), len(amounts), "one shard has events after the other's last")
            flow.query("delete from results")
            with connector:
                until("the rest comes again", lambda: sorted(row["by"] for row in kept + flow.results()) == amounts)

    def test_a_token_with_the_least_roles_works_over_tls_and_can_be_replaced(self):
        flow, place, port, admin_port = test_flows.Flow(), folder("access"), free_port(), free_port()
        certificates, token = Certificates(place / "tls"), place / "token"
        reading, grouping = f"read:counter:{flow.prefix}", f"write:berth-consumer:connect/{flow.name}/"
        noting = f"write:berth-import:{flow.name}/"
        roles = {"first": [reading, grouping, noting], "second": [reading, grouping, noting], "member": [reading, grouping]}
        roles["reader"] = [reading, f"read:counter:{flow.name}"]
        roles["sender"] = [reading, "write:berth-consumer:connect/copy/", "write:document"]
        keys = {name: f"{name}-0123456789abcdef0123456789abcdef" for name in roles}
        hashes = {name: hashlib.sha256(key.encode()).hexdigest() for name, key in keys.items()}
        entries = [f'[[keys]]\nname = "{name}"\nhash = "sha256:{hashes[name]}"\nroles = {roles[name]}\n' for name in roles]
        (place / "keys.toml").write_text("".join(entries))
        settings = {
            "BERTH_LISTEN": f"{HOST}:{port}",
            "BERTH_ADMIN_LISTEN": f"{HOST}:{admin_port}",
            "BERTH_NODES": flow.berth.gateway.settings["BERTH_NODES"],
            "BERTH_AUTH__KEYS_FILE": str(place / "keys.toml"),
            "BERTH_TLS__CERTIFICATE_FILE": str(certificates.certificate),
            "BERTH_TLS__KEY_FILE": str(certificates.key),
        }
        variables = {"BERTH_CONNECT_URL": f"https://{HOST}:{port}", "BERTH_CONNECT_CA_FILE": str(certificates.authority)}
        with Program("gateway", [str(PROGRAMS / "berth-gateway")], settings):
            until("the gateway is ready", lambda: ask(admin_port, "GET", "/readyz")[0] == 200)
            self.assertIn("needs a valid `token`", flow.connector(variables=variables).refusal())
            self.assertIn(grouping, flow.connector(variables={**variables, "BERTH_TOKEN": keys["reader"]}).refusal())
            self.assertIn(noting, flow.connector(variables={**variables, "BERTH_TOKEN": keys["member"]}).refusal())

            token.write_text(keys["first"] + "\n")
            connector = flow.connector(".data.by", variables=variables)
            connector.config.write_text(f'token = {{ file = "{token}" }}\n{connector.config.read_text()}')
            with connector:
                flow.add(1)
                flow.expect([1])
                token.write_text(keys["second"])
                until("the group hears from the new key", lambda: principals(flow) == {"key:second"})
                flow.add(2)
                flow.expect([1, 2])
                self.assertNotIn("0123456789abcdef", connector.log())

            flow.berth.command("counter", flow.name, "add", {"by": 1})
            reader = flow.connector(variables={**variables, "BERTH_TOKEN": keys["reader"]})
            export = ("export", "--family", f"counter/{flow.name}")
            self.assertIn("name the kinds to export: counter", reader.run(*export).stderr)
            self.assertIn("1 record written", reader.run(*export, "counter", "--states").stderr)

            copy = f"""
                [flows.copy]
                from = [{{ feed = "counter", prefix = "{flow.prefix}", from = "start" }}]
                steps = [{{ jq = '{{kind: "document", id, command: "put", body: {{value: .data.by}}}}' }}]
                to = {{ commands = true }}
                dead_letters = {{ folder = "failed" }}
            """
            self.assertIn("write:berth-import:copy/", Connector(flow.berth, copy, {**variables, "BERTH_TOKEN": keys["sender"]}).refusal())


def recover(survivor: Node) -> bool:
    """Recovers the two shards and the system shard, once the node offers all of them."""
    answer = ask(survivor.admin, "GET", "/v1/recovery")
    offered = [shard for shard in answer.json()["shards"] if shard["confirm"]] if answer.status == 200 else []
    if len(offered) < 3:
        return False

    for shard in offered:
        recovered = ask(survivor.admin, "POST", f"/v1/recovery/{shard['shard']}", {"confirm": shard["confirm"]})
        assert recovered.status == 200, recovered.body
    return True


def principals(flow):
    return {event.get("principal") for event in flow.berth.history("berth-consumer", flow.group())[-1:]}
