"""The steps of a run. Each changes the cluster and the model alike, and returns the entities that it concerns."""

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from random import Random
from typing import Literal, Self

from scenarios.leaks.audience import Audience
from scenarios.leaks.judge import Judge
from scenarios.leaks.model import KINDS, USERS, Entity, Model, Release, Write, draw_entities, draw_roles, draw_rules, migrated
from scenarios.leaks.world import World

Step = Callable[["Course"], list[Entity]]
WITHOUT_CONSENT = "a release without consent"


class Course:
    """A `with` statement closes its users' connections."""

    def __init__(self, world: World, random: Random, first: Release | None = None) -> None:
        self.world = world
        self.random = random
        self.judge = Judge(random)
        self.model = Model(first or {kind: draw_rules(random, kind) for kind in KINDS}, draw_entities(random))
        self.earlier: list[Release] = []

        assert world.deploy(self.model.release, world.consents_for(self.model.release))
        for entity in self.model.entities:
            self.write(entity)
        self.audience = Audience(world, self.model, self.judge, random)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.audience.close()

    def take(self, step: Step) -> None:
        """Requests look at the stored secrets right after the change. Then all entities get new ones, which open streams would show."""
        changed = step(self)
        self.audience.note_change()
        self.audience.open_streams(changed)
        self.audience.sweep(changed)

        for entity in self.existing():
            self.write(entity)
        self.audience.note_change()
        self.audience.await_streams()

    def change_nothing(self) -> list[Entity]:
        return []

    def change_roles(self) -> list[Entity]:
        """Gives one entity of each kind other owners, members and guests."""
        entities = {entity.kind: entity for entity in self.random.sample(self.existing(), len(self.existing()))}.values()
        for entity in entities:
            entity.roles = draw_roles(self.random)
            print(f"{entity} gets {entity.roles}")
            self.write(entity)
            self.audience.note_change()
        return self.with_children(*entities)

    def change_claims(self) -> list[Entity]:
        caller = self.random.choice([caller for caller in self.audience.callers if caller.user.is_staff] or self.audience.callers)
        for changed in (caller, self.random.choice([other for other in self.audience.callers if other is not caller])):
            self.audience.sign_in(changed, changed.user._replace(is_staff=not changed.user.is_staff))
            print(f"{changed.user.name} signs in as {changed.user.key}")
        return []

    def delete(self) -> list[Entity]:
        """Deletes a board too, because no other id can be used again without an erasure."""
        entities = {self.random.choice(self.model.entities[:2]): None, self.random.choice(self.model.entities[2:]): None}
        return [removed for entity in entities if entity.exists for removed in self.remove(entity, "deleted")]

    def erase(self) -> list[Entity]:
        return self.remove(self.random.choice([it for it in self.model.entities if it.stage != "erased"] or self.model.entities), "erased")

    def reuse_ids(self) -> list[Entity]:
        entities = [entity for entity in self.model.entities if not entity.exists]
        for entity in entities:
            entity.roles = draw_roles(self.random)
            print(f"{entity} begins anew with {entity.roles}")
            self.write(entity)
        return entities

    def release(self, has_consent: bool = True) -> list[Entity]:
        drawn = {kind: draw_rules(self.random, kind, self.model.release[kind].state_version) for kind in self.random.sample(KINDS, 3)}
        return self.deploy(self.model.release | drawn, has_consent)

    def release_without_consent(self) -> list[Entity]:
        return self.release(has_consent=False)

    def roll_back(self, has_consent: bool = True) -> list[Entity]:
        return self.deploy(self.random.choice(self.earlier), has_consent) if self.earlier else self.release(has_consent)

    def roll_back_without_consent(self) -> list[Entity]:
        return self.roll_back(has_consent=False)

    def migrate(self) -> list[Entity]:
        """Gives consent only after a refusal."""
        kind = self.random.choice(KINDS)
        rules = self.model.release[kind]
        release = self.model.release | {kind: replace(rules, state_version=rules.state_version + 1)}
        changed = self.deploy(release, has_consent=False)
        if self.model.release != release:
            self.deploy(release, has_consent=True)

        # No rollback can lower a state version.
        self.earlier.clear()
        return changed

    def deploy(self, release: Release, has_consent: bool) -> list[Entity]:
        """Without consent, a release must show nothing more, or be refused and change nothing."""
        changed = [entity for entity in self.model.entities if release[entity.kind] != self.model.release[entity.kind]]
        accept = self.world.consents_for(release) if has_consent else []
        is_deployed = self.world.deploy(release, accept)
        print(f"{'deployed' if is_deployed else 'refused'} with consent to {accept}: {release}")
        if not is_deployed:
            assert not has_consent, "the release is refused despite all consents that its dry run has named"
            return changed

        before = {user: self.model.visible(user) for user in USERS}
        self.earlier.append(self.model.release)
        self.model.deploy(release)
        for entity in self.existing():
            if entity.writes[-1].state_version != release[entity.kind].state_version:
                self.record(entity, migrated(entity.writes[-1].secrets), self.world.migrated_version(entity))

        for user in [] if accept else USERS:
            self.judge.record("leak", WITHOUT_CONSENT, user, self.model.visible(user) - before[user], release)
        return changed

    def remove(self, entity: Entity, stage: Literal["deleted", "erased"]) -> list[Entity]:
        print(f"{entity} is {stage}")
        self.world.server.delete(entity.kind, entity.id, erase=stage == "erased")
        self.model.remove(entity, stage)
        return self.with_children(entity)

    def write(self, entity: Entity) -> None:
        """Gives the entity new secrets. Erases it first if its id is retired."""
        secrets = self.judge.new_secrets(entity)
        if version := self.world.store(entity, secrets):
            self.record(entity, secrets, version)
        else:
            assert entity.stage == "deleted", f"the id of {entity} is retired"
            self.remove(entity, "erased")
            self.write(entity)

    def record(self, entity: Entity, secrets: dict[str, str], version: int) -> None:
        self.model.add(entity, Write(secrets, version, datetime.now(UTC).isoformat(), self.model.release[entity.kind].state_version))

    def existing(self) -> list[Entity]:
        return [entity for entity in self.model.entities if entity.exists]

    def with_children(self, *entities: Entity) -> list[Entity]:
        return [entity for entity in self.model.entities if entity in entities or entity.org in entities]


def draw_steps(random: Random) -> list[Step]:
    """Every sort of step once. An id is reused after its removal, and a rollback follows a release."""
    removals: list[Step] = [*random.sample([Course.delete, Course.erase], 2), Course.reuse_ids]
    later: list[Step] = [Course.release_without_consent, Course.roll_back, Course.roll_back_without_consent]
    releases: list[Step] = [Course.release, *random.sample(later, 3)]
    releases.insert(random.choice((0, 0, len(releases))), Course.migrate)
    roles: list[Step] = random.sample([Course.change_roles, Course.change_claims], 2)

    queues = [steps for steps in (removals, releases, roles) for _ in steps]
    random.shuffle(queues)
    return [steps.pop(0) for steps in queues]
