"""The data of the rows. A function that takes a venue stores its data there once, and all later rows share it."""

import functools
import random
from typing import Any

from benchmarks.growth.venue import Venue

EVENTS_PER_COMMAND_MAX = 1000
WORDS = ("red", "green", "blue", "small", "large", "new", "used", "spare", "urgent", "late")
MODEL = """import { kind, t } from "berth";

const fields = { title: t.string({ maxLength: 80 }), count: t.integer(), stage: t.enum(["draft", "live"]), tags: t.array(t.string()) };

export default kind({
  name: "%(name)s",
  state: t.object(fields),
  initial: { title: "", count: 0, stage: "draft", tags: [] },
  commands: {\n%(commands)s  },
  events: {\n%(events)s  },
  decide: {\n%(decide)s  },
  evolve: {\n%(evolve)s  },
});
"""
MODEL_BODY = {"title": "a", "count": 1, "stage": "live", "tags": []}


def order(number: int) -> dict[str, Any]:
    chance = random.Random(number)
    status = chance.choice(("open", "paid", "sent"))
    return {"status": status, "cents": number, "tags": chance.sample(WORDS, 2), "note": " ".join(chance.choices(WORDS, k=6))}


@functools.cache
def orders(venue: Venue, count: int) -> None:
    """A venue has only one number of them, because some rows read the whole kind."""
    venue.run_all((f"order/o{number:06}/put", order(number)) for number in range(count))


@functools.cache
def meter(venue: Venue, events: int, name: str = "m") -> str:
    """Returns its id."""
    for first in range(0, events, EVENTS_PER_COMMAND_MAX):
        venue.post(f"meter/{name}{events}/repeat", {"times": min(events - first, EVENTS_PER_COMMAND_MAX)})
    return f"{name}{events}"


@functools.cache
def meters(venue: Venue, count: int) -> list[str]:
    """Returns their ids. Each has one event."""
    ids = [f"of{count}-{number}" for number in range(count)]
    venue.run_all((f"meter/{each}/add", {}) for each in ids)
    return ids


def board_state(count: int, part: str) -> dict[str, Any]:
    """`part` is the field that has this many members. An item or a shape has about 90 bytes."""
    chance = random.Random()
    items = [{"id": f"i{number}", "text": chance.randbytes(30).hex(), "x": chance.randrange(1000)} for number in range(count)]
    parts = {
        "items": items,
        "shapes": {item["id"]: item for item in items},
        "members": [f"jwt:{item['id']}" for item in items] + ["key:use"],
    }
    return {"title": "", "items": [], "shapes": {"i7": items[7]}, "members": ["key:use"]} | {part: parts[part]}


def board(venue: Venue, count: int, part: str) -> str:
    """Returns the id of a new one."""
    name = venue.new_name()
    venue.post(f"board/{name}/put", board_state(count, part))
    return name


@functools.cache
def team(venue: Venue, tasks: int, name: str = "t") -> str:
    """Returns its id. The ids of its tasks are their numbers."""
    root = f"{name}{tasks}"
    venue.post(f"team/{root}/found")
    venue.run_all((f"team.task/{root}/{number}/put", {"rank": number, "blocker": f"{root}/{number // 2}"}) for number in range(tasks))
    return root


def model(name: str, commands: int = 4, reply: str = "") -> str:
    """The source of a kind of the usual size."""

    def each(member: str) -> str:
        return "".join(f"    {member.replace('#', str(number))},\n" for number in range(commands))

    return MODEL % {
        "name": name,
        "commands": each("set#: t.object({ ...fields, only#: t.optional(t.string()) })"),
        "events": each("was#: t.object({ count: t.integer() })"),
        "decide": each('set#: (_, { count }) => ({ events: [{ type: "was#", data: { count } }], reply: "' + reply + '" })'),
        "evolve": each("was#: (state, { count }) => ({ ...state, count })"),
    }


def model_files(count: int) -> dict[str, str]:
    return {f"model-{number}.ts": model(f"model-{number}") for number in range(count)}


@functools.cache
def models(venue: Venue, count: int) -> None:
    venue.deploy(model_files(count))
