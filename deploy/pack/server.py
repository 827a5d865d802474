"""Builds the server binary, and prepares it for packing."""

import json
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from . import platforms
from .tools import ROOT, PackError, run


@dataclass(frozen=True)
class Server:
    """A stripped binary named `windlass`."""

    path: Path
    version: str
    platform: platforms.Platform


def workspace_version() -> str:
    """Returns the version in Cargo.toml, which all packages share."""
    found = re.search(r'^version = "(\d+\.\d+\.\d+)"$', (ROOT / "Cargo.toml").read_text("utf-8"), re.MULTILINE)
    if found is None:
        # PyPI, npm and Debian each spell a pre-release differently.
        raise PackError("the version in Cargo.toml must consist of three numbers, such as 1.2.3")
    return found[1]


def build(profile: str) -> Path:
    """Builds the server and returns its path, which depends on the user's cargo configuration."""
    if shutil.which("cargo") is None:
        raise PackError("cargo is not installed; install Rust, or pass an existing server with --binary")
    command = ["cargo", "build", f"--profile={profile}", "--locked", "--package", "windlass-scheduler"]
    command += ["--bin", "windlass", "--message-format=json-render-diagnostics"]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if done.returncode != 0:
        raise PackError("the server could not be built")
    messages = [json.loads(line) for line in done.stdout.splitlines() if line.startswith(b"{")]
    return Path([message["executable"] for message in messages if message.get("executable")][-1])


def prepare(binary: Path, folder: Path) -> Server:
    """Writes a stripped copy of `binary` to `folder`, and checks that it runs and has the workspace's version."""
    if not binary.is_file():
        raise PackError(f"there is no file {binary}")
    path, version = folder / "windlass", workspace_version()
    run("strip", "-o", path, binary.resolve())
    path.chmod(0o755)
    reported = run(path, "--version").partition("\n")[0]
    if reported.split()[:2] != ["windlass", version]:
        raise PackError(f"{binary} is {reported!r}, but the packages are for windlass {version}")
    return Server(path, version, platforms.of_binary(path))
