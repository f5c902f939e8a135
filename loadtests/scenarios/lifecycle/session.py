"""The case of an entity that is forgotten while messages to it and from it are pending. Its id is then used again."""

from collections.abc import Iterator

from scenarios.lifecycle.case import Case, Snapshot
from scenarios.lifecycle.world import Entity


class Session(Case):
    session, clerk = Entity("session", "reused"), Entity("clerk", "porter")
    own, meant, sent, successor = "<first session>", "<for the first session>", "<from the first session>", "<next session>"
    asked = "<question of the first session>"

    def arm(self) -> None:
        self.world.command(*self.session, "note", {"token": self.own})
        due = self.world.due_millis()
        # The deletion cancels the session's question, and only its plain message outlasts it.
        notice = self.clerk.message("note", {"token": self.sent}, at=due)
        question = self.clerk.message("note", {"token": self.asked}, at=due, answer="answered")
        self.world.command(*self.session, "send", {"messages": [notice, question]})
        message = self.session.message("note", {"token": self.meant}, at=due, answer="answered", unchecked=True)
        self.world.command(*self.clerk, "send", {"messages": [message]})

    def is_pending(self) -> bool:
        pending = [each for entity in (self.session, self.clerk) for each in self.world.agenda_of(entity)["pending"]]
        return {each["from"] for each in pending if each["state"] == "postponed"} == {str(self.session), str(self.clerk)}

    def delete(self) -> None:
        self.last_version = self.world.get(self.session.path)["version"] + 1
        self.world.delete(*self.session)

    def reuse(self) -> None:
        self.world.wait("the session is forgotten", lambda: self.world.call("GET", self.session.path)[0] == 404)
        status, answer = self.world.admin("POST", "/v1/undelete", {"entity": str(self.session), "confirm": True})
        assert 400 <= status < 500, f"Secrecy: the undeletion of a forgotten entity is answered with {answer}"

        self.world.command(*self.session, "note", {"token": self.successor})
        first = self.world.history(*self.session)[0]
        assert first["version"] > self.last_version, f"Value: the next session repeats a version, with {first}"

    def faults(self, snapshot: Snapshot) -> Iterator[str]:
        if (state := snapshot.states.get(self.session)) != {"notes": [self.successor], "answers": []}:
            yield f"Work: the next session has got what was meant for the first: {state}"
        if (state := snapshot.states.get(self.clerk)) != {"notes": [self.sent], "answers": ["failed"]}:
            yield f"Work: the clerk must have only the session's plain message, and the answer to its own: {state}"
        if self.own in snapshot.text:
            yield "Secrecy: a state or the feed has its forgotten history"
