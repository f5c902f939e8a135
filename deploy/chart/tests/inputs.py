"""Checks names and values as people write them, the chart as a dependency, and the commands in its notes. check.py runs these."""

import contextlib
import http.server
import json
import os
import re
import shutil
import subprocess
import tempfile
import threading
import tomllib
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml
from support import CHART, SERVICES, TESTS, Object, cluster, documents, render, run

TAG = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
DIGEST = "sha256:" + "a" * 64
LONG = "payments-platform-production-eu-central-"
DEFAULTS = yaml.safe_load((CHART / "values.yaml").read_text())


class Rendered:
    """The objects of a render that must succeed."""

    def __init__(self, helm: str, values: str = "", *arguments: str, **options: Any) -> None:
        done = render(helm, *arguments, values=values, **options)
        assert done.returncode == 0, done.stderr
        self.text, self.objects = done.stdout, documents(done.stdout)

    def one(self, kind: str, suffix: str) -> Object:
        return next(found for found in self.objects if found["kind"] == kind and found["metadata"]["name"].endswith(suffix))

    def pod(self, component: str) -> Object:
        has_volumes = component == "nodes" and any(found["kind"] == "StatefulSet" for found in self.objects)
        return self.one("StatefulSet" if has_volumes else "Deployment", component)["spec"]["template"]

    def container(self, component: str) -> Object:
        return self.pod(component)["spec"]["containers"][0]

    def variables(self, component: str) -> dict[str, str]:
        return {variable["name"]: variable.get("value") for variable in self.container(component)["env"]}

    def names(self) -> set[str]:
        return {found["metadata"]["name"] for found in self.objects}


def refused(helm: str, values: str, said: str, *arguments: str, release: str = "berth") -> None:
    done = render(helm, *arguments, values=values, release=release)
    assert done.returncode != 0 and said in done.stderr, f"{values!r} is not refused with {said!r}: {done.stderr}"


def entries(tree: object) -> Iterator[tuple[str, Any]]:
    """All keys with their values, at any depth."""
    if isinstance(tree, dict):
        yield from tree.items()
    for branch in tree.values() if isinstance(tree, dict) else tree if isinstance(tree, list) else ():
        yield from entries(branch)


def releases_get_valid_names_of_their_own(helm: str) -> None:
    seen: set[str] = set()
    for release in (LONG + "1", LONG + "2", "1234", "shop.eu", "shop-eu"):
        rendered = Rendered(helm, "{nodes: {persistence: {enabled: true}}, serviceMonitor: {enabled: true}}", release=release)
        # Kubernetes adds 11 characters to the name of a StatefulSet for a label.
        assert all(re.fullmatch(r"[a-z][-a-z0-9]{0,50}[a-z0-9]", name) for name in rendered.names()), rendered.names()
        assert not seen & rendered.names(), release
        assert {value for key, value in entries(rendered.objects) if key == "app.kubernetes.io/instance"} == {release}
        seen |= rendered.names()


def released_names_never_change(helm: str) -> None:
    for release, name in {"shop": "shop-berth", "a" * 36: "a" * 36 + "-ber", "a" * 40: "a" * 40}.items():
        assert name + "-nodes" in Rendered(helm, "existingSecret: own", release=release).names(), release
    plain = LONG.rstrip("-")
    metadata = {"name": f"{plain}-nodes", "labels": {"app.kubernetes.io/instance": LONG + "1"}}
    service = {f"{SERVICES}/nodes": {"apiVersion": "v1", "kind": "Service", "metadata": metadata}}
    claim = {
        f"/api/v1/namespaces/default/persistentvolumeclaims/data-{plain}-nodes-0": {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": metadata,
        }
    }
    values = "{existingSecret: own, nodes: {persistence: {enabled: true}}}"
    for objects in (service, claim):
        with cluster({**objects}) as online:
            assert f"{plain}-nodes" in Rendered(helm, values, *online, release=LONG + "1").names()
            assert f"{plain}-nodes" not in Rendered(helm, values, *online, release=LONG + "2").names()
    refused(helm, values, f"set fullnameOverride={plain},", release=LONG + "1")


def names_that_look_like_numbers_stay_texts(helm: str) -> None:
    values = """
        {fullnameOverride: "null", nameOverride: "1", existingSecret: "2", image: {pullSecrets: ["3"]},
         archive: {keySecret: "4", credentialsSecret: "5"}, peer: {security: mtls, mtls: {existingSecret: "6", names: [pod]}},
         nodes: {serviceAccountName: "7", priorityClassName: "8", persistence: {enabled: true, storageClassName: "9"}},
         gateways: {tls: {existingSecret: "true"}}, ingress: {enabled: true, className: "10"},
         httpRoute: {enabled: true, parentRefs: [{name: public}]}, serviceMonitor: {enabled: true}}"""
    for key, value in entries(Rendered(helm, values, "--namespace", "2026").objects):
        assert isinstance(value, str) or not key.lower().endswith(("name", "namespace")), (key, value)


def keys_may_have_every_role(helm: str) -> None:
    values = 'auth: {keys: [{name: privacy, hash: "%s", roles: %s}]}'
    roles = '["erase","audit","erase:cart","audit:*:{name}/"]'
    assert f"roles = {roles}" in Rendered(helm, values % (DIGEST, roles)).one("Secret", "secrets")["stringData"]["keys.toml"]
    refused(helm, values % (DIGEST, '["erase:Cart"]'), "roles")


def numbers_keep_their_digits(helm: str) -> None:
    values = """
        {auth: {mode: jwt, jwt: {issuer: "https://id.example.com"}}, settings: {telemetry: {sample_ratio: 0.00001}},
         nodes: {ephemeralSize: 21474836480, terminationGracePeriodSeconds: 1000000, settings: {shard: {window_keys_max: 4000000}}}}"""
    rendered = Rendered(helm, values, "--set", "auth.jwt.audience=291847562038471683,image.tag=20260131")
    assert not re.search(r"\de[-+]\d", rendered.text.partition("kind: Deployment")[2])
    assert rendered.variables("gateways")["BERTH_AUTH__JWT__AUDIENCE"] == "291847562038471683"
    assert rendered.container("nodes")["image"] == "berth:20260131"
    for values, where in {
        "auth: {jwt: {issuer: x, audience: 291847562038471683}}": "auth.jwt.audience",
        "adminAuth: {jwt: {issuer: x, audience: 1234.5670}}": "adminAuth.jwt.audience",
        "gateways: {settings: {stream_secret: 12345678901234567890123}}": "gateways.settings.stream_secret",
        "image: {tag: 1.10}": "image.tag",
    }.items():
        refused(helm, values, f"{where}: Helm has read this as a number")
    for memory in ("268435456", '"2.6e8"', "1536m"):
        refused(helm, f"nodes: {{resources: {{limits: {{memory: {memory}}}}}}}", "add up to 656 MiB")


def endpoints_sign_in_with_mounted_secrets(helm: str) -> None:
    oauth = "{tokenUrl: 'http://id', clientId: a, clientSecret: {secret: s, key: k}, parameters: {audience: b}}"
    aws = "{region: r, service: s3, accessKeyId: {secret: s, key: i}, secretAccessKey: {secret: s, key: k}}"
    rendered = Rendered(helm, f"endpoints: {{a: {{url: 'http://a', oauth: {oauth}}}, b: {{url: 'http://b', aws: {aws}}}}}")
    endpoints = tomllib.loads(f"all = {rendered.variables('nodes')['BERTH_ENDPOINTS']}")["all"]
    paths = ["a/oauth.client_secret", "b/aws.access_key_id", "b/aws.secret_access_key"]
    secret, key_id, key = ({"file": f"/etc/berth/endpoints/{path}"} for path in paths)
    assert endpoints["a"]["oauth"] == {"token_url": "http://id", "client_id": "a", "client_secret": secret, "parameters": {"audience": "b"}}
    assert endpoints["b"]["aws"] == {"region": "r", "service": "s3", "access_key_id": key_id, "secret_access_key": key}
    volume = next(volume for volume in rendered.pod("nodes")["spec"]["volumes"] if volume["name"] == "endpoints")
    assert [source["secret"]["items"][0]["path"] for source in volume["projected"]["sources"]] == paths


def a_copy_is_declared_to_the_nodes(helm: str) -> None:
    values = "archive: {restoreFrom: 's3://backups/shop', copy: true}"
    assert Rendered(helm, values).variables("nodes")["BERTH_ARCHIVE__COPY"] == "true"
    assert "This cluster is a copy" in notes(helm, values)
    refused(helm, "archive: {copy: true}", "set archive.restoreFrom")


def only_a_successor_is_not_held(helm: str) -> None:
    other = "archive: {restoreFrom: 's3://backups/shop', restore: '', %s}"
    variables = Rendered(helm, other % "successor: true").variables("nodes")
    expected = {"RESTORE": "latest", "RESTORE_FROM": "s3://backups/shop", "SUCCESSOR": "true"}
    assert {name: variables[f"BERTH_ARCHIVE__{name}"] for name in expected} == expected
    assert "BERTH_ARCHIVE__SUCCESSOR" not in Rendered(helm, other % "").variables("nodes")
    assert "is a copy" in notes(helm, other % "") and "is a copy" not in notes(helm, other % "successor: true")
    refused(helm, other % "successor: true, copy: true", "Remove this value or archive.copy")
    refused(helm, "archive: {url: 's3://backups/shop', successor: true}", "set archive.restoreFrom")


def only_nodes_get_the_secrets_of_endpoints(helm: str) -> None:
    headers = "{x-key: {secret: pay, key: token, prefix: 'Bearer '}, x-note: {value: '\"$(HOME)'}}"
    endpoint = f"{{url: 'https://pay.test/v1', rate: 0.5, concurrency: 8, retryOn: [503], headers: {headers}}}"
    rendered = Rendered(helm, f"endpoints: {{pay-eu: {endpoint}, gone: null}}\narchive: {{releaseCalls: true}}")
    nodes = rendered.variables("nodes")
    file = {"file": "/etc/berth/endpoints/pay-eu/x-key", "prefix": "Bearer "}
    expected = {"url": "https://pay.test/v1", "rate": 0.5, "concurrency": 8, "retry_on": [503]}
    expected["headers"] = {"x-key": file, "x-note": {"value": '"$$(HOME)', "prefix": ""}}
    assert tomllib.loads(f"all = {nodes['BERTH_ENDPOINTS']}")["all"] == {"pay-eu": expected}
    assert nodes["BERTH_ARCHIVE__RELEASE_CALLS"] == "true"
    volume = next(volume for volume in rendered.pod("nodes")["spec"]["volumes"] if volume["name"] == "endpoints")
    assert volume["projected"]["sources"] == [{"secret": {"name": "pay", "items": [{"key": "token", "path": "pay-eu/x-key"}]}}]
    assert "endpoints" not in json.dumps(rendered.pod("gateways"))
    refused(helm, "endpoints: {pay: {url: 'https://pay.test', headers: {authorization: 'Bearer k'}}}", "authorization")


def open_gateways_allow_the_hosts_of_their_routes(helm: str) -> None:
    def allowed(values: str) -> str | None:
        ingress = "ingress: {enabled: true, hosts: [api.shop.test, '*.shop.test']}"
        return Rendered(helm, f"{ingress}\n{values}").variables("gateways").get("BERTH_ALLOWED_HOSTS")

    assert allowed("auth: {mode: 'off'}") == '["api.shop.test"]'
    assert allowed("auth: {mode: 'off'}\ngateways: {settings: {allowed_hosts: [own.test]}}") == '["own.test"]'
    assert allowed("") is None


def applications_get_settings_and_claims(helm: str) -> None:
    key = f"{{name: staff, hash: '{DIGEST}', roles: [use], claims: {{roles: [staff]}}}}"
    jwt = "{issuer: 'https://id.test', audience: shop, default_roles: [use], claims: {roles: realm_access.roles}}"
    rendered = Rendered(helm, f"app: {{currency: $(HOME), order: {{payment_seconds: 900}}}}\nauth: {{keys: [{key}], jwt: {jwt}}}")
    nodes, gateways = rendered.variables("nodes"), rendered.variables("gateways")
    assert (nodes["BERTH_APP__CURRENCY"], nodes["BERTH_APP__ORDER__PAYMENT_SECONDS"]) == ("$$(HOME)", "900")
    assert "BERTH_APP__CURRENCY" not in gateways
    assert gateways["BERTH_AUTH__JWT__DEFAULT_ROLES"] == '["use"]'
    assert gateways["BERTH_AUTH__JWT__CLAIMS__ROLES"] == "realm_access.roles"
    keys = next(value for name, value in entries(rendered.objects) if name == "keys.toml")
    assert tomllib.loads(keys)["keys"][1]["claims"] == {"roles": ["staff"]}
    refused(helm, "app: {order: {paymentSeconds: 1}}", "paymentSeconds")
    refused(helm, "nodes: {settings: {app: {a: 1}}}", "use app")


def tokens_need_no_mode(helm: str) -> None:
    rendered = Rendered(helm, "{auth: {jwt: &jwt {issuer: 'https://id.example.com', audience: berth}}, adminAuth: {jwt: *jwt}}")
    for component, table in (("gateways", "BERTH_AUTH"), ("gateways", "BERTH_ADMIN_AUTH"), ("nodes", "BERTH_ADMIN_AUTH")):
        variables = rendered.variables(component)
        assert (variables[f"{table}__MODE"], variables[f"{table}__JWT__AUDIENCE"]) == ("auto", "berth")
        assert f"{table}__KEYS_FILE" in variables
    refused(helm, "auth: {jwt: {audience: berth}}", "auth.jwt.issuer is missing")
    several = Rendered(helm, "auth: {jwt: {issuers: {shop: {issuer: x, audience: web, other_audiences: [phone]}}}}")
    assert several.variables("gateways")["BERTH_AUTH__JWT__ISSUERS__SHOP__OTHER_AUDIENCES"] == '["phone"]'
    refused(helm, "auth: {jwt: {issuers: {shop: {issuer: x}}}}", "auth.jwt.issuers.shop.audience is missing")
    refused(helm, "auth: {jwt: {issuer: x, audience: [a, b]}}", "audience")


def usual_spellings_are_accepted(helm: str) -> None:
    values = f"""
        {{image: {{tag: "1.2.3@{DIGEST}"}}, auth: {{mode: off}}, peer: {{security: off}},
          nodes: {{image: {{repository: shop}}, resources: {{requests: {{cpu: 0.5}}, limits: {{cpu: ""}}}}}}}}"""
    rendered = Rendered(helm, values)
    assert [rendered.container(component)["image"] for component in ("gateways", "nodes")] == [f"berth:1.2.3@{DIGEST}", "shop:1.2.3"]
    assert rendered.container("nodes")["resources"] == {"requests": {"cpu": 0.5, "memory": "1536Mi"}, "limits": {"memory": "1536Mi"}}
    assert [rendered.variables("gateways")[name] for name in ("BERTH_AUTH__MODE", "BERTH_PEER__SECURITY")] == ["off", "off"]
    refused(helm, f"image: {{tag: '1@{DIGEST}', digest: 'sha256:{'b' * 64}'}}", "different digests")


def empty_values_have_their_defaults(helm: str) -> None:
    removable = {"podSecurityContext", "containerSecurityContext", "resources", "disruptionBudget"}
    removable |= {"gateways.replicas", "networkPolicy.enabled"}

    def emptied(table: Object, depth: int, parent: str = "") -> Object:
        return {
            key: emptied(value, depth - 1, key) if depth and value and isinstance(value, dict) else None
            for key, value in table.items()
            if not {key, f"{parent}.{key}"} & removable
        }

    def without_secrets(values: str) -> list[Object]:
        with cluster({}) as online:
            return [found | {"stringData": list(found.get("stringData", ()))} for found in Rendered(helm, values, *online).objects]

    expected = without_secrets("nodes: {disposableData: false}")
    for depth in range(3):
        assert without_secrets(yaml.safe_dump(emptied(DEFAULTS, depth))) == expected, f"nulls at depth {depth} change the objects"


def reused_values_may_have_an_empty_release(helm: str) -> None:
    Rendered(helm, "{image: {release: ''}, nodes: {image: {release: ''}}}")
    refused(helm, "image: {release: 1.2.3}", "release")


def null_removes_what_is_optional(helm: str) -> None:
    values = """
        {podSecurityContext: {runAsUser: null}, networkPolicy: {enabled: null}, commonLabels: {team: null},
         settings: {telemetry: {format: json}},
         nodes: {disruptionBudget: null, resources: {limits: {cpu: null, memory: null}},
                 settings: {shard: null, telemetry: {format: null}}},
         gateways: {replicas: null, disruptionBudget: null, resources: null, settings: {header_timeout: null}}}"""
    rendered = Rendered(helm, values)
    assert not re.search("runAsUser|NetworkPolicy|team|PodDisruptionBudget|HEADER_TIMEOUT|null", rendered.text)
    assert "replicas" not in rendered.one("Deployment", "gateways")["spec"]
    assert not rendered.container("gateways")["resources"] and not rendered.container("nodes")["resources"].get("limits")
    assert ["BERTH_TELEMETRY__FORMAT" in rendered.variables(component) for component in ("gateways", "nodes")] == [True, False]


def all_objects_have_the_common_metadata(helm: str) -> None:
    values = """
        {commonLabels: {release: shop, app.kubernetes.io/name: other}, commonAnnotations: {owner: shop},
         dashboard: {enabled: true}, nodes: {persistence: {enabled: true}}}"""
    rendered = Rendered(helm, values, "--values", str(TESTS / "values" / "everything.yaml"), "--namespace", "shop")
    for found in rendered.objects:
        assert found["metadata"]["namespace"] == "shop", found["kind"]
        for metadata in (found["metadata"], found.get("spec", {}).get("template", found)["metadata"]):
            assert (metadata["labels"]["app.kubernetes.io/name"], metadata["annotations"]["owner"]) == ("berth", "shop"), found["kind"]
            assert metadata["labels"]["release"] == ("prometheus" if found["kind"] == "ServiceMonitor" else "shop"), found["kind"]
    assert not re.search(r"release: shop\n(    .*\n)*    release:", rendered.text), "a label is there twice"
    # Kubernetes refuses an upgrade that changes these.
    fixed = rendered.one("StatefulSet", "nodes")["spec"]
    assert fixed["volumeClaimTemplates"][0]["metadata"] == {"name": "data"}
    selector = {"app.kubernetes.io/name": "berth", "app.kubernetes.io/instance": "berth", "app.kubernetes.io/component": "nodes"}
    assert fixed["selector"] == {"matchLabels": selector}
    refused(helm, "nodes: {podLabels: {app.kubernetes.io/name: other}}", "nodes.podLabels")


def the_chart_works_as_a_dependency(helm: str) -> None:
    values = """
        {global: {imageRegistry: mirror.example, imagePullSecrets: [{name: mirror}, own], other: 1},
         ordersEU: {enabled: true, image: {pullSecrets: [own]}, gateways: {settings: null}},
         stock: {image: {repository: "localhost:5000/berth"}, nodes: null}, unused: {enabled: false}}"""
    # Helm's "*" would not match a version such as 1.3.0-dev.
    aliases = [{"name": "berth", "version": TAG, "alias": name, "condition": f"{name}.enabled"} for name in ("ordersEU", "stock", "unused")]
    with tempfile.TemporaryDirectory() as folder:
        parent = Path(folder)
        shutil.copytree(CHART, parent / "charts" / "berth", ignore=shutil.ignore_patterns("golden", "__pycache__"))
        description = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": aliases}
        (parent / "Chart.yaml").write_text(yaml.safe_dump(description))
        with cluster({}) as online:
            rendered = Rendered(helm, values, *online, release="a" * 40, chart=parent)
    workloads = [found for found in rendered.objects if found["kind"] in ("Deployment", "StatefulSet")]
    pods = {found["metadata"]["name"]: found["spec"]["template"]["spec"] for found in workloads}
    assert len(pods) == 4 and all(re.fullmatch("[-a-z0-9]+", name) for name in pods), list(pods)
    assert {pod["containers"][0]["image"] for pod in pods.values()} == {f"mirror.example/berth:{TAG}", f"localhost:5000/berth:{TAG}"}
    assert all(sorted(secret["name"] for secret in pod["imagePullSecrets"]) == ["mirror", "own"] for pod in pods.values())
    assert Rendered(helm, "global: {imagePullSecrets: one, imageRegistry: {of: another}}").container("nodes")["image"] == f"berth:{TAG}"
    refused(helm, "enabled: false", "condition: berth.enabled")


def the_archive_may_be_a_shared_folder(helm: str) -> None:
    values = "{archive: {url: '%s'}, nodes: {extraVolumes: [{name: b, %s}], extraVolumeMounts: [{name: b, mountPath: /backups/, %s}]}}"
    claim = "persistentVolumeClaim: {claimName: backups}"
    for url in ("/backups", "file:///backups/berth"):
        assert Rendered(helm, values % (url, claim, "")).variables("nodes")["BERTH_ARCHIVE__URL"] == url
    refused(helm, values % ("/backups-old", claim, ""), "not on a volume that all nodes share")
    refused(helm, values % ("/backups", "emptyDir: {}", ""), "not on a volume that all nodes share")
    refused(helm, values % ("/backups", claim, "readOnly: true"), "readOnly")


def notes(helm: str, values: str) -> str:
    with cluster({}) as online:
        done = run(helm, "install", "berth", str(CHART), *online, values=values)
    assert done.returncode == 0, done.stderr
    return done.stdout.partition("\nNOTES:\n")[2]


def a_tight_memory_limit_gets_a_warning(helm: str) -> None:
    values = "nodes: {resources: {requests: {memory: 700Mi}, limits: {memory: %s}}}"
    assert "a busy node needs 956 MiB" in notes(helm, values % "768Mi")
    assert "a busy node needs" not in notes(helm, values % "1Gi")


def the_notes_work_as_pasted(helm: str) -> None:
    """The forwarded port refuses connections until the first curl has started, and for a moment after that."""
    posted = []

    class Gateway(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            posted.append((self.path, self.headers["Authorization"], self.rfile.read(int(self.headers["Content-Length"]))))
            self.do_GET()

        def do_GET(self) -> None:
            self.send_response(204)
            self.end_headers()

        do_OPTIONS = do_GET

        def log_message(self, format: str, *arguments: object) -> None:
            pass

    text = notes(helm, "ingress: {enabled: true, hosts: ['*.example.com']}")
    commands = "\n".join(line for line in text.splitlines() if line.startswith("  ") and "helm test" not in line)
    assert "port-forward service/berth-admin 8090" in commands and "{.data.admin-key}" in commands, commands
    assert set(re.findall(r"https?://([^/]+)", commands)) == {"127.0.0.1:8080"}, commands
    kubectl = 'kubectl() { case "$*" in *" get secret "*) printf secret | base64 ;; '
    kubectl += '*" 8090") ;; *port-forward*) exec sleep 30 ;; esac; }'
    with http.server.HTTPServer(("127.0.0.1", 0), Gateway, bind_and_activate=False) as server:
        server.server_bind()
        script = f"set -e\n{kubectl}\ncurl() {{ echo; command curl -q \"$@\"; }}\n{commands.replace('8080', str(server.server_port))}"
        environment = {"PATH": os.environ["PATH"]}
        with subprocess.Popen(["bash", "-c", script], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=environment) as shell:
            assert shell.stdout
            shell.stdout.readline()
            with contextlib.suppress(subprocess.TimeoutExpired):
                shell.wait(0.3)
            server.server_activate()
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            shell.wait(60)
        server.shutdown()
    assert (shell.returncode, posted) == (0, [("/v1/entities/counter/visits/add", "Bearer secret", b'{"by":1}')]), commands


def the_notes_name_values_without_effect(helm: str) -> None:
    text = notes(helm, f"{{existingSecret: own, auth: {{mode: api-keys, jwt: {{issuer: x}}}}, adminAuth: {{key: {'k' * 22}}}}}")
    assert "auth.jwt has no effect" in text and "adminAuth.keys have no effect" in text, text
    assert "First set KEY" in text and "get secret" not in text, text


def the_archive_gets_its_authority_and_old_keys(helm: str) -> None:
    rendered = Rendered(helm, "archive: {url: 's3://backups', oldKeySecrets: [a, '2025', a], ca: {secret: own, key: root.pem}}")
    mounts = {mount["name"]: mount["mountPath"] for mount in rendered.container("nodes")["volumeMounts"]}
    files = {
        f"{mounts[volume['name']]}/{item['path']}": (source["secret"]["name"], item["key"])
        for volume in rendered.pod("nodes")["spec"]["volumes"]
        for source in volume.get("projected", {}).get("sources", [])
        for item in source["secret"]["items"]
    }
    variables = rendered.variables("nodes")
    assert files[variables["SSL_CERT_FILE"]] == ("own", "root.pem")
    old_keys = json.loads(variables["BERTH_ARCHIVE__OLD_KEY_FILES"])
    assert [files[file] for file in old_keys] == [("a", "archive-key"), ("2025", "archive-key")]
    assert "archive" not in str(rendered.pod("gateways"))


def grpc_has_routes_of_its_own(helm: str) -> None:
    values = """
        {ingress: {enabled: true, grpc: {enabled: true}, annotations: {cert-manager.io/issuer: own, example.com/allow: office}},
         httpRoute: {enabled: true, parentRefs: [{name: public}]}, grpcRoute: {enabled: true, parentRefs: [{name: public}]}}"""
    rendered = Rendered(helm, values)
    source = (CHART.parents[1] / "gateway/core/src/grpc/method.rs").read_text()
    services = set(re.findall(r'"((?:berth|grpc\.\w+)\.v\w+\.[A-Z]\w+)["/]', source))
    assert len(services) >= 4, services
    ingress = rendered.one("Ingress", "-grpc")
    for route in (ingress["spec"], rendered.one("HTTPRoute", "")["spec"]["rules"][1:], rendered.one("GRPCRoute", "")["spec"]):
        assert all(service in str(route) for service in [*services, "berth-grpc"]), route
    annotations = ingress["metadata"]["annotations"]
    assert annotations["nginx.ingress.kubernetes.io/backend-protocol"] == "GRPC"
    assert "example.com/allow" in annotations and "cert-manager.io/issuer" not in annotations
    assert rendered.one("Service", "-grpc")["spec"]["ports"][0]["appProtocol"] == "kubernetes.io/h2c"
    assert "berth-grpc" not in Rendered(helm, "ingress: {enabled: true}").names()


def a_late_drain_is_noticed_in_time(helm: str) -> None:
    name = "BERTH_CLUSTER__DRAIN_DEADLINE"
    for values, deadline in {
        "nodes: {terminationGracePeriodSeconds: 120}": "60s",
        "{nodes: {persistence: {enabled: true}}, endpoints: {model: {url: 'https://model.test'}}}": "10800s",
        "nodes: {persistence: {enabled: true}}": "21600s",
        "nodes: {persistence: {enabled: true}, terminationGracePeriodSeconds: 1000000}": "604800s",
        "nodes: {settings: {cluster: {drain_deadline: 1h}}}": "1h",
        f"nodes: {{extraEnv: [{{name: {name}, value: 2h}}]}}": "2h",
    }.items():
        assert [given["value"] for given in Rendered(helm, values).container("nodes")["env"] if given["name"] == name] == [deadline]


def feed_and_indexes_reach_the_nodes(helm: str) -> None:
    assert not [name for name in Rendered(helm).variables("nodes") if name.startswith(("BERTH_FEED", "BERTH_INDEXES"))]
    indexes = """[{kind: cart, on: [status, "@updated"], with: [totalCents]}, {kind: document, "on": ['value.a"<b']}]"""
    variables = Rendered(helm, f"{{feed: {{kinds: ['*']}}, indexes: {indexes}}}").variables("nodes")
    assert variables["BERTH_FEED__KINDS"] == "*"
    assert tomllib.loads("indexes = " + variables["BERTH_INDEXES"])["indexes"] == [
        {"kind": "cart", "on": ["status", "@updated"], "with": ["totalCents"]},
        {"kind": "document", "on": ['value.a"<b'], "with": []},
    ]
    refused(helm, "indexes: [{kind: cart}]", "needs `on`")
    refused(helm, "indexes: [{kind: cart, fields: [status]}]", "fields")
    refused(helm, "nodes: {settings: {feed: {kinds: [cart]}}}", "use feed")


def scripts_reach_the_nodes(helm: str) -> None:
    assert not [name for name in Rendered(helm, "scripts: {timeMax: 1s}").variables("nodes") if name.startswith("BERTH_SCRIPTS")]
    variables = Rendered(helm, "scripts: {enabled: true, timeMax: 1s, examples: [cart, counter]}").variables("nodes")
    assert [variables[f"BERTH_SCRIPTS__{name}"] for name in ("ENABLED", "TIME_MAX", "EXAMPLES")] == ["true", "1s", "cart,counter"]
    refused(helm, "nodes: {settings: {scripts: {enabled: true}}}", "use scripts.enabled")


def mcp_reaches_the_gateways(helm: str) -> None:
    def variables(values: str) -> dict[str, str]:
        return {name: value for name, value in Rendered(helm, values).variables("gateways").items() if name.startswith("BERTH_MCP")}

    assert variables("mcp: {busyKinds: [cart]}") == {}
    assert variables("mcp: {kinds: ['*']}") == {"BERTH_MCP__KINDS": '["*"]'}
    given = variables("mcp: {kinds: [cart, order], busyKinds: [cart], url: 'https://shop.test/mcp', scopes: ['write:cart']}")
    expected = {"KINDS": '["cart","order"]', "BUSY_KINDS": '["cart"]', "URL": "https://shop.test/mcp", "SCOPES": '["write:cart"]'}
    assert given == {f"BERTH_MCP__{name}": value for name, value in expected.items()}
    refused(helm, "{mcp: {kinds: [cart]}, auth: {jwt: {issuer: x, audience: shop}}}", "mcp.url is missing")
    refused(helm, "mcp: {kinds: [cart], busyKinds: [order]}", "add it to mcp.kinds")
    refused(helm, "mcp: {kinds: [berth-consumer]}", "never served")
    refused(helm, "mcp: {kinds: [cart], url: 'https://shop.test/mcp/'}", "url")
    refused(helm, "gateways: {settings: {mcp: {kinds: [cart]}}}", "use mcp")


CHECKS = [
    mcp_reaches_the_gateways,
    scripts_reach_the_nodes,
    feed_and_indexes_reach_the_nodes,
    the_archive_gets_its_authority_and_old_keys,
    grpc_has_routes_of_its_own,
    a_late_drain_is_noticed_in_time,
    a_tight_memory_limit_gets_a_warning,
    the_notes_work_as_pasted,
    the_notes_name_values_without_effect,
    releases_get_valid_names_of_their_own,
    released_names_never_change,
    names_that_look_like_numbers_stay_texts,
    keys_may_have_every_role,
    numbers_keep_their_digits,
    endpoints_sign_in_with_mounted_secrets,
    a_copy_is_declared_to_the_nodes,
    only_a_successor_is_not_held,
    only_nodes_get_the_secrets_of_endpoints,
    open_gateways_allow_the_hosts_of_their_routes,
    applications_get_settings_and_claims,
    tokens_need_no_mode,
    usual_spellings_are_accepted,
    empty_values_have_their_defaults,
    reused_values_may_have_an_empty_release,
    null_removes_what_is_optional,
    all_objects_have_the_common_metadata,
    the_chart_works_as_a_dependency,
    the_archive_may_be_a_shared_folder,
]


def faults(check: Callable[[str], None], helm: str) -> Iterator[str]:
    try:
        check(helm)
    except (AssertionError, KeyError) as error:
        yield f"{check.__name__}:\n{''.join(traceback.format_exception(error)[2:])}"
