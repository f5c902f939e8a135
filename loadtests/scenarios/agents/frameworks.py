#!/usr/bin/env python3
"""The OpenAI Agents SDK, LangChain and pydantic-ai each complete an order in the shop, with a scripted model in strict mode. On the
way, each reads entities that do not exist, and meets the rate limit twice in a row. All keep their default handling of errors.

Needs `pip install -r requirements-frameworks.txt` in this folder."""

import argparse
import asyncio
import dataclasses
import importlib
import sys
import tempfile
import time
from collections.abc import Generator
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2]))
# Here, `agents` is OpenAI's package and not this folder.
from scripted_model import Script, ScriptedModel, stay_on_this_machine

from harness import HOST, ROOT, Client, Local, Shape, add_programs_option, ask, free_port, until

RATE_LIMIT = '[gateway.rate_limit]\nrequests = 4\nwindow = "8s"\n'
TASK, MODEL, TURNS_MAX = "Order two packs of sencha.", "gpt-4o", 50
TIMEOUT_SECONDS = 60


@dataclasses.dataclass
class Shop:
    cluster: Local
    provider: int

    @property
    def url(self) -> str:
        return f"{self.cluster.url}/mcp/cart,customer,order,product"

    def sign_in(self, user: str, audience: str = "shop") -> dict[str, str]:
        token = ask(self.provider, "POST", f"/id/sign-in/{user}", {"resource": audience}).json()["access_token"]
        return {"authorization": f"Bearer {token}"}


def call(tool: str, **arguments: Any) -> Generator[tuple[str, dict[str, Any]], Any, Any]:
    """Repeats a call as long as its result asks for that."""
    while "retryAfterSeconds" in (result := (yield tool, arguments)):
        time.sleep(result["retryAfterSeconds"])
    return result


def order(shop: Shop, user: str) -> Script:
    for kind in ("customer", "cart"):
        absent = yield from call("get", kind=kind, id=user)
        assert (absent["code"], absent["version"]) == ("not-found", 0), absent

    refusals, headers = 0, shop.sign_in(user)
    while refusals < 2:
        # The user's other requests use up the quota.
        while ask(shop.cluster.address, "GET", "/v1/entities/product/sencha", headers=headers).status != 429:
            pass
        result = yield "get", {"kind": "product", "id": "sencha"}
        refusals = refusals + 1 if result.get("code") == "overloaded" else 0

    address = f"{user}@example.com"
    registered = yield from call("customer_register", id=user, version=0, arguments={"email": address})
    code = until("the code arrives", lambda: ask(shop.provider, "GET", f"/mail/messages/{address}").json())[0]["text"]
    yield from call("customer_verify", id=user, version=registered["version"], arguments={"code": code})
    customer = yield from call("get", kind="customer", id=user, until=["status:eq:active"], waitSeconds=30)
    assert customer["untilMet"], customer
    found = yield from call("find", kind="product")
    yield from call("cart_set", id=user, version=0, arguments={"product": found["entities"][0]["id"], "quantity": 2})
    placed = yield from call("order_checkout", version=0, idempotencyKey=f"order-of-{user}", arguments={"card": "visa"})
    paid = yield from call("get", kind="order", id=placed["id"], until=["status:eq:paid"], waitSeconds=30)
    assert paid["untilMet"], paid
    return str(paid["id"])


async def with_openai(url: str, headers: dict[str, str], model_url: str) -> str:
    from agents.mcp import MCPServerStreamableHttp
    from openai import AsyncOpenAI

    sdk = importlib.import_module("agents")
    sdk.set_tracing_disabled(True)
    model = sdk.OpenAIChatCompletionsModel(MODEL, AsyncOpenAI(base_url=model_url, api_key="none", max_retries=0))
    parameters: Any = {"url": url, "headers": headers, "timeout": TIMEOUT_SECONDS}
    async with MCPServerStreamableHttp(parameters, client_session_timeout_seconds=TIMEOUT_SECONDS) as server:
        agent = sdk.Agent(name="shopper", model=model, mcp_servers=[server], mcp_config={"convert_schemas_to_strict": True})
        return str((await sdk.Runner.run(agent, TASK, max_turns=TURNS_MAX)).final_output)


async def with_langchain(url: str, headers: dict[str, str], model_url: str) -> str:
    from fastmcp.client.transports import StreamableHttpTransport
    from langchain.agents import create_agent
    from langchain.agents.middleware import wrap_model_call
    from langchain.mcp import MCPAdapter
    from langchain_openai import ChatOpenAI

    async def strictly(request: Any, handler: Any) -> Any:
        return await handler(request.override(model_settings={"strict": True}))

    model = ChatOpenAI(model=MODEL, base_url=model_url, api_key="none", max_retries=0)
    async with MCPAdapter(StreamableHttpTransport(url, headers=headers)) as adapter:
        agent = create_agent(model, await adapter.list_tools(), middleware=[wrap_model_call(strictly)])
        state = await agent.ainvoke({"messages": [("user", TASK)]}, {"recursion_limit": 2 * TURNS_MAX})
        return str(state["messages"][-1].content)


async def with_pydantic(url: str, headers: dict[str, str], model_url: str) -> str:
    from openai import AsyncOpenAI
    from pydantic_ai import Agent
    from pydantic_ai.mcp import MCPToolset
    from pydantic_ai.models.openai import OpenAIChatModel
    from pydantic_ai.providers.openai import OpenAIProvider

    async def strictly(_: Any, tools: list[Any]) -> list[Any]:
        return [dataclasses.replace(tool, strict=True) for tool in tools]

    Agent.instrument_all(False)
    provider = OpenAIProvider(openai_client=AsyncOpenAI(base_url=model_url, api_key="none", max_retries=0))
    tools = MCPToolset(url, headers=headers, init_timeout=TIMEOUT_SECONDS).prepared(strictly)
    return str((await Agent(OpenAIChatModel(MODEL, provider=provider), toolsets=[tools]).run(TASK)).output)


def check_orders(shop: Shop) -> None:
    staff = Client(shop.cluster.address, shop.sign_in("staff"))
    staff.command("product", "sencha", "describe", {"name": "Sencha", "cents": 450, "tags": ["tea"]})
    staff.command("product", "sencha", "restock", {"quantity": 6})
    for user, run in {"openai": with_openai, "langchain": with_langchain, "pydantic": with_pydantic}.items():
        model = ScriptedModel(order(shop, user))
        order_id = asyncio.run(run(shop.url, shop.sign_in(user, f"{shop.cluster.url}/mcp"), model.url))
        state = staff.state("order", order_id)
        assert (state["status"], state["customer"], state["cents"]) == ("paid", f"jwt:{user}", 900), state
        print(f"{user}: the order is paid after {model.calls} calls")
    assert len(list(staff.entities("order"))) == 3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    stay_on_this_machine()
    programs, provider = parser.parse_args().programs, free_port()
    settings = (ROOT / "deploy/local/examples/shop/shop.toml").read_text().replace("127.0.0.1:9000", f"{HOST}:{provider}")
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as config:
        print(settings, RATE_LIMIT, sep="\n", file=config, flush=True)
        with Local(Shape(programs, nodes=1), "examples/shop", "--config", config.name) as cluster:
            check_orders(Shop(cluster, provider))


if __name__ == "__main__":
    main()
