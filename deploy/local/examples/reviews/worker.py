"""A member of the consumer group `ratings`, which copies published reviews into SQLite. Start as many as you like.

    python worker.py URL DATABASE
"""

import sqlite3
import sys
from contextlib import closing

from berth_client import Client, Member
from review_kinds import Review, ReviewEvent

SCHEMA = """
    CREATE TABLE IF NOT EXISTS reviews (id TEXT PRIMARY KEY, version INTEGER NOT NULL, product TEXT, stars INTEGER);
    CREATE VIEW IF NOT EXISTS ratings AS
        SELECT product, count(*) AS reviews, avg(stars) AS stars FROM reviews WHERE product IS NOT NULL GROUP BY product;
"""
# An event may come again, or late from a member that has lost its partition. The version makes both harmless.
UPSERT = """
    INSERT INTO reviews VALUES (?, ?, ?, ?) ON CONFLICT (id) DO UPDATE
    SET version = excluded.version, product = excluded.product, stars = excluded.stars WHERE excluded.version > version
"""


def apply(database: sqlite3.Connection, event: ReviewEvent) -> None:
    if event["type"] == "published":
        database.execute(UPSERT, (event["id"], event["version"], event["data"]["product"], event["data"]["stars"]))
    elif event["type"] == "berth-deleted":
        database.execute(UPSERT, (event["id"], event["version"], None, None))


def work(member: Member, path: str) -> None:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(SCHEMA)
        for page in member:
            # The page is committed only once its rows are on disk.
            with database:
                for event in Review.events(page.events):
                    apply(database, event)
            page.commit()


def join(berth: Client) -> Member:
    return berth.group("ratings", kinds=[Review.kind], since="start", upcast=True)


if __name__ == "__main__":
    url, path = sys.argv[1:]
    with Client(url) as berth, join(berth) as member:
        work(member, path)
