"""A token file is read again after the server has refused its token."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from apps import sample
from support import DEADLINE, running_worker, started

from windlass_queue import Windlass, WindlassError
from windlass_queue._client.backend import redirect

ADMIN_TOKEN = "the-admin-token-of-this-test-server"


@pytest.fixture
def server(start_server):
    return start_server(env={"WINDLASS_ADMIN_TOKEN": ADMIN_TOKEN})


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("WINDLASS_ACCESS_TOKEN_FILE", str(tmp_path / "token"))
    return tmp_path / "token"


class Tokens:
    """Manages the tokens of one namespace."""

    def __init__(self, server, namespace="default"):
        if namespace != "default":
            server.request("PUT", f"/namespaces/{namespace}")
        self.admin = Windlass(f"{server.url}/n/{namespace}", token=ADMIN_TOKEN, timeout=DEADLINE).server

    def create(self, name, role="producer"):
        return self.admin.request("POST", "/tokens", {"name": name, "role": role})["secret"]

    def revoke(self, name):
        self.admin.request("DELETE", f"/tokens/{name}")


def echo(text: str) -> str:
    return text


def test_client_goes_on_with_the_new_token(server, file, monkeypatch):
    tokens = Tokens(server)
    file.write_text(tokens.create("old"))
    monkeypatch.chdir(file.parent)
    monkeypatch.setenv("WINDLASS_ACCESS_TOKEN_FILE", file.name)
    job = Windlass(server.url, timeout=DEADLINE).job(echo)
    given = Windlass(server.url, token=file.read_text(), timeout=DEADLINE).job(echo)
    job.enqueue("first")
    monkeypatch.chdir("/")
    file.write_text(tokens.create("new"))
    tokens.revoke("old")

    async def enqueue():
        await asyncio.gather(*(job.using(queue=f"q{n}").aenqueue("later") for n in range(8)))

    asyncio.run(enqueue())
    assert len(server.request("GET", "/jobs")["jobs"]) == 9
    with pytest.raises(WindlassError, match="WINDLASS_ACCESS_TOKEN"):
        given.enqueue("an argument takes precedence over the file")


def test_refusal_stays_unless_the_file_has_a_valid_token_of_the_same_namespace(server, file):
    tokens = Tokens(server, "acme")
    file.write_text(old := tokens.create("old"))
    job = Windlass(server.url, timeout=DEADLINE).job(echo)
    job.enqueue("first")
    revoked = tokens.create("revoked")
    tokens.revoke("old")
    tokens.revoke("revoked")
    for text, message in [
        (old, "read from"),
        (revoked, "read from"),
        ("", "empty"),
        (ADMIN_TOKEN, "another namespace"),
    ]:
        file.write_text(text)
        with pytest.raises(WindlassError, match=message) as caught:
            job.enqueue("refused")
        assert caught.value.status == 401
    file.write_text(tokens.create("new"))
    job.enqueue("second")


def test_each_namespace_of_spread_picks_its_new_token(server, file):
    both = [Tokens(server, name) for name in "ab"]
    file.write_text(",".join(tokens.create("old") for tokens in both))
    jobs = Windlass(server.url, spread="a,b", timeout=DEADLINE)
    job = jobs.job(echo)
    job.enqueue("first")
    file.write_text(",".join(tokens.create("new") for tokens in both))
    for tokens in both:
        tokens.revoke("old")
    jobs.enqueue_many(job.using(group=f"g{n}").job("later") for n in range(20))
    assert all(len(tokens.admin.request("GET", "/jobs")["jobs"]) > 1 for tokens in both)


def test_wait_for_a_result_goes_on_with_the_new_token(server, file):
    tokens = Tokens(server)
    file.write_text(tokens.create("old"))
    handle = Windlass(server.url, timeout=DEADLINE).job(echo).enqueue("x")
    with ThreadPoolExecutor() as threads:
        result = threads.submit(handle.result, DEADLINE)
        file.write_text(tokens.create("new"))
        time.sleep(0.5)  # The request must be waiting in the server.
        tokens.revoke("old")
        jobs = Windlass(server.url, token=ADMIN_TOKEN)
        jobs.job(echo)
        with running_worker(jobs):
            assert result.result() == "x"


@pytest.mark.parametrize("flags", [(), ("--isolate",)])
def test_worker_goes_on_with_the_new_token_and_keeps_its_job(server, start_worker, file, trace, gate, flags):
    tokens = Tokens(server)
    file.write_text(tokens.create("old", "worker"))
    worker = start_worker(server, "apps.sample:jobs", *flags)
    with redirect(tokens.admin):
        running = sample.wait_for.using(max_attempts=1).enqueue(gate, trace)
        started(trace)
        file.write_text(tokens.create("new", "worker"))
        tokens.revoke("old")
        time.sleep(3.5)  # The server waits 2.5 s for a new token.
        gate.touch()
        assert worker.process.poll() is None
        running.result(DEADLINE)
        assert len(trace.read_text().split()) == 1
        sample.pid.enqueue().result(DEADLINE)
    tokens.revoke("new")
    assert worker.wait() == 1
