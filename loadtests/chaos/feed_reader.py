"""A reader of the change feed, written as a user would: it stores each page's events and cursor in one SQLite transaction, so
that it can be killed at any moment. The scenario `feed` runs it as a process.

    python3 -I feed_reader.py DATABASE QUERY GATEWAY...
"""

import http.client
import json
import random
import sqlite3
import sys
import time
from typing import Any

SCHEMA = """
create table if not exists events (number integer primary key, event text not null);
-- caught_up: when the last request began whose page said `caughtUp`, on the machine's monotonic clock.
create table if not exists position (one integer primary key, cursor text, caught_up real not null);
insert or ignore into position values (1, null, 0);
"""
RETRY_SECONDS = 0.1
# Begins the line that is printed for a request that is repeated.
REPEATED = "repeated: "


def read_page(gateways: list[str], path: str) -> dict[str, Any] | None:
    """Asks any gateway. Returns None if a retry may help, and ends the process if it cannot."""
    connection = http.client.HTTPConnection(random.choice(gateways), timeout=15)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read()
    except (OSError, http.client.HTTPException) as error:
        print(f"{REPEATED}{error!r}", flush=True)
        return None
    finally:
        connection.close()
    if response.status in (429, 503):
        print(f"{REPEATED}{response.status} {body!r}", flush=True)
        return None
    if response.status != 200:
        sys.exit(f"GET {path}: {response.status} {body!r}")
    return json.loads(body)


def main() -> None:
    file, query, *gateways = sys.argv[1:]
    database = sqlite3.connect(file)
    # The process is killed, not the machine, so a transaction needs no fsync.
    database.executescript(f"pragma journal_mode = wal; pragma synchronous = off; {SCHEMA}")
    (cursor,) = database.execute("select cursor from position").fetchone()
    while True:
        began = time.monotonic()
        page = read_page(gateways, f"/v1/feed?{query}&wait=1" + (f"&cursor={cursor}" if cursor else ""))
        if page is None:
            time.sleep(RETRY_SECONDS)
            continue
        cursor = page["cursor"]
        with database:
            database.executemany("insert into events (event) values (?)", [(json.dumps(event),) for event in page["events"]])
            database.execute("update position set cursor = ?, caught_up = max(caught_up, ?)", (cursor, began if page["caughtUp"] else 0))


if __name__ == "__main__":
    main()
