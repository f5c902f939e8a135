"""A page that a worker has finished counts, or the worker is told."""

import asyncio
import threading
import time

import httpx
import pytest
from berth_client import AsyncClient
from berth_client.testing import Fixture


@pytest.fixture(scope="module")
def berth():
    with Fixture("kinds") as fixture:
        yield fixture


def add(berth, name):
    berth.client.entity("tally", name).execute("add", {"by": 1})


def block_until(check):
    assert any(check() or time.sleep(0.1) for _ in range(600))


def assert_first_page_counts(berth, name):
    add(berth, name)
    with berth.client.group(name, prefix=name, since="start") as member:
        assert [event["version"] for event in next(iter(member)).events] == [2]


def test_a_blocked_loop_keeps_its_lease(berth, caplog):
    group, loops = berth.client.entity("berth-consumer", "blocked"), set()

    async def token():
        loops.add(asyncio.get_running_loop())
        return "any"

    async def work():
        # Nothing closes the client or the member, so the end of `asyncio.run` must store the commit.
        pages = aiter(AsyncClient(berth.url, token=token, trust_env=False).group("blocked", prefix="blocked", since="start"))
        page, version = await anext(pages), group.get().version
        block_until(lambda: group.get().version >= version + 2)
        page.commit()
        assert loops == {asyncio.get_running_loop()}
        return pages

    add(berth, "blocked")
    asyncio.run(work())
    assert_first_page_counts(berth, "blocked")
    assert "too late" not in caplog.text


def test_another_task_lets_the_page_finish(berth, caplog):
    async def work():
        async with AsyncClient(berth.url, trust_env=False) as client:
            member = client.group("task", prefix="task", since="start")
            async for page in member:
                closing = asyncio.create_task(member.close())
                await asyncio.wait([closing], timeout=1)
                page.commit()
            await closing

    add(berth, "task")
    asyncio.run(work())
    assert_first_page_counts(berth, "task")
    assert "too late" not in caplog.text


def test_another_thread_lets_the_page_finish(berth):
    add(berth, "thread")
    member = berth.client.group("thread", prefix="thread", since="start")
    for page in member:
        closing = threading.Thread(target=member.close)
        closing.start()
        closing.join(1)
        page.commit()
    assert_first_page_counts(berth, "thread")


def test_a_blocked_loop_still_has_its_page_timeout(berth, caplog):
    async def work():
        client = AsyncClient(berth.url, trust_env=False)
        async with client, client.group("hung", prefix="hung", page_timeout=1, since="start") as member:
            pages = aiter(member)
            page = await anext(pages)
            block_until(lambda: not berth.client.entity("berth-consumer", "hung").get().state["members"])
            page.commit()

    add(berth, "hung")
    asyncio.run(work())
    assert "a commit came too late" in caplog.text


def test_a_late_commit_counts_if_nobody_has_moved_on(berth, caplog):
    async def work():
        # With a transport of the user's, the lease depends on this event loop.
        async with httpx.AsyncHTTPTransport() as own, AsyncClient(berth.url, transport=own) as client:
            pages = aiter(client.group("late", prefix="late", since="start"))
            page = await anext(pages)
            with berth.client.group("late", prefix="late", since="start") as rival:
                next(iter(rival))
            page.commit()

            add(berth, "late")
            return [event["version"] for event in (await anext(pages)).events]

    add(berth, "late")
    assert asyncio.run(work()) == [2]
    assert "a commit came too late" in caplog.text
