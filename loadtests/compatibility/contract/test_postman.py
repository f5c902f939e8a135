"""Imports the OpenAPI document with Postman's own converter, and sends the requests unchanged. It needs npm."""

import contextlib
import http.client
import json
import subprocess
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from harness import Cluster, ask

CONVERTER = "openapi-to-postmanv2@6.4.6"
# The entity may not exist yet, and its kind may reject a command.
ENTITY_REFUSALS = {"not-found", "deleted", "rejected"}


@pytest.fixture(scope="module")
def converter(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("postman")
    subprocess.run(["npm", "install", "--no-audit", "--silent", "--ignore-scripts", "--prefix", folder, CONVERTER], check=True)
    return folder / "node_modules/.bin/openapi2postmanv2"


def requests_of(item: Any) -> Iterator[Any]:
    if "request" in item:
        yield item["request"]
    for child in item.get("item", []):
        yield from requests_of(child)


def fault_of(request: Any, address: tuple[str, int]) -> str | None:
    url = request["url"]
    variables = {f":{variable['key']}": variable["value"] for variable in url["variable"]}
    path = "/".join(urllib.parse.quote(variables.get(segment, segment), safe="") for segment in url["path"])
    query = urllib.parse.urlencode([(parameter["key"], parameter["value"]) for parameter in url["query"]])
    headers = {header["key"]: header["value"] for header in request.get("header", [])}

    with contextlib.closing(http.client.HTTPConnection(*address, timeout=60)) as connection:
        connection.request(request["method"], f"/{path}?{query}", request.get("body", {}).get("raw"), headers)
        response = connection.getresponse()
        # The body of a watch never ends.
        if response.status < 300:
            return None
        problem = json.load(response)
    return None if problem["code"] in ENTITY_REFUSALS else f"{request['method']} /{path}?{query}: {problem['detail']}"


@pytest.mark.parametrize("options", [[], ["--options", "parametersResolution=Example"]], ids=["defaults", "examples"])
def test_imported_requests_work(start_cluster: Callable[..., Cluster], converter: Path, tmp_path: Path, options: list[str]) -> None:
    address = start_cluster(nodes=1, shards=2, node_settings={"BERTH_FEED__KINDS": "*"}).gateways[0].public
    document, collection = tmp_path / "openapi.json", tmp_path / "collection.json"
    document.write_bytes(ask(address, "GET", "/openapi.json?for=postman").body)
    subprocess.run([converter, "--spec", document, "--output", collection, *options], check=True)

    requests = list(requests_of(json.loads(collection.read_text())))
    faults = [fault for request in requests if (fault := fault_of(request, address))]
    assert not faults, "\n".join(faults)
    assert ask(address, "GET", "/v1/entities/counter/acme/events").status == 200
