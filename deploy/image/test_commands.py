"""Runs every subcommand of the four programs in the image's file system, as its user, in the ways that the manual, the chart and
compose.yaml do. Each test lists its subcommands with `covers`. It fails unless it has run them, and another test fails if a program
has a subcommand that no test lists.
"""

import contextlib
import functools
import json
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from container import HERE, Container, Image

from harness import HOST, ROOT, Process, ask, free_port, until

PROGRAMS = ("berth", "berth-node", "berth-gateway", "berth-connect")
COVERED = set()
FLOWS = """
admin_listen = "127.0.0.1:0"

[flows.copy]
from = [{ feed = "counter" }]
to = { files = "/data/copy" }
dead_letters = { folder = "/data/failed" }
"""
IMPORTED = '{"kind":"counter","id":"imported","command":"add","body":{"by":1}}\n'


def covers(*commands):
    def checked(test):
        @functools.wraps(test)
        def run(shell, **fixtures):
            test(shell, **fixtures)
            lines = [line.removeprefix("/bin/").partition(" -")[0].split() for line in shell().lines]
            assert not set(commands) - {" ".join(words[:depth]) for words in lines for depth in (2, 3)}

        return run

    COVERED.update(commands)
    return checked


class Shell:
    """Runs command lines in one container, and remembers them in `lines`."""

    def __init__(self, container, lines, processes):
        self.container, self.lines, self.processes = container, lines, processes

    def words(self, line):
        self.lines.append(line)
        return self.container.command(*line.split())

    def run(self, line, status=0, says="", given=""):
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": 120}
        done = subprocess.run(self.words(line), input=given, check=False, **options)
        assert done.returncode == status and says in done.stdout, f"{line} has ended with {done.returncode}: {done.stdout}"
        return done.stdout

    def retry(self, line, **expected):
        until(line, lambda: self.run(line, **expected) or True)

    def start(self, line):
        log = self.container.place / f"{len(self.lines)}.log"
        return self.processes.enter_context(Process(line, self.words(line), {}, log))

    def serve(self, options):
        """Starts a cluster in one process, which the later commands use."""
        public, admin = free_port(), free_port()
        process = self.start(f"berth {options} --gateway-port {public} --admin-port {admin}")
        until("the cluster is ready", lambda: ask(admin, "GET", "/readyz").status == 200)
        self.use(public, admin)
        return process

    def use(self, public, admin):
        self.container.variables |= {"BERTH_URL": f"http://{HOST}:{public}", "BERTH_ADMIN_URL": f"http://{HOST}:{admin}"}


@pytest.fixture(scope="module")
def image(programs, tmp_path_factory):
    return Image(Path(programs), tmp_path_factory.mktemp("image"))


@pytest.fixture
def shell(image, tmp_path):
    """Makes a container with the options of `Container`. All containers of a test share the volume /data."""
    lines, places = [], []

    with contextlib.ExitStack() as processes:

        def create(volumes=None, **options):
            places.append(tmp_path / f"container-{len(places)}")
            places[-1].mkdir()
            volumes = {"/data": tmp_path / "data", **(volumes or {})}
            return Shell(Container(image, places[-1], volumes, **options), lines, processes)

        (tmp_path / "data").mkdir()
        yield create


def subcommands(container, command):
    listed = "".join(re.findall(r"^Commands.*:\n((?:  .*\n)+)", container.run(f"{command} --help"), re.MULTILINE))
    names = [name for name in re.findall(r"^  (\S+)", listed, re.MULTILINE) if name != "help"]
    return [command, *(each for name in names for each in subcommands(container, f"{command} {name}"))]


def test_every_subcommand_has_a_test(shell):
    container = shell()
    found = {command for program in PROGRAMS for command in subcommands(container, program)}
    # That program does nothing without a subcommand.
    assert found - {"berth-connect"} == COVERED


def test_the_dockerfile_describes_the_same_image(image, tmp_path):
    building, _, last = (HERE / "Dockerfile").read_text().rpartition("\nFROM ")

    def arguments(instruction):
        return re.findall(rf"^{instruction} (.*)", last, re.MULTILINE)

    ports = {f"{port}/tcp": {} for line in arguments("EXPOSE") for port in line.split()}
    described = {"User": arguments("USER")[0], "Env": arguments("ENV"), "Entrypoint": json.loads(arguments("ENTRYPOINT")[0])}
    assert described | {"ExposedPorts": ports, "WorkingDir": "/", "Labels": image.config["Labels"]} == image.config

    # The folders that the first stage makes, where the last one copies them to.
    for making in re.findall(r"mkdir [^\\\n]*/image/[^\\\n]*", building):
        subprocess.run(making.replace("/image/", f"{tmp_path}/").split(), check=True, umask=0o022)
    copied = {}
    for owner, source, target in re.findall(r"^COPY --from=build (?:--chown=(\d+):\d+ )?/image/(\S+) (\S+)", last, re.MULTILINE):
        for folder in (tmp_path / source).glob("**/"):
            copied[str(target / folder.relative_to(tmp_path / source))] = (int(owner or 0), folder.stat().st_mode & 0o7777)

    def unusual(folders):
        return {path: rights for path, rights in folders.items() if rights != (0, 0o755)}

    packed = {path: (entry.uid, entry.mode) for path, entry in image.folders.items()}
    assert unusual(copied) == unusual(packed) == {"/data": (65532, 0o755), "/tmp": (0, 0o1777)}


@covers("berth", "berth call", "berth get", "berth history", "berth find", "berth k6", "berth logs", "berth undelete", "berth split",
        "berth calls", "berth calls release", "berth calls end", "berth penalties", "berth penalties lift",
        "berth node", "berth node add", "berth node kill", "berth node start", "berth node drain", "berth runbook")  # fmt: skip
def test_the_development_cluster_takes_all_commands(shell):
    container = shell()
    container.serve("--data /data --shards 1")

    container.run("berth call counter/a add -", given='{"by":7}')
    for line in ("get counter/a", "history counter/a", "find counter"):
        container.run(f"berth {line}", says="7")
    container.run("berth k6 /data/k6")
    container.run("berth logs")
    container.run("berth runbook disk-full", says="store.reserve")
    public = int(container.container.variables["BERTH_URL"].rpartition(":")[2])
    assert ask(public, "DELETE", "/v1/entities/counter/a").status == 204
    container.run("berth undelete counter/a --confirm")

    for line in ("calls", "calls release --confirm", "penalties", "split --to 2"):
        container.run(f"berth {line}")
    # These two reach the cluster, which has nothing for them to do.
    container.run("berth calls end payments --confirm", status=1, says='no endpoint "payments"')
    container.run("berth penalties lift 1", status=1, says="no such penalty")

    for line in ("node", "node add", "node kill 4", "node start 4", "node drain 4"):
        container.run(f"berth {line}")


def test_temporary_clusters_need_no_volume(shell):
    assert shell().serve("--ephemeral --nodes 1 --shards 1").stop(signal.SIGINT) == 0
    # It stops at the end of its input.
    shell().run("berth --fixture --shards 1")


@covers("berth init", "berth check", "berth test", "berth types", "berth deploy", "berth deployments", "berth rollback")
def test_a_mounted_project_is_served_and_deployed(shell, tmp_path):
    container = shell({"/project": tmp_path / "project"}, user=1000, folder="/project")
    for line in ("init .", "check kinds", "test kinds", "types --kinds kinds"):
        container.run(f"berth {line}")
    served = container.serve("--kinds kinds --nodes 1 --shards 1 --page-port 0")
    container.retry('berth call seat/a1 hold {"guest":"ada"}', says="held")
    served.stop(signal.SIGINT)

    container.serve("--scripts --nodes 1")
    seat = tmp_path / "project/kinds/seat.ts"
    seat.write_text(seat.read_text().replace("20_000", "30_000"))
    container.run("berth deploy kinds --message longer")
    container.run("berth deployments", says="longer")
    container.run("berth rollback")


def test_a_project_with_packages_is_bundled(shell, tmp_path):
    """It needs the packages of loadtests/compatibility/npm."""
    options = {"volumes": {"/project": tmp_path / "project"}, "user": 1000, "folder": "/project"}
    container = shell(**options)
    container.run("berth init .")
    for package in ("esbuild", "@esbuild"):
        shutil.copytree(ROOT / "loadtests/compatibility/npm/node_modules" / package, tmp_path / "project/node_modules" / package)

    container.run("berth test kinds")
    shell(**options, is_read_only=True).run("berth check kinds", status=1, says="set TMPDIR")


@covers("berth secure", "berth secrets", "berth completions")
def test_credentials_are_written_to_a_volume(shell, tmp_path):
    container = shell(is_read_only=True)
    (tmp_path / "data/storage.toml").touch()
    container.run("berth secure /data/machines --nodes 127.0.0.1:7400 --gateways 127.0.0.1:8080")
    container.run("berth secrets /data/secrets --namespace berth --host api.example.com --storage /data/storage.toml")
    container.run("berth completions bash", says="complete")


@covers("berth verify", "berth rehearse", "berth restore", "berth choose")
def test_a_backup_is_verified_and_restored(shell):
    container = shell()
    served = container.serve("--data /data/first --nodes 1 --shards 1 --archive /data/archive")
    container.run("berth call counter/a add", says="1")
    container.retry("berth verify --from /data/archive --entity counter/a", says="added")
    served.stop(signal.SIGINT)

    cluster = re.search(r"Cluster (\w+)", container.run("berth verify --from /data/archive"))[1]
    container.run("berth rehearse --from /data/archive --against /bin/berth")
    container.run("berth restore --from /data/archive --data /data/second --nodes 1 --copy")
    container.run(f"berth choose /data/archive/{cluster}")

    check_errors_name_the_remedy(shell, "berth verify --from /data/archive", "berth rehearse --from /data/archive")


def check_errors_name_the_remedy(shell, *lines, **variables):
    """These commands need a temporary folder."""
    for folder, options in (("/tmp", {"is_read_only": True}), ("/missing", {})):
        named = {} if folder == "/tmp" else {"TMPDIR": folder}
        container = shell(variables=variables | named, **options)
        for line in lines:
            done = subprocess.run(container.words(line), input=IMPORTED, capture_output=True, text=True, check=False, timeout=120)
            assert done.returncode and f"temporary folder {folder}: " in done.stderr and "TMPDIR" in done.stderr, (line, done.stderr)


def test_temporary_clusters_name_their_missing_folder(shell):
    check_errors_name_the_remedy(shell, "berth --ephemeral", "berth --fixture")


@covers("berth-node", "berth-gateway", "berth status", "berth recover", "berth-node rehearse")
def test_pods_and_jobs_run_with_read_only_roots(shell, tmp_path):
    peer, node_admin, public, admin = (free_port() for _ in range(4))
    founding = {"BERTH_CLUSTER__SEEDS": f"{HOST}:{peer}", "BERTH_CLUSTER__EXPECT": "1", "BERTH_CLUSTER__SHARDS": "1"}
    settings = {"BERTH_SCRIPTS__ENABLED": "true", "BERTH_ARCHIVE__URL": "/data/archive"}
    listening = {"BERTH_LISTEN": f"{HOST}:{peer}", "BERTH_ADMIN_LISTEN": f"{HOST}:{node_admin}", "BERTH_DATA_DIR": "/data/node"}
    node = shell(is_read_only=True, variables=founding | settings | listening)
    listening = {"BERTH_LISTEN": f"{HOST}:{public}", "BERTH_ADMIN_LISTEN": f"{HOST}:{admin}", "BERTH_NODES": f"{HOST}:{peer}"}
    gateway = shell(is_read_only=True, variables=listening)
    node.start("/bin/berth-node")
    gateway.start("/bin/berth-gateway")
    until("the gateway is ready", lambda: ask(admin, "GET", "/readyz").status == 200)

    # The health checks of compose.yaml, the chart's test, and what its notes and the runbooks pass to `kubectl exec`.
    node.run(f"/bin/berth status --url http://{HOST}:{node_admin}")
    gateway.run(f"/bin/berth status --check --url http://{HOST}:{admin}")
    gateway.run(f"berth recover --url http://{HOST}:{node_admin}")

    # The chart's Job that deploys, without and with a rehearsal.
    author = shell()
    author.run("berth init /data/project")
    author.run("berth deploy /data/project/kinds --out /data/kinds.json")
    deploying = f"/bin/berth deploy /data/kinds.json --url http://{HOST}:{admin}"
    shell(is_read_only=True).run(deploying)
    author.retry("berth verify --from /data/archive")
    scratch = {"/scratch/copy": tmp_path / "copy", "/scratch/previous": tmp_path / "previous"}
    job = shell(scratch, is_read_only=True, variables={"TMPDIR": "/scratch/copy"})
    job.retry(f"{deploying} --rehearse /data/archive")

    # The chart's Job that rehearses a node's program.
    job = shell(scratch, is_read_only=True, variables=settings | {"TMPDIR": "/scratch/copy"})
    job.run("/bin/berth-node --version --export-to /scratch/previous")
    job.run("/bin/berth-node rehearse --against-export /scratch/previous")


@covers(*(f"berth-connect {name}" for name in ("run", "check", "try", "import", "export", "replay", "resume", "reset")))
def test_flows_and_files_pass_through_the_connector(shell, tmp_path):
    (tmp_path / "data/flows.toml").write_text(FLOWS)
    (tmp_path / "data/local.toml").write_text('[node.feed]\nkinds = ["*"]\n')
    cluster = shell()
    cluster.serve("--data /data/cluster --nodes 1 --shards 1 --config /data/local.toml")
    variables = {"BERTH_URL": cluster.container.variables["BERTH_URL"], "BERTH_CONNECT_CONFIG": "/data/flows.toml"}

    spooling = ("berth-connect import - --name first", "berth-connect export counter --format csv")
    container = shell(variables=variables)
    container.run(spooling[0], given=IMPORTED)
    container.run(spooling[1], says="imported")
    check_errors_name_the_remedy(shell, *spooling, **variables)

    # The chart's pod, and what the alerts and the manual pass to `kubectl exec`.
    pod = shell(is_read_only=True, variables=variables)
    pod.run("berth-connect check")
    pod.run("berth-connect try copy", says="imported")
    running = pod.start("/bin/berth-connect run")
    until("the flow has written", lambda: list((tmp_path / "data/copy").glob("*.ndjson")))
    assert running.stop() == 0
    for name in ("replay", "resume", "reset"):
        pod.run(f"berth-connect {name} copy")


@covers("berth-connect replicate")
def test_replication_needs_no_file_of_authorities(shell):
    source, target = shell(), shell()
    for container in (source, target):
        container.serve("--ephemeral --nodes 1 --shards 1")
    ends = f"--from={source.container.variables['BERTH_URL']} --to={target.container.variables['BERTH_URL']}"
    pod = shell(is_read_only=True, variables={"BERTH_CONNECT_ADMIN_LISTEN": f"{HOST}:0"})
    pod.start(f"/bin/berth-connect replicate {ends}")
    pod.retry(f"berth-connect replicate {ends} --status")

    # Without authorities, it would end before it tries to connect.
    secure = pod.start(f"/bin/berth-connect replicate {ends.replace('http:', 'https:', 1)}")
    until("it tries the source", lambda: "replication is delayed" in secure.log())
    assert secure.is_running()
