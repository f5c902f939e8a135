"""The examples and the manual's programs of the last release compile unchanged against today's crates.

It only checks their types, with the libraries of the build in `--programs`, and so needs no build of its own.
"""

import io
import os
import re
import subprocess
import tarfile
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
# The release ran the tests of the shop from a file that also needs its internal test kit, so `release` writes another.
SHOP_TESTS = "deploy/local/examples/shop/all_tests.rs"
# These are paths in the last release, and may differ from today's.
PROGRAMS = [
    "deploy/local/examples/cart/main.rs",
    "deploy/local/examples/chat/main.rs",
    "deploy/local/examples/seats/main.rs",
    "deploy/local/examples/shop/main.rs",
    SHOP_TESTS,
    "gateway/console/tests/kinds.rs",
    "loadtests/programs/manual.rs",
    "loadtests/programs/next_release/main.rs",
    "loadtests/programs/releases/main.rs",
    "node/examples/own_kind/main.rs",
    "shared/conformance/drivers/driver.rs",
]


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """The sources of the release that suites.toml calls the last."""
    tools = tomllib.loads((ROOT / "loadtests/suites.toml").read_text())["tools"]
    commit = re.findall(r"build_earlier (\w+)", tools["last-release"])[0]
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    folder = tmp_path_factory.mktemp("release")
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(folder)
    (folder / SHOP_TESTS).write_text("mod kinds; mod random_tests; mod settings; mod tests; fn main() {}")
    return folder


@pytest.fixture(scope="module")
def libraries(request, release):
    """The options of rustc for all libraries that the release's examples could use."""
    folder = Path(request.config.getoption("--programs")).resolve() / "build"
    names = {"berth-local"}
    for package in ("deploy/local", "node", "shared/client"):
        manifest = tomllib.loads((release / package / "Cargo.toml").read_text())
        names |= {*manifest["dependencies"], *manifest["dev-dependencies"]}

    # The folder may have several builds of a library. The topmost one names the hashes of those that belong to it.
    used = max(folder.glob("*/*/out/libberth_local-*.rmeta"), key=os.path.getmtime).read_bytes()
    options = [f"-Ldependency={output}" for output in folder.glob("*/*/out")]
    for name in sorted(name.replace("-", "_") for name in names):
        builds = sorted(folder.glob(f"*/*/out/lib{name}-*.rlib"), key=os.path.getmtime, reverse=True)
        fitting = [build for build in builds if build.stem.rpartition("-")[2].encode() in used] or builds
        if fitting:
            # A macro's copy of a library may be named too. It has fewer features, and so is smaller.
            chosen = fitting[0] if fitting is builds else max(fitting, key=os.path.getsize)
            options.append(f"--extern={name}={chosen}")
    return options


@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.parametrize("form", ["--crate-type=bin", "--test"])
def test_earlier_programs_compile(release, libraries, tmp_path, program, form):
    words = ["rustc", release / program, form, "--edition=2024", "--emit=metadata", "-Awarnings", f"--out-dir={tmp_path}"]
    checked = subprocess.run([*words, *libraries], cwd=ROOT, stderr=subprocess.PIPE, text=True, check=False)
    assert checked.returncode == 0, checked.stderr
