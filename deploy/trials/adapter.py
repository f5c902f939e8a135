#!/usr/bin/env python3
"""Stands in for prometheus-adapter on a trial cluster that lacks it. It asks for no credential, so never run it elsewhere.

It serves the custom metrics of pods with the rule in deploy/chart/files/adapter-values.yaml, from a real Prometheus, and finds pods with
kubectl. Register it as the APIService v1beta1.custom.metrics.k8s.io. Needs PyYAML.
"""

import argparse
import json
import re
import ssl
import subprocess
import time
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import yaml

GROUP = "custom.metrics.k8s.io/v1beta1"
[RULE] = yaml.safe_load((Path(__file__).resolve().parents[1] / "chart/files/adapter-values.yaml").read_text())["rules"]["custom"]
LABELS = {target["resource"]: label for label, target in RULE["resources"]["overrides"].items()}


class Adapter(BaseHTTPRequestHandler):
    prometheus: str

    def do_GET(self) -> None:
        url = urllib.parse.urlsplit(self.path)
        path, found = urllib.parse.unquote(url.path), None
        if path == f"/apis/{GROUP}":
            listed = [{"name": f"pods/{name}", "namespaced": True, "kind": "MetricValueList", "verbs": ["get"]} for name in self.names()]
            found = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": GROUP, "resources": listed}
        elif (asked := re.fullmatch(rf"/apis/{GROUP}/namespaces/([-a-z0-9]+)/pods/\*/(\w+)", path)) and asked[2] in self.names():
            selector = dict(urllib.parse.parse_qsl(url.query)).get("labelSelector", "")
            found = {"kind": "MetricValueList", "apiVersion": GROUP, "metadata": {}, "items": self.values(asked[1], selector, asked[2])}
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(found or {"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 404}).encode())

    def ask(self, route: str, parameters: dict[str, object]) -> Any:
        with urllib.request.urlopen(f"{self.prometheus}/api/v1/{route}?{urllib.parse.urlencode(parameters)}", timeout=10) as answer:
            return json.load(answer)["data"]

    def names(self) -> set[str]:
        return {series["__name__"] for series in self.ask("series", {"match[]": RULE["seriesQuery"], "start": time.time() - 600})}

    def values(self, namespace: str, selector: str, name: str) -> list[Any]:
        command = ["kubectl", "get", "pods", f"--namespace={namespace}", f"--selector={selector}", "--output=jsonpath={.items[*].metadata.name}"]
        pods = subprocess.check_output(command, text=True).split()
        matchers = f'{LABELS["namespace"]}="{namespace}",{LABELS["pod"]}=~"{"|".join(pods)}"'
        fields = {"Series": name, "LabelMatchers": matchers, "GroupBy": LABELS["pod"]}
        query = re.sub(r"<<\.(\w+)>>", lambda field: fields[field[1]], RULE["metricsQuery"])
        return [
            {
                "describedObject": {"apiVersion": "/v1", "kind": "Pod", "namespace": namespace, "name": sample["metric"][LABELS["pod"]]},
                "metricName": name,
                "timestamp": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
                "value": f"{int(float(sample['value'][1]) * 1000)}m",
            }
            for sample in self.ask("query", {"query": query})["result"]
        ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--listen", required=True, metavar="HOST:PORT")
    parser.add_argument("--prometheus", required=True, metavar="URL")
    parser.add_argument("--certificate", required=True, metavar="FILE", help="a certificate and its key, as PEM")
    options = parser.parse_args()
    Adapter.prometheus = options.prometheus
    host, _, port = options.listen.rpartition(":")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(options.certificate)
    with ThreadingHTTPServer((host, int(port)), Adapter) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        server.serve_forever()


if __name__ == "__main__":
    main()
