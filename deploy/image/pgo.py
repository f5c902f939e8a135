#!/usr/bin/env python3
"""The steps of profile-guided optimization that Cargo does not do. `deploy/image/build --pgo` runs them for Berth's own programs.

  pgo.py train NODE GATEWAY --out FILE    runs programs that were built with -Cprofile-generate, and writes their profile
  pgo.py check FILE PROGRAM...            fails unless programs that were built with -Cprofile-use match that profile

Both need the llvm-profdata of Rust's LLVM. If the variable LLVM_PROFDATA does not name it, rustup or micromamba installs it.
shared/manual/operate/optimized-builds.md has the whole procedure.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import training
from training import Error

TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or Path(__file__).resolve().parents[2] / "target").absolute()
TRAINING_SECONDS = 30
# The symbol of a Rust function, in either mangling scheme, without the prefixes and suffixes that LLVM adds.
RUST_SYMBOL = re.compile(r"\b_ZN[\w$.]+17h[0-9a-f]{16}E|\b_R[A-Z]\w+")
# The share of a program's functions that its profile must know. It is not 1, so that a profile outlasts small changes of the code.
MATCH_MIN = 0.9
# The C function of QuickJS that runs bytecode.
INTERPRETER = "JS_CallInternal"
# The first bytes of a merged profile.
MAGIC = b"\xfflprofi\x81"
# A worker for scripts runs within a constructor, before the one that sets up the profile. So the linker must put that one first.
INSTRUMENTING = ["-Cprofile-generate", "-Clink-arg=-Wl,-init,__llvm_profile_initialize"]


def output(*words: str | Path) -> str:
    try:
        done = subprocess.run(words, capture_output=True, text=True, check=False)
    except OSError as error:
        raise Error(f"cannot run {words[0]}: {error}") from error
    if done.returncode:
        raise Error(f"{words[0]} failed: {done.stderr.strip()}")
    return done.stdout


def llvm_of(*words: str | Path) -> str:
    """The major version of the LLVM that a program reports. Raw profiles have a new format in most of them."""
    version = re.search(r"LLVM version:? (\d+)", output(*words))
    if not version:
        raise Error(f"{words[0]} names no version of LLVM")
    return version[1]


def install(folder: Path, package: str) -> None:
    """Tries to install a package of conda-forge."""
    if shutil.which("micromamba"):
        channel = ["--override-channels", "--channel", "conda-forge"]
        subprocess.run(["micromamba", "create", "--quiet", "--yes", "--prefix", folder, *channel, package], check=False)


def find_profdata() -> Path:
    """Finds or installs the llvm-profdata that reads the profiles of this Rust."""
    llvm = llvm_of("rustc", "-vV")
    if named := os.environ.get("LLVM_PROFDATA"):
        if (its := llvm_of(named, "--version")) != llvm:
            raise Error(f"LLVM_PROFDATA is of LLVM {its}, but Rust has LLVM {llvm}")
        return Path(named)
    of_rustup = Path(output("rustc", "--print", "target-libdir").strip()).parent / "bin/llvm-profdata"
    conda = TARGET / f"conda/llvm-{llvm}"

    def candidates() -> Iterator[Path]:
        yield from (of_rustup, conda / "bin/llvm-profdata")
        if shutil.which("rustup"):
            subprocess.run(["rustup", "component", "add", "llvm-tools"], check=False)
            yield of_rustup
        install(conda, f"llvm-tools={llvm}")
        yield conda / "bin/llvm-profdata"

    if found := next((path for path in candidates() if path.is_file()), None):
        return found
    raise Error(f"neither rustup nor micromamba could install llvm-tools: name the llvm-profdata of LLVM {llvm} in LLVM_PROFDATA")


def find_clang() -> Path | None:
    """Finds or installs the Clang of Rust's LLVM. No other C compiler can share a profile with Rust."""
    name = f"clang-{llvm_of('rustc', '-vV')}"
    if found := shutil.which(name):
        return Path(found)
    conda = TARGET / "conda" / name
    clang = conda / "bin" / name
    if not clang.is_file():
        install(conda, name)
    if clang.is_file():
        return clang
    print(f"pgo: {name} is not installed, and micromamba could not install it, so QuickJS gets no profile", file=sys.stderr)
    return None


def c_variables(clang: Path | None, option: str) -> dict[str, str]:
    """The variables with which Cargo compiles the C libraries with this option for profiles."""
    # By default, a profile names a static function by the whole path of its file, which differs between the two builds.
    return {"CC": str(clang), "CFLAGS": f"{option} -mllvm -static-func-full-module-prefix=false"} if clang else {}


def check_is_profile(path: Path) -> None:
    try:
        with path.open("rb") as file:
            if file.read(len(MAGIC)) != MAGIC:
                raise Error(f"{path} is not a merged profile: name another file")
    except OSError as error:
        raise Error(f"cannot read {path}: {error.strerror}") from error


def train(profdata: Path, node: Path, gateway: Path, out: Path, mix: Path = training.MIX, seconds: float = TRAINING_SECONDS) -> None:
    """Writes the profile of both programs to `out`, which may be an earlier profile."""
    if out.exists():
        check_is_profile(out)
    if gateway.name != "berth-gateway":
        raise Error(f"{gateway} is not named berth-gateway: name the node first, and then the gateway")
    for program in (node, gateway):
        if not program.is_file():
            raise Error(f"there is no program {program}")
    out.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        output(profdata, "merge", "--output", out, *training.train(node, gateway, mix, seconds, Path(folder)))
    print(f"{out}: the profile", flush=True)


def functions(*files: Path) -> set[str]:
    # Without a target, nm hands the libraries' bitcode to the system's LLVM, which may be too old for it.
    lines = (line.split(maxsplit=2) for line in output("nm", "--target=elf64-little", "--defined-only", *files).splitlines())
    return {name for line in lines if len(line) == 3 and line[1] in "Tt" for name in RUST_SYMBOL.findall(line[2])}


def check(profdata: Path, profile: Path, programs: list[Path]) -> None:
    """The compiler looks functions up by symbol, and says nothing if it finds none. Symbols change with the compiler, Cargo's profile,
    the target, and the versions and features of all dependencies."""
    check_is_profile(profile)
    known = set(RUST_SYMBOL.findall(output(profdata, "show", "--all-functions", profile)))
    # The standard library comes compiled, so no profile has these.
    precompiled = functions(*Path(output("rustc", "--print", "target-libdir").strip()).glob("*.rlib"))
    for program in programs:
        if not (own := functions(program) - precompiled):
            raise Error(f"{program} has no symbols of Rust functions: check it before it is stripped")
        share = len(own & known) / len(own)
        print(f"{program}: the profile knows {share:.1%} of its {len(own)} functions", flush=True)
        if share < MATCH_MIN:
            raise Error(f"{profile} is of another build than {program}: train again, with the same code, compiler and options of Cargo")


def check_has_scripts(profdata: Path, profile: Path) -> None:
    """Without Clang, or if the workers have written no profile, a build succeeds but runs scripts more slowly."""
    shown = output(profdata, "show", "--counts", f"--function={INTERPRETER}", profile)
    if not re.search(r"Block counts: \[[^]]*[1-9]", shown):
        raise Error(f"{profile} has no run of QuickJS: train again with Clang installed, and with requests to scripts")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    steps = parser.add_subparsers(dest="step", required=True)
    step = steps.add_parser("train")
    step.add_argument("node", type=Path)
    step.add_argument("gateway", type=Path)
    step.add_argument("--out", type=Path, required=True, metavar="FILE", help="the profile to write")
    step.add_argument("--requests", type=Path, default=training.MIX, metavar="FILE", help="(default: training.toml beside this script)")
    step.add_argument("--seconds", type=float, default=TRAINING_SECONDS, help="of load (default: %(default)s)")
    step = steps.add_parser("check")
    step.add_argument("profile", type=Path)
    step.add_argument("programs", type=Path, nargs="+")
    step.add_argument("--scripts", action="store_true", help="also fail unless the profile covers the engine for scripts")
    options = parser.parse_args()
    try:
        if options.step == "check":
            check(find_profdata(), options.profile, options.programs)
            if options.scripts:
                check_has_scripts(find_profdata(), options.profile)
        elif options.seconds > 0:
            train(find_profdata(), options.node, options.gateway, options.out, options.requests, options.seconds)
        else:
            parser.error("--seconds must be above 0")
    except Error as error:
        sys.exit(f"pgo: {error}")


if __name__ == "__main__":
    main()
