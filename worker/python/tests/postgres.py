"""Starts a PostgreSQL server for the tests."""

import contextlib
import glob
import os
import shutil
import socket
import subprocess
import tempfile
import uuid
from pathlib import Path

import psycopg


def _run(program, *args):
    path = shutil.which(program) or max(glob.glob(f"/usr/lib/postgresql/*/bin/{program}"), default=None)
    assert path, f"the tests need PostgreSQL's {program}"
    # PostgreSQL refuses to run as root.
    account = {"user": "postgres", "group": "postgres", "extra_groups": []} if os.getuid() == 0 else {}
    subprocess.run([path, *args], check=True, cwd="/", stdout=subprocess.DEVNULL, **account)


@contextlib.contextmanager
def running_postgres():
    """Yields a function that creates an empty database and returns its URL."""
    with tempfile.TemporaryDirectory(prefix="windlass-postgres-") as directory:
        if os.getuid() == 0:
            shutil.chown(directory, "postgres")
        data = Path(directory, "data")
        _run("initdb", "-D", data, "-U", "app", "-A", "trust", "-E", "UTF8", "--locale", "C", "--no-sync")
        with socket.create_server(("127.0.0.1", 0)) as reserved, socket.create_connection(reserved.getsockname()):
            # A connection in TIME_WAIT keeps the system from giving the port to another test.
            reserved.accept()[0].close()
            port = reserved.getsockname()[1]
        options = f"-p {port} -h 127.0.0.1 -c unix_socket_directories= -c fsync=off"
        _run("pg_ctl", "-D", data, "-w", "-l", Path(directory, "log"), "-o", options, "start")

        def create_database():
            name = f"test_{uuid.uuid4().hex}"
            with psycopg.connect(f"postgresql://app@127.0.0.1:{port}/postgres", autocommit=True) as connection:
                connection.execute(f"CREATE DATABASE {name}")
            return f"postgresql://app@127.0.0.1:{port}/{name}"

        try:
            yield create_database
        finally:
            _run("pg_ctl", "-D", data, "-m", "immediate", "stop")
