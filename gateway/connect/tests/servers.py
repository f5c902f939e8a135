"""PostgreSQL and NATS on loopback. Each runs once it is constructed, keeps its port and data when it is killed and started again, and
ends with the test file."""

import contextlib
import functools
import glob
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

from support import FULL, Program, folder, is_listening, need, once_per_file, unique

from harness import HOST, TARGET, free_port, until

PSYCOPG = "psycopg[binary]==3.3.11"
NATS_VERSION = "v2.15.4"


def find(program: str, package: str, *places: str) -> str:
    """Looks on the PATH, and then where Debian installs the program."""
    found = shutil.which(program) or shutil.which(program, path=os.pathsep.join(places))
    if found is None:
        raise RuntimeError(f"{program} is missing: install the package {package}, or put the program on the PATH")
    return found


class Postgres(Program):
    """`access` is the content of pg_hba.conf after a line that trusts the user postgres. With `tls`, which is a certificate, its key
    and the authority of clients, the server also speaks TLS."""

    def __init__(self, access: str = "", tls: tuple[Path, Path, Path] | None = None) -> None:
        need(PSYCOPG)
        place, self.port = folder("postgres"), free_port()
        data = place / "data"
        initdb = Path(find("initdb", "postgresql", *sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True))).resolve()
        options = [f"listen_addresses={HOST}", f"port={self.port}", "unix_socket_directories=", "dynamic_shared_memory_type=mmap"]
        if tls:
            shutil.copy(tls[0], place / "server.crt")
            Path(shutil.copy(tls[1], place / "server.key")).chmod(0o600)
            shutil.copy(tls[2], place / "clients.crt")
            options += [f"ssl_cert_file={place}/server.crt", f"ssl_key_file={place}/server.key", f"ssl_ca_file={place}/clients.crt"]
        as_user = []
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root. A change of user clears the signal that ends a child with its parent.
            as_user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--pdeathsig=QUIT"]
            for path in (place, *place.iterdir()):
                os.chown(path, 65534, 65534)
        words = [str(initdb), "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", str(data)]
        subprocess.run([*as_user, *words], cwd=place, check=True, stdout=subprocess.DEVNULL)
        (data / "pg_hba.conf").write_text(f"host all postgres {HOST}/32 trust\n{access}\n")
        with open(data / "postgresql.conf", "a") as settings:
            settings.write(f"ssl = {bool(tls)}\n")
        words = [str(initdb.with_name("postgres")), "-D", str(data), *(f"--{option}" for option in options)]
        super().__init__("postgres", [*as_user, *words], place=place)
        self.start()

    def start(self) -> None:
        super().start()
        until("PostgreSQL answers", lambda: Database(self, "postgres").rows("select 1"))

    def kill(self) -> None:
        """Kills the server and all its backends at once, as a crash would."""
        if self.is_running():
            # While the parent is stopped, it neither starts nor reaps children, so these ids stay theirs.
            self.pause()
            os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            children = [int(path.parent.name) for path in Path("/proc").glob("[0-9]*/stat") if _status(path)[1:2] == [str(self.pid)]]
            for child in children:
                os.kill(child, signal.SIGKILL)
            until("the backends have ended", lambda: all(_status(Path(f"/proc/{child}/stat"))[:1] in ([], ["Z"]) for child in children))
        super().kill()

    def close(self) -> None:
        """Unlike a kill, this frees the server's shared memory."""
        if self.is_running():
            self.signal(signal.SIGQUIT)
            self.resume()
            self.wait()
        super().kill()

    def database(self, schema: str = "") -> "Database":
        """A new database, in which the statements in `schema` have run."""
        database = Database(self, unique("test"))
        Database(self, "postgres").rows(f"create database {database.name}")
        if schema:
            database.rows(schema)
        return database


def _status(path: Path) -> list[str]:
    """The fields of /proc/PID/stat from the state on, or none if the process is gone."""
    with contextlib.suppress(OSError):
        return path.read_text().rpartition(")")[2].split()
    return []


class Database:
    def __init__(self, server: Postgres, name: str) -> None:
        self.server, self.name = server, name
        self.url = f"postgres://postgres@{HOST}:{server.port}/{name}?sslmode=disable"

    def connect(self) -> Any:
        """A psycopg connection that commits each statement by itself."""
        import psycopg

        return psycopg.connect(self.url, autocommit=True)

    def rows(self, statement: str, *parameters: Any) -> list[Any]:
        """Runs a statement with `%s` for its parameters. An error is an AssertionError, so `until` tries again."""
        import psycopg

        try:
            with self.connect() as connection:
                result = connection.execute(statement, parameters or None)
                return list(result) if result.description else []
        except psycopg.Error as error:
            raise AssertionError(f"{statement}: {error}") from error

    def value(self, statement: str, *parameters: Any) -> Any:
        return self.rows(statement, *parameters)[0][0]


class PgBouncer(Program):
    """Gives each transaction the next of two sessions. `database` leads through it."""

    def __init__(self, database: Database) -> None:
        place, port = folder("pgbouncer"), free_port()
        self.database = Database(database.server, database.name)
        self.database.url = database.url.replace(f":{database.server.port}/", f":{port}/")
        (place / "pgbouncer.ini").write_text(
            f"[databases]\n* = host={HOST} port={database.server.port} user=postgres\n[pgbouncer]\nlisten_addr = {HOST}\n"
            f"listen_port = {port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 2\n"
            "server_round_robin = 1\n"
        )
        # It refuses to run as root.
        as_user = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--pdeathsig=KILL"] if os.geteuid() == 0 else []
        super().__init__("pgbouncer", [*as_user, find("pgbouncer", "pgbouncer", "/usr/sbin"), str(place / "pgbouncer.ini")], place=place)
        self.start()
        until("PgBouncer listens", lambda: is_listening(port))


class Nats(Program):
    """A server with JetStream. `arguments` are added to its command line, as for TLS or users."""

    def __init__(self, *arguments: str, has_streams: bool = True) -> None:
        place, self.port = folder("nats"), free_port()
        self.url = f"nats://{HOST}:{self.port}"
        words = [nats_program(), "-a", HOST, "-p", str(self.port), *(["-js", "-sd", str(place)] if has_streams else []), *arguments]
        super().__init__("nats", words, place=place)
        self.start()

    def start(self) -> None:
        super().start()
        until("NATS listens", lambda: is_listening(self.port))


@functools.cache
def nats_program() -> str:
    """The system's server, or with --full a current one, which Go builds into target/."""
    if not FULL:
        return find("nats-server", "nats-server", "/usr/sbin")
    place = TARGET / f"nats-{NATS_VERSION}"
    if not (place / "nats-server").exists():
        words = [find("go", "golang"), "install", f"github.com/nats-io/nats-server/v2@{NATS_VERSION}"]
        subprocess.run(words, env={**os.environ, "GOBIN": str(place)}, check=True)
    return str(place / "nats-server")


@once_per_file
def shared_postgres() -> Postgres:
    return Postgres()


@once_per_file
def shared_nats() -> Nats:
    return Nats()
