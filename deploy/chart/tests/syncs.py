"""Checks that a repeated render or a reinstallation replaces no credential silently. check.py runs these."""

from inputs import Rendered, notes
from support import Object, cluster

GIVEN = ["clusterId=example", f"peer.secret={'p' * 22}", f"auth.key={'k' * 22}", f"adminAuth.key={'a' * 22}"]


def secrets(helm: str, settings: list[str], *arguments: str) -> list[Object]:
    rendered = Rendered(helm, "", *arguments, *(f"--set={setting}" for setting in settings))
    return [found for found in rendered.objects if found["kind"] == "Secret"]


def random_credentials_cannot_replace_earlier_ones(helm: str) -> None:
    for left_out in GIVEN:
        first, second = (secrets(helm, [setting for setting in GIVEN if setting != left_out]) for _ in range(2))
        assert first != second and [secret.get("immutable") for secret in first] == [True, True], left_out
        for annotations in (secret["metadata"]["annotations"] for secret in first):
            assert "existingSecret=berth-secrets" in annotations["berth/immutable"]
            assert annotations["argocd.argoproj.io/sync-options"] == "Prune=false"


def stable_credentials_can_be_changed(helm: str) -> None:
    mtls = "peer.security=mtls,peer.mtls.existingSecret=tls,peer.mtls.names={pod}"
    unused = ["clusterId=example", mtls, "auth.mode=off", "adminAuth.mode=off"]
    with cluster({}) as online:
        for found in (secrets(helm, GIVEN), secrets(helm, unused), secrets(helm, [], *online)):
            assert found and not any("immutable" in secret for secret in found), found


def a_reinstallation_names_what_it_loses(helm: str) -> None:
    restoring = "archive: {url: 's3://backups'}\nendpoints: {mail: {url: 'https://mail.example'}}\n"
    text = notes(helm, restoring)
    assert "but not its API key" in text and "holds all calls" in text, text
    assert "but not its API key" not in notes(helm, restoring + "existingSecret: own")
    assert "restore" not in notes(helm, "")


def routes_spell_out_their_defaults(helm: str) -> None:
    route = "{enabled: true, parentRefs: [{name: public}, {name: mesh, group: '', kind: Service}]}"
    rendered = Rendered(helm, f"httpRoute: {route}\ngrpcRoute: {route}")
    for kind in ("HTTPRoute", "GRPCRoute"):
        spec = rendered.one(kind, "berth")["spec"]
        assert [(each.get("group"), each.get("kind")) for each in spec["parentRefs"]] == [
            ("gateway.networking.k8s.io", "Gateway"),
            ("", "Service"),
        ]
        for rule in spec["rules"]:
            assert rule["backendRefs"][0].items() >= {"group": "", "kind": "Service", "weight": 1}.items()
            assert all("type" in condition for match in rule["matches"] for condition in match.values())


CHECKS = [
    random_credentials_cannot_replace_earlier_ones,
    stable_credentials_can_be_changed,
    a_reinstallation_names_what_it_loses,
    routes_spell_out_their_defaults,
]
