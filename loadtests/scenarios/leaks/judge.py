"""Makes secrets, finds them in what users have received, and keeps the faults. It sends nothing."""

import base64
import re
from random import Random
from typing import Literal, NamedTuple

from scenarios.leaks.caller import Received
from scenarios.leaks.model import PLACES, Entity, User
from scenarios.leaks.paths import Probe

SECRET = re.compile(r"zq[0-9a-f]{12}")
BASE64 = re.compile(r"[A-Za-z0-9+/_-]{19,}")
# An index adds 2 to each byte of a text, and a cursor has its values in that form.
FROM_INDEX = bytes((byte - 2) % 256 for byte in range(256))


class Fault(NamedTuple):
    sort: Literal["leak", "refusal"]
    path: str
    text: str


class Judge:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.origins: dict[str, str] = {}
        self.faults: list[Fault] = []

    def new_secrets(self, entity: Entity) -> dict[str, str]:
        secrets = {place: f"zq{self.random.getrandbits(48):012x}" for place in PLACES}
        self.origins |= {secret: f"{place} of {entity} in write {len(entity.writes) + 1}" for place, secret in secrets.items()}
        return secrets

    def record(self, sort: Literal["leak", "refusal"], path: str, user: User, secrets: set[str], evidence: object) -> None:
        if secrets:
            origins = "; ".join(sorted(self.origins[secret] for secret in secrets)[:4])
            verb = "gets" if sort == "leak" else "does not get"
            self.faults.append(Fault(sort, path, f"{path}: {user.key} {verb} {origins}\n    {str(evidence)[:2000]}"))


def revealed(probe: Probe, received: Received) -> set[str]:
    """The secrets that an answer quotes or implies."""
    return (secrets_in(received.texts) - probe.guessed).union(*map(probe.implied, received.bodies))


def secrets_in(texts: list[str]) -> set[str]:
    """Also finds them in Base64, at any offset."""
    text = "\n".join(texts)
    decoded = b"\n".join(from_base64(word[skipped:]) for word in set(BASE64.findall(text)) for skipped in range(4))
    return set(SECRET.findall(text + (decoded + decoded.translate(FROM_INDEX)).decode("latin-1")))


def from_base64(word: str) -> bytes:
    return base64.urlsafe_b64decode(word + "A" * (-len(word) % 4))
