"""Collects the licence notices of the code that is compiled into the server.

Cargo.lock selects the crates, and the texts are the files that each crate ships, including those of bundled C code.
The image's build runs this module as a program, which prints the notices for the machine's own platform."""

import json
import re
import sys
from pathlib import Path
from typing import Any

from .tools import ROOT, PackError, run

FILE_NAME = "LICENSE-THIRD-PARTY"
SERVER_CRATE = "windlass-scheduler"
# A static binary contains the C library. Debian's and Ubuntu's package `musl` has its notice.
MUSL_NOTICE = Path("/usr/share/doc/musl/copyright")
NOTICE_FILE = re.compile(r"(?i)(un)?licen[cs]e|copying|copyright|notice")
RULE = "=" * 100
INTRODUCTION = """\
Third-party software in the Windlass server

The server is built from the following components, some of which are used only during the build. Each section
names components with their licences, followed by a notice that all of them carry. If a component offers a
choice of licences, Windlass uses it under the MIT licence, or else under the most permissive one.
"""

# An entry of `packages` in the output of `cargo metadata`.
Crate = dict[str, Any]


def server_crates(metadata: dict[str, Any]) -> list[Crate]:
    """Returns the third-party crates that the server depends on, without those that only its tests use."""
    crates = {crate["id"]: crate for crate in metadata["packages"]}
    edges = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    members = set(metadata["workspace_members"])
    pending = [member for member in members if crates[member]["name"] == SERVER_CRATE]
    if not pending:
        raise PackError(f"the workspace has no crate {SERVER_CRATE}")
    reached = set()
    while pending:
        crate = pending.pop()
        if crate not in reached:
            reached.add(crate)
            pending += [edge["pkg"] for edge in edges[crate] if any(use["kind"] != "dev" for use in edge["dep_kinds"])]
    return sorted((crates[crate] for crate in reached - members), key=lambda crate: (crate["name"], crate["version"]))


def mit_licence(holders: str) -> str:
    return re.sub(r"(?m)^Copyright .*$", lambda _: f"Copyright (c) {holders}", (ROOT / "LICENSE-MIT").read_text("utf-8"))


def texts_of(crate: Crate) -> list[str]:
    """Returns the notices of a crate. For a crate that ships none, only the MIT licence can be filled in."""
    folder = Path(crate["manifest_path"]).parent
    files = {path for path in folder.rglob("*") if NOTICE_FILE.match(path.name) and path.suffix != ".rs"}
    if crate["license_file"]:
        files.add(folder / crate["license_file"])
    texts = [path.read_text("utf-8", errors="replace") for path in sorted(files) if path.is_file()]
    if any(text.strip() for text in texts):
        return texts
    licence = crate["license"] or "none"
    if "AND" in licence or "MIT" not in re.split(r"\s*/\s*| OR ", licence):
        raise PackError(f"the crate {crate['name']} {crate['version']} has no licence file, and its licence is {licence}")
    return [mit_licence(", ".join(crate["authors"]) or f"the authors of {crate['name']}")]


def render(components: dict[str, list[str]]) -> str:
    """Formats the notices of each component. A text that several components share is printed once."""
    sections: dict[str, tuple[str, list[str]]] = {}
    for component, texts in components.items():
        for text in filter(str.strip, texts):
            _, names = sections.setdefault(" ".join(text.split()), (text.strip("\n"), []))
            if component not in names:
                names.append(component)
    parts = ["\n".join([RULE, *names, RULE, "", text, ""]) for text, names in sections.values()]
    return "\n".join([INTRODUCTION, *parts])


def collect(target: str, *, for_publishing: bool) -> str:
    """Returns the notices for a Rust target, such as x86_64-unknown-linux-gnu. Cargo downloads missing crates."""
    metadata = json.loads(run("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}"))
    components = {"The Rust standard library (MIT OR Apache-2.0)": [mit_licence("The Rust Project Contributors")]}
    if target.endswith("-musl"):
        if MUSL_NOTICE.is_file():
            components["The C library musl (MIT)"] = [MUSL_NOTICE.read_text("utf-8")]
        elif for_publishing:
            raise PackError(f"a static server needs the notice {MUSL_NOTICE}; install the Debian package musl")
    for crate in server_crates(metadata):
        components[f"{crate['name']} {crate['version']} ({crate['license'] or 'see below'})"] = texts_of(crate)
    return render(components)


if __name__ == "__main__":
    try:
        host = run("rustc", "--print", "host-tuple").strip()
        sys.stdout.buffer.write(collect(host, for_publishing=True).encode())
    except PackError as error:
        sys.exit(f"licence notices: {error}")
