"""The events of the life cycle. Each can follow any other before that is healed, so none may assume which release serves."""

import time
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime

from harness import Node, Shape, metric, shown_id, until
from scenarios.lifecycle.population import Population
from scenarios.lifecycle.session import Session
from scenarios.lifecycle.world import Release

FIRST_RELEASE = Release(is_extended=False)


class Event:
    def __init__(self, population: Population) -> None:
        self.population, self.world = population, population.world

    @staticmethod
    def prepare(shape: Shape, place: str) -> None:
        """Adds what it needs to the cluster, which otherwise has one node and no archive."""

    def arm(self) -> None:
        """Arms the cases that only it needs, before the first event."""

    def apply(self) -> None:
        raise NotImplementedError

    def heal(self) -> None:
        """Removes the obstacle that it has left, after the pending work has run into that."""


class RemovalEvent(Event):
    """Reaches each family by that family's route."""


class Delete(RemovalEvent):
    def apply(self) -> None:
        self.population.for_families(lambda family: family.remove(family.order, erases=False))


class Erase(RemovalEvent):
    def apply(self) -> None:
        self.population.for_families(lambda family: family.remove(family.order, erases=True))


class DeleteParent(RemovalEvent):
    def apply(self) -> None:
        self.population.for_families(lambda family: family.remove(family.org, erases=False))


class Expire(RemovalEvent):
    """Lets each org expire, whatever its route."""

    def apply(self) -> None:
        self.population.for_families(lambda family: family.remove(family.org, erases=False, route="expiry"))


class Undelete(DeleteParent):
    """Deletes each family, and brings it back."""

    def apply(self) -> None:
        super().apply()
        self.population.for_families(lambda family: family.undelete())


class Recreate(RemovalEvent):
    """Erases each family, and uses its ids again at once."""

    def apply(self) -> None:
        self.population.for_families(lambda family: family.remove(family.org, erases=True, recreates=True))


class Forget(Event):
    """Deletes a session, moves the clock until it is forgotten, and uses its id again. No kind of a family can forget."""

    @staticmethod
    def prepare(shape: Shape, place: str) -> None:
        shape.node_settings |= {"BERTH_SHARD__KEY_LIFETIME": "1min", "BERTH_FEED__KEEP": "1min"}

    def sessions(self) -> list[Session]:
        return [case for case in self.population.others if isinstance(case, Session)]

    def arm(self) -> None:
        if not self.sessions():
            self.population.arm([Session(self.world, "Session")])

    def apply(self) -> None:
        [session] = self.sessions()
        session.delete()
        self.population.for_cases(lambda case: case.catch_up())
        self.world.advance(90)
        session.reuse()


class ReleaseEvent(Event):
    def heal(self) -> None:
        serving = self.world.release
        whole = replace(serving, is_extended=True, has_orders=True, migration=serving.migration and "replay")
        if whole.migration != serving.migration:
            whole = replace(whole, state_version=serving.state_version + 1)
        if whole != serving:
            self.world.deploy(whole)


class Deploy(ReleaseEvent):
    def apply(self) -> None:
        self.world.deploy(replace(self.world.release, edition=self.world.release.edition + 1))


class Migrate(ReleaseEvent):
    """Tries a migration that always fails, and deploys one that fails for orders with funds. A replay heals those."""

    def apply(self) -> None:
        serving = self.world.release
        broken = Release(edition=serving.edition, state_version=serving.state_version + 1, migration="broken")
        with self.world.judging("a broken migration"):
            # On a busy machine, the trial may run out of time before it reaches an entity.
            self.world.wait("Value: it needs consent", lambda: "org/migrate" in self.world.consents_for(broken))
        self.world.deploy(replace(broken, migration="fails-for-funds"))


class RollBack(ReleaseEvent):
    def apply(self) -> None:
        if self.world.release.state_version:
            status, answer = self.world.admin("PUT", "/v1/deployment", {"modules": FIRST_RELEASE.modules()})
            assert status == 422, f"Value: a rollback to before a migration is answered with {answer}"
        else:
            # A second rollback undoes the first.
            self.world.deploy(Release() if self.world.release == FIRST_RELEASE else FIRST_RELEASE)
            self.population.suffer("rollback")


class RemoveKind(ReleaseEvent):
    def apply(self) -> None:
        self.world.deploy(replace(self.world.release, has_orders=False))
        self.population.suffer("rollback")


class ShardEvent(Event):
    """Gives the families other shards or other owners."""


class Split(ShardEvent):
    def apply(self) -> None:
        world = self.world
        # A shard does not split while one of its nodes is away.
        world.start()
        count = world.shard_count = 2 * world.shard_count
        until("the split is accepted", lambda: world.admin("POST", "/v1/cluster/split", {"to": count, "confirm": True})[0] == 200)
        until("the shards have doubled", lambda: len(world.view("/v1/deployment")["shards"]) == count)


class FailOver(ShardEvent):
    """Kills the node that owns the most families."""

    @staticmethod
    def prepare(shape: Shape, place: str) -> None:
        # With one shard, every family loses its owner.
        shape.nodes, shape.shards = 3, 1

    def apply(self) -> None:
        self.world.start()
        owners = Counter(self.owner_of(family.name) for family in self.population.families)
        owners.most_common(1)[0][0].kill()

    def owner_of(self, org: str) -> Node:
        owner = until(f"{org} has an owner", lambda: self.world.view(f"/v1/cluster/explain/org/{org}")["owner"])
        return self.world.by_id()[shown_id(owner)]

    def heal(self) -> None:
        self.world.start()


class Restore(ShardEvent):
    """Loses all disks, and restores a time before the last writes. One of those erases a family whose work is pending."""

    @staticmethod
    def prepare(shape: Shape, place: str) -> None:
        shape.node_settings |= {"BERTH_ARCHIVE__URL": f"{place}/archive", "BERTH_ARCHIVE__INTERVAL": "1s"}

    def apply(self) -> None:
        world = self.world
        doomed = self.population.arm_doomed()
        # An archive reaches back only to its first snapshots.
        self.await_archive()
        moment = datetime.fromtimestamp(world.now(), UTC).isoformat()
        doomed.remove(doomed.org, erases=True)
        self.population.for_cases(lambda case: case.before_loss())
        self.await_archive()
        world.kill_all()
        for node in world.nodes:
            node.wipe()
            source = node.settings["BERTH_ARCHIVE__URL"]
            node.settings |= {"BERTH_ARCHIVE__RESTORE_FROM": source, "BERTH_ARCHIVE__RESTORE": moment, "BERTH_ARCHIVE__SUCCESSOR": "true"}
            node.settings["BERTH_ARCHIVE__URL"] = f"{source}-next"
        world.start()
        world.are_calls_held = True
        self.population.suffer("restore")
        self.population.for_cases(lambda case: case.after_restore())

    def await_archive(self) -> None:
        began = time.monotonic()

        def has_all(node: Node) -> bool:
            passed = time.monotonic() - began
            # The gauge is renewed only about once a second.
            return not node.is_running() or metric(node.admin, "berth_node_archive_lag_seconds") + 2 < passed

        until("the archive has caught up", lambda: all(map(has_all, self.world.nodes)))

    def heal(self) -> None:
        status, answer = self.world.admin("POST", "/v1/calls/release")
        assert status == 200, f"the calls are not released: {answer}"
        self.world.are_calls_held = False


# The slowest come first, so that parallel runs end together.
EVENTS: dict[str, type[Event]] = {
    "restore": Restore,
    "fail-over": FailOver,
    "split": Split,
    "delete": Delete,
    "erase": Erase,
    "delete-parent": DeleteParent,
    "expire": Expire,
    "recreate": Recreate,
    "undelete": Undelete,
    "forget": Forget,
    "deploy": Deploy,
    "migrate": Migrate,
    "roll-back": RollBack,
    "remove-kind": RemoveKind,
}
