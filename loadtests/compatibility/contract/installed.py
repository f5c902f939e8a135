#!/usr/bin/env python3
"""Installs the Python and Go clients of the last commit outside the checkout, and runs their pages of the manual.

    loadtests/compatibility/contract/installed.py [--programs FOLDER]

Each is installed from a git URL, as its page says, and then from the file that a release has. The example of reviews runs with the
wheel. It needs Go, git, and PyPI.
"""

import argparse
import shlex
import sys
import tempfile
from pathlib import Path

from network_pages import ROOT, page_run

sys.path.insert(0, str(ROOT / "loadtests"))
from harness import add_programs_option

CHECKOUT = shlex.quote(str(ROOT))
# Go takes only addresses with a host, so git is told that this one means the checkout.
HOST = "git.invalid/berth"
AS_HOST = f"export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.file://{CHECKOUT}.insteadOf GIT_CONFIG_VALUE_0=https://{HOST}"


def python(scratch: Path, programs: Path) -> None:
    setup = f"unset PYTHONPATH; {shlex.quote(sys.executable)} -m venv venv && source venv/bin/activate"
    with page_run("build/python.md", scratch / "python", programs, {"BERTH_GIT_URL": ROOT.as_uri()}, setup) as shell:
        print("Python, from git: ok", flush=True)
        shell.expect(f"git -C {CHECKOUT} archive HEAD shared/python deploy/local/examples/reviews | tar --extract --directory ..", None)
        shell.expect("pip uninstall --quiet --yes berth-client && pip wheel --quiet --no-deps ../shared/python && rm -r ../shared", None)
        shell.expect("pip install --quiet --no-index berth_client-*.whl && pytest", None)
        print("Python, from a wheel: ok", flush=True)
        shell.expect("pip install --quiet mypy==2.5.0 && mypy --strict shop.py", None)
        shell.expect("cd ../deploy/local/examples/reviews && pip install --quiet --requirement requirements.txt", None)
        shell.expect("berth types --kinds kinds --language python | diff review_kinds.py -", None)
        shell.expect("mypy --strict moderation.py worker.py && pytest", None)
        print("the example of reviews: ok", flush=True)


def go(scratch: Path, programs: Path) -> None:
    setup = f"{AS_HOST} GOMODCACHE={shlex.quote(str(scratch / 'modules'))} GOFLAGS=\"$GOFLAGS -modcacherw\""
    with page_run("build/go.md", scratch / "go", programs, {"BERTH_REPOSITORY": HOST}, setup) as shell:
        print("Go, from git: ok", flush=True)
        shell.expect(f"git -C {CHECKOUT} archive --prefix berth-go/ --format tar.gz HEAD:shared/go | tar --extract --gzip", None)
        shell.expect("go mod edit -replace berth.invalid/berth=./berth-go && go mod tidy && go vet . && go test -count=1 .", None)
        print("Go, from an archive: ok", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_programs_option(parser)
    programs = Path(parser.parse_args().programs)
    with tempfile.TemporaryDirectory() as scratch:
        go(Path(scratch), programs)
        python(Path(scratch), programs)


if __name__ == "__main__":
    main()
