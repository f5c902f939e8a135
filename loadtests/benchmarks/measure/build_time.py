#!/usr/bin/env python3
"""Measures the first build of `berth`, its size, and the build of a user's kind in Rust after an edit.

    loadtests/benchmarks/measure/build_time.py --profile quick       # the README's first command
    loadtests/benchmarks/measure/build_time.py                       # --release; begins without target/release, or continues its own build
    loadtests/benchmarks/measure/build_time.py --also berth-node     # builds that package's programs too, without counting them
    loadtests/benchmarks/measure/build_time.py --report              # evaluates the last build again

It records the processor time of each compiler run and build script, including the C compilers that these start. A step that is
repeated replaces its record, so after a change the same command gives the time that a first build would take now.

TypeScript's part is that of the packages which `cargo tree` lists only with the feature `typescript`. It lacks Berth's own code for
scripts in the other packages, and features that the engine switches on in those. `--also` may switch on features too.

Ends with 0 if it meets the targets that it prints.
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from benchmarks.measure.rust_kind import children_seconds, compile_page  # noqa: E402

ROOT = Path(__file__).resolve().parents[3]
PACKAGE, PROGRAM = "berth-local", "berth"
RATIO_MAX, QUICK_SECONDS_MAX, EDIT_SECONDS_MAX, STRIPPED_MB_MAX = 1.25, 750, 8, 70
# A new user has none of these.
UNSET = re.compile(r"RUSTC_(WORKSPACE_WRAPPER|BOOTSTRAP)|RUSTFLAGS|CARGO_(INCREMENTAL|PROFILE_.*|UNSTABLE_.*|RESOLVER_.*)")
# Cargo runs each compiler through this. It has no such setting for build scripts, so each is replaced by a file that runs it through this.
WRAPPER = r"""#!/usr/bin/env bash
# A build script may start the compiler, and its own time includes that.
[[ -n $BUILD_IS_TIMED || -z $CARGO_PKG_NAME ]] && exec "$@"
BUILD_IS_TIMED=1 "$@" || exit
for word; do
  case $before in --crate-name) name=$word ;; --out-dir) folder=$word ;; esac
  [[ $word == extra-filename=* ]] && suffix=${word#*=}
  before=$word
done
# A step that is repeated replaces its record.
step=$CARGO_PKG_NAME-$name$suffix
[[ -z $name ]] && step=$(basename "${OUT_DIR%/*}")
{ echo "$CARGO_PKG_NAME v$CARGO_PKG_VERSION"; echo "$CARGO_BIN_NAME"; times; } >"${0%/*}/record.$step"
if [[ $name == build_script_* ]]; then
  script=$folder/$name$suffix
  mv "$script" "$script.real"
  printf '#!/usr/bin/env bash\nexec %q %q "$@"\n' "$0" "$script.real" >"$script"
  chmod +x "$script"
fi
"""


def cargo(*words: str, **more: str) -> str:
    variables = {name: value for name, value in os.environ.items() if not UNSET.fullmatch(name)} | more
    done = subprocess.run(["cargo", *words, "--locked"], cwd=ROOT, env=variables, stdout=subprocess.PIPE, text=True)
    if done.returncode != 0:
        sys.exit(f"cargo {shlex.join(words)} has failed")
    return done.stdout


def packages(*options: str) -> set[str]:
    """The names and versions of all that the program is built from."""
    tree = cargo("tree", "--package", PACKAGE, "--edges", "normal,build", "--prefix", "none", *options)
    return {" ".join(line.split()[:2]) for line in tree.splitlines() if line.strip()}


def build(folder: Path, records: Path, also: list[str]) -> None:
    if folder.exists() and not records.exists():
        sys.exit(f"{folder} exists, so the build would not be a first one; remove it, or choose another --target-dir")
    records.mkdir(parents=True, exist_ok=True)
    wrapper = records / "wrapper"
    wrapper.write_text(WRAPPER)
    wrapper.chmod(0o755)
    selected = [f"--package={name}" for name in (PACKAGE, *also)]
    where = [f"--profile={folder.name}", f"--target-dir={folder.parent}"]
    messages = cargo("build", *where, *selected, "--message-format=json-render-diagnostics", RUSTC_WRAPPER=str(wrapper))
    (records / "messages").write_text(messages)


def seconds_by_package(records: Path) -> dict[str, float]:
    seconds: dict[str, float] = defaultdict(float)
    for record in records.glob("record.*"):
        package, program, _, children = record.read_text().splitlines()
        if program in ("", PROGRAM) or program.startswith("build-script"):
            times = re.findall(r"(\d+)m([\d.]+)s", children.replace(",", "."))
            seconds[package] += sum(60 * int(minutes) + float(rest) for minutes, rest in times)
    return seconds


def start_seconds(program: Path) -> float:
    """The processor time of a cluster that stops as soon as it serves."""
    begin = children_seconds()
    subprocess.run([program, "--fixture"], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=True)
    return children_seconds() - begin


def stripped_megabytes(program: Path) -> float:
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["strip", "-o", f"{folder}/stripped", program], check=True)
        return Path(folder, "stripped").stat().st_size / 1e6


def meets(what: str, figure: float, target: float) -> bool:
    print(f"{what}: {figure:.4g}. The target is {target}.")
    return figure <= target


def report(folder: Path, records: Path) -> bool:
    seconds, needed = seconds_by_package(records), packages()
    if missing := sorted(needed - seconds.keys()):
        sys.exit(f"no time is recorded for {len(missing)} packages, such as {missing[0]}; make a whole build")
    for name in sorted(needed, key=seconds.__getitem__, reverse=True)[:15]:
        print(f"{seconds[name]:7.1f} s  {name}")
    whole, own = sum(seconds[name] for name in needed), sum(seconds[name] for name in needed if name.startswith("berth-"))
    print(f"{len(needed)} packages take {whole:.0f} processor seconds, of which {own:.0f} are for Berth's own.")
    if folder.name == "quick":
        return meets("Processor seconds until it serves", whole + start_seconds(folder / PROGRAM), QUICK_SECONDS_MAX)
    rest = sum(seconds[name] for name in needed & packages("--no-default-features"))
    edit_seconds, _ = compile_page((records / "messages").read_text().splitlines(), link=True)
    results = [
        meets("The build's ratio to one without TypeScript", whole / rest, RATIO_MAX),
        meets("Processor seconds after an edit of a kind in Rust", edit_seconds, EDIT_SECONDS_MAX),
        meets("Megabytes of the stripped program", stripped_megabytes(folder / PROGRAM), STRIPPED_MB_MAX),
    ]
    return all(results)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--profile", choices=["quick", "release"], default="release", help="default: release")
    parser.add_argument("--target-dir", type=Path, default=ROOT / "target", metavar="FOLDER", help="default: target")
    parser.add_argument("--also", nargs="+", default=[], metavar="PACKAGE", help="further packages for the same build")
    parser.add_argument("--report", action="store_true", help="builds nothing")
    options = parser.parse_args()
    folder = options.target_dir.resolve() / options.profile
    records = folder / "build-time"
    if not options.report:
        build(folder, records, options.also)
    sys.exit(not report(folder, records))


if __name__ == "__main__":
    main()
