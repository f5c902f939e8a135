"""Rows of the catalogue in which the code of a kind in Rust harms its node. The nodes must run the program `PROGRAM`."""

import asyncio
import contextlib
import itertools

from chaos import wire
from chaos.scene import Scene, row

PROGRAM = "examples/releases"
SETTINGS = {"SHOP_ROLE": "node", "SHOP_MISTAKE": "poison"}
TRAPS = ("traps",)
ENDS_ONE = "It ends one node, and the others refuse it."
# A node ends itself 20 s after a decision has begun to hang.
END_SECONDS_MAX = 40


@row(
    "endless-decision",
    "processes",
    made="a command whose `decide` never returns, repeated every second",
    outcome=ENDS_ONE,
    nodes=1,
    needs=TRAPS,
    mixes=False,
    ends_cluster=True,
)
async def endless_decision(scene: Scene) -> None:
    """A decision never ends."""
    await poison(scene, "hang")


@row(
    "stack-overflow",
    "processes",
    made="a command whose `decide` recurses without end, repeated every second",
    outcome=ENDS_ONE,
    nodes=1,
    needs=TRAPS,
    mixes=False,
    ends_cluster=True,
)
async def stack_overflow(scene: Scene) -> None:
    """A decision overflows the stack."""
    await poison(scene, "overflow")


async def poison(scene: Scene, command: str) -> None:
    node = await scene.owner()
    for number in itertools.count():
        if scene.cluster.node_of((await scene.cluster.ask(f"/v1/cluster/explain/trap/{number}"))["owner"]) is node:
            break

    node.doom()
    scene.begin()
    sending = asyncio.create_task(repeat(scene.load.pool_of(scene.cluster.gateway), f"/v1/entities/trap/{number}/{command}"))
    try:
        if not await scene.until_ended(node, END_SECONDS_MAX):
            scene.wrong("lived-on", f"{node.name} still runs after the command {command}: {node.log_tail()}")
        await scene.hold(2, 4)
    finally:
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)

    for other in scene.others(node):
        scene.must_live(other)
    node.kill()
    await scene.come_back(node)
    scene.end()


async def repeat(pool: wire.Pool, path: str) -> None:
    while True:
        with contextlib.suppress(OSError):
            await pool.request("POST", path, {})
        await asyncio.sleep(1)
