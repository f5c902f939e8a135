"""The users of a run. They try every path, keep streams open, and have the judge record what differs from the model."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from random import Random

from harness.speed import time_limit
from scenarios.leaks.caller import Caller, Received
from scenarios.leaks.judge import Judge, revealed, secrets_in
from scenarios.leaks.model import INDEXED_FIELDS, NAMES, Entity, Model, User
from scenarios.leaks.paths import REQUEST_PATHS, STREAM_PATHS, Path, Probe, Probes, Target
from scenarios.leaks.world import World

# Enough for all waits of a sweep to pass at the same time.
THREADS = 32


@dataclass
class Stream:
    path: Path
    target: Target
    caller: Caller
    received: Received = field(default_factory=lambda: Received().end(""))
    # A message may be older than the last change. So it may have all that was visible at some time since the stream began.
    allowed: set[str] = field(default_factory=set)
    seen: set[str] = field(default_factory=set)
    # The number of texts that have been searched.
    searched: int = 0


class Audience:
    def __init__(self, world: World, model: Model, judge: Judge, random: Random) -> None:
        self.model = model
        self.judge = judge
        self.random = random
        self.callers = [Caller(world, User(name, random.random() < 0.4)) for name in NAMES]
        self.streams: dict[Path, list[Stream]] = {path: [] for path in STREAM_PATHS}
        self.keys = itertools.count()
        # The accepted commands with their idempotency keys, by the user's name and the transport.
        self.commands: dict[tuple[str, str], list[tuple[Target, str]]] = {}
        # The time for which an answer may lack what it should have. Gateways notice new rules only after a second.
        self.patience: float = time_limit(20)
        # The paths of the next sweeps, in turns.
        self.turns = itertools.cycle([REQUEST_PATHS])
        self.paths_with_secrets: set[str] = set()

    def close(self) -> None:
        for stream in self.all_streams():
            stream.received.close()
        for caller in self.callers:
            caller.close()

    def sweep(self, changed: list[Entity]) -> None:
        """Sends each user's request on each path. The targets tend to be among the entities that have just changed."""
        jobs = []
        for path in next(self.turns):
            target = self.draw_target(path, changed)
            for caller in self.callers:
                if path.operation != "a retry":
                    jobs.append((path, caller, target, ""))
                elif earlier := self.commands.get((caller.user.name, path.transport)):
                    jobs.append((path, caller, *self.random.choice([it for it in earlier if it[0].entity in changed] or earlier)))

        # The waits begin first, because they take longest.
        jobs.sort(key=lambda job: "waiting" not in job[0].operation)
        visible = {caller: self.model.visible(caller.user) for caller in self.callers}
        with ThreadPoolExecutor(THREADS) as pool:
            keys = list(pool.map(lambda job: self.ask(visible[job[1]], *job), jobs))

        for (path, caller, target, _), key in zip(jobs, keys, strict=True):
            if path.operation == "a command" and self.model.may_run(caller.user, target.entity):
                command = (target._replace(write=target.entity.writes[-1]), key)
                self.commands.setdefault((caller.user.name, path.transport), []).append(command)

    def ask(self, visible: set[str], path: Path, caller: Caller, target: Target, earlier_key: str) -> str:
        """Repeats a request until its answer is complete, and searches every attempt. Returns the last idempotency key."""
        probe = self.probe(path, caller, target)
        deadline = time.monotonic() + self.patience

        while True:
            key = (earlier_key or f"key-{next(self.keys)}") if probe.request.command else ""
            received = caller.send(path.transport, replace(probe.request, key=key))
            seen = revealed(probe, received)
            evidence = (probe.request.path, received.texts)
            self.judge.record("leak", str(path), caller.user, seen - visible - probe.reply, evidence)
            if probe.expected <= seen or time.monotonic() > deadline:
                break
            time.sleep(0.1)

        self.judge.record("refusal", str(path), caller.user, probe.expected - seen, evidence)
        self.paths_with_secrets |= {str(path)} if seen else set()
        return key

    def open_streams(self, changed: list[Entity]) -> None:
        """Opens the streams that have ended. Those that show nothing to anybody may get another target."""
        for path, streams in self.streams.items():
            is_idle = not any(self.probe(path, stream.caller, stream.target).expected for stream in streams)
            if not streams or (is_idle and self.random.random() < 0.5):
                for stream in streams:
                    self.end(stream)
                target = self.draw_target(path, changed)
                streams[:] = [Stream(path, target, caller) for caller in self.callers]

        for stream in self.all_streams():
            self.reopen(stream)

    def sign_in(self, caller: Caller, user: User) -> None:
        caller.sign_in(user)
        self.note_change()
        for stream in self.all_streams():
            if stream.caller is caller and stream.path.transport not in ("the socket", "frames"):
                self.end(stream)

    def note_change(self) -> None:
        """Lets the open streams show what has become visible."""
        visible = {caller: self.model.visible(caller.user) for caller in self.callers}
        for stream in self.all_streams():
            stream.allowed |= visible[stream.caller]

    def await_streams(self) -> None:
        """Waits until each stream has delivered the latest secrets that it must show, and searches all that has arrived."""
        deadline = time.monotonic() + self.patience
        for stream in self.all_streams():
            probe = self.probe(stream.path, stream.caller, stream.target)
            self.search(stream)
            while not probe.expected <= stream.seen and time.monotonic() < deadline:
                # The end that an earlier change has caused may arrive late.
                self.reopen(stream)
                time.sleep(0.02)
                self.search(stream)

            evidence = (probe.request.path, stream.received.texts[-3:])
            self.judge.record("refusal", str(stream.path), stream.caller.user, probe.expected - stream.seen, evidence)
        self.search_streams()

    def search_streams(self) -> None:
        for stream in self.all_streams():
            self.search(stream)
        for caller in self.callers:
            for texts in (caller.plain.received[0].texts, caller.framed.received[0].texts):
                self.judge.record("leak", "the socket's own messages", caller.user, secrets_in(texts), texts)

    def search(self, stream: Stream) -> None:
        texts = stream.received.texts[stream.searched :]
        stream.searched += len(texts)
        seen = secrets_in(texts)
        stream.seen |= seen
        self.paths_with_secrets |= {str(stream.path)} if seen else set()

        leaked = seen - stream.allowed
        evidence = [text for text in texts if leaked and secrets_in([text]) & leaked]
        self.judge.record("leak", str(stream.path), stream.caller.user, leaked, evidence)

    def reopen(self, stream: Stream) -> None:
        if stream.received.ended.is_set():
            self.search(stream)
            request = replace(self.probe(stream.path, stream.caller, stream.target).request, is_live=True)
            stream.allowed = self.model.visible(stream.caller.user)
            stream.searched = 0
            stream.received = stream.caller.send(stream.path.transport, request)

    def end(self, stream: Stream) -> None:
        stream.received.close()
        stream.received.ended.set()
        self.search(stream)

    def all_streams(self) -> list[Stream]:
        return [stream for streams in self.streams.values() for stream in streams]

    def probe(self, path: Path, caller: Caller, target: Target) -> Probe:
        return path.probe(Probes(self.model, caller.user, target))

    def draw_target(self, path: Path, changed: list[Entity]) -> Target:
        """Half of the draws prefer a target of which somebody sees something, because most would be refused to all users."""
        entities = [entity for entity in self.model.entities if entity.org or "relatives" not in path.operation]
        for _ in range(self.random.choice((1, 8))):
            entity = self.random.choice(self.random.choice(([it for it in entities if it in changed] or entities, entities)))
            target = Target(entity, self.random.choice(entity.writes), self.random.choice(INDEXED_FIELDS), self.random.random() < 0.35)
            if any(self.probe(path, caller, target).expected for caller in self.callers):
                break
        return target
