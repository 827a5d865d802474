"""Runs the programs that build packages."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class PackError(Exception):
    """A failure whose message is shown without a traceback."""


def run(*command: str | Path, cwd: Path = ROOT, **variables: str) -> str:
    """Runs a command with additional environment variables and returns its output."""
    env = {**os.environ, **variables}
    try:
        done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, errors="replace", check=False)
    except FileNotFoundError:
        raise PackError(f"{command[0]} is not installed") from None
    if done.returncode != 0:
        raise PackError(f"`{' '.join(map(str, command))}` failed:\n{done.stdout}{done.stderr}".rstrip())
    return done.stdout
