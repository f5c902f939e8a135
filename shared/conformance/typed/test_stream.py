"""Feeds the Python client's parser of event streams with random bytes."""

import random

from berth_client._live import Parser


def test_messages_do_not_depend_on_pieces():
    chance, parts = random.Random(1), [b"data", b"event", b":", b" ", b"\n", b"\n\n", b"\r", b"data: 1\n", b"\xe2\x80\xa8", b"\xff"]
    messages = 0
    for _ in range(2000):
        stream, parser = b"".join(chance.choices(parts, k=20)), Parser()
        cuts = sorted(chance.choices(range(len(stream)), k=5))
        found = [message for start, end in zip([0, *cuts], [*cuts, None], strict=True) for message in parser.push(stream[start:end])]
        assert found == list(Parser().push(stream)), stream
        messages += len(found)
    assert messages > 500
