"""Uses the generated types. mypy runs with --strict, so each `type: ignore` marks a mistake that it must catch."""

import asyncio
import threading

import pytest
from berth_client import AsyncClient, Client, Rejected
from berth_client.testing import Fixture
from kinds import AsyncTally, None_, Org, OrgIssue, OrgMember, Tally, TallyRejection


def mistakes(client: Client) -> None:
    tally = Tally(client, "a")
    tally.add(bye=1)  # type: ignore[call-arg]
    tally.add(by="1")  # type: ignore[arg-type]
    tally.add(by=1, idempotency="k")  # type: ignore[call-arg]
    print(tally.get().state["valeu"])  # type: ignore[typeddict-item]
    print(TallyRejection.NEGATIV)  # type: ignore[attr-defined]
    AsyncTally(client, "a")  # type: ignore[arg-type]
    for event in tally.history():
        if event["type"] == "added":
            print(event["data"]["bye"])  # type: ignore[typeddict-item]


def test_generated_classes_run_commands(berth: Fixture) -> None:
    odd = None_(berth.client, "a")
    drawn = odd.draw(shape={"is": "circle", "radius": 0.5}, tags=[], sizes={}, either=1, colour=None, field_=1, until_=7, from_=[None])
    sent = {"shape": {"is": "circle", "radius": 0.5}, "tags": [], "sizes": {}, "either": 1, "colour": None, "-": 1}
    assert dict(drawn.state["drawing"] or {}) == sent | {"until": 7, "from": [None]}
    assert [odd.list_({"a": 1}).version, odd.get_().version, odd.state(self_="").version] == [2, 3, 4]

    with pytest.raises(Rejected) as rejection:
        Tally(berth.client, "a").add(by=-1)
    assert rejection.value.reason == TallyRejection.NEGATIVE
    with pytest.raises(TypeError, match="unknown option 'idempotency'"):
        Tally(berth.client, "a").add(by=1, idempotency="k")  # type: ignore[call-arg]

    Org(berth.client, "acme").rename(name="Acme")
    OrgMember(berth.client, "acme/ann").rename(name="Ann")
    created = OrgIssue.new(berth.client, "acme/").edit(title="Login", assignee="acme/ann")
    (found,) = OrgIssue.query(berth.client, where=("@tenant", "eq", "acme"), include=["assignee"])
    assert (found.id, found.state["title"], found.included["org.member", "acme/ann"].state) == (created.id, "Login", {"name": "Ann"})

    async def add() -> int:
        async with AsyncClient(berth.url, trust_env=False) as client:
            return (await AsyncTally(client, "b").add(by=2)).reply

    assert asyncio.run(add()) == 2
    with berth.client.group("g", kinds=["tally"], since="start") as member:
        for page in member:
            assert [event["data"]["by"] for event in Tally.events(page.events)] == [2]
            page.commit()
            threading.Timer(0.1, member.close).start()
    assert berth.client.entity("berth-consumer", "g").execute("status").reply["members"] == 0


def test_a_mistake_in_the_kinds_is_quoted() -> None:
    with pytest.raises(RuntimeError, match="no-such-folder"):
        Fixture("no-such-folder")
