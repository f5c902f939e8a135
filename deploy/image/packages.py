"""Wraps the program `berth` for pip and npm. Both functions return the content of each file by its name.

No package depends on another by name, because our names are not registered, so anybody could publish under them.
"""

import base64
import gzip
import hashlib
import io
import json
import re
import stat
import zipfile
from pathlib import Path

from program import Program, fail
from tar import Tar

HERE = Path(__file__).resolve().parent
LICENSE = HERE.parents[1] / "LICENSE"
NOTICES = HERE / "THIRD-PARTY-NOTICES.txt"
NAME = "berth-cli"
SUMMARY = "The program berth: a Berth cluster for development and tests, and its command line"
NPM_PROCESSORS = {"x86_64": "x64", "aarch64": "arm64"}


def platform_tags(program: Program) -> list[str]:
    if program.system == "darwin":
        major, minor = program.macos_min
        # From macOS 11 on, pip knows only whole versions.
        oldest = f"{major}_{minor}" if major < 11 else f"{major + bool(minor)}_0"
        return [f"macosx_{oldest}_{program.architecture.replace('aarch64', 'arm64')}"]
    # A static program needs no C library, so it meets the rules of both.
    systems = ["manylinux2014", "manylinux_2_17", "musllinux_1_1"] if program.is_static else ["linux"]
    return [f"{system}_{program.architecture}" for system in systems]


def wheel(program: Program, content: bytes, version: str) -> dict[str, bytes]:
    """Installers copy the files in `.data/scripts` to the PATH, so no Python runs when the program does."""
    if not re.fullmatch(r"\d+\.\d+\.\d+(-dev)?", version):
        fail(f"a wheel needs a version like 1.2.3 or 1.3.0-dev, and Cargo.toml has {version}")
    # Python's normal form, because a hyphen separates the parts of a wheel's name.
    version = version.replace("-dev", ".dev0")
    stem, tags = f"{NAME.replace('-', '_')}-{version}", platform_tags(program)
    metadata = ["Metadata-Version: 2.1", f"Name: {NAME}", f"Version: {version}", f"Summary: {SUMMARY}", "License: Apache-2.0"]
    # PyPI refuses a package with this classifier.
    metadata.append("Classifier: Private :: Do Not Upload")
    about = ["Wheel-Version: 1.0", "Generator: berth", "Root-Is-Purelib: false", *(f"Tag: py3-none-{tag}" for tag in tags)]
    files = {
        f"{stem}.data/scripts/berth": content,
        f"{stem}.dist-info/LICENSE": LICENSE.read_bytes(),
        f"{stem}.dist-info/{NOTICES.name}": NOTICES.read_bytes(),
        f"{stem}.dist-info/METADATA": lines(metadata),
        f"{stem}.dist-info/WHEEL": lines(about),
    }
    record = f"{stem}.dist-info/RECORD"
    files[record] = lines([*(f"{name},sha256={digest(data)},{len(data)}" for name, data in files.items()), f"{record},,"])
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, data in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (stat.S_IFREG | (0o755 if "/scripts/" in name else 0o644)) << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED)
    return {f"{stem}-py3-none-{'.'.join(tags)}.whl": packed.getvalue()}


def npm(program: Program, content: bytes, version: str) -> dict[str, bytes]:
    """The package of the program's platform, and the launcher, which is the same for all. Users install both files."""
    processor = NPM_PROCESSORS[program.architecture]
    # Yarn would keep the program in an archive, where it cannot run.
    platform = {"os": [program.system], "cpu": [processor], "preferUnplugged": True}
    launcher: dict[str, object] = {"type": "module", "bin": {"berth": "bin/berth.js"}, "engines": {"node": ">=26"}}
    return {
        **npm_package(f"{NAME}-{program.system}-{processor}", version, platform, "bin/berth", content),
        **npm_package(NAME, version, launcher, "bin/berth.js", (HERE / "launcher.js").read_bytes()),
    }


def npm_package(name: str, version: str, members: dict[str, object], path: str, content: bytes) -> dict[str, bytes]:
    # npm refuses to publish a private package.
    manifest = {"name": name, "version": version, "description": SUMMARY, "license": "Apache-2.0", "private": True, **members}
    archive = Tar()
    archive.file("package/package.json", lines([json.dumps(manifest, indent=2)]))
    archive.file("package/LICENSE", LICENSE.read_bytes())
    archive.file(f"package/{NOTICES.name}", NOTICES.read_bytes())
    archive.file(f"package/{path}", content, 0o755)
    return {f"{name}-{version}.tgz": gzip.compress(archive.finish(), 6, mtime=0)}


def lines(texts: list[str]) -> bytes:
    return "".join(f"{text}\n" for text in texts).encode()


def digest(data: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
