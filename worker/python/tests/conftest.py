"""Fixtures that all tests share."""

import os
from pathlib import Path

import hypothesis
import pytest
from proxy import Proxy
from support import DEADLINE, ServerProcess, WorkerProcess
from transports import Transports

from windlass_queue import Windlass
from windlass_queue._client.backend import redirect

# Every run generates the same examples. For a longer search, pass `--hypothesis-profile long`.
_UNTIMED = {"deadline": None, "database": None, "suppress_health_check": list(hypothesis.HealthCheck)}
hypothesis.settings.register_profile("long", max_examples=5_000, derandomize=False, **_UNTIMED)
hypothesis.settings.register_profile("quick", max_examples=200, derandomize=True, **_UNTIMED)
hypothesis.settings.load_profile("quick")


def pytest_addoption(parser):
    parser.addoption("--conformance-over-http", action="store_true", help="use no upgraded connection in the scenarios")


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch):
    """Keeps the developer's own server and credentials out of the tests."""
    for name in list(os.environ):
        if name.startswith("WINDLASS_") and name != "WINDLASS_BINARY":
            monkeypatch.delenv(name)


@pytest.fixture
def start_server():
    """Starts servers with the arguments of `ServerProcess`, and kills them after the test."""
    started = []

    def start(*flags, **options):
        started.append(ServerProcess(*flags, **options))
        return started[-1]

    yield start
    for server in started:
        server.kill()


@pytest.fixture
def server(start_server):
    return start_server()


@pytest.fixture
def jobs(server):
    return Windlass(server.url, timeout=DEADLINE)


@pytest.fixture(params=["windlass_fake", "windlass_server"])
def runner(request):
    """Each of the package's fixtures, so that the fake is held to the behaviour of the server."""
    return request.getfixturevalue(request.param)


@pytest.fixture
def proxy(server):
    proxy = Proxy(server)
    yield proxy
    proxy.close()


@pytest.fixture
def transports(monkeypatch):
    return Transports(monkeypatch)


@pytest.fixture
def start_worker(tmp_path):
    """Starts `windlass-worker` for a server, and kills its processes after the test."""
    started = []

    def start(server, *arguments, cwd=Path(__file__).parent, **env):
        log = tmp_path / f"worker-{len(started)}.log"
        started.append(WorkerProcess(arguments, log, cwd, {"WINDLASS_URL": server.url, **env}))
        return started[-1]

    yield start
    for worker in started:
        worker.kill()
        print(worker.log())


@pytest.fixture
def sample_uses_the_server(server):
    with redirect(Windlass(server.url, timeout=DEADLINE).server):
        yield


@pytest.fixture
def trace(tmp_path):
    (tmp_path / "trace").touch()
    return tmp_path / "trace"


@pytest.fixture
def gate(tmp_path):
    return tmp_path / "gate"


@pytest.fixture(scope="session")
def create_database():
    """Creates an empty PostgreSQL database and returns its URL."""
    # The environments of `check-versions` have no driver.
    from postgres import running_postgres

    with running_postgres() as create:
        yield create
