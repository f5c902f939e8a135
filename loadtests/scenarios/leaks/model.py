"""Says which user may see which secret now, by the manual's page on access rules. Pure.

Every write gives an entity a new secret in each *place*: in each field, in each type of event, and in the reply of the users' command.
So a secret in an answer names the entity, the write and the place that it has come from.
"""

from dataclasses import dataclass, field
from random import Random
from typing import Any, Literal, NamedTuple

NAMES = ("ann", "bob", "eve")
KINDS = ("board", "org", "org.case", "org.person")
FIELDS = ("title", "memo", "card.name", "card.number", "lines[].item", "lines[].note")
INDEXED_FIELDS = ("title", "memo", "card.number")
EVENTS = ("said", "noted", "billed")
REPLY = "receipt"
PLACES = (*FIELDS, *EVENTS, REPLY)

# A condition of a rule, as kinds in TypeScript write it.
Who = str | dict[str, str]
STAFF: Who = {"claim": "roles", "value": "staff"}
INVITED: Who = {"claim": "email", "in": "invited"}
OWNER: Who = {"in": "owner"}
MEMBER: Who = {"in": "members"}
ORG_OWNER: Who = {"in": "@org.owner"}
ORG_MEMBER: Who = {"in": "@org.members"}
# No rule of a board names a field, so its id can be used again after a mere deletion.
CONDITIONS: dict[str, list[Who]] = {
    "board": ["id", STAFF],
    "org": [STAFF, INVITED, OWNER, MEMBER],
    "org.case": [STAFF, INVITED, OWNER, MEMBER, ORG_OWNER, ORG_MEMBER, ORG_MEMBER],
    "org.person": ["id", STAFF, OWNER, ORG_OWNER, ORG_MEMBER, ORG_MEMBER],
}


class User(NamedTuple):
    name: str
    is_staff: bool

    @property
    def principal(self) -> str:
        return f"key:{self.name}"

    @property
    def key(self) -> str:
        """Each name has two API keys, which differ in their claims."""
        return f"{self.name}-as-staff" if self.is_staff else self.name

    @property
    def claims(self) -> dict[str, Any]:
        return {"email": f"{self.name}@example.com", "roles": ["staff"] if self.is_staff else []}


USERS = [User(name, is_staff) for name in NAMES for is_staff in (False, True)]


class Roles(NamedTuple):
    """The names in the fields that rules look at."""

    owner: str
    members: tuple[str, ...]
    invited: str


@dataclass(frozen=True)
class ReadRule:
    who: list[Who]
    # The additions.
    state: list[str] = field(default_factory=list)
    events: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Rules:
    """The declarations of one kind, as kinds.js reads them."""

    reads: list[ReadRule]
    runner: Who
    state: list[str]
    events: list[str]
    is_past_shown: bool
    state_version: int = 0

    def places(self, holding: list[ReadRule]) -> set[str]:
        """The fields and events of a user for whom these read rules hold."""
        paths = [path for rule in holding for path in (*self.state, *self.events, *rule.state, *rule.events)]
        return {place for place in (*FIELDS, *EVENTS) if any(place.startswith(path) for path in paths)}

    def common_places(self) -> set[str]:
        return self.places([ReadRule(["anyone"])])

    def places_of(self, user: User, entity: "Entity") -> set[str]:
        return self.places([rule for rule in self.reads if entity.exists and all(holds(who, user, entity) for who in rule.who)])


Release = dict[str, Rules]


@dataclass(eq=False)
class Write:
    secrets: dict[str, str]  # by place; a migration has none for events
    version: int
    time: str
    state_version: int

    def of(self, places: set[str]) -> set[str]:
        return {secret for place, secret in self.secrets.items() if place in places}


@dataclass(eq=False)
class Entity:
    kind: str
    id: str
    roles: Roles
    org: "Entity | None" = None
    peer: "Entity | None" = None
    stage: Literal["exists", "deleted", "erased"] = "erased"
    writes: list[Write] = field(default_factory=list)
    # The writes since the id was last used anew. An erasure leaves none.
    life: list[Write] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.kind}/{self.id}"

    @property
    def exists(self) -> bool:
        return self.stage == "exists"


class Model:
    def __init__(self, release: Release, entities: list[Entity]) -> None:
        self.release = release
        self.entities = entities
        # The last rules of each kind and state version.
        self.last_rules: dict[tuple[str, int], Rules] = {}
        self.deploy(release)

    def visible(self, user: User) -> set[str]:
        """All secrets in states and events that the user may see."""
        found: set[str] = set()
        for entity in self.entities:
            present = self.places(user, entity)
            for write in entity.life:
                then = self.last_rules[entity.kind, write.state_version]
                places = present & (then.common_places() | then.places_of(user, entity))
                is_state_shown = self.release[entity.kind].is_past_shown or write is entity.life[-1]
                found |= write.of(places if is_state_shown else places - {*FIELDS})
        return found

    def places(self, user: User, entity: Entity) -> set[str]:
        """The fields and events that the user sees of an entity."""
        return self.release[entity.kind].places_of(user, entity)

    def certain_places(self, user: User, entity: Entity, write: Write) -> set[str]:
        """Those that Berth must show of a write. It may leave out the additions of an earlier state version."""
        if write not in entity.life:
            return set()
        then = self.last_rules[entity.kind, write.state_version]
        return self.places(user, entity) & ({*PLACES} if then == self.release[entity.kind] else then.common_places())

    def may_run(self, user: User, entity: Entity) -> bool:
        return entity.exists and holds(self.release[entity.kind].runner, user, entity)

    def proven_fields(self, user: User, row: Entity, is_own: bool) -> set[str]:
        """The fields that a query for the tenant of this row must show. With `is_own`, it also selects the user as the owner."""
        rules = self.release[row.kind]
        provable = ["anyone", STAFF, ORG_OWNER, ORG_MEMBER, *([OWNER] if is_own else [])]
        proven = [rule for rule in rules.reads if all(who in provable and holds(who, user, row) for who in rule.who)]
        return rules.places(proven) & {*FIELDS}

    def deploy(self, release: Release) -> None:
        self.release = release
        self.last_rules |= {(kind, rules.state_version): rules for kind, rules in release.items()}

    def remove(self, entity: Entity, stage: Literal["deleted", "erased"]) -> None:
        for removed in self.entities:
            if entity in (removed, removed.org) and removed.stage != "erased":
                removed.stage = stage
                removed.life = removed.life if stage == "deleted" else []

    def add(self, entity: Entity, write: Write) -> None:
        entity.life = [*entity.life, write] if entity.exists else [write]
        entity.writes.append(write)
        entity.stage = "exists"


def migrated(secrets: dict[str, str]) -> dict[str, str]:
    """The secrets of a state after the migration in kinds.js."""
    return {place: secrets[place] for place in (*FIELDS, REPLY)} | {"title": secrets["memo"], "memo": secrets["title"]}


def holds(who: Who, user: User, entity: Entity) -> bool:
    roles = entity.org.roles if entity.org and who in (ORG_OWNER, ORG_MEMBER) else entity.roles
    if who == "id":
        return entity.id.rpartition("/")[2] == user.name
    if who == STAFF:
        return user.is_staff
    if who == INVITED:
        return roles.invited == user.name
    if who in (OWNER, ORG_OWNER):
        return roles.owner == user.name
    if who in (MEMBER, ORG_MEMBER):
        return user.name in roles.members
    return who == "anyone"


def draw_entities(random: Random) -> list[Entity]:
    """Two boards and two families. Parents come before their children."""
    entities = [Entity("board", name, draw_roles(random)) for name in ("ann", "news")]
    for tenant, name in (("acme", "bob"), ("acme-dental", "eve")):
        org = Entity("org", tenant, draw_roles(random))
        person = Entity("org.person", f"{tenant}/{name}", draw_roles(random), org)
        cases = [Entity("org.case", f"{tenant}/{number}", draw_roles(random), org, person) for number in (1, 2)]
        person.peer = cases[0]
        entities += [org, person, *cases]
    return entities


def draw_roles(random: Random) -> Roles:
    return Roles(random.choice(NAMES), tuple(draw_some(random, NAMES, 0.55)), random.choice(NAMES))


def draw_rules(random: Random, kind: str, state_version: int = 0) -> Rules:
    def draw_who() -> list[Who]:
        return ["anyone"] if random.random() < 0.12 else random.sample(CONDITIONS[kind], random.choice((1, 1, 1, 2)))

    def draw_paths(chance: float) -> list[str]:
        return [*draw_some(random, FIELDS, chance), *draw_some(random, ("card", "lines"), chance / 4)]

    reads = [ReadRule(draw_who(), draw_paths(0.3), draw_some(random, EVENTS, 0.3)) for _ in range(random.randint(1, 3))]
    runner = random.choice(("anyone", random.choice(CONDITIONS[kind])))
    return Rules(reads, runner, draw_paths(0.3), draw_some(random, EVENTS, 0.3), random.random() < 0.5, state_version)


def draw_some(random: Random, choices: tuple[str, ...], chance: float) -> list[str]:
    return [choice for choice in choices if random.random() < chance]
