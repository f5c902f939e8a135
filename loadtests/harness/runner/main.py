"""Runs suites of loadtests/suites.toml: installs their tools, builds the programs, and runs every command, also after a failure.

  loadtests/run --list                  all suites
  loadtests/run kill9 upgrades          these, at their small size
  loadtests/run --full kill9            at its full size
  loadtests/run --changed               those that guard a file which differs from origin/main, or else from main
  loadtests/run --when night            those of the scheduled workflow, each at its size there

The variable RUN, a number, selects the seeds; the default is 1. Ends with 0 if every command has passed.
"""

import argparse
import json
import os
import re
import resource
import shlex
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parents[2])
from harness.runner.table import (  # noqa: E402
    OCCASIONS,
    STAGES,
    Error,
    Suite,
    Table,
    changed_files,
    check_known,
    default_base,
    merged_files,
    read,
)

ROOT = Path(__file__).resolve().parents[3]
QUOTED_LINES = 12


def main() -> int:
    options = parse()
    table = read(ROOT / "loadtests/suites.toml")
    if options.check:
        defects = list(table.defects(ROOT))
        print("\n".join(defects) or f"every test script is in one of the {len(table.suites)} suites")
        return int(bool(defects))
    suites = select(table, options)
    if options.json:
        print(json.dumps([suite.name for suite in suites]))
    elif options.list:
        for suite in suites:
            print(f"{suite.name:<18} {', '.join(suite.when) or 'by hand':<22} {suite.about}")
    elif suites:
        return run_all(table, suites, options)
    elif options.changed:
        print(f"no suite guards a file that differs from {options.changed}")
    else:
        raise Error("no suite meets all these conditions")
    return 0


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="loadtests/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME")
    base = default_base(ROOT)
    parser.add_argument("--changed", nargs="?", const=base, metavar="BASE", help=f"choose by the diff from BASE (default: {base})")
    parser.add_argument("--when", choices=OCCASIONS, help="choose the suites and sizes of this occasion")
    parser.add_argument("--stage", choices=STAGES, help="only the suites of this stage of .ci/run")
    parser.add_argument("--full", action="store_true", help="the full size, which needs an idle machine")
    parser.add_argument("--only", default="", metavar="TEXT", help="only the commands that contain this text")
    parser.add_argument("--programs", type=folder, metavar="FOLDER", help="use these programs and their examples/, and build none")
    parser.add_argument("--earlier", type=folder, metavar="FOLDER", help="the same for the earlier release")
    parser.add_argument("--jobs", type=int, default=1, help="suites at a time (default: 1)")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--list", action="store_true", help="only list the suites")
    action.add_argument("--json", action="store_true", help="only print their names, for the workflows")
    action.add_argument("--install", action="store_true", help="only install their tools")
    action.add_argument("--check", action="store_true", help="check that each test script is in a row")
    options = parser.parse_intermixed_args()
    if not (options.names or options.changed or options.when or options.list or options.json or options.check):
        parser.error("name a suite, or give --changed or --when; --list shows all suites")
    if options.jobs < 1 or not os.environ.get("RUN", "1").isdecimal():
        parser.error("--jobs must be at least 1, and the variable RUN a number")
    options.merged = merged_files(ROOT) if options.when == "merge" else None
    return options


def folder(text: str) -> str:
    if not os.path.isdir(text):
        raise argparse.ArgumentTypeError(f"{text} is not a folder")
    return os.path.abspath(text)


def select(table: Table, options: argparse.Namespace) -> list[Suite]:
    check_known("suite", options.names, table.suites)
    suites = [table.suites[name] for name in options.names or table.suites]
    if options.when and not options.names:
        suites = [suite for suite in suites if options.when in suite.when]
    if options.changed:
        files = changed_files(ROOT, options.changed)
        suites = [suite for suite in suites if any(table.chooses(suite, file) for file in files)]
        if by_hand := [suite.name for suite in suites if not suite.when]:
            print(f"consider these too, which run only by hand: {', '.join(by_hand)}", file=sys.stderr)
        suites = [suite for suite in suites if suite.when]
    return [suite for suite in suites if options.stage in (None, suite.stage) and lines_of(suite, options)]


def size_of(suite: Suite, options: argparse.Namespace) -> str:
    return "full" if options.full else suite.when.get(options.when, "small")


def lines_of(suite: Suite, options: argparse.Namespace) -> list[str]:
    return [line for line in suite.lines(size_of(suite, options), options.when, options.merged) if options.only in line]


def run_all(table: Table, suites: list[Suite], options: argparse.Namespace) -> int:
    began, pool = time.monotonic(), ThreadPoolExecutor(options.jobs)
    try:
        results = list(pool.map(lambda suite: run(table, suite, options), suites))
    finally:
        pool.shutdown(cancel_futures=True)
    failed = [suite.name for suite, (has_passed, _) in zip(suites, results, strict=True) if not has_passed]
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    summary = "".join(times for _, times in results)
    if options.when == "merge":
        summary += "".join(overrun(suite, times) for suite, (_, times) in zip(suites, results, strict=True))
    verdict = f"FAILED: {' '.join(failed)}" if failed else "all passed"
    summary += f"{verdict}, after {time.monotonic() - began:.0f} s and {usage.ru_utime + usage.ru_stime:.0f} processor seconds\n"
    print(f"--- summary\n{summary}", end="")
    return int(bool(failed))


def run(table: Table, suite: Suite, options: argparse.Namespace) -> tuple[bool, str]:
    """Runs the tools' lines and then the commands in one shell. Returns whether all have passed, and their lines of the summary."""
    size = size_of(suite, options)
    with tempfile.TemporaryDirectory(prefix="berth-suite-", ignore_cleanup_errors=True) as scratch:
        # PostgreSQL runs as another user, who must reach its data.
        os.chmod(scratch, 0o711)
        variables = {"scratch": scratch, "size": size, "given_programs": options.programs, "given_earlier": options.earlier}
        script = [f"{name}={shlex.quote(value or '')}" for name, value in variables.items()]
        script += ["source .ci/common", *(table.tools[tool] for tool in suite.tools)]
        script += [f"step {suite.name} {shlex.quote(line)}" for line in ([] if options.install else lines_of(suite, options))]
        times, log = Path(scratch, "times"), Path(scratch, "output")
        times.touch()
        # A file and no pipe, because a process that a test leaves behind would keep a pipe open.
        with log.open("w") as output:
            status = subprocess.call(
                ["bash", "-euo", "pipefail", "-c", "\n".join([*script, "((failures == 0))"])],
                cwd=ROOT,
                env=os.environ | {"LOADTESTS_ANY_SPEED": "1" if size == "small" else ""},
                stdin=subprocess.DEVNULL,
                stdout=output if options.jobs > 1 else None,
                stderr=subprocess.STDOUT,
            )
        printed = log.read_text(errors="replace")
        print(printed, end="", flush=True)
        summary = times.read_text() or (f"FAILED {suite.name}: its tools or programs are not ready\n" if status else "")
        return status == 0, summary + ends_of_failures(suite, printed)


def overrun(suite: Suite, times: str) -> str:
    """A line for a suite whose commands have exceeded its budget. That fails nothing, because a busy machine slows all suites."""
    seconds = sum(map(int, re.findall(r"^(?:ok|FAILED) +(\d+) s  ", times, flags=re.MULTILINE)))
    if suite.budget is None or seconds <= suite.budget:
        return ""
    return f"over budget: {suite.name} took {seconds} s, and its budget is {suite.budget} s\n"


def ends_of_failures(suite: Suite, printed: str) -> str:
    """The last lines of each failed command. They are hard to find in the output of many suites, and a log may be cut short."""
    parts = re.split(rf"^--- {re.escape(suite.name)}: (ok|FAILED) after \d+ s$", printed, flags=re.MULTILINE)
    failed = (output for output, verdict in zip(parts[:-1:2], parts[1::2], strict=True) if verdict == "FAILED")
    return "".join(f"FAILED {suite.name} > {line}\n" for output in failed for line in output.strip().splitlines()[-QUOTED_LINES:])


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Error as error:
        sys.exit(f"loadtests/run: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
