"""A client of Berth. `Client` and `AsyncClient` have the same methods, and `berth types --language python` adds a class for each kind.

    with Client("http://127.0.0.1:8080") as berth:
        print(berth.entity("counter", "visits").execute("add", {"by": 1}).state)
"""

from ._async import AsyncClient, AsyncEntity
from ._errors import Error, Problem, Refused, Rejected, Unavailable, UnknownOutcome
from ._group import AsyncMember, GroupPage, Member
from ._options import ABSENT, Absent, CommandOptions, Condition
from ._plain import Client, Entity
from ._results import BerthEvent, Event, EventBase, FeedPage, Match, Outcome, Page, Snapshot, Total, Totals, Update

__all__ = [
    "AsyncClient", "AsyncEntity", "AsyncMember", "Client", "Entity", "GroupPage", "Member",
    "Error", "Problem", "Refused", "Rejected", "Unavailable", "UnknownOutcome",
    "ABSENT", "Absent", "CommandOptions", "Condition",
    "BerthEvent", "Event", "EventBase", "FeedPage", "Match", "Outcome", "Page", "Snapshot", "Total", "Totals", "Update",
]  # fmt: skip
