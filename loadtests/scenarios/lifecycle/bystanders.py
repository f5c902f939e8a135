"""Cases on entities that no event deletes or erases, and that only releases and restores should affect."""

from collections import Counter
from collections.abc import Iterator
from functools import partial
from types import MappingProxyType

from harness.watch import Watch
from scenarios.lifecycle.cancellations import CANCELLED_BY
from scenarios.lifecycle.case import Case, Snapshot
from scenarios.lifecycle.world import Entity


class WrongRule(Case):
    """Anyone may read a memo, but only while its kind is served."""

    memo, token = Entity("org.memo", "careless/1"), "<memo>"

    def arm(self) -> None:
        self.world.command("org", "careless", "set", {})
        self.world.command(*self.memo, "note", {"token": self.token})
        self.watch = Watch(self.world.user("stranger"), [], [str(self.memo)])

    def is_pending(self) -> bool:
        return self.token in str(self.watch.last(str(self.memo)))

    def after_restore(self) -> None:
        self.close()
        self.watch = Watch(self.world.user("stranger"), [], [str(self.memo)])

    def probe(self) -> None:
        for path in (self.memo.path, f"{self.memo.path}/events", f"/v1/entities/{self.memo.kind}?include=state"):
            is_shown = self.token.encode() in self.world.user("stranger").send("GET", path).body
            assert is_shown == self.world.release.is_extended, f"Secrecy: a stranger {'reads' if is_shown else 'cannot read'} {path}"
        if not self.world.release.is_extended:
            self.world.wait("Secrecy: a stranger's stream no longer shows the memo", lambda: not self.is_pending())

    def close(self) -> None:
        self.watch.__exit__()


class DeletedCart(Case):
    """It has never had a child, so its id is retired only while a child kind is served."""

    cart = Entity("cart", "emptied")

    def arm(self) -> None:
        self.world.command(*self.cart, "set", {})
        self.world.delete(*self.cart)

    def is_pending(self) -> bool:
        return self.world.call("POST", f"{self.cart.path}/set", {})[1].get("reason") == "id-retired"

    def probe(self) -> None:
        is_retired = self.is_pending()
        assert is_retired == self.world.release.is_extended, f"Ownership: its id is {'retired' if is_retired else 'free'}"
        if not is_retired:
            self.world.delete(*self.cart)


class Voucher(Case):
    """After the restored time, one command credits a ledger and erases the voucher."""

    org, voucher, ledger = Entity("org", "redeemer"), Entity("org.ledger", "redeemer/voucher"), Entity("org.ledger", "redeemer/1")
    token, credit = "<voucher>", "<credit>"

    def arm(self) -> None:
        self.world.command(*self.org, "set", {})
        self.world.command(*self.voucher, "note", {"token": self.token})

    def is_pending(self) -> bool:
        return self.world.state(*self.voucher) is not None

    def before_loss(self) -> None:
        commands = [self.ledger.message("note", {"token": self.credit}), self.voucher.message("erase")]
        self.world.command(*self.org, "run", {"commands": commands})

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        is_redeemed = "restore" in self.suffered
        if (self.token in snapshot.text) == is_redeemed:
            yield "Secrecy: the restore has undone an erasure" if is_redeemed else "Value: the voucher is gone"
        is_lost = bool(self.suffered & CANCELLED_BY["writes after the restored time"])
        if (credits := snapshot.effects(self.ledger, self.credit)) != int(is_redeemed and not is_lost):
            yield f"Value: the ledger has {credits} credits"
        lines = (line for node in self.world.nodes for line in node.log().splitlines())
        if is_lost and not any("erased after the restored time" in line and self.org.id in line for line in lines):
            yield "Value: the restore has kept half of a command, and has not reported its family"


class Successors(Case):
    """Visits are removed in every way while work is pending for them, and their ids are used again before the events begin."""

    # The method, and the rest of the path.
    ways = MappingProxyType(
        {
            "deletion": ("DELETE", ""),
            "forced-deletion": ("DELETE", "?force=true"),
            "erasure": ("DELETE", "?erase=true"),
            "own-deletion": ("POST", "/delete"),
            "own-erasure": ("POST", "/erase"),
            "expiry": ("POST", "/set"),
        }
    )

    def arm(self) -> None:
        for way in self.ways:
            self.send_work(Entity("visit", way), Entity("clerk", f"host-{way}"))
        for way, (method, rest) in self.ways.items():
            visit = Entity("visit", way)
            self.world.wait(f"{visit} has its messages", partial(self.has_work, visit))

            body = {"until": int(self.world.now() * 1000) + 1} if way == "expiry" else {}
            status, answer = self.world.user("operator").call(method, visit.path + rest, body if method == "POST" else None)
            assert status < 300, f"Ownership: {visit} cannot be removed: {answer}"
            self.world.wait(f"{visit} is gone", partial(self.is_gone, visit))
            self.world.command(*visit, "note", {"token": "<successor>"})

    def send_work(self, visit: Entity, host: Entity) -> None:
        due = self.world.due_millis()
        reminder = visit.message("note", {"token": "<own>"}, at=due)
        question = host.message("note", {"token": "<question>"}, at=due, answer="answered")
        self.world.command(*visit, "send", {"messages": [reminder, question, host.message("note", {"token": "<notice>"}, at=due)]})

        messages = [
            visit.message("note", {"token": "<postponed>"}, at=due),
            visit.message("note", {"token": "<if it exists>"}, at=due, ifExists=True),
            visit.message("note", {"token": "<insisting>"}, at=due, ifExists=False),
            visit.message("note", {"token": "<parked>", "failsBefore": due}),
            visit.message("note", {"token": "<behind the parked one>"}),
        ]
        self.world.command(*host, "send", {"messages": [each | {"answer": "answered"} for each in messages]})

    def has_work(self, visit: Entity) -> bool:
        states = Counter(each["state"] for each in self.world.agenda_of(visit)["pending"] if each["to"] == str(visit))
        return states == {"postponed": 4, "parked": 2}

    def is_gone(self, visit: Entity) -> bool:
        return self.world.call("GET", visit.path)[0] == 410

    def is_pending(self) -> bool:
        return all(self.world.agenda_of(Entity("clerk", f"host-{way}"))["pending"] for way in self.ways)

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        for way in self.ways:
            # An erasure drops every stored message.
            insisting = [] if way.endswith("erasure") else ["<insisting>"]
            state = snapshot.states.get(Entity("visit", way))
            if state != {"notes": ["<successor>", *insisting], "answers": [], "until": None}:
                yield f"Work: after the {way}, the next visit has {state}"

            host = Entity("clerk", f"host-{way}")
            if (notes := snapshot.field(host, "notes")) != ["<notice>"]:
                yield f"Work: after the {way}, the visit's messages have left {notes}"

            answers = snapshot.field(host, "answers")
            if sorted(answers) != ["accepted"] * len(insisting) + ["failed"] * (5 - len(insisting)):
                yield f"Work: after the {way}, the sender has the answers {answers}"


class LateTimer(Case):
    """One step of the clock passes both the timer of a lease, which sends a refund, and its expiry."""

    lease, clerk, token = Entity("lease", "late"), Entity("clerk", "lessor"), "<refund>"

    def arm(self) -> None:
        due = self.world.due_millis()
        refund = self.clerk.message("note", {"token": self.token})
        self.world.command(*self.lease, "set", {"timer": {"at": due - 1000, "messages": [refund]}, "until": due})

    def is_pending(self) -> bool:
        return bool((self.world.agenda_of(self.lease)["timer"] or {}).get("next"))

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        if (refunds := snapshot.effects(self.clerk, self.token)) != 1:
            yield f"Work: the timer has run {refunds} times before the expiry"
        if self.lease in snapshot.states:
            yield "Work: the lease has not expired"


BYSTANDERS: list[type[Case]] = [WrongRule, DeletedCart, Voucher, Successors, LateTimer]
