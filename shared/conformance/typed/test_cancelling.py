"""Loops that end abruptly, while their variables and tracebacks live on, and the garbage collector is off."""

import asyncio
import gc
import os

import httpx
import pytest
from berth_client import AsyncClient, Misconfigured, Unavailable
from berth_client.testing import Fixture

pytestmark = pytest.mark.asyncio


@pytest.fixture(scope="module")
def berth():
    with Fixture("kinds") as fixture:
        gc.disable()
        yield fixture
        gc.enable()


def open_files():
    return len(os.listdir("/dev/fd"))


async def until(check):
    async with asyncio.timeout(30):
        while not check():
            await asyncio.sleep(0.05)


async def interrupt(items, how):
    """Ends a loop after its first item, and returns what a service might keep of it."""

    async def wrapping():
        async for item in items:
            yield item

    async def loop():
        async with asyncio.timeout(None) as limit:
            async for _ in source:
                if "timeout" in how:
                    limit.reschedule(0)
                else:
                    task.cancel()
                if "body" in how:
                    await asyncio.Event().wait()

    source = wrapping() if "generator" in how else items
    task = asyncio.create_task(loop())
    await asyncio.wait([task])
    assert task.cancelled() or isinstance(task.exception(), TimeoutError)
    return task, source


WAYS = ["cancel", "cancel-in-body", "timeout", "timeout-in-body", "cancel-in-body-of-generator"]


@pytest.mark.parametrize("how", WAYS)
@pytest.mark.parametrize("has_transport", [False, True])
async def test_a_watch_frees_its_connection_and_can_go_on(berth, how, has_transport):
    async with httpx.AsyncHTTPTransport() as own:
        client = AsyncClient(berth.url, trust_env=False, transport=own if has_transport else None)
        tally, files = client.entity("tally", f"{how}{has_transport}"), open_files()
        updates = tally.watch()
        _kept = await interrupt(updates, how)
        await until(lambda: open_files() <= files and len(asyncio.all_tasks()) == 1)
        await tally.execute("add", {"by": 1})
        assert (await anext(updates)).version == 1


@pytest.mark.parametrize("how", WAYS)
async def test_a_member_frees_its_partitions(async_berth, how):
    client = async_berth.client
    await client.entity("tally", f"member-{how}.").execute("add", {"by": 1})
    _kept = await interrupt(client.group(how, prefix=f"member-{how}.", since="start"), how)
    await until(lambda: len(asyncio.all_tasks()) == 1)
    assert (await client.entity("berth-consumer", how).execute("status")).reply["members"] == 0


async def test_an_abandoned_poll_ends_and_misses_nothing(async_berth):
    tally = async_berth.client.entity("tally", "polled")
    events = tally.follow()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(anext(events), 0.2)
    await until(lambda: len(asyncio.all_tasks()) == 1)
    await tally.execute("add", {"by": 1})
    assert (await anext(events))["version"] == 1


async def test_waiting_calls_do_not_hold_up_commands(async_berth):
    tally = async_berth.client.entity("tally", "awaited")
    reads = [tally.get(until=("value", "eq", 1), wait=30) for _ in range(120)]
    assert not any(result.pending for result in await asyncio.gather(*reads, tally.execute("add", {"by": 1})))


async def test_tls_to_a_plain_port_fails_at_once(berth):
    with pytest.raises(Misconfigured, match="does not speak TLS"):
        await AsyncClient(berth.url.replace("http", "https"), trust_env=False).entity("tally", "a").get()


async def test_a_token_function_cannot_hold_up_a_call(berth):
    async with asyncio.timeout(25):
        with pytest.raises(Unavailable, match="token function"):
            await AsyncClient(berth.url, token=asyncio.Event().wait).entity("tally", "a").get(deadline=0.2)
        with pytest.raises(Misconfigured, match="token function"):
            await AsyncClient(berth.url, token=lambda: "key\n").entity("tally", "a").get()
