#!/usr/bin/env python3
"""Measures how much longer the first `cargo run --release` takes because of kinds in TypeScript.

    loadtests/measure/build_time.py                       # begins without target/release, or continues its own build
    loadtests/measure/build_time.py --also berth-node     # builds that package's programs too, without counting them
    loadtests/measure/build_time.py --report              # evaluates the last build again

It makes one build, and records the processor time of each compiler run and build script, including the C compilers that these start.
TypeScript's part is that of the packages which `cargo tree` lists only with the feature `typescript`. It lacks Berth's own code for
scripts in the other packages, and features that the engine switches on in those. `--also` may switch on features too.

Ends with 0 if the whole build takes at most 1.25 times as long as the rest.
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGE, PROGRAM = "berth-local", "berth"
RATIO_MAX = 1.25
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


def build(target: Path, records: Path, also: list[str]) -> None:
    if (target / "release").exists() and not records.exists():
        sys.exit(f"{target / 'release'} exists, so the build would not be a first one; remove it, or choose another --target-dir")
    records.mkdir(parents=True, exist_ok=True)
    wrapper = records / "wrapper"
    wrapper.write_text(WRAPPER)
    wrapper.chmod(0o755)
    selected = [f"--package={name}" for name in (PACKAGE, *also)]
    cargo("build", "--release", f"--target-dir={target}", *selected, RUSTC_WRAPPER=str(wrapper))


def seconds_by_package(records: Path) -> dict[str, float]:
    seconds: dict[str, float] = defaultdict(float)
    for record in records.glob("record.*"):
        package, program, _, children = record.read_text().splitlines()
        if program in ("", PROGRAM) or program.startswith("build-script"):
            times = re.findall(r"(\d+)m([\d.]+)s", children.replace(",", "."))
            seconds[package] += sum(60 * int(minutes) + float(rest) for minutes, rest in times)
    return seconds


def report(seconds: dict[str, float], needed: set[str], added: set[str]) -> float:
    if missing := sorted(needed - seconds.keys()):
        sys.exit(f"no time is recorded for {len(missing)} packages, such as {missing[0]}; make a whole build")
    whole, own = sum(seconds[name] for name in needed), sum(seconds[name] for name in added)
    for name in sorted(added, key=seconds.__getitem__, reverse=True)[:10]:
        print(f"{seconds[name]:7.1f} s  {name}")
    print(f"{len(added)} of {len(needed)} packages are only for TypeScript, and take {own:.0f} of {whole:.0f} processor seconds.")
    print(f"The build takes {whole / (whole - own):.3f} times as long as without them. The target is {RATIO_MAX}.")
    return whole / (whole - own)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--target-dir", type=Path, default=ROOT / "target", metavar="FOLDER", help="default: target")
    parser.add_argument("--also", nargs="+", default=[], metavar="PACKAGE", help="further packages for the same build")
    parser.add_argument("--report", action="store_true", help="builds nothing")
    options = parser.parse_args()
    target, needed = options.target_dir.resolve(), packages()
    records = target / "release" / "build-time"
    added = needed - packages("--no-default-features")
    if not added:
        sys.exit("cargo tree lists the same packages without the feature typescript")
    print(f"Only for TypeScript: {', '.join(sorted(added))}", flush=True)
    if not options.report:
        build(target, records, options.also)
    sys.exit(report(seconds_by_package(records), needed, added) > RATIO_MAX)


if __name__ == "__main__":
    main()
