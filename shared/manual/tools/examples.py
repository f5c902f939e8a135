"""Runs the shell examples of pages against real programs.

Each page gets a network namespace, so its commands run as they are written, on the default ports, and can reach nothing else.
"""

import os
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import rust
from .pages import ROOT, Block, Defect, Page, all_fit, read

COMMAND_SECONDS = 120
EVENTUALLY_SECONDS = 60
PAGES_AT_ONCE = 3
# With other settings, Go would compile its standard library again.
KEPT_VARIABLES = ("HOME", "LANG", "CGO_ENABLED", "GOCACHE", "GOFLAGS", "GOGC", "K6_NO_USAGE_REPORT")
DEFAULT_PORTS = [3000, 7400, 7490, 8080, 8090, 9083]
NAMESPACE = ["unshare", "--user", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "-"]
IS_READY = "curl -sf http://127.0.0.1:8090/readyz && berth status --check"
# Prints the status of a file's first failed command, and keeps the file's variables and working directory.
RUN = """trap '[[ $FUNCNAME == source && $failed == 0 ]] && failed=1' ERR; set -E
run() { failed=0; source "$1" </dev/null >"$2" 2>&1; echo $((failed ? failed : $?)); }
"""
# On a busy machine, a command can miss the default deadline. Its outcome is then unknown, and `eventually` would send it again.
# So curl asks for the longest deadline. A page's own header comes first, and therefore wins.
PATIENT_CURL = """curl() { command curl "$@" --header 'prefer: wait=30'; }
keep_asking() { curl -sf --retry 100 --retry-delay 1 --retry-all-errors "$@"; }
"""


class Shell:
    """The Bash shell of one page. `scratch` has the scripts and their output, and the page's own folder."""

    def __init__(self, scratch: Path, programs: Path) -> None:
        self.scratch, self.count = scratch, 0
        self.logs: list[Path] = []
        (scratch / "page").mkdir()
        rust.install_programs(scratch / "bin", programs)
        path = os.pathsep.join(map(str, [programs, programs / "examples", scratch / "bin", os.environ["PATH"]]))
        kept = {name: value for name, value in os.environ.items() if name in KEPT_VARIABLES}
        environment = {**kept, "PATH": path, "TMPDIR": str(scratch), "REPOSITORY": str(ROOT), "NO_COLOR": "1"}
        pipe = subprocess.PIPE
        self.bash = subprocess.Popen(["bash"], cwd=scratch / "page", env=environment, stdin=pipe, stdout=pipe, start_new_session=True)
        self.send(RUN + PATIENT_CURL)

    def send(self, text: str) -> None:
        assert self.bash.stdin
        self.bash.stdin.write(text.encode())
        self.bash.stdin.flush()

    def new_file(self, text: str) -> Path:
        self.count += 1
        path = self.scratch / str(self.count)
        path.write_text(text, encoding="utf-8")
        return path

    def run(self, command: str) -> tuple[bool, str]:
        """Returns whether all commands succeeded, and their output."""
        assert self.bash.stdout
        script, output = self.new_file(command), self.new_file("")
        self.send(f"run {shlex.quote(str(script))} {shlex.quote(str(output))}\n")
        has_ended = select.select([self.bash.stdout], [], [], COMMAND_SECONDS)[0]
        status = self.bash.stdout.readline() if has_ended else b""
        printed = output.read_text(encoding="utf-8", errors="replace")
        if not status:
            raise Defect(f"{command}\n{'ended the shell' if has_ended else f'did not end within {COMMAND_SECONDS} s'}:\n{printed}")
        # Whether a command reports its progress depends on the speed of the machine.
        return status == b"0\n", "".join(line for line in printed.splitlines(True) if not line.startswith("Progress: "))

    def start(self, command: str) -> None:
        self.logs.append(self.new_file(""))
        self.run(f"(\n{command}\n) >{shlex.quote(str(self.logs[-1]))} 2>&1 &")

    def expect(self, command: str, expected: list[str] | None, is_repeated: bool = False) -> None:
        """Without `expected`, the command must succeed. Otherwise only its output counts, so that pages can show errors."""
        deadline = time.monotonic() + (EVENTUALLY_SECONDS if is_repeated else 0)
        while True:
            has_succeeded, printed = self.run(command)
            if all_fit(expected, printed.splitlines()) if expected else has_succeeded and (expected is None or not printed.strip()):
                return
            if time.monotonic() >= deadline:
                wanted = "\n".join(expected) if expected else "success" if expected is None else "success, without output"
                raise Defect(f"{command}\n--- expected\n{wanted}\n--- printed\n{printed[-4000:]}")
            time.sleep(0.25)

    def close(self) -> None:
        os.killpg(self.bash.pid, signal.SIGKILL)
        self.bash.wait()


def is_run(block: Block, available: Sequence[str] = ()) -> bool:
    """`available` has the values of `needs` that the machine meets."""
    is_possible = "needs" not in block.words or block.words["needs"] in available
    return block.language in ("sh", "console", "<!--run") and is_possible and "from" not in block.words


def run_block(shell: Shell, block: Block, available: Sequence[str] = ()) -> None:
    is_repeated = "eventually" in block.words
    if name := block.words.get("file"):
        shell.expect(f'mkdir -p "$(dirname {name})" && cp {shlex.quote(str(shell.new_file(block.text)))} {name}', None)
    elif not is_run(block, available):
        return
    elif "background" in block.words:
        shell.start(block.text)
    elif block.language == "console":
        for command, expected in block.steps():
            shell.expect(command, expected, is_repeated)
    else:
        shell.expect(block.text, None, is_repeated)


def run_page(page: Page, programs: Path, available: Sequence[str] = ()) -> None:
    cluster = next(iter(page.comments("cluster")), "berth")
    with tempfile.TemporaryDirectory(prefix="manual-", ignore_cleanup_errors=True) as scratch:
        shell, line = Shell(Path(scratch), programs), 1
        try:
            if cluster != "none":
                shell.start(f"{cluster} --ephemeral")
                shell.expect(IS_READY, None, is_repeated=True)
            for block in page.blocks:
                line = block.line
                run_block(shell, block, available)
        except Defect as defect:
            logs = "".join(f"\n--- in the background\n{log.read_text(errors='replace')[-1000:]}" for log in shell.logs)
            raise Defect(f"{page.name}:{line}: {defect}{logs}") from None
        finally:
            shell.close()


def require_free_ports() -> None:
    for port in DEFAULT_PORTS:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                raise Defect(f"port {port} is in use, and the examples need it; stop the program that has it") from None


def defects(pages: list[Page], programs: Path, available: Sequence[str] = ()) -> list[str]:
    """Where the system allows no namespaces, as on macOS, the pages take turns on the machine's own ports."""
    probe = subprocess.run(["env", *NAMESPACE, "true"], capture_output=True, check=False)
    prefix = NAMESPACE if probe.returncode == 0 else []
    if not prefix:
        require_free_ports()

    def run(page: Page) -> str:
        began = time.monotonic()
        command = [*prefix, sys.executable, "-m", __name__, str(page.path), str(programs), *available]
        ran = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
        print(f"{'WRONG' if ran.returncode else 'ok   '} {page.name} ({time.monotonic() - began:.0f} s)", flush=True)
        return (ran.stderr or f"{page.name}: ended with {ran.returncode}") if ran.returncode else ""

    with ThreadPoolExecutor(PAGES_AT_ONCE if prefix else 1) as pool:
        return list(filter(None, pool.map(run, [page for page in pages if any(is_run(block, available) for block in page.blocks)])))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run_page(read(Path(sys.argv[1])), Path(sys.argv[2]), sys.argv[3:])
    except Defect as defect:
        sys.exit(str(defect))
