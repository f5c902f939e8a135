"""Checks what the chart makes of `connect.flows`. check.py runs these."""

import json
import re
import tomllib
from typing import Any

from inputs import Rendered, refused
from support import CHART, cluster

FLOW = {"from": [{"feed": "cart"}], "to": {"postgres": "SHOP_URL", "sql": "insert into carts values ($1)"}}


def with_flow(flow: dict[str, Any] = FLOW, **others: Any) -> str:
    connect = {"flows": {"carts": flow}, "variableSecrets": ["shop"], **others.get("connect", {})}
    return json.dumps({"feed": {"kinds": ["cart"]}, **others, "connect": connect})


def file_of(rendered: Rendered) -> dict[str, Any]:
    """The flows must come from the pod's own template, which an upgrade leaves to the old pods."""
    pod = rendered.pod("connect")
    item = next(volume for volume in pod["spec"]["volumes"] if volume["name"] == "flows")["downwardAPI"]["items"][0]
    return tomllib.loads(pod["metadata"]["annotations"][item["fieldRef"]["fieldPath"].split("'")[1]])


def flows_reach_the_program_unchanged(helm: str) -> None:
    flow = {
        "from": [{"kafka": "broker:9092", "topic": "007", "tls": {}, "properties": {"queued.max.messages.kbytes": 1000000}}],
        "steps": [{"jq": "select(.a < 1 and .b == \"\\\\ $(HOME) {{ x }} ü '''\")\n\t| .c # note\n"}],
        "to": {"files": "/out", "ratio": 0.5},
    }
    stored = file_of(Rendered(helm, with_flow({**flow, "dead_letters": None})))["flows"]["carts"]
    assert json.dumps(stored, sort_keys=True) == json.dumps(flow, sort_keys=True), stored


def only_a_changed_flow_replaces_the_pods(helm: str) -> None:
    changed = {**FLOW, "steps": [{"jq": "."}]}
    first, again, other = (Rendered(helm, with_flow(flow)).pod("connect") for flow in (FLOW, FLOW, changed))
    assert first == again and first != other


def flows_get_a_credential_where_they_need_one(helm: str) -> None:
    volumes = Rendered(helm, with_flow()).pod("connect")["spec"]["volumes"]
    secret = next(volume["secret"] for volume in volumes if volume["name"] == "token")
    assert (secret["secretName"], [item["key"] for item in secret["items"]]) == ("berth-keys", ["api-key"])
    assert "token" not in file_of(Rendered(helm, with_flow(auth={"mode": "off"})))
    refused(helm, with_flow(existingSecret="own"), "connect.token.secret")


def alerts_for_flows_come_with_them(helm: str) -> None:
    rendered = Rendered(helm, with_flow(prometheusRule={"enabled": True}), "--namespace", "sales", release="shop")
    groups = rendered.one("PrometheusRule", "shop-berth")["spec"]["groups"]
    assert [group["name"] for group in groups] == ["berth", "berth-connect"]
    assert all('namespace="sales", service="shop-berth-connect"' in rule["expr"] for rule in groups[1]["rules"])
    assert rendered.one("Service", "shop-berth-connect")["spec"]["ports"][0]["name"] == "http-admin"


def flows_that_cannot_work_are_refused(helm: str) -> None:
    refused(helm, with_flow(feed={"kinds": []}), "set feed.kinds")
    refused(helm, with_flow({**FLOW, "from": [{"webhook": "127.0.0.1:8088"}]}), "must listen on 0.0.0.0")
    parts: dict[str, dict[str, Any]] = {
        "carts.step is not a key": {"step": []},
        "carts.from[0] must be a table with exactly one": {"from": [{"fed": "cart"}]},
        "carts.to must be a table with exactly one": {"to": {"commands": True, "files": "/out"}},
        "carts.steps[0] must be": {"steps": ["."]},
        "view must be events or states": {"from": [{"feed": "cart", "view": "state"}]},
        'Add "account" to feed.kinds': {"from": [{"feed": "account"}]},
        'Add "*" to feed.kinds': {"from": [{"feed": "*"}]},
        "needs dead_letters": {"from": [{"webhook": "0.0.0.0:8088"}]},
        "commands needs dead_letters": {"to": {"commands": True}},
        "holds current states": {"to": {"postgres": "SHOP_URL", "table": "carts"}},
        "needs a database": {"to": {"commands": True}, "dead_letters": {"table": "failed"}},
    }
    for said, part in parts.items():
        refused(helm, with_flow({**FLOW, **part}), said)
    refused(helm, json.dumps({"connect": {"flows": {"Large Orders": FLOW}}}), "Large Orders")


def flows_that_may_work_are_accepted(helm: str) -> None:
    other = {**FLOW, "from": [{"feed": "auction"}]}
    Rendered(helm, with_flow({**other, "paused": True}))
    Rendered(helm, with_flow(other, nodes={"image": {"repository": "shop"}}))
    Rendered(helm, with_flow(connect={"variableSecrets": [], "extraEnv": [{"name": "SHOP_URL", "value": "x"}]}))


def a_missing_variable_is_refused(helm: str) -> None:
    refused(helm, with_flow(connect={"variableSecrets": []}), "names the variable SHOP_URL")
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "shop"}, "data": {"SHOP_URL": "eA=="}}
    with cluster({"/api/v1/namespaces/default/secrets/shop": secret}) as online:
        Rendered(helm, with_flow(), *online)
        refused(helm, with_flow({**FLOW, "to": {"postgres": "SHOP_URI"}}), "names the variable SHOP_URI", *online)


def the_chart_knows_the_programs_keys(helm: str) -> None:
    source, chart = CHART.parents[1] / "gateway/connect/src", (CHART / "templates/_flows.tpl").read_text()
    registry, flows = (source / "registry.rs").read_text(), (source / "flows.rs").read_text()
    known = {"keys": re.findall(r"(?m)^    (\w+):", flows.partition("struct Settings {")[2].partition("\n}")[0])}
    for name in ("sources", "sinks"):
        known[name] = re.findall(r'"(\w+)"', registry.partition(f"const {name.upper()}:")[2].partition("];")[0])
    for name, keys in known.items():
        listed = re.findall(r'"(\w+)"', chart.partition(f"${name} := list")[2].partition("}}")[0])
        assert sorted(listed) == sorted(keys), f"${name} in _flows.tpl must be {keys}"


def secrets_never_reach_the_annotation(helm: str) -> None:
    for key, part in (
        ("to.postgres", {"to": {"postgres": "postgres://shop:hunter2@db/shop"}}),
        ("to.webhook", {"to": {"webhook": "https://example.com/hunter2"}}),
        ("from.nats", {"from": [{"nats": "nats://shop:hunter2@broker"}]}),
        ("from.auth.password", {"from": [{"kafka": "broker:9092", "auth": {"password": 1234}}]}),
    ):
        refused(helm, with_flow({**FLOW, **part}), f"connect.flows.carts.{key} would be readable")
    named = {"webhook": "HOOK_URL", "secret": {"file": "/etc/berth/connect/hook/secret"}}
    assert file_of(Rendered(helm, with_flow({**FLOW, "to": named})))["flows"]["carts"]["to"] == named


CHECKS = [
    secrets_never_reach_the_annotation,
    flows_reach_the_program_unchanged,
    only_a_changed_flow_replaces_the_pods,
    flows_get_a_credential_where_they_need_one,
    alerts_for_flows_come_with_them,
    flows_that_cannot_work_are_refused,
    flows_that_may_work_are_accepted,
    a_missing_variable_is_refused,
    the_chart_knows_the_programs_keys,
]
