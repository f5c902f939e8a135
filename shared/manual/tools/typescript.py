"""Checks the TypeScript examples with tsc, each page in a project as `berth init` writes it.

Excerpts are left out, because the lint of JavaScript checks the files that they come from.
"""

import json
import shutil
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

from .pages import MANUAL, ROOT, Defect, Page

SURROUNDINGS = MANUAL / "tools/surroundings.toml"
PLACE = "EXAMPLE\n"
TOOLS, CLIENT = ROOT / "loadtests/scenarios/javascript/node_modules", ROOT / "shared/typescript"
# Checking TypeScript's own declarations would take most of the time. Those of Berth are still checked.
TSC = (TOOLS / ".bin/tsc", "--skipDefaultLibCheck")
PACKAGES = {
    "berth-client": CLIENT,
    "@types/react": CLIENT / "node_modules/@types/react",
    "esbuild": TOOLS / "esbuild",
    "zod": TOOLS / "zod",
}
CLIENT_CONFIG = {
    "compilerOptions": {"strict": True, "noEmit": True, "target": "es2023", "module": "preserve", "jsx": "react-jsx"},
    "include": ["*"],
}


def defects(pages: list[Page], programs: Path) -> Iterator[str]:
    surroundings, berth = tomllib.loads(SURROUNDINGS.read_text(encoding="utf-8")), programs / "berth"

    with tempfile.TemporaryDirectory(prefix="manual-") as scratch:
        template = prepare(Path(scratch), berth)
        for number, page in enumerate(pages):
            try:
                if files := files_of(page, surroundings.pop(page.name, {})):
                    check(files, shutil.copytree(template, Path(scratch, str(number))), berth)
            except Defect as defect:
                yield f"{page.name}: {defect}"

    yield from (f"{SURROUNDINGS.name} names {name}, which is no page" for name in surroundings)


def prepare(scratch: Path, berth: Path) -> Path:
    """Returns a project whose clients have the types of the built-in kinds. Its packages are in the folder above."""
    for name, folder in PACKAGES.items():
        if not folder.exists():
            raise Defect(f"{folder} is missing; `loadtests/run manual` installs it")
        link = scratch / "node_modules" / name
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(folder)

    template = scratch / "template"
    run(scratch, berth, "init", template)
    (template / "tsconfig.json").write_text(json.dumps(CLIENT_CONFIG), encoding="utf-8")

    with subprocess.Popen([berth, "--fixture"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as fixture:
        assert fixture.stdout
        url = json.loads(fixture.stdout.readline())["url"]
        (template / "kinds.d.ts").write_text(run(scratch, berth, "types", "--bigint", "--url", url), encoding="utf-8")
    return template


def files_of(page: Page, surroundings: dict[str, str]) -> dict[str, str]:
    """The blocks without a file fill the places of the surroundings. If there are no places, they form one module."""
    blocks = [block for block in page.blocks if block.language in ("ts", "tsx", "typescript") and "from" not in block.words]
    files = {block.words["file"]: block.text for block in blocks if "file" in block.words}
    fragments = [block.text for block in blocks if "file" not in block.words]

    places = sum(text.count(PLACE) for text in surroundings.values())
    if fragments and not places:
        module = "".join(fragments)
        files["kinds/example.ts" if 'from "berth"' in module else "example.tsx"] = module
    elif places != len(fragments):
        raise Defect(f"it has {len(fragments)} blocks without a file, but {SURROUNDINGS.name} has {places} places")

    for name, text in surroundings.items():
        first, *others = text.split(PLACE)
        files[name] = files.get(name, "") + first + "".join(fragments.pop(0) + other for other in others)
    return files


def check(files: dict[str, str], project: Path, berth: Path) -> None:
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text, encoding="utf-8")

    if any(name.startswith("kinds/") for name in files):
        # It writes the types by which the kinds know each other.
        run(project, berth, "check", "kinds")
        run(project, *TSC, "--project", "kinds")
    if any("/" not in name for name in files):
        run(project, *TSC)


def run(folder: Path, *words: str | Path) -> str:
    ran = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)
    if ran.returncode:
        raise Defect(f"{Path(words[0]).name} has failed:\n{ran.stdout}{ran.stderr}")
    return ran.stdout
