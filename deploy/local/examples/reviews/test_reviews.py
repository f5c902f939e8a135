"""Runs the kind, the service and a worker together."""

import socket
import sqlite3
import threading
import time
from contextlib import closing

import moderation
import pytest
import uvicorn
import worker
from review_kinds import Review

DECIDED = ("status", "ne", "checking")


@pytest.fixture
def berth_args(tmp_path):
    """Starts the service on a free port, and tells the cluster where it is."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(moderation.app, log_level="warning"))
        serving = threading.Thread(target=server.run, args=([listener],))
        config = tmp_path / "berth.toml"
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        config.write_text(f'[node.endpoints.moderation]\nurl = "{url}"\nkey_header = "idempotency-key"\n')
        serving.start()
        yield ["--config", str(config)]
        server.should_exit = True
        serving.join()


def await_ratings(path, expected):
    deadline = time.monotonic() + 60
    with closing(sqlite3.connect(path)) as database:
        database.executescript(worker.SCHEMA)
        while (ratings := database.execute("SELECT * FROM ratings").fetchall()) != expected:
            assert time.monotonic() < deadline, ratings
            time.sleep(0.05)


def test_published_reviews_are_rated(berth, tmp_path):
    for id, stars, text, status in [("a", 5, "Fine", "published"), ("b", 2, "Weak", "published"), ("c", 1, "www.tea.example", "blocked")]:
        outcome = Review(berth.client, id).submit(product="tea", stars=stars, text=text, until=DECIDED, wait=30)
        assert outcome.state["status"] == status

    path = tmp_path / "ratings.db"
    with worker.join(berth.client) as member:
        working = threading.Thread(target=worker.work, args=(member, path))
        working.start()
        await_ratings(path, [("tea", 2, 3.5)])
        Review(berth.client, "b").delete()
        await_ratings(path, [("tea", 1, 5.0)])
    working.join()
