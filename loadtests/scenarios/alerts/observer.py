"""Watches a cluster as its operators do: through `berth status`, the console, the metric of findings, and the alerts."""

import json
import re
import subprocess
from collections.abc import Callable

from harness import Cluster, ask, until
from scenarios.alerts import rules


class Observer:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.scrapes: list[rules.Samples] = []

    def status(self, *words: str) -> subprocess.CompletedProcess[str]:
        url = "http://{}:{}".format(*self.cluster.gateway.admin)
        return subprocess.run([f"{self.cluster.shape.programs}/berth", "status", "--url", url, *words], capture_output=True, text=True)

    def findings(self) -> set[str]:
        """The codes of the critical findings and warnings. Fails unless the metric, the console and the command agree."""
        gateway = self.cluster.gateway
        lines = re.findall(r"^berth_gateway_findings\{(.*)\} [1-9]", rules.page(gateway), re.MULTILINE)
        # The host is that of a forwarded port, because the console serves anonymous callers under no other.
        overview, status = ask(gateway.admin, "GET", "/console/api/overview", headers={"host": "localhost"}), self.status("--json")
        assert overview.status == 200 and status.returncode == 0, f"the gateway does not answer: {overview.body!r} {status.stderr}"
        labelled = [dict(re.findall(r'(\w+)="([^"]*)"', line)) for line in lines]
        metric, console, command = (
            {finding["code"] for finding in findings if finding["severity"] != "info"}
            for findings in (labelled, overview.json()["cluster"]["findings"], json.loads(status.stdout)["findings"])
        )
        assert metric == console == command, f"the metric has {metric}, the console {console}, and the command {command}"
        return metric

    def expect(self, findings: set[str] | None, alerts: set[str], load: Callable[[], object] = lambda: None) -> None:
        """Waits until the cluster has these findings, and its state raises these alerts if it lasts. Others may accompany them, but no
        worse alert. So two empty sets mean a sound cluster. `findings` is None if no gateway runs."""

        def holds() -> bool:
            before = rules.scrape(self.cluster)
            load()
            found = set() if findings is None else self.findings()
            assert findings <= found if findings else not found, f"the findings are {found}"
            scrapes = self.scrapes + rules.continued(before, rules.scrape(self.cluster))
            fired = rules.firing(scrapes)
            assert alerts <= fired.keys() if alerts else not fired, f"the alerts are {fired}"
            assert ("critical" in fired.values()) == any(fired[name] == "critical" for name in alerts), f"the alerts are {fired}"
            # The next state follows this one, so that its alerts have to end.
            self.scrapes = scrapes[-rules.STATE_MINUTES :]
            print(f"  findings: {', '.join(sorted(found)) or 'none'}; alerts: {', '.join(sorted(fired)) or 'none'}", flush=True)
            return True

        until(f"there are the findings {findings or '(none)'} and the alerts {alerts or '(none)'}", holds)

    def expect_sound(self) -> None:
        self.expect(set(), set())
        until("`berth status --check` passes", lambda: self.status("--check").returncode == 0)
