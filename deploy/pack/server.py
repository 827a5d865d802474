"""Builds the server binary, and prepares it for packing."""

import json
import os
import platform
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

    def output(self, *arguments: str) -> str:
        """Runs the server, under emulation if it is for another processor."""
        tools = cross_tools(self.platform.rust_target)
        emulator = [f"qemu-{tools.partition('-')[0]}", "-L", f"/usr/{tools}"] if tools else []
        return run(*emulator, self.path, *arguments)


def cross_tools(target: str) -> str | None:
    """Returns the prefix of Debian's cross tools, if the target is Linux on another processor."""
    cpu = target.partition("-")[0]
    return f"{cpu}-linux-gnu" if "linux" in target and cpu != platform.machine() else None


def workspace_version() -> str:
    """Returns the version in Cargo.toml, which all packages share."""
    found = re.search(r'^version = "(\d+\.\d+\.\d+)"$', (ROOT / "Cargo.toml").read_text("utf-8"), re.MULTILINE)
    if found is None:
        # PyPI, npm and Debian each spell a pre-release differently.
        raise PackError("the version in Cargo.toml must consist of three numbers, such as 1.2.3")
    return found[1]


def build(profile: str, target: str | None = None) -> Path:
    """Builds the server and returns its path, which depends on the user's cargo configuration."""
    if shutil.which("cargo") is None:
        raise PackError("cargo is not installed; install Rust, or pass an existing server with --binary")
    command = ["cargo", "build", f"--profile={profile}", "--locked", "--package", "windlass-scheduler"]
    command += ["--bin", "windlass", "--message-format=json-render-diagnostics"]
    env = dict(os.environ)
    if target:
        command.append(f"--target={target}")
        if tools := cross_tools(target):
            env.setdefault(f"CARGO_TARGET_{target.upper().replace('-', '_')}_LINKER", f"{tools}-gcc")
    done = subprocess.run(command, cwd=ROOT, env=env, stdout=subprocess.PIPE, check=False)
    if done.returncode != 0:
        raise PackError("the server could not be built")
    messages = [json.loads(line) for line in done.stdout.splitlines() if line.startswith(b"{")]
    return Path([message["executable"] for message in messages if message.get("executable")][-1])


def prepare(binary: Path, folder: Path) -> Server:
    """Writes a stripped copy of `binary` to `folder`, and checks that it runs and has the workspace's version."""
    if not binary.is_file():
        raise PackError(f"there is no file {binary}")
    path, version = folder / "windlass", workspace_version()
    server = Server(path, version, platforms.of_binary(binary.resolve()))
    tools = cross_tools(server.platform.rust_target)
    run(f"{tools}-strip" if tools else "strip", "-o", path, binary.resolve())
    path.chmod(0o755)
    reported = server.output("--version").partition("\n")[0]
    if reported.split()[:2] != ["windlass", version]:
        raise PackError(f"{binary} is {reported!r}, but the packages are for windlass {version}")
    return server
