"""A rollback may overtake the claims that a release has sent for stored values."""

from harness import Client, until
from scenarios.changes.plan import Update
from scenarios.changes.world import World


def test_late_outcomes_leave_held_values_alone(start_cluster):
    world = start_cluster(World, False, False, shards=3)
    held = {}
    for tenant in world.tenants("rust"):
        world.command("rust", tenant, "open")
        held |= {f"{tenant}/{number}": f"{number}@example.com" for number in range(8)}
    for entity, email in held.items():
        world.command("rust.unique", entity, "finish", {"email": email})

    def parked():
        return [message for node in world.nodes for message in Client(node.admin).get("/v1/agenda")["parked"]]

    def are_all_delivered():
        world.retry_parked()
        return not parked()

    world.take(Update(0, True))
    until("the old nodes have parked claims", parked)

    # The new nodes answer those claims to the first one, whose kind has the command `claimed`, but no unique field.
    for step in (Update(0, False), Update(1, True), Update(2, True)):
        world.take(step)
        world.retry_parked()

    world.take(Update(0, True))
    until("all claims are delivered", are_all_delivered)
    assert {entity["id"]: entity["state"]["email"] for entity in world.entities("rust.unique")} == held
