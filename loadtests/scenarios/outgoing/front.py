"""Puts a name with two addresses in front of a server on loopback. The lower address is faulty, and the other one relays. Only the
programs that are introduced to the name know it, through a hosts file in a mount namespace of their own."""

import contextlib
import socket
import threading
from pathlib import Path
from typing import Self

from chaos.servers import NAME
from harness import HOST, Process, free_port

# A dead address answers nothing, like a machine that is off. A frozen one accepts connections, like a process that hangs.
FAULTS = ["dead", "frozen"]
FAULTY = "127.0.0.2"


class Front:
    """Serves at `address` within a `with` statement. Its name is the one that `Certificates` are made for."""

    def __init__(self, target: int, fault: str, place: Path, healthy: tuple[str, int] | None = None) -> None:
        host, port = healthy or ("127.0.0.3", free_port())
        self.target, self.address, self.hosts = target, f"{NAME}:{port}", place / f"hosts-{port}"
        self.hosts.write_text(f"{HOST} localhost\n{FAULTY} {NAME}\n{host} {NAME}\n")
        self.listener = socket.create_server((host, port))
        self.faulty = socket.create_server((FAULTY, port), backlog=0 if fault == "dead" else 1024)
        # This connection fills the queue of a dead address.
        self.sockets = [self.listener, self.faulty, socket.create_connection((FAULTY, port))]
        self.relayed: set[socket.socket] = set()

    def __enter__(self) -> Self:
        threading.Thread(target=self.accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        for one in list(self.sockets):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()

    def introduce(self, process: Process) -> None:
        """Lets the process know the name from its next start on."""
        script = 'mount --bind "$0" /etc/hosts && exec "$@"'
        process.words = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, str(self.hosts), *process.words]
        process.settings |= {"RESOLV_MULTI": "on", "NO_PROXY": "*", "no_proxy": "*"}

    def silence(self) -> None:
        """Drops all further bytes of the open connections without closing them, as a NAT does that has forgotten them."""
        assert self.relayed, "no connection is open"
        self.relayed.clear()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                ends = self.listener.accept()[0], socket.create_connection((HOST, self.target))
                self.sockets += ends
                self.relayed.update(ends)
                for pair in (ends, ends[::-1]):
                    threading.Thread(target=self.relay, args=pair, daemon=True).start()

    def relay(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if source in self.relayed:
                    sink.sendall(data)
        with contextlib.suppress(OSError, KeyError):
            self.relayed.remove(source)
            sink.shutdown(socket.SHUT_WR)
