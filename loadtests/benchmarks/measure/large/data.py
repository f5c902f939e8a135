"""The benchmark's documents: makes them, loads them in batches, and proves that a cluster has them all. Each follows from its number."""

import base64
import contextlib
import http.client
import json
import random
import time
from concurrent.futures import ThreadPoolExecutor

from harness import WAIT_SECONDS_MAX, Client

# An odd factor permutes the numbers of 64 bits, so that an id tells its number.
MIXER = 0x9E3779B97F4A7C15
MODULUS = 2**64
ID_PREFIX = "d"
INDEXES = '[{kind="document", on=["number"]}]'
# Far more than the window of the archive's compression, which therefore finds no repetitions.
NOISE_BYTES = 48 << 20
BATCH_ITEMS_MAX = 100
BATCH_BYTES_MAX = 1_500_000
CONNECTIONS = 8
BATCH_HEADERS = {"content-type": "application/json", "prefer": "return=minimal, wait=30"}
REFUSED_PAUSE_SECONDS = 0.1


class Documents:
    """`count` documents with a number, and a random text of `mean_bytes` on average. Their ids are scattered like UUIDs, unless
    `are_ordered`."""

    def __init__(self, count: int, mean_bytes: int, are_ordered: bool = False) -> None:
        self.count, self.mean_bytes = count, mean_bytes
        self._factor = 1 if are_ordered else MIXER
        self._noise = base64.urlsafe_b64encode(random.Random(1).randbytes(min(NOISE_BYTES, 2 * count * mean_bytes)))
        # Requests of the load that were refused with 429, and those that have failed in another way. Both were repeated.
        self.refusals: list[int] = []
        self.failures: list[str] = []

    def id_of(self, number: int) -> str:
        return f"{ID_PREFIX}{number * self._factor % MODULUS:016x}"

    def text_of(self, number: int) -> bytes:
        mixed, spread = number * MIXER % MODULUS, self.mean_bytes * 3 // 4
        length = self.mean_bytes - spread + (mixed >> 40) % (2 * spread + 1)
        start = mixed % (len(self._noise) - length)
        return self._noise[start : start + length]

    def load(self, client: Client) -> None:
        each = max(1, min(BATCH_ITEMS_MAX, BATCH_BYTES_MAX // (2 * self.mean_bytes)))
        firsts, is_given_up = iter(range(0, self.count, each)), False

        def send_batches() -> None:
            nonlocal is_given_up
            with contextlib.closing(http.client.HTTPConnection(*client.address, timeout=WAIT_SECONDS_MAX)) as connection:
                try:
                    while not is_given_up and (first := next(firsts, None)) is not None:
                        self._put(connection, [self._item(number) for number in range(first, min(first + each, self.count))])
                except BaseException:
                    is_given_up = True
                    raise

        with ThreadPoolExecutor(CONNECTIONS) as pool:
            try:
                for sender in [pool.submit(send_batches) for _ in range(CONNECTIONS)]:
                    sender.result()
            finally:
                is_given_up = True

    def prove(self, client: Client, compared: int) -> None:
        """Fails unless every document exists at version 1, and `compared` random ones have their value."""
        inverse, is_seen = pow(self._factor, -1, MODULUS), bytearray(self.count)
        first = path = f"/v1/entities/document?prefix={ID_PREFIX}&limit=1000"
        while True:
            page = client.get(path)
            for entity in page["entities"]:
                number = int(entity["id"].removeprefix(ID_PREFIX), 16) * inverse % MODULUS
                assert number < self.count and not is_seen[number], f"the document {entity['id']} is unknown, or listed twice"
                assert entity["version"] == 1, f"the document {entity['id']} was written once, and has version {entity['version']}"
                is_seen[number] = 1
            if not page["next"]:
                break
            path = f"{first}&cursor={page['next']}"
        assert 0 not in is_seen, f"{is_seen.count(0)} documents are lost, such as {self.id_of(is_seen.index(0))}"

        for number in random.sample(range(self.count), min(compared, self.count)):
            self.compare(number, client.state("document", self.id_of(number)))

    def compare(self, number: int, state: object) -> None:
        written = {"number": number, "text": self.text_of(number).decode()}
        assert state == written, f"the document {self.id_of(number)} has another value than was written"

    def _item(self, number: int) -> bytes:
        item = b'{"method":"POST","path":"/v1/entities/document/%s/put","body":{"value":{"number":%d,"text":"%s"}}}'
        return item % (self.id_of(number).encode(), number, self.text_of(number))

    def _put(self, connection: http.client.HTTPConnection, items: list[bytes]) -> None:
        """A repetition needs no idempotency key, because a document ignores the value that it already has."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            connection.request("POST", "/v1/batch/commands", b'{"requests":[%s]}' % b",".join(items), BATCH_HEADERS)
            response = connection.getresponse()
            body = response.read()
            # Parsing every answer would take processor time from the nodes.
            if body.count(b'{"status":200,') == len(items):
                return

            whole = [{"status": response.status, "body": body}] * len(items)
            answers = json.loads(body)["responses"] if response.status == 200 else whole
            left = [(item, answer) for item, answer in zip(items, answers, strict=True) if answer["status"] != 200]
            if not left:
                return
            self.refusals.append(sum(answer["status"] == 429 for _, answer in left))
            self.failures += [f"a put got {answer['status']}: {answer['body']}" for _, answer in left if answer["status"] != 429]
            assert time.monotonic() < deadline, f"the cluster takes no more documents: {left[0][1]}"
            items = [item for item, _ in left]
            time.sleep(REFUSED_PAUSE_SECONDS)
