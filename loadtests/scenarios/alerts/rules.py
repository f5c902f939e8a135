"""Scrapes real processes, and lets promtool evaluate the chart's alerts on those samples. Alerts wait for many minutes, so a state is
scraped twice and then continued: gauges keep their values, and counters go on growing as they did between the scrapes."""

import contextlib
import http.client
import json
import re
import subprocess
import tempfile

from harness import ROOT, Cluster, Gateway
from harness.cluster import Member

Samples = dict[str, float]

RULES = ROOT / "deploy/chart/files/alerts.yaml"
# Longer than the delay of any alert about an outage.
STATE_MINUTES = 20
SCRAPE_SECONDS_MAX = 10
# These depend on the speed and the disk of the machine that runs the tests.
OF_THE_MACHINE = {"BerthCommandsSlow", "BerthDiskFills"}
USED = {*re.findall(r"\bberth_\w+", RULES.read_text())}


def page(process: Member) -> str:
    """Empty if the process does not answer."""
    with contextlib.closing(http.client.HTTPConnection(*process.admin, timeout=SCRAPE_SECONDS_MAX)) as connection:
        try:
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode()
        except (OSError, http.client.HTTPException):
            return ""


def scrape(cluster: Cluster) -> Samples:
    """The series that the rules use, with the labels that the Prometheus operator adds."""
    samples = {}
    for process in cluster.processes:
        service = "berth-admin" if isinstance(process, Gateway) else "berth-nodes"
        target, text = f'namespace="default",service="{service}",pod="{process.name}"', page(process)
        samples[f"up{{{target}}}"] = 1.0 if text else 0.0
        for name, labels, value in re.findall(r"^(\w+)\{(.*)\} (\S+)$", text, re.MULTILINE):
            if name in USED:
                # Prometheus drops empty labels when it scrapes. The order of labels changes with each start of a process.
                own = ",".join(sorted(re.findall(r'\w+="[^"]+"', labels)))
                samples[f"{name}{{{target},{own}}}"] = float(value)
    return samples


def continued(first: Samples, second: Samples) -> list[Samples]:
    """One scrape for each minute of a state."""
    growth = {name: max(value - first.get(name, 0), 0) for name, value in second.items() if re.match(r"\w+_(total|bucket)\{", name)}
    return [{name: value + minute * growth.get(name, 0) for name, value in second.items()} for minute in range(STATE_MINUTES)]


def firing(scrapes: list[Samples], interval_seconds: int = 60, ever: bool = False) -> dict[str, str]:
    """The alerts that fire at the last scrape, or with `ever` at any, and their severities. The name of an alert that stands for many
    findings is followed by a colon and the code."""
    names = sorted({name for samples in scrapes for name in samples})
    series = [{"series": name, "values": " ".join(f"{each[name]:f}" if name in each else "stale" for each in scrapes)} for name in names]
    interval, end = f"{interval_seconds}s", f"{(len(scrapes) - 1) * interval_seconds}s"
    alerts = f'max_over_time(ALERTS{{alertstate="firing"}}[{end}])' if ever else 'ALERTS{alertstate="firing"}'
    # promtool prints a result only if it differs from the expected one.
    query = {"expr": f"count by (alertname, code, severity) ({alerts})", "eval_time": end, "exp_samples": []}
    test = {"interval": interval, "input_series": series, "promql_expr_test": [query]}
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump({"rule_files": [str(RULES)], "evaluation_interval": interval, "tests": [test]}, file)
        file.flush()
        done = subprocess.run(["promtool", "test", "rules", file.name], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    found = re.findall(r'\{alertname="(\w+)", (?:code="([\w-]+)", )?severity="(\w+)"\}', done.stdout)
    if done.returncode and not found:
        raise RuntimeError(f"promtool has failed: {done.stdout}")
    return {f"{name}:{code}" if code else name: severity for name, code, severity in found if name not in OF_THE_MACHINE}
