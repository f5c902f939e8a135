"""What Python's processes, event loops, timeouts and loose types can do to a client."""

import asyncio
import gc
import multiprocessing
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta, timezone

import httpx
import pytest
from berth_client import AsyncClient, Client, Refused, Unavailable, UnknownOutcome
from berth_client.testing import Fixture
from kinds import AsyncTally, Tally, Task

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


@pytest.fixture(scope="module")
def berth():
    with Fixture("kinds") as fixture:
        yield fixture


def in_children(work, count):
    children = [multiprocessing.get_context("fork").Process(target=work, args=(i,), daemon=True) for i in range(count)]
    for child in children:
        child.start()
    for child in children:
        child.join(60)
        child.kill()
    assert [child.exitcode for child in children] == [0] * count


def test_forked_children_get_their_own_answers(berth):
    for i in range(4):
        Tally(berth.client, f"fork{i}").add(by=1)

    def read(i):
        assert {Tally(berth.client, f"fork{i}").get().id for _ in range(30)} == {f"fork{i}"}
        berth.client.close()

    in_children(read, 4)
    assert Tally(berth.client, "fork0").add(by=1).reply == 2


def test_a_child_leaves_the_streams_of_its_parent_alone(berth):
    tally = Tally(berth.client, "streams")
    tally.add(by=1)
    with berth.client.group("forks", kinds=["tally"], prefix="streams", since="start") as member:
        updates, pages = tally.watch(), iter(member)
        next(updates), next(pages).commit()

        def inherit(_):
            tally.add(by=1)
            assert next(updates).version == 2
            with pytest.raises(RuntimeError, match="parent process"):
                next(pages)
            member.close()

        in_children(inherit, 1)
        assert (next(updates).version, next(pages).events[0]["version"]) == (2, 2)
        pages.close()


def test_a_client_serves_one_loop_after_another(berth):
    tally = AsyncTally(AsyncClient(berth.url, trust_env=False), "loops")
    assert [asyncio.run(tally.add(by=1)).reply for _ in range(3)] == [1, 2, 3]
    updates = tally.watch()
    asyncio.run(anext(updates))
    with pytest.raises(RuntimeError, match="another event loop"):
        asyncio.run(anext(updates))


@pytest.mark.parametrize("failure", [OSError, KeyboardInterrupt])
def test_any_failure_of_a_sent_command_has_its_key(berth, monkeypatch, failure):
    def fail(*_):
        raise failure

    tally = Tally(berth.client, failure.__name__)
    updates = tally.watch()
    with monkeypatch.context() as patch:
        patch.setattr(httpx.Response, "iter_bytes", fail)
        with pytest.raises(UnknownOutcome if failure is OSError else failure) as raised:
            tally.add(by=1)
        with pytest.raises(failure):
            next(updates)
    unknown = raised.value if failure is OSError else raised.value.__cause__
    assert tally.add(by=1, idempotency_key=unknown.idempotency_key).replayed
    with pytest.raises(RuntimeError, match="make a new one"):
        next(updates)


def test_a_cancelled_command_has_its_key():
    async def main(port):
        async with AsyncClient(f"http://127.0.0.1:{port}", trust_env=False) as client, asyncio.timeout(0.1):
            await AsyncTally(client, "a").add(by=1, idempotency_key="k")

    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(TimeoutError) as raised:
        asyncio.run(main(silent.getsockname()[1]))
    assert raised.value.__cause__.__cause__.idempotency_key == "k"


def test_streams_outlast_timeouts(berth):
    async def main():
        client = AsyncClient(berth.url, trust_env=False)
        async with client, client.group("slow", kinds=["tally"], prefix="slow", since="start") as member:
            tally = AsyncTally(client, "slow")
            updates, events, pages = tally.watch(), tally.follow(), aiter(member)
            await anext(updates)
            for items in (updates, events, pages):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(items), 0.1)
            await tally.add(by=1)
            assert [(await anext(updates)).version, (await anext(events))["version"], len((await anext(pages)).events)] == [1, 1, 1]
            assert aiter(member) is pages
            del items, pages
            gc.collect()
            with pytest.raises(RuntimeError, match="iterated once"):
                aiter(member)

    asyncio.run(asyncio.wait_for(main(), 60))


def test_times_compare_as_instants(berth):
    due = datetime(2030, 1, 1, 12, tzinfo=timezone(timedelta(hours=9)))
    assert Task(berth.client, "a").plan(due=due).state["due"] == "2030-01-01T03:00:00.000000Z"
    for operator, moment in (("eq", due.astimezone(UTC)), ("lt", due.astimezone(UTC) + timedelta(milliseconds=1))):
        assert [task.id for task in Task.query(berth.client, where=("due", operator, moment))] == ["a"]


def test_a_wrong_argument_is_refused_by_name(berth):
    tally = Tally(berth.client, "wrong")
    wrong = {"if_version": [None, True, -1, "1", {}], "if_exists": ["false", None], "sequence": [("s", "1")], "until": [("a", "eq", 1, 2)]}
    for name, values in wrong.items():
        for value in values:
            with pytest.raises(TypeError, match=name):
                tally.add(by=1, **{name: value})
    mistakes = [
        ("id", lambda: Tally(berth.client, 17)),
        ("id", lambda: berth.client.entity("tally", None)),
        ("client", lambda: AsyncTally(berth.client, "wrong")),
        ("client", lambda: Tally.query(AsyncClient(berth.url))),
        ("prefix", lambda: Tally.new(berth.client, None)),
        ("force", lambda: tally.delete(force="no")),
        ("entities", lambda: berth.client.watch(("tally", "wrong"))),
        ("deadline", lambda: Client(berth.url, deadline="5")),
    ]
    for name, mistake in mistakes:
        with pytest.raises(TypeError, match=f"^{name} must be"):
            mistake()
    with pytest.raises(Refused, match="not-found"):
        tally.get()


def test_closing_ends_endless_calls(berth):
    client = Client(berth.url, trust_env=False)
    tally = Tally(client, "closing")
    tally.add(by=1)
    streams = [client.feed(prefix="closing"), iter(client.group("closing", prefix="closing", since="start")), tally.watch(), tally.follow()]
    errors = []

    def drain(stream):
        with pytest.raises(Unavailable, match="closed") as raised:
            list(stream)
        errors.append(raised)

    threads = [threading.Thread(target=drain, args=(stream,), daemon=True) for stream in streams if next(stream)]
    for thread in threads:
        thread.start()
    tally.get()
    client.close()
    for thread in threads:
        thread.join(60)
    assert len(errors) == len(streams)


def test_closing_wakes_a_call_that_waits():
    with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor() as pool:
        client = Client(f"http://127.0.0.1:{silent.getsockname()[1]}", trust_env=False, deadline=600, attempt=600)
        reading = pool.submit(Tally(client, "a").get)
        with silent.accept()[0] as connection:
            connection.recv(1)
            client.close()
            assert isinstance(reading.exception(30), Unavailable)


def test_closing_ends_endless_async_calls(berth):
    async def main():
        async with AsyncClient(berth.url, trust_env=False) as client:
            tally = AsyncTally(client, "ending")
            await tally.add(by=1)
            member = client.group("ending", prefix="ending", since="start")
            streams = [client.feed(prefix="ending"), aiter(member), tally.watch(), tally.follow()]
            for stream in streams:
                await anext(stream)
        for stream in streams:
            with pytest.raises(Unavailable, match="closed"):
                async for _ in stream:
                    pass

    asyncio.run(asyncio.wait_for(main(), 60))


def test_sequence_numbers_must_not_overlap(berth):
    async def main():
        async with AsyncClient(berth.url, trust_env=False) as client:
            sent = [("n1", "s", 1), ("n1", "s", 2), ("n1", "other", 1), ("n2", "s", 1)]
            calls = [AsyncTally(client.session(), id).add(by=1, sequence=(sender, n)) for id, sender, n in sent]
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [isinstance(result, Exception) for result in results] == [False, True, False, False]
            assert isinstance(results[1], ValueError) and "one after another" in str(results[1])
            assert (await AsyncTally(client, "n1").add(by=1, sequence=("s", 2))).version == 3

    asyncio.run(main())


def test_busy_threads_do_not_overtake_waiting_ones():
    waiting, answers = [], threading.Semaphore(0)

    def answer(request):
        waiting.append(request.url.path.rpartition("/")[2])
        answers.acquire(timeout=60)
        return httpx.Response(200, json={"kind": "tally", "id": "a", "version": 1})

    def until(check):
        assert any(check() or time.sleep(0.05) for _ in range(1200))

    with Client("http://127.0.0.1", transport=httpx.MockTransport(answer), deadline=120) as client, ThreadPoolExecutor(101) as pool:
        for _ in range(100):
            pool.submit(lambda: [Tally(client, "busy").get() for _ in range(2)])
        until(lambda: len(waiting) == 100)
        pool.submit(Tally(client, "patient").get)
        until(lambda: any(places.waiters for places in client._resources.pool()._places.values()))
        answers.release()
        until(lambda: len(waiting) == 101)
        answers.release(201)
    assert waiting[100] == "patient"


def test_a_stop_during_a_page_keeps_its_commit(berth):
    versions = []
    for _ in range(2):
        Tally(berth.client, "graceful").add(by=1)
        with berth.client.group("graceful", kinds=["tally"], prefix="graceful", since="start") as member:
            for page in member:
                member.close()
                versions += [event["version"] for event in page.events]
                page.commit()
    assert versions == [1, 2]
