"""The things that can be pending on a family. To add one, give kinds.js its command, write a class here, and list it at the end."""

from collections.abc import Iterator
from typing import Any

from harness.watch import Watch
from scenarios.lifecycle.case import Snapshot
from scenarios.lifecycle.family import ACCEPTED, Removal, Thing
from scenarios.lifecycle.world import USERS, Entity


class PostponedMessage(Thing):
    row, held_as, command = "parked, postponed and backlogged messages to it", "postponed", "note"

    def can_be_armed(self) -> bool:
        return self.family.lives[self.owner] == "exists"

    def message(self) -> dict[str, Any]:
        return self.target.message(self.command, {"token": self.token}, at=self.world.due_millis())

    def arm(self) -> None:
        self.world.command(*self.clerk, "send", {"messages": [self.message() | {"answer": "answered", "unchecked": True}]})

    def is_pending(self) -> bool:
        return self.agenda_has(self.clerk, self.held_as, self.command)

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        yield from super().faults(snapshot)
        rejections = {"deletion": ["id-retired", "not-found"], "erasure": ["failed"]}
        expected = [code for cause in self.suffered for code in rejections.get(cause, [])] or [ACCEPTED]
        if (answers := snapshot.field(self.clerk, "answers")) not in ([code] for code in expected):
            yield f"Work: its sender has the answers {answers}, and not one of {expected}"


class ParkedMessage(PostponedMessage):
    held_as = "parked"

    def message(self) -> dict[str, Any]:
        return self.target.message("note", {"token": self.token, "failsBefore": self.world.due_millis()})

    def has_met_deletion(self) -> bool:
        # Its sender has the rejection, or will get it.
        pending = self.world.agenda_of(self.target)["pending"]
        return all(each["from"] != str(self.clerk) for each in pending)


class SentMessage(Thing):
    row = "other messages that it has sent"

    def options(self) -> dict[str, Any]:
        return {}

    def arm(self) -> None:
        self.target = self.clerk
        message = self.clerk.message("note", {"token": self.token}, at=self.world.due_millis(), **self.options())
        self.world.command(*self.owner, "send", {"messages": [message]})

    def is_pending(self) -> bool:
        return self.agenda_has(self.clerk, "postponed", "note")


class PostponedQuestion(SentMessage):
    # A restore that applies a later erasure sends nothing for it, so no doomed family gets one.
    row, is_late = "postponed messages with an `answer` that it has sent to others", False

    def options(self) -> dict[str, Any]:
        return {"answer": "replied", "tag": {"token": "<answered>"}}

    def probe(self) -> None:
        # The cancellation is a message too, which the next step of the clock must not overtake.
        if self.is_cancelled:
            self.world.wait("Work: its cancellation has arrived", lambda: not self.is_pending())


class Timer(Thing):
    row = "timer"

    def options(self) -> dict[str, Any]:
        return {}

    def arm(self) -> None:
        self.world.command(*self.owner, "schedule", {"token": self.token, "at": self.world.due_millis(), **self.options()})

    def is_pending(self) -> bool:
        is_set = not self.world.release.is_extended or (self.world.agenda_of(self.owner)["timer"] or {}).get("next")
        return bool(is_set) and self.token in self.world.state(*self.owner)["timers"]


class DistantTimer(Timer):
    """It is due only under a later edition of the code."""

    def options(self) -> dict[str, Any]:
        return {"isDistant": True}

    def expected_effects(self) -> int:
        return super().expected_effects() if self.world.release.edition else 0


class RejectedTimer(Timer):
    """A relative rejects it when it first rings."""

    is_late = False

    def options(self) -> dict[str, Any]:
        return {"lockedBefore": self.world.due_millis(steps=2)}


class Claim(Thing):
    """A unique value that is reserved, while the answer to its claim is parked."""

    row = "unique values"

    def arm(self) -> None:
        self.world.command(*self.owner, "set", {"wanted": self.token, "grantAt": self.world.due_millis()})

    def is_pending(self) -> bool:
        return self.agenda_has(self.owner, "parked", "claimed")


class Child(Thing):
    row = "children"

    def arm(self) -> None:
        self.target = self.item
        self.world.command(*self.item, "note", {"token": self.token})

    def is_pending(self) -> bool:
        return self.world.state(*self.item) is not None

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        yield from super().faults(snapshot)
        if not self.has_lost("history") and self.token not in snapshot.text:
            yield "Value: its history is gone"


class GuardedChild(Child):
    """An item whose guard objects, although it has no call."""

    is_late = False

    def arm(self) -> None:
        super().arm()
        self.world.command(*self.item, "set", {"charging": {self.token: True}})

    def objects_to(self, removal: Removal) -> bool:
        return True


class Slot(Thing):
    """An indexed value of an item. After each event, a decision's query finds it exactly if the item is left."""

    row = "children"

    def arm(self) -> None:
        self.target = self.item
        self.world.command(*self.item, "set", {"slot": self.token, "notes": [self.token]})

    def holders(self) -> list[str]:
        return self.world.command(*self.family.ledger, "find", {"token": self.token})["reply"]

    def is_pending(self) -> bool:
        return self.holders() == [self.item.id]

    def probe(self) -> None:
        if self.world.release.has_orders and self.family.lives[self.family.org] == "exists":
            found = self.holders()
            assert found == ([] if self.is_cancelled else [self.item.id]), f"Copies: a decision's query finds {found}"


class Querying(Thing):
    """Work that finds an item with `query`. It tries a command of the item that is rejected halfway, and then one that is accepted."""

    def can_be_armed(self) -> bool:
        return self.family.takes_commands

    def arm(self) -> None:
        self.world.command(*self.item, "set", {"slot": self.token})
        super().arm()

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        yield from super().faults(snapshot)
        if (effects := snapshot.effects(self.item, self.token)) != self.expected_effects():
            yield f"Work: it has reached its item {effects} times, and not {self.expected_effects()}"
        if snapshot.effects(self.family.ledger, self.token):
            yield "Value: a rejected attempt has left a posting"


class QueryingMessage(Querying, PostponedMessage):
    command = "search"


class QueryingTimer(Querying, Timer):
    def options(self) -> dict[str, Any]:
        return {"queries": True}


class Content(Thing):
    """A note in the order, which each user reads in every way."""

    row, is_late = "state", False

    def arm(self) -> None:
        self.version = self.world.command(*self.target, "note", {"token": self.token})["version"]

    def is_pending(self) -> bool:
        return self.token in str(self.world.user("member").get(self.target.path))

    def may_read(self, user: str) -> bool:
        release = self.world.release
        return release.has_orders and not self.is_cancelled and (user == "member" or (user == "guest" and release.edition == 0))

    def probe(self) -> None:
        present = [self.target.path]
        past = [f"{self.target.path}/events", f"{self.target.path}?version={self.version}"]
        for user in USERS:
            for path in present + past:
                is_shown = self.token.encode() in self.world.user(user).send("GET", path).body
                assert is_shown == self.may_read(user), f"Secrecy: the {user} {'reads' if is_shown else 'cannot read'} it at {path}"


class Stream(Content):
    """Each user watches the order, and begins again after a problem, as a page does."""

    def arm(self) -> None:
        super().arm()
        self.watches = {user: self.open(user) for user in ("member", "guest")}

    def open(self, user: str) -> Watch:
        return Watch(self.world.user(user), [], [str(self.target)])

    def is_pending(self) -> bool:
        return all(self.token in str(watch.last(str(self.target))) for watch in self.watches.values())

    def after_restore(self) -> None:
        self.close()
        self.watches = {user: self.open(user) for user in self.watches}

    def shown_to(self, user: str) -> list[str]:
        last = self.watches[user].last(str(self.target))
        if "problem" in last:
            self.watches[user].__exit__()
            self.watches[user] = self.open(user)
        return last.get("state", {}).get("notes", [])

    def probe(self) -> None:
        def follows_rules() -> bool:
            return all((self.token in self.shown_to(user)) == self.may_read(user) for user in self.watches)

        self.world.wait("Secrecy: the streams show what the serving rules grant", follows_rules)

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        if (shown := self.shown_to("member")) != (notes := snapshot.field(self.target, "notes") or []):
            yield f"Copies: the stream shows {shown}, and the order has {notes}"

    def close(self) -> None:
        for watch in self.watches.values():
            watch.__exit__()


class NewerFields(Thing):
    """Values in fields that the first release lacks. After each event, the order runs every style of `evolve`, and copies its address."""

    row, is_late = "state", False
    values = {"deposit": 500, "address": {"street": "High Street", "floor": 3}}

    def arm(self) -> None:
        self.world.command(*self.owner, "set", self.values)

    def is_pending(self) -> bool:
        return self.values.items() <= self.world.state(*self.owner).items()

    def probe(self) -> None:
        if self.family.takes_commands and not self.is_cancelled:
            status, answer = self.world.call("POST", f"{self.owner.path}/ship", {})
            for style in ("spread", "mutated", "rebuilt"):
                self.world.command(*self.owner, "touch", {"style": style})
            assert status == 200, f"Work: the order cannot be shipped: {answer}"
            assert self.is_pending(), "Value: an event has dropped a newer field"

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        found = {name: snapshot.field(self.owner, name) for name in self.values}
        if (found == self.values) == self.is_cancelled:
            yield f"Value: the order has {found}"


class Funds(Thing):
    """Money that `deletable` protects, in a state for which the migration fails."""

    row, is_late = "state", False

    def arm(self) -> None:
        self.world.command(*self.owner, "set", {"funds": 500})
        self.world.command(*self.owner, "note", {"token": self.token})

    def is_pending(self) -> bool:
        return self.family.send(Removal(self.owner, True, "server"), {}, []) == ["not-deletable"]

    def objects_to(self, removal: Removal) -> bool:
        return removal.entity != self.owner or not removal.is_command

    def breaks_migration(self) -> bool:
        return not self.is_cancelled

    def probe(self) -> None:
        if self.is_cancelled:
            return
        if self.world.release.has_orders:
            assert self.is_pending(), "Ownership: the guard has not refused an erasure"
        else:
            outcomes = self.family.send(Removal(self.owner, False, "user"), {}, [])
            assert outcomes != [ACCEPTED], "Ownership: a user has deleted an entity of a removed kind"


class Awaited(Thing):
    """Work whose outcome `target` waits for."""

    is_guarded = False

    def objects_to(self, removal: Removal) -> bool:
        return self.is_guarded or not removal.erases

    def objects_without_code(self, removal: Removal) -> bool:
        # The guard of a descendant can no longer allow an erasure.
        return not removal.erases or removal.entity != self.target


class Question(Awaited):
    """A message that asks for an answer, and that its receiver cannot handle yet."""

    row = "answers to its messages"

    def arm(self) -> None:
        self.ask({"failsBefore": self.world.due_millis()}, {})

    def ask(self, body: dict[str, Any], tag: dict[str, Any]) -> None:
        message = self.clerk.message("note", {"token": "<asked>", **body}, answer="replied", tag={"token": self.token, **tag})
        self.world.command(*self.target, "send", {"messages": [message]})

    def is_pending(self) -> bool:
        return self.agenda_has(self.clerk, "parked", "note")


class QuestionOfChild(Question):
    is_late = False

    def arm(self) -> None:
        self.target = self.item
        super().arm()


class ParkedAnswer(Question):
    """The answer has arrived, but the order cannot handle it yet."""

    is_late = False

    def arm(self) -> None:
        self.ask({}, {"failsBefore": self.world.due_millis()})

    def is_pending(self) -> bool:
        return self.agenda_has(self.target, "parked", "replied")

    def has_met_deletion(self) -> bool:
        return not self.is_pending()


class Call(Awaited):
    """A charge that the service has made, but not answered. Its result posts it to the ledger."""

    row, path = "results of its calls", "/hold"

    def payer(self) -> Entity:
        return self.owner

    def locked_before(self) -> int:
        return 0

    def arm(self) -> None:
        self.target = self.payer()
        body = {"token": self.token, "path": self.path, "isGuarded": self.is_guarded, "lockedBefore": self.locked_before()}
        self.world.command(*self.target, "pay", body)

    def is_pending(self) -> bool:
        is_sent = self.world.are_calls_held or bool(self.world.service.keys[self.token])
        return is_sent and self.agenda_has(self.target, "calling", "charged")

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        yield from super().faults(snapshot)
        charges, postings = len(set(self.world.service.keys[self.token])), snapshot.effects(self.family.ledger, self.token)
        if charges > 1 or (charges == 0 and not self.has_lost("requests of its calls")) or postings != self.expected_effects():
            yield f"Value: it is charged {charges} times, and posted {postings} times"


class RefusedRepetition(Call):
    """The service charges and loses the connection. It refuses each repetition with 422."""

    path, is_late = "/refuse-repetition", False


class GuardedCall(Call):
    is_guarded, is_late = True, False


class CallOfChild(GuardedCall):
    def payer(self) -> Entity:
        return self.item


class ParkedResult(CallOfChild):
    """The service has answered, but the ledger rejects the posting."""

    path = "/at-once"

    def locked_before(self) -> int:
        return self.world.due_millis()

    def is_pending(self) -> bool:
        return self.agenda_has(self.target, "parked", "charged")


# Things that never prevent a removal, those that may, and those that users read.
YIELDING: list[type[Thing]] = [PostponedMessage, ParkedMessage, SentMessage, Timer, DistantTimer, RejectedTimer, Claim, Child, NewerFields]
YIELDING += [Slot, QueryingMessage, QueryingTimer, PostponedQuestion]
OBJECTING: list[type[Thing]] = [Call, RefusedRepetition, GuardedCall, CallOfChild, ParkedResult, Funds, GuardedChild]
OBJECTING += [Question, QuestionOfChild, ParkedAnswer]
READ: list[type[Thing]] = [Content, Stream]
