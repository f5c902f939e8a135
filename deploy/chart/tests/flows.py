"""Checks what the chart makes of `connect.flows`. check.py runs these."""

import json
import tomllib
from typing import Any

from inputs import Rendered, refused

FLOW = {"from": [{"feed": "cart"}], "to": {"postgres": "SHOP_URL", "table": "carts"}}


def with_flow(flow: dict[str, Any] = FLOW, **others: Any) -> str:
    return json.dumps({"feed": {"kinds": ["cart"]}, **others, "connect": {"flows": {"carts": flow}, **others.get("connect", {})}})


def file_of(rendered: Rendered) -> dict[str, Any]:
    return tomllib.loads(rendered.one("ConfigMap", "-connect")["data"]["connect.toml"])


def flows_reach_the_program_unchanged(helm: str) -> None:
    flow = {
        "from": [{"kafka": "broker:9092", "topic": "007", "tls": {}, "properties": {"queued.max.messages.kbytes": 1000000}}],
        "steps": [{"jq": "select(.a < 1 and .b == \"\\\\ $(HOME) {{ x }} ü '''\")\n\t| .c # note\n"}],
        "to": {"commands": True, "ratio": 0.5},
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
    refused(helm, json.dumps({"connect": {"flows": {"Large Orders": FLOW}}}), "Large Orders")


def secrets_never_reach_the_config_map(helm: str) -> None:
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
    secrets_never_reach_the_config_map,
    flows_reach_the_program_unchanged,
    only_a_changed_flow_replaces_the_pods,
    flows_get_a_credential_where_they_need_one,
    alerts_for_flows_come_with_them,
    flows_that_cannot_work_are_refused,
]
