"""The package's own HTTP client."""

import contextlib
import http.client
import io
import socket
import threading
import types
import urllib.parse

import pytest
from hypothesis import given
from hypothesis import strategies as st
from proxy import Proxy
from support import DEADLINE, running_worker, until

import windlass_queue._transport.response as _response
from windlass_queue import Unreachable, Windlass, WindlassError, current_job
from windlass_queue._transport.response import ProtocolError, Response

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def parse(data, size=1 << 16, method="GET"):
    """Returns the status, the body, and whether the connection is reusable."""
    stream = io.BytesIO(data)
    response = Response(lambda: stream.read(size), method)
    return response.status, response.read(), response.is_reusable


@st.composite
def responses(draw):
    """Generates a valid response, and what `parse` should return for it."""
    status, chunks = draw(st.sampled_from([200, 404, 503])), draw(st.lists(st.binary(min_size=1), max_size=4))
    framing, closes, body = draw(st.sampled_from(["length", "chunks", "end"])), draw(st.booleans()), b"".join(chunks)
    headers = draw(st.lists(st.sampled_from([b"X-Content-Length: 9", b"Via: connection: close", b"Empty:"])))
    headers += [b"Connection: Close"] * closes
    if framing == "length":
        headers.append(draw(st.sampled_from([b"Content-Length: %d", b"content-length:\t%d "])) % len(body))
    if framing == "chunks":
        headers.append(b"Transfer-Encoding: Chunked")
        size = draw(st.sampled_from([b"%x", b"00%X", b"%x;name=value"]))
        end = draw(st.sampled_from([b"0\r\n\r\n", b"0\r\nTrailer: 1\r\n\r\n"]))
        data = b"".join(size % len(chunk) + b"\r\n" + chunk + b"\r\n" for chunk in chunks) + end
    else:
        data = body
    line = b"HTTP/1.1 %d" % status + draw(st.sampled_from([b"", b" ", b" Some Reason"]))
    interim = draw(st.sampled_from([b"", b"HTTP/1.1 100 Continue\r\n\r\n"]))
    head = b"\r\n".join([line, *draw(st.permutations(headers)), b"", b""])
    return interim + head + data, (status, body, framing != "end" and not closes)


@given(responses(), st.integers(1, 200))
def test_valid_response_is_read_as_by_the_standard_library_however_it_is_split(case, size):
    data, expected = case
    assert parse(data, size) == expected
    standard = http.client.HTTPResponse(types.SimpleNamespace(makefile=lambda _: io.BytesIO(data)))
    standard.begin()
    assert (standard.status, standard.read()) == expected[:2]


@given(responses().filter(lambda case: case[1][2]), st.data())
def test_truncated_response_is_an_error(case, data):
    with pytest.raises(ProtocolError):
        parse(case[0][: data.draw(st.integers(0, len(case[0]) - 1))])


@given(responses(), st.lists(st.tuples(st.integers(0, 200), st.integers(0, 3), st.binary(max_size=3))), st.binary())
def test_damaged_response_raises_only_protocol_errors(case, edits, noise):
    data = bytearray(case[0])
    for start, length, replacement in edits:
        data[start : start + length] = replacement
    for sample in (bytes(data), noise, CHUNKED + noise):
        outcomes = []
        for size in (1, 1 << 16):
            try:
                outcomes.append(parse(sample, size)[:2])
            except ProtocolError:
                outcomes.append(None)
        assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"SSH-2.0\r\n\r\n", "not HTTP/1.1"),
        (b"HTTP/1.1 200 OK\r\n" + b"A: b\r\n" * 20_000, "more than 65536 bytes"),
        (b"HTTP/1.1 103 Early\r\n\r\n" * 20 + OK, "too many informational"),
        (OK.replace(b": 2", b": -2"), "content length"),
        (OK.replace(b": 2", b": 2\r\nContent-Length: 1"), "content length"),
        (CHUNKED.replace(b"chunked", b"gzip, chunked"), "transfer encoding"),
        (CHUNKED + b"-1\r\n", "size of a chunk"),
        (CHUNKED + b"1\r\nab\r\n0\r\n\r\n", "longer than its size"),
        (CHUNKED + b"0\r\n" + b"A: b\r\n" * 200, "too many trailers"),
        (b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 101, "more than 100 bytes"),
    ],
    ids=range(10),
)
def test_invalid_response_is_refused(data, message, monkeypatch):
    monkeypatch.setattr(_response, "BODY_BYTES_MAX", 100)
    with pytest.raises(ProtocolError, match=message):
        parse(data)


def test_connection_is_reused_only_after_a_response_with_a_certain_end():
    assert parse(b"HTTP/1.1 204 No Content\r\n\r\n") == (204, b"", True)
    assert parse(OK[:-2], method="HEAD") == (200, b"", True)
    assert parse(OK + OK) == parse(OK.replace(b"1.1", b"1.0")) == (200, b"{}", False)


@pytest.fixture
def scripted():
    """A server that sends `response` after the head of each request, and then closes the connection if `closes`."""
    script = types.SimpleNamespace(response=OK, closes=False, heads=[], accepted=0, closed=0)

    def serve():
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection, connection.makefile("rb") as stream:
                    script.accepted += 1
                    while head := b"".join(iter(lambda: stream.readline().strip(b"\r\n").replace(b" ", b"|"), b"")):
                        script.heads.append(head)
                        # The test may change the script as soon as it has the response.
                        closes = script.closes
                        connection.sendall(script.response)
                        if closes:
                            break
                script.closed += 1

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        script.client = Windlass(f"127.0.0.1:{listener.getsockname()[1]}/my%20prefix/", timeout=DEADLINE).server
        yield script
        listener.shutdown(socket.SHUT_RDWR)


def test_idle_connection_is_reused_until_it_is_closed_or_old(scripted, monkeypatch):
    idle = scripted.client._nodes[0].idle
    monkeypatch.setattr(idle, "_seconds_max", DEADLINE)
    assert [scripted.client.send("GET", "/a", timeout=DEADLINE) for _ in range(3)] == [{}] * 3
    scripted.closes = True
    scripted.client.send("GET", "/a", timeout=DEADLINE)
    until(lambda: scripted.closed == scripted.accepted == 1)
    scripted.closes = False
    # `send` does not try again.
    assert scripted.client.send("GET", "/a", timeout=DEADLINE) == {}
    monkeypatch.setattr(idle, "_seconds_max", 0)
    scripted.client.send("GET", "/a", timeout=DEADLINE)
    assert scripted.accepted == 3


def test_request_cannot_be_split_by_its_path_or_headers(scripted):
    scripted.client.request("GET", "/jobs?filter=a b\r\nX: ü%")
    assert scripted.heads[0].startswith(b"GET|/my%20prefix/api/v1/jobs?filter=a%20b%0D%0AX:%20%C3%BC%25|HTTP/1.1Host:")
    with pytest.raises(ValueError, match="header 'A' has an invalid"):
        scripted.client.request("GET", "/jobs", headers={"A": "b\r\nC: d"})
    with pytest.raises(ValueError, match="not an HTTP method"):
        scripted.client.request("GET /", "/jobs")


def test_refusal_is_read_although_the_body_could_not_be_sent(scripted):
    scripted.response, scripted.closes = OK.replace(b"200", b"413"), True
    with pytest.raises(WindlassError, match="status 413"):
        scripted.client.send("POST", "/jobs", b"x" * 30_000_000, DEADLINE)


def test_broken_response_is_an_outage(scripted):
    scripted.response, scripted.closes = CHUNKED + b"5\r\nab", True
    with pytest.raises(Unreachable, match="closed before the response was complete"):
        scripted.client.send("GET", "/jobs", timeout=DEADLINE)


def echo(text: str) -> str:
    return text


@pytest.mark.parametrize("fault", [(408, b"<html>"), (429, {"code": "busy", "detail": "too many waits"})])
def test_timeout_of_a_proxy_and_busy_server_are_retried(proxy, server, fault):
    proxy.fail_once("/jobs", fault)
    handle = Windlass(proxy.url, timeout=DEADLINE).job(echo).enqueue("x")
    assert [job["id"] for job in server.jobs()] == [handle.id]


def test_batches_are_halved_if_a_proxy_refuses_their_size(proxy, server):
    jobs = Windlass(proxy.url, timeout=DEADLINE)
    job_type = jobs.job(echo)
    proxy.fault = lambda path, body: (413, b"<html>") if len(str(body)) > 4_000 else None
    assert len(jobs.enqueue_many([job_type.job("x" * 1_000)] * 20)) == len(server.jobs()) == 20
    flow = jobs.workflow()
    batch = flow.batch("all")
    assert flow.start().fill(batch, [job_type.job("x" * 1_000)] * 20) == 20
    with pytest.raises(WindlassError, match="status 413"):
        job_type.enqueue("x" * 5_000)


NAMES = ["copy photos/a.jpg", "a//../b", "100%25?#;\\", "+..", "+base64", "ü"]


def run_steps_with_names(url):
    jobs, runs = Windlass(url, timeout=DEADLINE), []

    @jobs.job(queue="a/b", max_attempts=1)
    def work() -> int:
        for name in NAMES:
            current_job().step(name, runs.append, name)
        return current_job().wait_for("go/on", int)

    jobs.limit("a/b", at_once=2)
    jobs.schedule("every/day", work.job(), every="1d")
    with running_worker(jobs):
        handle = work.enqueue()
        until(lambda: "go/on" in handle.status().reason or handle.status().state == "dead")
        assert handle.signal("go/on", 7)
        assert (handle.result(DEADLINE), runs) == (7, NAMES)
    assert (jobs.delete_schedule("every/day"), jobs.delete_schedule("every/day")) == (True, False)


def test_names_survive_a_proxy_that_decodes_paths(server, request):
    proxy = Proxy(server)
    request.addfinalizer(proxy.close)
    # As nginx does if `proxy_pass` has a path.
    proxy.rewrite = lambda path: urllib.parse.quote(urllib.parse.unquote(path), safe="/+")
    run_steps_with_names(proxy.url)
