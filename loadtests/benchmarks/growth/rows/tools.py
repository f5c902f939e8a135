"""The subcommands of `berth` and `berth-connect`. A cost has the start of the program in it."""

import json

from benchmarks.growth import stock
from benchmarks.growth.row import Group, Preparation, Work
from benchmarks.growth.venue import Venue

GROUP = Group("tools")
row = GROUP.row

TEST = """
import { explore, scenario, test } from "berth/test";
import model from "./model-0.ts";

test("it counts", () => void %s);
"""
SCENARIO = f'scenario(model).when("set0", {json.dumps(stock.MODEL_BODY)}).thenAccepted()'


def on_models(*words: str) -> Preparation:
    """FOLDER among the words has the kinds, and NEW does not exist yet."""

    def prepare(venue: Venue, size: int) -> Work:
        folder = venue.folder(stock.model_files(size))
        return lambda: venue.program("berth", *({"FOLDER": folder, "NEW": venue.new_name()}.get(word, word) for word in words))

    return prepare


def among_orders(program: str, *words: str) -> Preparation:
    def prepare(venue: Venue, size: int) -> Work:
        stock.orders(venue, size)
        address = ("--url", venue.cluster.url) if program == "berth-connect" else ()
        return lambda: venue.program(program, *words, *address)

    return prepare


def importing(order: str) -> Preparation:
    def prepare(venue: Venue, size: int) -> Work:
        def work() -> None:
            name = venue.new_name()
            ids = (name if order == "one" else f"{name}-{number}" for number in range(size))
            lines = (json.dumps({"kind": "meter", "id": each, "command": "add", "body": {}}) + "\n" for each in ids)
            (venue.scratch / f"{name}.ndjson").write_text("".join(lines))
            venue.program("berth-connect", "import", f"{name}.ndjson", "--url", venue.cluster.url)

        return work

    return prepare


row("`berth check`", 20, "kinds", each="kind")(on_models("check", "FOLDER"))
row("`berth deploy --out`", 20, "kinds", each="kind")(on_models("deploy", "FOLDER", "--out", "NEW"))
row("`berth k6`", 10, "kinds", each="kind")(on_models("k6", "NEW", "--kinds", "FOLDER"))
for language in ("typescript", "python", "go"):
    row(f"`berth types` for {language}", 20, "kinds", each="kind")(on_models("types", "--kinds", "FOLDER", "--language", language))


@row("`berth check` of one kind", 20, "commands", each="command")
def large_kind(venue: Venue, size: int) -> Work:
    folder = venue.folder({"large.ts": stock.model("large", size)})
    return lambda: venue.program("berth", "check", folder)


@row("`berth test` with as many files as kinds", 10, "files", each="file")
def test_files(venue: Venue, size: int) -> Work:
    """All files test one command, because the first run of each command loads the whole project again, to confirm its result."""
    folder = venue.folder(stock.model_files(size) | {f"{number}.test.ts": TEST % SCENARIO for number in range(size)})
    return lambda: venue.program("berth", "test", folder)


@row("random test", 20, "steps", each="step")
def random_test(venue: Venue, size: int) -> Work:
    search = f'explore(model).invariant("any", () => true).sequences(4).steps({size}).run()'
    folder = venue.folder(stock.model_files(1) | {"model.test.ts": TEST % search})
    return lambda: venue.program("berth", "test", folder)


@row("`berth get`", 500, "shapes", each="shape")
def get(venue: Venue, size: int) -> Work:
    board = stock.board(venue, size, "shapes")
    return lambda: venue.program("berth", "get", f"board/{board}")


@row("`berth call`", 500, "shapes", each="shape")
def call(venue: Venue, size: int) -> Work:
    board = stock.board(venue, size, "shapes")
    return lambda: venue.program("berth", "call", f"board/{board}", "move", '{"id":"i7"}')


@row("`berth history`", 2000, "events", each="event")
def history(venue: Venue, size: int) -> Work:
    meter = stock.meter(venue, size)
    return lambda: venue.program("berth", "history", f"meter/{meter}")


row("`berth find`", 1000, "entities", each="entity")(among_orders("berth", "find", "order"))
row("`berth status`", 1000, "entities")(among_orders("berth", "status"))
row("export of events", 1000, "events", each="event")(among_orders("berth-connect", "export", "order"))
row("export of states as CSV", 1000, "entities", each="entity")(
    among_orders("berth-connect", "export", "order", "--states", "--format", "csv")
)
row("import for many entities", 100, "lines", each="line")(importing("many"))
row("import for one entity", 100, "lines", each="line")(importing("one"))


@row("`berth deploy` of one changed kind", 20, "kinds", each="kind")
def deploy(venue: Venue, size: int) -> Work:
    stock.models(venue, size)
    return lambda: venue.deploy({"model-7.ts": stock.model("model-7", reply=venue.new_name())})


@row("`berth deployments`", 20, "kinds", each="kind")
def deployments(venue: Venue, size: int) -> Work:
    stock.models(venue, size)
    return lambda: venue.program("berth", "deployments")
