"""Releases for a kind with one large tenant, which has 100,000 invoices at the full size, and a tenant with ten."""

import re
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import Cluster, Shape, ask
from scenarios.deployments.tally import SETTINGS

KINDS = """
import { kind, t } from "berth";

kind({
  name: "firm", state: t.boolean(), initial: false,
  commands: { bill: t.object({ ids: t.array(t.string()), total: t.number() }) }, events: { billed: t.object({}) },
  decide: {
    bill(_, { ids, total }, { run }) {
      for (const id of ids) run({ kind: "firm.invoice", id, command: "create", body: { total } });
      return { events: [{ type: "billed" }] };
    },
  },
  evolve: { billed: () => true },
});

const invoice = t.object({ total: TYPE });
kind({
  name: "firm.invoice", state: invoice, commands: { create: invoice }, events: { created: invoice },
  indexes: [{ name: "all", on: ["@tenant"] }, { on: ["@tenant", "total"] }],
  decide: { create: (_, data) => ({ events: [{ type: "created", data }] }) }, evolve: { created: (_, data) => data },
  MEMBERS
});
"""
FIRST = KINDS.replace("TYPE", "t.number()").replace("MEMBERS", "initial: { total: 0 }")


def with_decimals(conversion, full):
    """At the small size, a loop makes up for the missing invoices."""
    migrate = f"migrate({{ total }}) {{ for (let n = 0; n < {0 if full else 100_000}; n++); return {{ total: {conversion} }}; }}"
    return KINDS.replace("TYPE", "t.decimal(2)").replace("MEMBERS", f'initial: {{ total: "0" }}, stateVersion: 1, {migrate}')


def deploy(cluster, folder, source):
    (folder / "kinds.ts").write_text(source)
    words = [f"{cluster.shape.programs}/berth", "deploy", folder, "--url", "http://{}:{}".format(*cluster.gateway.admin)]
    ran = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=3600, check=False)
    return ran.returncode, ran.stdout


@pytest.fixture(scope="module")
def invoices(full):
    return 100_000 if full else 1000


@pytest.fixture(scope="module")
def cluster(programs, invoices, tmp_path_factory):
    """Both tenants share the only shard, and the ids of the small one come last. The last test migrates them for good."""
    with Cluster(Shape(programs, nodes=1, shards=1, node_settings=SETTINGS), tmp_path_factory.mktemp("cluster")) as cluster:
        code, output = deploy(cluster, tmp_path_factory.mktemp("kinds"), FIRST)
        assert code == 0, output

        def bill(firm, numbers, total):
            cluster.command("firm", firm, "bill", {"ids": [f"{firm}/{number:06}" for number in numbers], "total": total})

        for first in range(1, invoices, 50):
            bill("large", range(first, min(first + 50, invoices)), 12.5)
        bill("large", [invoices], 0.1 + 0.2)
        bill("small", range(10), 12.5)
        yield cluster


def test_one_bad_entity_refuses_the_deployment(cluster, invoices, full, tmp_path):
    code, output = deploy(cluster, tmp_path, with_decimals("String(total)", full))
    print(output)

    assert code == 1
    assert f"fails for 1 of {invoices + 10} tried entities" in output
    assert f"firm.invoice/large/{invoices:06}" in output
    assert cluster.view("/v1/deployment")["deployment"]["number"] == 1

    # A fast machine needs only one round, and then shows no progress.
    progress = [(int(tried), int(total)) for tried, total in re.findall(r"stored entities: (\d+) of (\d+)", output)]
    assert progress == sorted(progress)
    assert all(total == invoices + 10 for _, total in progress[-1:])


def test_a_small_tenant_gets_no_503(cluster, invoices, full, tmp_path):
    def get(path):
        return ask(cluster.address, "GET", f"/v1/{path}", headers={"prefer": "wait=20"})

    answers = Counter()
    with ThreadPoolExecutor() as pool:
        deploying = pool.submit(deploy, cluster, tmp_path, with_decimals("total.toFixed(2)", full))
        while not deploying.done():
            page = get("entities/firm.invoice?where=@tenant:eq:small&include=state")
            totals = get("totals/firm.invoice?where=@tenant:eq:small&sum=total")
            assert (page.status, totals.status) == (200, 200), (page.body, totals.body)

            amounts = [entity["state"]["total"] for entity in page.json()["entities"]]
            assert amounts in ([12.5] * 10, ["12.50"] * 10)
            assert totals.json()["groups"][0]["sum"]["total"] in (125, "125.00")

            answers[amounts[0], get("entities/firm.invoice?order=@tenant&where=total:ge:0&limit=1").status] += 1
            time.sleep(0.1)
    print(f"The small tenant's amounts, with the status of a query of all tenants: {dict(answers)}")

    assert deploying.result()[0] == 0, deploying.result()[1]
    assert answers["12.50", 503] > 0, "the small tenant was never answered during the migration"
    assert cluster.get("/v1/totals/firm.invoice?where=@tenant:eq:large")["groups"][0]["count"] == invoices
