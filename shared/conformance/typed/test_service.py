"""The values of a Python service, and results in FastAPI. mypy checks this file too, and must catch each `type: ignore`."""

import dataclasses
import enum
import json
import pickle
from collections.abc import Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import berth_client
import fastapi
import httpx
import pydantic
import pytest
from berth_client import Client, Code, Outcome, Page, Snapshot, Update
from berth_client._options import conditions
from berth_client.testing import AsyncFixture, Fixture
from kinds import AsyncBill, Bill, BillPutLinesItem, BillState, Lot, Org, OrgIssue, OrgMember
from opentelemetry import trace


class Colour(enum.Enum):
    RED = "red"


class Line(pydantic.BaseModel):
    unit_price: Decimal = pydantic.Field(serialization_alias="unitPrice")
    at: datetime | None = None
    note: str | None = None


class Lines(pydantic.BaseModel):
    lines: list[Line]


@dataclasses.dataclass
class PlainLine:
    unitPrice: Decimal


@pytest.fixture(scope="module")
def berth() -> Iterator[Fixture]:
    with Fixture("kinds") as fixture:
        yield fixture


def arguments(bill: Bill, exact: list[BillPutLinesItem], texts: list[str]) -> None:
    bill.put(lines=exact, texts=texts)
    bill.put(texts="one")  # type: ignore[arg-type]
    bill.put(colour="green")  # type: ignore[arg-type]
    bill.put(lines=[{"unitPrice": 1}])  # type: ignore[list-item]
    print(bill.get().stat)  # type: ignore[attr-defined]


def test_values_of_a_service_become_json(berth: Fixture) -> None:
    id, at = UUID(int=1), datetime.fromisoformat("2040-01-31T12:00+09:00")
    bill = Bill(berth.client, id)
    done = bill.put(texts=(date(2040, 1, 31), id, Decimal("19.90"), Decimal("1E+3")), colour=Colour.RED, idempotency_key=None)
    assert (done.id, done.state) == (str(id), {"texts": ["2040-01-31", str(id), "19.90", "1000"], "colour": "red"})
    done = bill.put(lines=[{"unitPrice": Decimal(1)}, PlainLine(Decimal(1)), Line(unit_price=Decimal(1))])
    assert done.state["lines"] == [{"unitPrice": "1"}] * 3
    done = bill.execute("put", Lines(lines=[Line(unit_price=Decimal(1), at=at), Line(unit_price=Decimal("1E+1"), note=None)]))
    assert done.state["lines"] == [{"unitPrice": "1", "at": "2040-01-31T03:00:00.000000Z"}, {"unitPrice": "10", "note": None}]


@pytest.mark.parametrize("value", [Decimal("NaN"), Decimal("1E+999999"), b"x", {1}, Line, Line(unit_price=Decimal(1), at=datetime.min)])
def test_other_values_are_not_sent(berth: Fixture, value: object) -> None:
    with pytest.raises((TypeError, ValueError), match="cannot be written|no time zone"):
        berth.client.create("bill", "put", {"texts": [value]})


@pytest.mark.asyncio
async def test_handlers_return_results(berth: Fixture, async_berth: AsyncFixture) -> None:
    app, bill = fastapi.FastAPI(), AsyncBill(async_berth.client, "served")
    Org(berth.client, "acme").rename(name="Acme")
    OrgMember(berth.client, "acme/ann").rename(name="Ann")
    OrgIssue(berth.client, "acme/1").edit(title="Login", assignee="acme/ann")
    done = await bill.put(colour="red")
    related = await async_berth.client.page("org.issue", where=("@tenant", "eq", "acme"), include=["assignee"], order=None)
    cases: list[tuple[Any, Any, bool]] = [
        (done.state, BillState, True),
        (done, Outcome[BillState, None], True),
        (await bill.get(), Snapshot[BillState], True),
        (await async_berth.client.page("bill", prefix="served", states=True), Page[BillState], True),
        (related, Page[Any], False),
        (related, Page, False),
        (await bill.delete(), Update[BillState], False),
    ]

    def serve(result: Any, model: Any) -> str:
        path = f"/{len(app.routes)}"
        app.get(path, response_model=model)(lambda: result)
        return path

    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://service") as http:
        for result, own_model, has_state in cases:
            assert pickle.loads(pickle.dumps(result)) == result
            for model in (own_model, None, Any):
                text = (await http.get(serve(result, model))).raise_for_status().text
                assert ('"state":{"colour":"red"}' in f'"state":{text}') == has_state and "_state" not in text, (model, text)
    assert "BillState" in json.dumps(app.openapi()["paths"]["/7"])
    assert await async_berth.advance(days=1) > datetime.now().astimezone()


def test_default_nones_fill_required_fields(berth: Fixture) -> None:
    class Party(pydantic.BaseModel):
        type: str | None = None
        note: str | None = None

    state = Lot(berth.client, "nones").put(buyer=Party(), sellers={"eu": [Party(type="firm"), Party(type="person")]}).state
    assert state == {"buyer": {"note": None}, "sellers": {"eu": [{"type": "firm", "note": None}, {"type": "person"}]}}


def test_a_product_of_decimals_fits_its_field(berth: Fixture) -> None:
    price = Decimal("10.00") * Decimal("1.25")
    assert Lot(berth.client, "vase").put(price=price).state == {"price": "12.50"}
    assert [lot.id for lot in Lot.query(berth.client, where=("price", "ge", price))] == ["vase"]


def test_midnights_bound_a_month_of_dates(berth: Fixture) -> None:
    for day in ["2030-06-01", "2030-07-01"]:
        Lot(berth.client, day).put(day=day)
    start, end = (datetime(2030, month, 1, tzinfo=UTC) for month in (6, 7))
    assert [lot.id for lot in Lot.query(berth.client, where=[("day", "ge", start), ("day", "lt", end)])] == ["2030-06-01"]


def test_stubs_construct_results() -> None:
    stub = Snapshot[int](kind="a", id="b", version=1, state=7)
    assert dataclasses.replace(stub, version=2) == Snapshot(kind="a", id="b", version=2, state=7)


def test_calls_continue_the_current_span(berth: Fixture) -> None:
    seen = []

    class Noting(httpx.HTTPTransport):
        def handle_request(self, request: httpx.Request) -> httpx.Response:
            seen.append((request.url.path.rpartition("/")[2], request.headers.get("traceparent")))
            return super().handle_request(request)

    with Noting() as transport, Client(berth.url, transport=transport) as client:
        with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(1, 2, is_remote=True))):
            Bill(client, "traced").put(colour="red")
            Bill(client, "traced").get()
            next(iter(client.group("traced", prefix="traced", since="start")))
    parent = f"00-{1:032x}-{2:016x}-00"
    assert seen[:3] == [("put", parent), ("traced", parent), ("sync", None)]


def test_each_code_has_its_constants() -> None:
    shared = Path(berth_client.__file__).parents[2]
    codes = {problem["code"] for problem in json.loads((shared / "conformance/problems.json").read_text())}
    assert set(Code) == codes
    assert all(f'"{code}"' in (shared / "go/codes.go").read_text() for code in codes)


def test_models_lose_no_value(berth: Fixture) -> None:
    class Loose(pydantic.BaseModel):
        texts: list[Any] = []
        lines: list[dict[str, Any]] = []

    @pydantic.dataclasses.dataclass
    class Priced:
        price: str = pydantic.Field(serialization_alias="unitPrice")

    bill, changed = Bill(berth.client, "whole"), Loose()
    changed.lines.append({"unitPrice": "1", "note": None})
    assert bill.execute("put", changed).state["lines"] == [{"unitPrice": "1", "note": None}]
    assert bill.put(lines=[Priced("2")]).state["lines"] == [{"unitPrice": "2"}]
    for value in (pydantic.SecretStr("hidden"), float("nan")):
        with pytest.raises((TypeError, ValueError), match="cannot be written"):
            bill.execute("put", Loose(texts=[value]))


def test_decimals_in_conditions_keep_their_digits() -> None:
    written = conditions("where", [("total", "gt", Decimal("9007199254740993.10")), ("total", "in", [Decimal("1E+2")])])
    assert written == [("where", 'total:gt:"9007199254740993.10"'), ("where", 'total:in:["100"]')]


def test_sorted_lists_and_sets_lose_no_value(berth: Fixture) -> None:
    class Noted(pydantic.BaseModel):
        unitPrice: str
        note: str | None = None

    class Sorted(pydantic.BaseModel):
        lines: list[Noted] = []
        texts: set[Any] = set()

        @pydantic.field_serializer("lines", mode="wrap")
        def by_price(self, lines: list[Noted], handler: pydantic.SerializerFunctionWrapHandler) -> Any:
            return handler(sorted(lines, key=lambda line: line.unitPrice))

    bill = Bill(berth.client, "sorted")
    state = bill.execute("put", Sorted(lines=[Noted(unitPrice="2"), Noted(unitPrice="1", note="kept")], texts={Decimal("1E+2")})).state
    assert state["lines"][0] == {"unitPrice": "1", "note": "kept"} and state["texts"] == ["100"]
    with pytest.raises(TypeError, match="only its mask"):
        bill.execute("put", Sorted(texts={pydantic.SecretStr("hidden")}))
