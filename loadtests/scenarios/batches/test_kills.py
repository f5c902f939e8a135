"""A gateway is killed in the middle of a batch. Sent again with the same keys, each item takes effect once, and in its order."""

from concurrent.futures import ThreadPoolExecutor

from harness import Client, ask, until

PATH = "/v1/batch/commands"
PATIENT = {"prefer": "wait=30"}
COUNTERS, COMMANDS = 4, 25


def batch_of(ids):
    def add(id, number):
        headers = {"idempotency-key": f"add-{number}"}
        return {"method": "POST", "path": f"/v1/entities/counter/{id}/add", "headers": headers, "body": {"by": number}}

    return {"requests": [add(id, number) for number in range(1, COMMANDS + 1) for id in ids]}


def kill_during(cluster, batch, first_id):
    """Sends a batch to the first gateway, and kills that once the second one sees an effect."""
    victim, survivor = cluster.gateways
    with ThreadPoolExecutor(1) as pool:
        sent = pool.submit(ask, victim.public, "POST", PATH, batch, PATIENT)
        while not sent.done() and ask(survivor.public, "GET", f"/v1/entities/counter/{first_id}").status != 200:
            pass
        victim.kill()


def resend(gateway, batch):
    """Repeats a batch until all its items have succeeded. Returns how many were replays the first time."""
    replays = []

    def has_succeeded():
        answer = ask(gateway.public, "POST", PATH, batch, PATIENT)
        assert answer.status == 200, answer
        responses = answer.json()["responses"]
        replays.append(sum("idempotency-replayed" in response["headers"] for response in responses))
        return all(response["status"] == 200 for response in responses)

    until("all items succeed", has_succeeded)
    return replays[0]


def test_resent_items_take_effect_once(start_cluster, full):
    cluster = start_cluster(nodes=3 if full else 1, gateways=2, shards=3)
    survivor, interruptions = cluster.gateways[1], 0

    # A batch may end before its gateway is killed, which proves nothing.
    for number in range(50):
        ids = [f"{number}-{counter}" for counter in range(COUNTERS)]
        batch = batch_of(ids)
        kill_during(cluster, batch, ids[0])
        interruptions += 0 < resend(survivor, batch) < COUNTERS * COMMANDS

        for id in ids:
            history = Client(survivor.public).history("counter", id)
            assert [event["data"]["by"] for event in history] == list(range(1, COMMANDS + 1)), id
        if interruptions == (10 if full else 1):
            return
        cluster.start()

    raise AssertionError(f"only {interruptions} batches were interrupted")
