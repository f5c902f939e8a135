"""A network namespace in which the address FAR leads to this machine's own ports, with a round trip of 20 ms. Needs root.

FAR is routed to a TUN device. This file, run as a program, reads each packet from that device, swaps its two addresses, and writes
it back later. Unlike a relay, that also delays handshakes, refusals and resets, so a closing port behaves as it does on a network.
"""

import collections
import contextlib
import ctypes
import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from harness import HOST, ROOT, Process, until

FAR = "127.0.0.2"
ROUND_TRIP_SECONDS = 0.02
DEVICE = "distance"
# From linux/if_tun.h and linux/sched.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI, CLONE_NEWNET = 0x400454CA, 0x1, 0x1000, 0x40000000
PACKET_BYTES_MAX = 1 << 16


@contextlib.contextmanager
def distance(log: Path) -> Iterator[None]:
    """Within the block, this thread and the processes that it starts are in the namespace."""
    libc = ctypes.CDLL(None, use_errno=True)

    with open("/proc/thread-self/ns/net") as original:
        if libc.unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot make a network namespace; run this test as root")
        try:
            configure()
            words = [sys.executable, "-m", "chaos.rollout.distance"]
            with Process("distance", words, {"PYTHONPATH": str(ROOT / "loadtests")}, log) as reflector:
                until("packets are reflected", lambda: "ready" in reflector.log())
                yield
        finally:
            libc.setns(original.fileno(), CLONE_NEWNET)


def configure() -> None:
    commands = [
        "link set lo up",
        # Otherwise all of 127.0.0.0/8 would be local.
        f"address delete {HOST}/8 dev lo",
        f"address add {HOST}/32 dev lo",
        f"tuntap add {DEVICE} mode tun",
        f"link set {DEVICE} txqueuelen 10000 up",
        f"route add {FAR} dev {DEVICE} src {HOST}",
    ]
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
    Path(f"/proc/sys/net/ipv4/conf/{DEVICE}/route_localnet").write_text("1")


def reflect() -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    print("ready", flush=True)

    under_way: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        patience = max(0, under_way[0][0] - time.monotonic()) if under_way else None
        if select.select([device], [], [], patience)[0]:
            packet = os.read(device, PACKET_BYTES_MAX)
            # The checksums of IPv4 and TCP do not depend on the order of the addresses.
            if packet[0] >> 4 == 4:
                under_way.append((time.monotonic() + ROUND_TRIP_SECONDS / 2, packet[:12] + packet[16:20] + packet[12:16] + packet[20:]))

        while under_way and under_way[0][0] <= time.monotonic():
            os.write(device, under_way.popleft()[1])


if __name__ == "__main__":
    reflect()
