"""Addresses, tokens, TLS and servers that are away."""

import asyncio
import contextlib
import socket
import threading
import time
from datetime import datetime, timezone

import pytest
import trustme
from support import DEADLINE, ServerProcess, running_worker, until

from windlass_queue import Unreachable, Windlass, WindlassError

ADMIN_TOKEN = "the-admin-token-of-this-test-server"


def echo(text: str) -> str:
    return text


@pytest.fixture
def dead_url():
    """A port that is reserved for this test and refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


def test_result_of_a_running_job_arrives_after_the_server_was_away_for_a_minute(start_server, tmp_path, caplog):
    server = start_server(store=("--data-dir", tmp_path / "data"))
    jobs, gate, runs = Windlass(server.url), threading.Event(), []

    @jobs.job
    def slow() -> str:
        runs.append(1)
        gate.wait()
        return "done"

    caplog.set_level("INFO", "windlass")
    with running_worker(jobs):
        handle = slow.enqueue()
        until(lambda: runs)
        # The lease is on disk once a later write is.
        slow.using(delay="1h").enqueue()
        server.kill()
        killed = time.monotonic()
        gate.set()
        with pytest.raises(Unreachable, match=f"cannot reach the server at {server.url}"):
            slow.enqueue()
        assert time.monotonic() - killed < 6
        restart = threading.Timer(60 - (time.monotonic() - killed), server.start)
        restart.start()
        assert handle.result(60 + DEADLINE) == "done"
        restart.join()
        assert slow.enqueue().result(DEADLINE) == "done"
    assert len(runs) == 2
    assert caplog.text.count("cannot fetch jobs") == caplog.text.count("the server responds again") == 1


def test_queued_aenqueue_calls_fail_together_if_the_server_is_silent():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        job_type = Windlass(f"127.0.0.1:{silent.getsockname()[1]}", timeout=1).job(echo)

        async def enqueue_all():
            return await asyncio.gather(*(job_type.aenqueue("x") for _ in range(1_000)), return_exceptions=True)

        started = time.monotonic()
        assert {type(error) for error in asyncio.run(enqueue_all())} == {Unreachable}
        # With a timeout of its own for each call, the 32 threads would need 31 s.
        assert time.monotonic() - started < 15


def test_unreachable_node_is_skipped(server, dead_url, monkeypatch):
    jobs = Windlass()
    job_type = jobs.job(echo)
    monkeypatch.setenv("WINDLASS_URL", f'"{dead_url}/, {server.address}/api/v1/"\n')
    assert job_type.enqueue("x").status().state == "ready"
    with running_worker(jobs):
        assert job_type.enqueue("订单").result(DEADLINE) == "订单"


def test_node_that_hangs_does_not_fail_the_first_request(server):
    with socket.create_server(("127.0.0.1", 0)) as hung:
        urls = [f"127.0.0.1:{hung.getsockname()[1]}", server.url]
        # The other node gets half a second, which a busy machine may exceed.
        for _ in range(5):
            with contextlib.suppress(Unreachable):
                Windlass(urls, timeout=0.5).job(echo).enqueue("x")
    until(lambda: server.request("GET", "/jobs")["jobs"])


@pytest.mark.parametrize("url", ["", "ftp://example.org", "http://", "http://ada:secret@example.org", "http://a:b"])
def test_invalid_url_is_refused_without_showing_credentials(url):
    with pytest.raises(ValueError, match="URL") as refusal:
        _ = Windlass(url).server
    assert "secret" not in str(refusal.value)


def test_token_comes_from_a_file_or_a_variable(start_server, tmp_path, monkeypatch):
    server = start_server(env={"WINDLASS_ADMIN_TOKEN": ADMIN_TOKEN})
    with pytest.raises(WindlassError, match="WINDLASS_ACCESS_TOKEN"):
        Windlass(server.url).job(echo).enqueue("x")
    monkeypatch.setenv("WINDLASS_ACCESS_TOKEN", f"{ADMIN_TOKEN}\n")
    Windlass(server.url).job(echo).enqueue("x")
    monkeypatch.setenv("WINDLASS_ACCESS_TOKEN", "overridden-by-the-file")
    monkeypatch.setenv("WINDLASS_ACCESS_TOKEN_FILE", str(tmp_path / "token"))
    with pytest.raises(ValueError, match="WINDLASS_ACCESS_TOKEN_FILE cannot be read"):
        _ = Windlass(server.url).server
    (tmp_path / "token").write_text(f"\ufeff{ADMIN_TOKEN}\r\n")
    Windlass(server.url).job(echo).enqueue("x")
    assert len(server.jobs()) == 2


def test_tls_needs_the_authority_of_the_server(tmp_path, monkeypatch, request):
    authority = trustme.CA()
    certificate = authority.issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    certificate.cert_chain_pems[0].write_to_path(tmp_path / "cert.pem")
    certificate.private_key_pem.write_to_path(tmp_path / "key.pem")
    server = ServerProcess("--tls-cert", tmp_path / "cert.pem", "--tls-key", tmp_path / "key.pem")
    request.addfinalizer(server.kill)
    with pytest.raises(WindlassError, match="is not trusted .*WINDLASS_TLS_CA"):
        Windlass(f"https://{server.address}").job(echo).enqueue("x")
    with pytest.raises(WindlassError, match="TLS"):
        Windlass(server.url, timeout=1).job(echo).enqueue("x")
    monkeypatch.setenv("WINDLASS_TLS_CA", str(tmp_path / "ca.pem"))
    jobs = Windlass(f"https://{server.address}", timeout=DEADLINE)
    job_type = jobs.job(echo)
    with running_worker(jobs):
        assert job_type.enqueue("secret").result(DEADLINE) == "secret"


def test_renewed_authority_is_trusted_without_a_restart(tmp_path, request):
    authority, pair, file = trustme.CA(), tmp_path / "pair.pem", tmp_path / "ca.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pair)
    trustme.CA().cert_pem.write_to_path(file)
    server = ServerProcess("--tls-cert", pair, "--tls-key", pair)
    request.addfinalizer(server.kill)
    job_type = Windlass(f"https://{server.address}", tls_ca=file, timeout=DEADLINE).job(echo)
    with pytest.raises(WindlassError, match="is not trusted"):
        job_type.enqueue("x")
    authority.cert_pem.write_to_path(file)
    assert job_type.enqueue("x").status().state == "ready"


def test_node_with_an_expired_certificate_is_skipped(tmp_path, request):
    authority, urls = trustme.CA(), []
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    expired = authority.issue_cert("127.0.0.1", not_after=datetime(2001, 1, 1, tzinfo=timezone.utc))
    for n, certificate in enumerate([expired, authority.issue_cert("127.0.0.1")]):
        certificate.cert_chain_pems[0].write_to_path(cert := tmp_path / f"cert-{n}.pem")
        certificate.private_key_pem.write_to_path(key := tmp_path / f"key-{n}.pem")
        server = ServerProcess("--tls-cert", cert, "--tls-key", key)
        request.addfinalizer(server.kill)
        urls.append(f"https://{server.address}")
    with pytest.raises(WindlassError, match="has expired.*renew it"):
        Windlass([urls[0], urls[0]], tls_ca=tmp_path / "ca.pem").job(echo).enqueue("x")
    jobs = Windlass(urls, tls_ca=tmp_path / "ca.pem", timeout=DEADLINE)
    handle = jobs.job(echo).enqueue("x")
    with running_worker(jobs):
        assert handle.result(DEADLINE) == "x"
