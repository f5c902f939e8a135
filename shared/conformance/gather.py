#!/usr/bin/env python3
"""Measures the processor time of a Python command, when 100 are gathered and when many more are.

    shared/conformance/gather.py [--programs FOLDER] [--calls 10000]

The target is a ratio of at most 1.5. It fails if a command fails, or if the ratio is twice its target.
"""

import argparse
import asyncio
import statistics
import sys
import time
from pathlib import Path

from clients import ROOT

sys.path.insert(0, str(ROOT / "shared/python"))
from berth_client import AsyncClient
from berth_client.testing import Fixture

FEW = 100
TARGET = 1.5


async def millis_each(client: AsyncClient, count: int) -> float:
    began = time.process_time()
    await asyncio.gather(*(client.entity("counter", f"c{number}").execute("add", {"by": 1}) for number in range(count)))
    return (time.process_time() - began) / count * 1000


async def measure(url: str, count: int) -> float:
    async with AsyncClient(url, trust_env=False) as client:
        # This opens the connections.
        await millis_each(client, FEW)
        before = [await millis_each(client, FEW) for _ in range(10)]
        many = await millis_each(client, count)
        few = statistics.median(before + [await millis_each(client, FEW) for _ in range(10)])
    print(f"{few:.2f} ms each of {FEW}, and {many:.2f} ms each of {count}: {many / few:.2f} times as much (target: {TARGET})")
    return many / few


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=Path, default=ROOT / "target/release", metavar="FOLDER", help="default: target/release")
    parser.add_argument("--calls", type=int, default=10_000, help="default: 10000")
    options = parser.parse_args()
    with Fixture(program=options.programs / "berth") as fixture:
        ratio = asyncio.run(measure(fixture.url, options.calls))
    sys.exit("the cost of a call grows with the queue" if ratio > 2 * TARGET else None)


if __name__ == "__main__":
    main()
