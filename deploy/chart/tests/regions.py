"""Checks the values for several regions, for service meshes, and for TLS on the admin port. check.py runs these."""

import json
from typing import Any

from inputs import DIGEST, Rendered, entries, notes, refused
from support import TESTS, Object

PEERS = {"ipBlock": {"cidr": "10.2.0.0/16"}}
STRETCHED: Object = {
    "existingSecret": "own",
    "cluster": {"expect": 5, "extraSeeds": ["us.example:7400"]},
    "networkPolicy": {"peersFrom": [PEERS]},
}
REPLICATE: Object = {"token": {"secret": "shared"}, "peers": {"us": {"url": "https://us.example"}}}
KEYS: Object = {"keys": [{"name": "replicate", "hash": DIGEST, "roles": ["replicate"]}]}
# Every kind of pod, and a second Service for the public port.
ALL_PODS: Object = {
    "auth": KEYS,
    "replicate": REPLICATE,
    "feed": {"kinds": ["cart"]},
    "connect": {"flows": {"carts": {"from": [{"feed": "cart"}], "to": {"files": "/out"}}}},
    "grpcRoute": {"enabled": True, "parentRefs": [{"name": "public"}]},
    "networkPolicy": {"adminFrom": [{"podSelector": {}}]},
}
# The end of a Deployment's name, and its component.
MESHED = {"gateways": "gateways", "connect": "connect", "replicate-us": "replicate"}


def rendered_with(helm: str, *arguments: str, **values: Any) -> Rendered:
    return Rendered(helm, json.dumps(values), *arguments)


def sources(rendered: Rendered, component: str, port: int) -> list[Object] | None:
    """Who may reach a port, or None for everybody. Raises KeyError if nobody may."""
    rules = rendered.one("NetworkPolicy", component)["spec"]["ingress"]
    return {each["port"]: rule.get("from") for rule in rules for each in rule["ports"]}[port]


def rules_of(rendered: Rendered) -> list[Object]:
    return [rule for group in rendered.one("PrometheusRule", "")["spec"]["groups"] for rule in group["rules"]]


# ---- One cluster over several regions


def regions_reach_the_programs(helm: str) -> None:
    rendered = rendered_with(helm, region="1", cluster={"roundTrip": "80ms", "preferredRegions": ["1", "us"]})
    nodes, gateways = rendered.variables("nodes"), rendered.variables("gateways")
    assert (nodes["BERTH_REGION"], gateways["BERTH_REGION"], nodes["BERTH_CLUSTER__ROUND_TRIP"]) == ("1", "1", "80ms")
    assert json.loads(nodes["BERTH_CLUSTER__PREFERRED_REGIONS"]) == ["1", "us"]
    assert not [name for name in gateways if name.startswith("BERTH_CLUSTER__")]
    labelled = rendered_with(helm, "--kube-version", "1.35", regionFromLabel=True)
    for component in ("nodes", "gateways"):
        assert ("fieldPath", "metadata.labels['topology.kubernetes.io/region']") in entries(labelled.container(component))
        assert ("topologyKey", "topology.kubernetes.io/region") in entries(labelled.pod(component))
        assert all(rule["matchLabelKeys"] == ["pod-template-hash"] for rule in labelled.pod(component)["spec"]["topologySpreadConstraints"])
    refused(helm, "regionFromLabel: true", "needs Kubernetes 1.35 or later", "--kube-version", "1.34.3-gke.1")
    refused(helm, "{region: eu, regionFromLabel: true}", "only one of them")
    refused(helm, "cluster: {roundTrip: 401ms}", "the most is 400ms")
    refused(helm, "cluster: {preferredRegions: [eu]}", "set region")


def releases_of_one_cluster_reach_each_other(helm: str) -> None:
    rendered = rendered_with(helm, **STRETCHED | {"networkPolicy": {"peersFrom": [PEERS], "adminFrom": [{"podSelector": {}}]}})
    seeds = "berth-nodes.$(POD_NAMESPACE).svc:7400,us.example:7400"
    assert (rendered.variables("nodes")["BERTH_CLUSTER__SEEDS"], rendered.variables("gateways")["BERTH_NODES"]) == (seeds, seeds)
    assert rendered.one("ConfigMap", "nodes")["data"]["expect"] == "5"
    assert all(PEERS in (sources(rendered, "nodes", port) or []) for port in (7400, 7490))


def releases_that_would_stay_apart_are_refused(helm: str) -> None:
    seeds = STRETCHED["cluster"]["extraSeeds"]
    for change, said in (
        ({"cluster": {"extraSeeds": seeds}}, "cluster.expect"),
        ({"cluster": {"extraSeeds": seeds, "expect": 3}}, "a cluster of their own"),
        ({"cluster": {"extraSeeds": ["us.example"], "expect": 5}}, "extraSeeds"),
        ({"existingSecret": "", "clusterId": "shop"}, "same cluster id and peer secret"),
        ({"networkPolicy": {}}, "networkPolicy.peersFrom"),
    ):
        refused(helm, json.dumps(STRETCHED | change), said)
    text = notes(helm, json.dumps(STRETCHED))
    assert "have no region" in text and "deletes all data" not in text, text


def alerts_of_one_release_need_no_others(helm: str) -> None:
    alone = rules_of(rendered_with(helm, prometheusRule={"enabled": True}))
    partial = rules_of(rendered_with(helm, prometheusRule={"enabled": True}, **STRETCHED))
    names = sorted(rule["alert"] for rule in partial)
    assert names == sorted([*(rule["alert"] for rule in alone), "BerthLinksSlow", "BerthMajorityInOneRegion"]), names
    for metric in ("berth_node_owned_shards", "berth_node_hosted_shards"):
        assert [any(f"sum({metric}" in rule["expr"] for rule in rules) for rules in (alone, partial)] == [True, False]
    files = rendered_with(helm, dashboard={"enabled": True}, **STRETCHED).one("ConfigMap", "dashboard")["data"]
    panel = next(panel for panel in json.loads(files["berth.json"])["panels"] if panel["title"] == "Shards without an owner")
    assert panel["targets"][0]["expr"] == 'max(berth_node_ownerless_shards{namespace="$namespace", service="$release-nodes"})'


def every_alert_names_its_release(helm: str) -> None:
    named: set[str] = set()
    scaled = {"nodes": {"autoscaling": {"enabled": True}}}
    for values, more in (("linkerd", {}), ("connect", {}), ("default", STRETCHED), ("default", scaled)):
        arguments = ("--values", str(TESTS / "values" / f"{values}.yaml"), "--namespace", "007", "--set", "prometheusRule.enabled=true")
        for rule in rules_of(Rendered(helm, json.dumps(more), *arguments, release="1234")):
            assert (rule["labels"]["namespace"], rule["labels"]["release"]) == ("007", "1234"), rule
            named.add(rule["alert"])
    files = "".join(file.read_text() for file in (TESTS.parent / "files").glob("*alerts.yaml"))
    assert named == {line.split()[-1] for line in files.splitlines() if "- alert: " in line}


# ---- Replicated kinds


def each_peer_gets_a_connector_with_its_files(helm: str) -> None:
    values = str(TESTS / "values" / "linkerd.yaml")
    rendered = Rendered(helm, "prometheusRule: {enabled: true}", "--values", values, "--namespace", "sales", release="shop")

    def arguments(peer: str) -> dict[str, object]:
        """By flag, with the Secret and its entry in place of a file."""
        pod = rendered.pod(f"replicate-{peer}")
        selector = rendered.one("Deployment", f"replicate-{peer}")["spec"]["selector"]["matchLabels"]
        assert selector.items() <= pod["metadata"]["labels"].items() and peer in selector.values()
        container = pod["spec"]["containers"][0]
        secrets = [source["secret"] for source in pod["spec"]["volumes"][0]["projected"]["sources"]]
        folder = container["volumeMounts"][0]["mountPath"]
        files = {f"{folder}/{item['path']}": (secret["name"], item["key"]) for secret in secrets for item in secret["items"]}
        return {flag: files.get(value, value) for flag, value in (argument.split("=", 1) for argument in container["args"])}

    own: Object = {"--to": "https://shop-berth.$(POD_NAMESPACE).svc:80", "--to-ca-file": ("public-tls", "ca.crt")}
    own["--to-token-file"] = ("replicate-key", "api-key")
    assert arguments("asia") == {**own, "--from": "https://asia.example.com", "--from-token-file": ("replicate-key", "api-key")}
    assert [arguments("us")[f"--from-{file}-file"] for file in ("token", "ca")] == [("us-key", "key"), ("us-authority", "ca.crt")]
    rules = {rule["alert"]: rule["expr"] for rule in rules_of(rendered) if rule["alert"].startswith("BerthReplication")}
    assert len(rules) == 4 and rules["BerthReplicationMissing"].endswith("< 2"), rules
    assert all('namespace="sales", service="shop-berth-replicate"' in rule and "default" not in rule for rule in rules.values())


def a_connector_needs_a_credential_with_its_role(helm: str) -> None:
    refused(helm, json.dumps({"auth": KEYS, "replicate": {"peers": REPLICATE["peers"]}}), "replicate.token.secret")
    refused(helm, json.dumps({"replicate": REPLICATE}), "roles: [replicate]")
    assert "volumes" not in rendered_with(helm, auth={"mode": "off"}, replicate={"peers": REPLICATE["peers"]}).pod("replicate-us")["spec"]


# ---- Service meshes


def istio_gets_what_it_needs(helm: str) -> None:
    rendered = rendered_with(helm, mesh="istio", **ALL_PODS)
    check_meshed_pods(rendered, tunnel=15008, metrics=15020)
    # Nodes have no proxy that could end their drain, delay their greetings or refuse them while they leave.
    for pod in (rendered.pod("nodes"), rendered.one("Pod", "test")):
        assert {"sidecar.istio.io/inject": "false", "istio.io/dataplane-mode": "none"}.items() <= pod["metadata"]["labels"].items()
    assert "7400" in rendered.pod("gateways")["metadata"]["annotations"]["traffic.sidecar.istio.io/excludeOutboundPorts"].split(",")
    for name, component in MESHED.items():
        metadata, policy = rendered.pod(name)["metadata"], rendered.one("PeerAuthentication", component)["spec"]
        assert (metadata["labels"]["sidecar.istio.io/inject"], metadata["annotations"]["sidecar.istio.io/nativeSidecar"]) == ("true",) * 2
        assert policy["selector"]["matchLabels"].items() <= metadata["labels"].items()
        assert policy["portLevelMtls"] == {admin_port(rendered, name): {"mode": "PERMISSIVE"}}
    # The public port's name declares no protocol, so that it carries both HTTP/1.1 and gRPC.
    assert [port["name"] for port in rendered.one("Service", "berth")["spec"]["ports"]] == ["public"]
    for service in ("berth", "berth-grpc"):
        routes = rendered.one("VirtualService", service)["spec"]
        assert routes["hosts"] == [service] and routes["http"][0]["retries"]["retryOn"] == "connect-failure,refused-stream"
    assert "linkerd" not in rendered.text


def linkerd_gets_what_it_needs(helm: str) -> None:
    rendered = rendered_with(helm, mesh="linkerd", **ALL_PODS)
    check_meshed_pods(rendered, tunnel=4143, metrics=4191)
    for pod in (rendered.pod("nodes"), rendered.one("Pod", "test")):
        assert pod["metadata"]["annotations"]["linkerd.io/inject"] == "disabled"
    assert "7400" in rendered.pod("gateways")["metadata"]["annotations"]["config.linkerd.io/skip-outbound-ports"].split(",")
    for name in MESHED:
        annotations = rendered.pod(name)["metadata"]["annotations"]
        assert (annotations["linkerd.io/inject"], annotations["config.linkerd.io/proxy-enable-native-sidecar"]) == ("enabled", "true")
        assert annotations["config.linkerd.io/skip-inbound-ports"] == admin_port(rendered, name)
    # Linkerd detects the protocol unless appProtocol declares one, and retries only where an annotation asks for it.
    assert "appProtocol" not in rendered.one("Service", "berth")["spec"]["ports"][0]
    assert "retry." not in rendered.text and "istio" not in rendered.text


def admin_port(rendered: Rendered, name: str) -> str:
    return next(str(port["containerPort"]) for port in rendered.container(name)["ports"] if port.get("name") == "admin")


def check_meshed_pods(rendered: Rendered, tunnel: int, metrics: int) -> None:
    for name, component in MESHED.items():
        assert rendered.pod(name)["spec"]["serviceAccountName"] == rendered.one("ServiceAccount", component)["metadata"]["name"]
        assert sources(rendered, component, tunnel) is None
        assert sources(rendered, component, metrics) == ALL_PODS["networkPolicy"]["adminFrom"]
    assert str(tunnel) not in str(rendered.one("NetworkPolicy", "nodes"))


def a_mesh_needs_native_sidecars_and_yields_to_the_user(helm: str) -> None:
    refused(helm, "mesh: istio", "Kubernetes 1.29", "--kube-version", "1.28")
    refused(helm, "mesh: consul", "mesh")
    rendered = rendered_with(helm, mesh="istio", gateways={"podLabels": {"sidecar.istio.io/inject": "false"}})
    assert rendered.pod("gateways")["metadata"]["labels"]["sidecar.istio.io/inject"] == "false"


# ---- TLS on the admin port


def all_callers_of_the_admin_port_use_its_tls(helm: str) -> None:
    values: Object = {"gateways": {"tls": {"existingSecret": "public"}, "adminTls": {"existingSecret": "own"}}}
    rendered = rendered_with(helm, serviceMonitor={"enabled": True}, **values)
    test = rendered.one("Pod", "test")["spec"]
    command = test["containers"][0]["command"]
    files = [(rendered.pod("gateways")["spec"], rendered.variables("gateways")["BERTH_ADMIN_TLS__KEY_FILE"])]
    for pod, file in [*files, (test, command[command.index("--ca-file") + 1])]:
        mount = next(mount for mount in pod["containers"][0]["volumeMounts"] if file.startswith(mount["mountPath"] + "/"))
        assert next(volume for volume in pod["volumes"] if volume["name"] == mount["name"])["secret"]["secretName"] == "own"
    assert "https://berth-admin.default.svc:8090" in command and "tls.key" not in str(test)
    assert [probe.get("scheme") for key, probe in entries(rendered.container("gateways")) if key == "httpGet"] == ["HTTPS"] * 3
    assert "HTTPS" not in str(rendered.pod("nodes"))
    endpoints = {endpoint["port"]: endpoint.get("scheme") for endpoint in rendered.one("ServiceMonitor", "")["spec"]["endpoints"]}
    assert endpoints[rendered.one("Service", "admin")["spec"]["ports"][0]["name"]] == "https"
    text = notes(helm, json.dumps(values))
    assert "https://localhost:8090/" in text and "shows no entities" not in text, text


CHECKS = [
    regions_reach_the_programs,
    releases_of_one_cluster_reach_each_other,
    releases_that_would_stay_apart_are_refused,
    alerts_of_one_release_need_no_others,
    every_alert_names_its_release,
    each_peer_gets_a_connector_with_its_files,
    a_connector_needs_a_credential_with_its_role,
    istio_gets_what_it_needs,
    linkerd_gets_what_it_needs,
    a_mesh_needs_native_sidecars_and_yields_to_the_user,
    all_callers_of_the_admin_port_use_its_tls,
]
