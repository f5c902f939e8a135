"""The official client from PyPI, for `Official` in support.py. Its arguments are the URL and an API key."""

import asyncio
import json
import sys

import httpx2
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client


async def main(url: str, key: str) -> None:
    http = httpx2.AsyncClient(headers={"authorization": f"Bearer {key}"}, timeout=60, trust_env=False)
    async with http, Client(streamable_http_client(url, http_client=http)) as client:
        print(json.dumps(client.protocol_version), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            asked = json.loads(line)
            try:
                result = await (client.list_tools() if asked["do"] == "list" else client.call_tool(asked["name"], asked["arguments"]))
                print(result.model_dump_json(by_alias=True), flush=True)
            except MCPError as error:
                print(json.dumps({"thrown": str(error)}), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
