#!/usr/bin/env python3
"""Packs a tiny program in place of `berth`, and installs it with pip and npm. try_packages.py does the same with the real one."""

import http.server
import json
import os
import signal
import struct
import subprocess
import sys
import tarfile
import tempfile
import threading
import unittest
import zipfile
from pathlib import Path
from unittest import mock

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
import packages  # noqa: E402
from program import read_program  # noqa: E402

# Prints its arguments. Without any, it prints its process id, and waits for the end of its input.
SOURCE = """#include <stdio.h>
#include <unistd.h>
int main(int count, char **words) {
    for (int at = 1; at < count; at++) puts(words[at]);
    if (count > 1) return 7;
    printf("%d\\n", getpid());
    fflush(stdout);
    while (getchar() != EOF) {}
}"""


def run(*words, **options):
    return subprocess.run(words, capture_output=True, text=True, check=False, timeout=120, **options)


def mach_o(machine, *commands):
    return struct.pack("<4sI8xI12x", b"\xcf\xfa\xed\xfe", machine, len(commands)) + b"".join(commands)


class Registry(http.server.BaseHTTPRequestHandler):
    asked: list[str] = []

    def do_GET(self):
        self.asked.append(self.path)
        self.send_error(404)


class Packages(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        for name, flags in [("static", ["-static"]), ("dynamic", [])]:
            (cls.folder / name).mkdir()
            subprocess.run(["cc", *flags, "-x", "c", "-", "-o", cls.folder / name / "berth"], input=SOURCE, text=True, check=True)
        for what in ("wheel", "npm"):
            packed = cls.pack(what, "static", "out")
            assert packed.returncode == 0, packed.stderr
        cls.platform, cls.launcher = (next(cls.folder.glob(f"out/berth-cli-{start}*.tgz")) for start in ("linux", "[0-9]"))
        cls.registry = cls.enterClassContext(http.server.HTTPServer(("127.0.0.1", 0), Registry))
        threading.Thread(target=cls.registry.serve_forever, daemon=True).start()
        cls.addClassCleanup(cls.registry.shutdown)

    @classmethod
    def pack(cls, what, programs, out, *more):
        return run(sys.executable, HERE / "build", what, "--programs", cls.folder / programs, "--out", cls.folder / out, *more)

    def npm_install(self, name, *files):
        options = [f"--registry=http://127.0.0.1:{self.registry.server_port}", "--noproxy=127.0.0.1", f"--cache={self.folder}/cache"]
        installed = run("npm", "install", "--no-audit", "--no-update-notifier", *options, "--prefix", self.folder / name, *files)
        self.assertEqual((installed.returncode, Registry.asked), (0, []), installed.stderr)
        return self.folder / name / "node_modules/.bin/berth"

    def test_pip_installs_the_stripped_program(self):
        (wheel,) = self.folder.glob("out/*.whl")
        self.assertRegex(wheel.name, "manylinux_2_17.*musllinux")
        installed = run(sys.executable, "-m", "pip", "install", "--no-index", "--target", self.folder / "pip", wheel)
        self.assertEqual(installed.returncode, 0, installed.stderr)
        berth = self.folder / "pip/bin/berth"
        self.assertEqual(run(berth, "a b").stdout, "a b\n")
        self.assertLess(berth.stat().st_size, (self.folder / "static/berth").stat().st_size)

    def test_the_launcher_passes_everything_on(self):
        berth = self.npm_install("both", self.launcher, self.platform)
        ran = run(berth, "a b", "--c")
        self.assertEqual((ran.stdout, ran.returncode), ("a b\n--c\n", 7))
        self.assertEqual(run(berth, input="").returncode, 0)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            with subprocess.Popen([berth], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as launcher:
                program = int(launcher.stdout.readline())
                launcher.send_signal(number)
                self.assertEqual(launcher.wait(60), -number)
                self.assertRaises(ProcessLookupError, os.kill, program, 0)
        next(self.folder.glob("both/node_modules/berth-cli-*/package.json")).write_text('{"version": "0.0.1"}')
        self.assertIn("has 0.0.1", run(berth, "a").stderr)

    def test_the_launcher_alone_asks_no_registry(self):
        ran = run(self.npm_install("alone", self.launcher), "a")
        self.assertEqual(ran.returncode, 1)
        self.assertRegex(ran.stderr, f"{self.platform.name}.*darwin-arm64")

    def test_the_same_program_gives_the_same_bytes(self):
        for what in ("wheel", "npm"):
            self.pack(what, "static", "again")
        first, second = ({path.name: path.read_bytes() for path in (self.folder / out).iterdir()} for out in ("out", "again"))
        self.assertTrue(first == second)

    def test_everything_carries_the_notices(self):
        for what in ("image", "archive"):
            self.assertEqual(self.pack(what, "static", what, "--only", "berth").stderr, "")
        with tarfile.open(self.folder / "image") as image:
            (layer,) = json.load(image.extractfile("manifest.json"))[0]["Layers"]
            (self.folder / "layer").write_bytes(image.extractfile(layer).read())
        with zipfile.ZipFile(next(self.folder.glob("out/*.whl"))) as wheel:
            found = [wheel.read(name) for name in wheel.namelist() if "NOTICES" in name]
        for path in (self.folder / "layer", self.folder / "archive", self.platform):
            with tarfile.open(path) as tar:
                found += [tar.extractfile(name).read() for name in tar.getnames() if "NOTICES" in name]
        self.assertEqual([b"Crate: tokio " in text and b"quickjs/LICENSE" in text for text in found], [True] * 4)

    def test_an_image_has_its_libraries_where_the_loader_looks(self):
        folder = self.folder / "unusual"
        folder.mkdir()
        subprocess.run(["cc", "-shared", "-x", "c", "/dev/null", "-o", folder / "libown.so"], check=True)
        linking = [f"-L{folder}", "-Wl,--no-as-needed", "-lown"]
        subprocess.run(["cc", "-x", "c", "-", *linking, "-o", folder / "berth"], input=SOURCE, text=True, check=True)

        with mock.patch.dict(os.environ, LD_LIBRARY_PATH=str(folder)):
            self.assertEqual(self.pack("image", "unusual", "unusual.tar", "--only", "berth").stderr, "")

        with tarfile.open(self.folder / "unusual.tar") as image:
            (name,) = json.load(image.extractfile("manifest.json"))[0]["Layers"]
            with tarfile.open(fileobj=image.extractfile(name)) as layer:
                places = {path.name: path.parent for path in map(Path, layer.getnames())}
        self.assertEqual(places["libown.so"], places["libc.so.6"])

    def test_a_dynamic_program_is_not_called_portable(self):
        for what in ("wheel", "npm"):
            self.assertIn("dynamically linked", self.pack(what, "dynamic", "local").stderr)
        self.assertRegex(self.pack("wheel", "dynamic", "local", "--allow-dynamic").stdout, r"-py3-none-linux_\w+\.whl")

    def test_programs_for_macos_get_their_tags(self):
        def read(content):
            (self.folder / "mac").write_bytes(content)
            return read_program(self.folder / "mac")

        def library(name):
            return struct.pack("<III12x40s", 0xC, 64, 24, name)

        arm = mach_o(0x0100000C, library(b"/usr/lib/libSystem.B.dylib"), struct.pack("<6I", 0x32, 24, 1, 0x0B0000, 0, 0))
        intel = mach_o(0x01000007, struct.pack("<4I", 0x24, 16, 0x0A0C00, 0), library(b"/opt/homebrew/lib/libz.dylib"))
        found = [(packages.platform_tags(program), program.is_static) for program in map(read, [arm, intel])]
        self.assertEqual(found, [(["macosx_11_0_arm64"], True), (["macosx_10_12_x86_64"], False)])
        self.assertIn("berth-cli-darwin-arm64-1.2.3.tgz", packages.npm(read(arm), arm, "1.2.3"))
        for length in range(len(arm) - 8):
            self.assertRaises(SystemExit, read, arm[:length])


if __name__ == "__main__":
    unittest.main()
