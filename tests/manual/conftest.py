"""The fixtures of the tests in this folder."""

import contextlib
import sys
import tempfile
from pathlib import Path

import pytest
from pages import PROJECT, ROOT

sys.path.append(str(ROOT / "tests/drills"))
from servers import Postgres


@pytest.fixture
def folder():
    """A folder from which the installed npm packages are found."""
    with tempfile.TemporaryDirectory(dir=PROJECT) as path:
        yield Path(path)


@pytest.fixture
def start_database():
    """A function that starts PostgreSQL and returns its URL."""
    with contextlib.ExitStack() as stack:

        def start():
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            directory.chmod(0o755)
            database = Postgres(directory)
            database.start()
            stack.callback(database.kill)
            return database.url

        yield start
