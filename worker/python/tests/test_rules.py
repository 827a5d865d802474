"""The package refuses the jobs that a real server refuses, also when the server sees them only later."""

import asyncio
from datetime import datetime, timedelta, timezone

import pytest
from support import DEADLINE, running_worker

import windlass_queue._client.backend as _backend
import windlass_queue._core.options as _options
from windlass_queue import OutgoingJob, Unique, Windlass, WindlassError
from windlass_queue.testing import windlass_fake

NOW = datetime.now(timezone.utc)
PAYLOAD = {"n": {"id": None}, "list": [{"id": 1}]}
MIB = 1024 * 1024


def headers(count):
    return {f"h{n}": "v" for n in range(count)}


NAMES = ["a", "", " ", " a\n", "a b", "a,b", "a\tb", "\ufeffa", "a\u200bb", "客户", 7]
NAMES += ["x" * size for size in (64, 65, 128, 129, 255, 256)] + ["客" * 43, "x" * 128 + " "]
NUMBERS = [-129, -128, 0, 1, 127, 128, 10_000, 10_001, 2.0, 2.5, "2", True]
VALUES = {
    "kind": NAMES,
    "queue": [*NAMES, ".", "..", "...", "a/b:c@d", "windlass.deleted.1"],
    "group": NAMES,
    "tags": [[name] for name in NAMES] + [["t"] * 32 + [""], [str(n) for n in range(33)]],
    "needs": [[name] for name in NAMES] + [list("abcdefgh"), list("abcdefghi")],
    "headers": [
        *({name: "v"} for name in NAMES if isinstance(name, str)),
        *({"h": value} for value in (7, True, None, ["v"], "x" * 8191, "x" * 8192)),
        headers(32),
        headers(33),
    ],
    "priority": NUMBERS,
    "max_attempts": NUMBERS,
    "timeout": [0, "1ms", "9999d"],
    "retention": [0, "9999d"],
    "expires_in": [0, "9999d"],
    "delay": [-1, "3660d", "3661d"],
    "run_at": [NOW + timedelta(days=days) for days in (-30_000, -1, 3659, 3661)],
    "backoff": [
        *("fixed:5s", "fixed:5", "fixed:1.5s", "fixed: 1h 30m", "fixed:1month", "fixed:5us", "fixed:5S", "fixed:1M"),
        *(
            "fixed:",
            " fixed:5s",
            "fixed:5s ",
            "fixed:5s~100%",
            "fixed:5s~101",
            "fixed:5s~",
            "fixed:5 moons",
            "5s",
            "",
            5,
        ),
        *("exp:1s:2:1h~20", "exp:1s:0.5:1h", "exp:1s:101:1h", "exp:1h:2:1s", "exp:1s:2", "exp:1s:1.5:1y"),
        *("list:1s, 5s", "list:1s,", "list:1s" + ",1s" * 63, "list:1s" + ",1s" * 64),
    ],
    "unique": [
        *(Unique(key=key) for key in ("k", "", 7, "x" * 1024, "x" * 1025)),
        *(Unique(by=by) for by in (["n.id"], ["n.di"], ["n.di", "n"], ["list.id"], ["args.n"], ["n.id.x"], [7])),
        *(Unique(until="time", for_=span) for span in (None, 0, 1, "3661d")),
        *(Unique(key="k", by=["n"]), Unique(until="never"), Unique(per="shop"), Unique(on_conflict="drop")),
    ],
    "payload": ["x" * (4 * MIB - 2), "x" * (4 * MIB - 1)],
}
CASES = [{name: value} for name, values in VALUES.items() for value in values]
CASES += [
    {"headers": headers(count), **more}
    for count in (31, 32)
    for more in ({"group": "g"}, {"needs": ["n"]}, {"unique": Unique()})
]


def double(n: int) -> int:
    return 2 * n


def accepts(action, argument, errors):
    try:
        action(argument)
    except errors:
        return False
    return True


def test_verdicts_are_those_of_a_real_server(jobs, server, monkeypatch):
    outgoing = [OutgoingJob(**{"kind": "k", "payload": PAYLOAD} | case) for case in CASES]
    with windlass_fake():
        ours = [accepts(jobs.enqueue_many, [job], (TypeError, ValueError)) for job in outgoing]
    monkeypatch.setattr(_options, "check_body", lambda body: None)
    monkeypatch.setattr(_options, "queue_name", lambda name: name)
    theirs = [accepts(lambda job: server.request("POST", "/jobs", job._body()), job, WindlassError) for job in outgoing]
    assert [(str(case)[:80], our) for case, our, their in zip(CASES, ours, theirs, strict=True) if our != their] == []
    assert set(theirs) == {True, False}


def test_options_are_checked_at_the_declaration_and_after_the_hooks(jobs):
    with pytest.raises(ValueError, match="priority must be from -128 to 127, not 999"):
        jobs.job(priority=999)(double)
    job_type = jobs.job(double)
    for start in ({"delay": "1h"}, {"run_at": NOW + timedelta(days=1)}):
        with pytest.raises(ValueError, match="expire before it is due"):
            job_type.using(expires_in="1h", **start)
    with pytest.raises(ValueError, match="queue name 'a b'"):
        job_type.using(queue="a b").row(1)
    jobs.before_enqueue.append(lambda job: setattr(job, "group", 7))
    for call in (lambda: job_type.row(1), lambda: jobs.message_row("news"), lambda: asyncio.run(job_type.aenqueue(1))):
        with pytest.raises(TypeError, match="group must be a string, not int"):
            call()


def test_unusual_queue_name_is_accepted_unless_the_server_lacks_the_queue(jobs, server, monkeypatch):
    # The queue stands for one that an AMQP client has declared.
    monkeypatch.setattr(_backend, "is_plain_queue", lambda name: False)
    job_type = jobs.job(queue="declared")(double)
    with pytest.raises(ValueError, match="queue name 'declared'"):
        job_type.row(1)
    job_type.enqueue(1)
    assert '"queue":"declared"' in job_type.row(1).job
    server.kill()
    assert '"queue":"a b"' in job_type.using(queue="a b").row(1).job


def test_blanks_around_a_queue_name_are_removed(jobs):
    job_type = jobs.job(queue="h ")(double)
    handle = job_type.using(idempotency_key="k").enqueue(1)
    assert (handle.queue, job_type.using(queue="h", idempotency_key="k").enqueue(1).id) == ("h", handle.id)
    with running_worker(jobs):
        assert handle.result(DEADLINE) == 2


def test_handle_finds_a_job_in_another_queue(jobs):
    job_type = jobs.job(double)
    done, cancelled = (job_type.using(queue="other").enqueue(n) for n in (1, 2))
    with pytest.raises(WindlassError, match="there is no job"):
        jobs.job(kind="unrelated")(double).handle(cancelled.id).cancel()
    job_type.handle(cancelled.id).cancel()
    assert job_type.handle(cancelled.id).status().state == "cancelled"
    with running_worker(jobs, queues=["other"]):
        assert job_type.handle(done.id).result(DEADLINE) == 2


def test_timeout_of_result_has_the_reason(jobs):
    handle = jobs.job(double).enqueue(1)
    for wait in (handle.result, lambda timeout: asyncio.run(handle.aresult(timeout))):
        with pytest.raises(TimeoutError, match="it is ready: .*worker"):
            wait(0.05)


def test_result_of_a_duplicate_of_another_kind_is_refused_unless_it_is_an_alias(jobs, server):
    old = Windlass(server.url, timeout=DEADLINE).job(kind="old")(double)
    renamed, other = jobs.job(aliases=["old"])(double), jobs.job(kind="other")(double)
    _, alias, foreign = (it.using(id="00000000-0000-7000-8000-000000000007").enqueue(1) for it in (old, renamed, other))
    with running_worker(jobs):
        assert alias.result(DEADLINE) == 2
    with pytest.raises(WindlassError, match="has the kind old, not other; .* idempotency key"):
        foreign.result(DEADLINE)


def test_names_of_celery_get_a_hint(jobs):
    job_type = jobs.job(double)
    hints = [(job_type, "delay", "enqueue"), (job_type, "apply_async", "using"), (jobs, "task", "@jobs.job")]
    for owner, name, ours in [*hints, (job_type.enqueue(1), "get", "result")]:
        with pytest.raises(AttributeError, match=f"; use {ours}"):
            getattr(owner, name)
        assert not hasattr(owner, "unknown")
