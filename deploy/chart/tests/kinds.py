"""Checks the Job that deploys kinds.file, and the notes for a cluster that has only its user's kinds. check.py runs these."""

import json
import tomllib
from typing import Any

import kubernetes_validate
from inputs import Rendered, notes, refused
from support import Object, accepted

FILE = json.dumps({"modules": {"note.js": "export default 1;"}, "remove": []})
REHEARSED: Object = {"archive": {"url": "s3://backups/berth"}, "rehearse": {"enabled": True}}


def values(file: str = FILE, **tables: Any) -> str:
    needed: Object = {"scripts": {"enabled": True}, "kinds": {"file": file}}
    return json.dumps(tables | {name: table | tables.get(name, {}) for name, table in needed.items()})


class Deployment:
    """The Job and the ConfigMap of a render."""

    def __init__(self, helm: str, given: str, *arguments: str) -> None:
        self.rendered = Rendered(helm, given, "--kube-version=1.37", *arguments)
        self.job, self.map = self.rendered.one("Job", "-deploy"), self.rendered.one("ConfigMap", "-deploy")
        kubernetes_validate.validate(self.job, "1.37", strict=True)
        self.pod = self.job["spec"]["template"]["spec"]
        [self.container] = self.pod["containers"]

    def option(self, name: str) -> list[str]:
        return [word.partition("=")[2] for word in self.container["args"] if word.startswith(f"--{name}=")]

    def read(self, path: str) -> str:
        """The content of a mounted file. For one from a Secret, SECRET/ENTRY."""
        folder, _, name = path.rpartition("/")
        [mount] = [mount for mount in self.container["volumeMounts"] if mount["mountPath"] == folder]
        [volume] = [volume for volume in self.pod["volumes"] if volume["name"] == mount["name"]]
        if "secret" in volume:
            return f"{volume['secret']['secretName']}/{name}"
        for source in volume["projected"]["sources"]:
            [(kind, found)] = source.items()
            for key in (item["key"] for item in found["items"] if item["path"] == name):
                return self.map["data"][key] if kind == "configMap" else f"{found['name']}/{key}"
        raise AssertionError(f"{path} is not mounted")


def the_job_gets_the_file_unchanged(helm: str) -> None:
    code = "const text = `<no value> {{ .Values }} $(HOME) \\n \x7f\x85\u2028é`;\n---\n"
    file = json.dumps({"modules": {"a.js": code}}, ensure_ascii=False, indent=2) + "\n"
    deployment = Deployment(helm, values(file))
    verb, path, *_ = deployment.container["args"]
    assert (verb, deployment.read(path)) == ("deploy", file)
    assert deployment.read(*deployment.option("token-file")) == "berth-keys/admin-key"
    assert not deployment.option("rehearse") and "env" not in deployment.container
    assert not any(name.endswith("-deploy") for name in Rendered(helm, values("")).names())


def each_release_runs_the_job_last(helm: str) -> None:
    annotations = Deployment(helm, values()).job["metadata"]["annotations"]
    assert annotations["helm.sh/hook"].split(",") == ["post-install", "post-upgrade", "post-rollback"]
    assert annotations["helm.sh/hook-delete-policy"] == "before-hook-creation"


def new_kinds_change_only_the_config_map(helm: str) -> None:
    """Argo CD syncs only if an object that is no hook has changed, and no pod should restart."""

    def compared(**changes: Any) -> list[Object]:
        objects = Rendered(helm, values(existingSecret="own", **changes)).objects
        return [found for found in objects if "helm.sh/hook" not in found["metadata"].get("annotations", {})]

    before = compared()
    for after in (compared(file=FILE.replace("1", "2")), compared(kinds={"accept": [accepted("note", FILE)]})):
        assert [(found["kind"], found["metadata"]["name"]) for found in after if found not in before] == [("ConfigMap", "berth-deploy")]


def the_rehearsal_has_the_nodes_settings(helm: str) -> None:
    archive = {"url": "s3://backups/berth", "keySecret": "key", "oldKeySecrets": ["old"], "credentialsSecret": "s3"}
    given = values(
        archive=archive | {"ca": {"secret": "ca"}},
        rehearse={"enabled": True},
        scripts={"timeMax": "2s", "examples": ["counter", "cart"]},
        indexes=[{"kind": "note", "on": ["$price"]}],
        nodes={"serviceAccountName": "archive", "image": {"repository": "shop"}, "settings": {"archive": {"read_unencrypted": True}}},
        kinds={"accept": [accepted("note/state/$(a)", FILE)]},
    )
    deployment = Deployment(helm, given)
    container = deployment.container
    assert deployment.option("rehearse") == ["s3://backups/berth"] and "--read-unencrypted" in container["args"]
    assert deployment.option("accept") == [accepted("note/state/$$(a)", FILE)]
    assert [deployment.read(*deployment.option(name)) for name in ("key-file", "old-key-file")] == ["key/archive-key", "old/archive-key"]
    assert tomllib.loads(deployment.read(*deployment.option("config")))["node"] == {
        "indexes": [{"kind": "note", "on": ["$price"], "with": []}],
        "scripts": {"enabled": True, "time_max": "2s", "examples": ["counter", "cart"]},
    }
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    assert deployment.read(variables["SSL_CERT_FILE"]) == "ca/ca.crt" and not any(name.startswith("BERTH_") for name in variables)
    assert container["envFrom"] == [{"secretRef": {"name": "s3"}}] and deployment.pod["serviceAccountName"] == "archive"
    assert container["image"].startswith("berth:"), "the nodes' own image has no `berth`"


def consent_covers_one_file(helm: str) -> None:
    later = FILE.replace("1", "2")
    kinds = {"accept": [accepted("note", FILE), accepted("order", later)]}
    options = [Deployment(helm, values(file, kinds=kinds)).option("accept") for file in (FILE, later)]
    assert options == [[entry] for entry in kinds["accept"]]
    refused(helm, values(kinds={"accept": ["note"]}), f'write "{accepted("note", FILE)}"')


def the_job_reaches_a_guarded_port(helm: str) -> None:
    given = values(
        mesh="istio",
        gateways={"adminTls": {"existingSecret": "tls"}},
        adminAuth={"mode": "jwt", "jwt": {"issuer": "https://id.example", "audience": "berth"}},
        kinds={"token": {"secret": "pipeline", "key": "token"}},
        networkPolicy={"adminFrom": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]},
    )
    deployment = Deployment(helm, given)
    assert deployment.option("url") == ["https://berth-admin.default.svc:8090"]
    assert [deployment.read(*deployment.option(name)) for name in ("ca-file", "token-file")] == ["tls/ca.crt", "pipeline/token"]
    labels = deployment.job["spec"]["template"]["metadata"]["labels"]
    callers = deployment.rendered.one("NetworkPolicy", "-gateways")["spec"]["ingress"][1]["from"]
    assert any(caller["podSelector"]["matchLabels"].items() <= labels.items() for caller in callers if "podSelector" in caller)
    assert labels["sidecar.istio.io/inject"] == "false"


def the_job_avoids_stopping_gateways(helm: str) -> None:
    deployment = Deployment(helm, values())
    service = deployment.rendered.one("Service", "-deploy")["spec"]
    assert deployment.option("url") == ["http://berth-deploy:8090"] and "publishNotReadyAddresses" not in service
    assert service["selector"].items() <= deployment.rendered.pod("gateways")["metadata"]["labels"].items()
    assert [port["name"] for port in service["ports"]] == ["http-deploy"], "the ServiceMonitor selects http-admin"


def only_a_refusal_is_final(helm: str) -> None:
    spec = Deployment(helm, values(**REHEARSED)).job["spec"]
    [rule] = spec["podFailurePolicy"]["rules"]
    assert rule == {"action": "FailJob", "onExitCodes": {"containerName": "deploy", "operator": "In", "values": [1]}}
    assert spec["backoffLimit"] > 0
    assert "podFailurePolicy" not in Deployment(helm, values(), "--kube-version=1.25").job["spec"]


def what_cannot_deploy_is_refused(helm: str) -> None:
    for wrong in ("kinds.json", "[]", "null", '{"modules": []}', FILE[:-1]):
        refused(helm, values(wrong), "--set-file kinds.file=kinds.json")
    refused(helm, values(scripts={"enabled": False}), "scripts.enabled=true")
    refused(helm, values(adminAuth={"mode": "off"}), "accept no deployment")
    refused(helm, values(adminAuth={"mode": "jwt", "jwt": {"issuer": "a", "audience": "b"}}), "kinds.token.secret")
    refused(helm, values(FILE.ljust(1_000_001)), "has 1000001 bytes")
    largest = Deployment(helm, values(FILE.ljust(1_000_000), **REHEARSED)).map
    assert sum(len(key + text) for key, text in largest["data"].items()) < 2**20
    assert largest["metadata"]["annotations"]["argocd.argoproj.io/sync-options"] == "ServerSideApply=true"


def the_notes_call_only_served_examples(helm: str) -> None:
    text = notes(helm, values())
    assert "/v1/entities/" not in text and "scripts.examples" in text and "job-name=berth-deploy" in text, text
    assert "/v1/entities/counter/" in notes(helm, values(scripts={"examples": ["counter"]}))
    assert Rendered(helm, values()).one("Pod", "-test")["spec"]["containers"][0]["command"][1] == "status", "it calls no kind"


CHECKS = [
    the_job_gets_the_file_unchanged,
    each_release_runs_the_job_last,
    new_kinds_change_only_the_config_map,
    the_rehearsal_has_the_nodes_settings,
    consent_covers_one_file,
    the_job_reaches_a_guarded_port,
    the_job_avoids_stopping_gateways,
    only_a_refusal_is_final,
    what_cannot_deploy_is_refused,
    the_notes_call_only_served_examples,
]
