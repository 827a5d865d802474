"""Streams are managed and read through a real server, and `publish_many` publishes all messages or none."""

import asyncio
import base64
import contextlib
import itertools
import signal
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta

import pytest
from proxy import CUT
from support import DEADLINE, running_worker, until

from windlass_queue import Published, Unreachable, Windlass, WindlassError


@pytest.fixture
def orders(jobs):
    stream = jobs.stream("orders")
    stream.set(topics="orders.#")
    return stream


@pytest.fixture(params=["read", "aread"])
def read(request):
    """Each kind of reader as a generator, so that both are held to the same rules."""

    def read_async(stream, **options):
        with contextlib.closing(asyncio.new_event_loop()) as loop:
            reader = stream.aread(**options)
            try:
                while message := loop.run_until_complete(anext(reader, None)):
                    yield message
            finally:
                loop.run_until_complete(reader.aclose())

    return read_async if request.param == "aread" else lambda stream, **options: stream.read(**options)


def publish(jobs, numbers, topic="orders.eu"):
    return jobs.publish_many((topic, {"n": n}) for n in numbers)


def numbers(messages, count=None):
    return [message.payload["n"] for message in itertools.islice(messages, count)]


def positions(stream):
    return {consumer.name: consumer.offset for consumer in stream.get().consumers}


def in_background(function):
    pool = ThreadPoolExecutor(1)
    future = pool.submit(function)
    pool.shutdown(wait=False)
    return future


def long_polls(proxy):
    return [path for path, _ in list(proxy.requests) if "wait_ms=2000" in path]


def test_set_changes_only_the_given_settings(jobs, orders):
    status = orders.set(max_age="30d")
    assert (status.topics, status.max_age, status.max_bytes) == (["orders.#"], timedelta(days=30), 1 << 30)
    status = orders.set(max_age=None, max_bytes="5MiB")
    assert (status.max_age, status.max_bytes, status.oldest_at) == (None, 5 << 20, None)
    assert orders.set(topics=[], max_bytes=None) == orders.get() == jobs.streams()[0]
    assert (orders.get().topics, orders.get().max_bytes) == ([], None)


def test_consumer_expiry_is_set_kept_and_removed(orders):
    assert orders.get().consumer_expiry is None
    assert orders.set(consumer_expiry="7d").consumer_expiry == timedelta(days=7)
    assert orders.set(max_age="1h").consumer_expiry == timedelta(days=7)
    assert orders.set(consumer_expiry=None).consumer_expiry is None


def test_status_says_why_a_subscription_waits_and_what_is_wrong(jobs, orders):
    jobs.limit_length("billing", max_length=1)
    jobs.apply()
    publish(jobs, range(3))
    orders.subscribe("billing", topics="orders.eu", start="first")
    until(lambda: orders.get().consumers[0].waits_because)
    assert orders.get().consumers[0].problem == ""
    assert "does not receive" in orders.set(topics="refunds.#").consumers[0].problem


def test_worker_fails_at_its_start_if_the_stream_cannot_receive_its_topic(jobs, orders):
    orders.subscribe("billing")
    jobs.subscribe("refunds.*", queue="billing")(lambda refund: None)
    text = "cannot store the subscription of the queue billing: .*stream orders.*refunds"
    with pytest.raises(WindlassError, match=text), running_worker(jobs):
        pass


def test_worker_command_prints_the_refusal_of_its_topic(server, orders, start_worker, tmp_path):
    orders.subscribe("billing")
    (tmp_path / "refunds.py").write_text("""
import windlass_queue
jobs = windlass_queue.Windlass()
@jobs.subscribe("refunds.*", queue="billing")
def book(refund): pass
""")
    worker = start_worker(server, "refunds:jobs", cwd=tmp_path)
    assert worker.wait() == 1
    assert 'receives none with the topic "refunds.*"' in worker.log()
    assert "Traceback" not in worker.log()


def create_again(jobs, stream):
    stream.delete()
    stream.set(topics="orders.#")
    publish(jobs, range(100, 105))


@pytest.mark.parametrize("consumer", [None, "audit"])
@pytest.mark.parametrize("follow", [True, False])
def test_reader_fails_if_the_stream_is_created_again(jobs, orders, read, consumer, follow):
    # A reader that does not follow needs a second page to have a request left.
    count = 3 if follow else 1001
    publish(jobs, range(count))
    reader = read(orders, consumer=consumer, start="first", follow=follow)
    assert numbers(reader, 2) == [0, 1]
    create_again(jobs, orders)
    with pytest.raises(WindlassError, match="created again") as raised:
        numbers(reader, count - 1)
    assert (raised.value.code, positions(orders)) == ("conflict", {})


def test_last_position_is_not_stored_in_a_stream_that_was_created_again(jobs, orders, read):
    publish(jobs, range(2))
    left, ended = (read(orders, consumer=name, start="first", follow=False) for name in ("left", "ended"))
    assert numbers(left, 2) == numbers(ended, 2) == [0, 1]
    create_again(jobs, orders)
    with pytest.raises(ZeroDivisionError):
        left.throw(ZeroDivisionError())
    with pytest.raises(WindlassError, match="created again"):
        next(ended)
    assert positions(orders) == {}


def test_first_page_does_not_use_a_position_of_the_deleted_stream(jobs, orders, proxy, read):
    publish(jobs, range(3))
    orders.seek("audit", 2)
    proxy.fault = lambda path, _: create_again(jobs, orders) if "/messages" in path else None
    reader = read(Windlass(proxy.url).stream("orders"), consumer="audit", start="first", follow=False)
    assert numbers(reader) == list(range(100, 105))


@pytest.mark.parametrize("selection", [{"topics": "orders.rare"}, {"where": "args.n>8"}])
def test_consumer_stores_its_progress_past_other_messages(jobs, orders, read, selection):
    result = in_background(lambda: numbers(read(orders, consumer="audit", start="first", **selection), 1))
    for end in (3, 6):
        publish(jobs, range(3))
        until(lambda end=end: positions(orders) == {"audit": end})
    publish(jobs, [9], "orders.rare")
    assert result.result(DEADLINE) == [9]


def test_async_methods_manage_a_stream(jobs):
    async def main():
        stream = jobs.stream("orders")
        await stream.aset(topics=["orders.#"])
        assert (await jobs.apublish_many([("orders.eu", 1), ("orders.us", 2)])).routed == 2
        assert (await stream.aseek("audit", "last")).lag == 1
        await stream.adelete_consumer("audit")
        await stream.asubscribe("billing")
        assert [(it.name, it.is_queue) for it in (await stream.aget()).consumers] == [("billing", True)]
        assert (await stream.adelete(), await jobs.astreams()) == (2, [])

    asyncio.run(main())


def test_reader_starts_at_each_kind_of_position_and_selects_messages(jobs, orders, read):
    ids = publish(jobs, range(3)).ids
    jobs.publish("orders.us", {"n": 3}, headers={"tenant": "acme"})
    messages = list(read(orders, start="first", follow=False))
    assert [(it.offset, it.id) for it in messages[:3]] == list(enumerate(ids))
    last = messages[3]
    assert (last.topic, last.kind, last.headers) == ("orders.us", "orders.us", {"tenant": "acme"})
    assert last.time == orders.get().newest_at
    everything, after = [0, 1, 2, 3], last.time + timedelta(milliseconds=1)
    starts = {"next": [], "last": [3], 2: [2, 3], "2h": everything, timedelta(hours=1): everything, after: []}
    for start, expected in (starts | {messages[0].time: everything}).items():
        assert numbers(read(orders, start=start, follow=False)) == expected, start
    assert numbers(read(orders, start=0, follow=False, topics=["*.us", "x"])) == [3]
    assert numbers(read(orders, start=0, follow=False, topics="*.eu", where="args.n>0")) == [1, 2]


def test_reader_that_does_not_follow_ends_at_the_end_of_its_first_page(jobs, orders, read):
    publish(jobs, range(1500))
    reader = read(orders, consumer="audit", start="first", follow=False)
    assert numbers(reader, 1) == [0]
    publish(jobs, [1500])
    assert numbers(reader) == list(range(1, 1500))
    assert numbers(read(orders, consumer="audit", start="first", follow=False)) == [1500]


def test_message_is_read_again_after_an_exception_or_break(jobs, orders, read):
    publish(jobs, range(5))
    with pytest.raises(ZeroDivisionError):
        for message in read(orders, consumer="audit", start="first"):
            1 / (2 - message.offset)
    assert positions(orders) == {"audit": 2}
    for message in read(orders, consumer="audit"):
        if message.offset == 3:
            break
    assert positions(orders) == {"audit": 3}


def test_async_loop_stores_its_position_without_aclosing(jobs, orders):
    async def main():
        async for message in orders.aread(consumer="audit", start="first"):
            1 / (2 - message.offset)

    publish(jobs, range(5))
    with pytest.raises(ZeroDivisionError):
        asyncio.run(main())
    until(lambda: positions(orders) == {"audit": 2})


def test_idle_consumer_stores_its_position(jobs, orders, read):
    publish(jobs, range(3))
    result = in_background(lambda: numbers(read(orders, consumer="audit", start="first"), 4))
    until(lambda: positions(orders) == {"audit": 3})
    publish(jobs, [3])
    assert result.result(DEADLINE) == [0, 1, 2, 3]


def test_lost_response_of_a_long_poll_skips_nothing(jobs, orders, proxy, read):
    faults = [CUT, (429, {"code": "busy", "detail": "injected"})]
    proxy.fault = lambda path, _: faults.pop() if "wait_ms=2000" in path and faults else None
    result = in_background(lambda: numbers(read(Windlass(proxy.url, timeout=DEADLINE).stream("orders")), 2))
    until(lambda: not faults)
    publish(jobs, range(2))
    assert result.result(DEADLINE) == [0, 1]
    assert "from=next&limit=1000&wait_ms=0&" in proxy.requests[0][0]


@pytest.mark.parametrize("consumer", [None, "audit"])
def test_following_reader_survives_a_restart(start_server, tmp_path, read, consumer, caplog):
    server = start_server(store=("--data-dir", str(tmp_path / "data")))
    jobs = Windlass(server.url, timeout=DEADLINE)
    jobs.stream("orders").set(topics="orders.#")
    publish(jobs, range(1200))
    reader = read(jobs.stream("orders"), consumer=consumer, start="first")
    assert numbers(reader, 10) == list(range(10))
    server.kill()
    result = in_background(lambda: numbers(reader, 1200))
    until(lambda: "keeps trying" in caplog.text)
    with pytest.raises(Unreachable):
        list(read(Windlass(server.url, timeout=0.1).stream("orders"), follow=False))
    server.start()
    publish(jobs, range(1200, 1210))
    assert result.result(DEADLINE) == list(range(10, 1210))
    reader.close()


def test_deleted_messages_are_a_warning_for_a_consumer_and_otherwise_an_error(jobs, orders, read, caplog):
    orders.seek("audit", "first")
    jobs.publish("orders.eu", "x" * 5000)
    orders.set(max_bytes=1024)
    until(lambda: orders.get().first == 1)
    publish(jobs, [1])
    assert numbers(read(orders, consumer="audit", follow=False)) == [1]
    assert "deleted 1 messages" in caplog.text
    with pytest.raises(WindlassError, match="has been deleted"):
        next(read(orders, start=0))


def test_failure_to_store_does_not_hide_the_error_of_the_loop(jobs, orders, read):
    publish(jobs, range(2))
    with pytest.raises(ZeroDivisionError):
        for message in read(orders, consumer="audit", start="first"):
            if message.offset == 1:
                orders.delete()
                raise ZeroDivisionError
    assert jobs.streams() == []
    with pytest.raises(WindlassError, match="no stream orders"):
        next(read(orders))


@pytest.mark.parametrize("loop", ["list(stream.read(consumer='c'))", "asyncio.run(main())"])
def test_ctrl_c_ends_a_process_whose_long_poll_is_never_answered(orders, proxy, loop):
    script = f"""
import asyncio, signal, windlass_queue
signal.signal(signal.SIGINT, signal.default_int_handler)
stream = windlass_queue.Windlass({proxy.url!r}, timeout="1h").stream("orders")
async def main():
    async for _ in stream.aread(consumer="c"): pass
{loop}
"""
    with subprocess.Popen([sys.executable, "-c", script], stderr=subprocess.PIPE) as process:
        proxy.fault = lambda path, _: (process.wait(), CUT)[1] if "wait_ms=2000" in path else None
        try:
            until(lambda: long_polls(proxy))
            process.send_signal(signal.SIGINT)
            assert b"KeyboardInterrupt" in process.communicate(timeout=DEADLINE)[1]
        finally:
            process.kill()


def test_cancelled_task_stores_its_position_and_many_readers_do_not_block_requests(jobs, orders):
    async def consume(name, seen):
        async for message in orders.aread(consumer=name, start="first"):
            seen.release()
            assert message.offset == 0

    async def main():
        seen = asyncio.Semaphore(0)
        tasks = [asyncio.create_task(consume(f"c{n}", seen)) for n in range(40)]
        await jobs.apublish("orders.eu")
        for _ in tasks:
            await asyncio.wait_for(seen.acquire(), DEADLINE)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=DEADLINE)
        assert all(task.cancelled() for task in tasks)

    asyncio.run(main())
    assert list(positions(orders).values()) == [1] * 40


def test_odd_names_and_payloads_that_are_not_json(server, jobs):
    stream, name = jobs.stream("shop/eu:orders"), "a b/c+%?#é"
    stream.set(topics="#")
    request = urllib.request.Request(f"{server.url}/api/v1/publish/note", b"hello", {"Content-Type": "text/plain"})
    urllib.request.urlopen(request).close()
    jobs.publish_many([('a b/"é"&+', None)])
    [note] = stream.read(consumer=name, start="first", topics="note", follow=False)
    assert note.payload == {"content_type": "text/plain", "base64": "aGVsbG8="}
    assert [it.payload for it in stream.read(start=0, topics='a b/"é"&+', follow=False)] == [None]
    assert positions(stream) == {name: 2}
    assert stream.seek(name, 1).offset == 1
    stream.delete_consumer(name)
    assert positions(stream) == {}
    with pytest.raises(WindlassError, match="contains the character ' '"):
        jobs.stream("a b").set()


@pytest.mark.parametrize(
    "options",
    [{"start": 1.5}, {"start": True}, {"start": datetime.min}, {"consumer": ".."}, {"follow": "no"}, {"filter": "a"}],
)
def test_wrong_options_are_refused_before_the_loop(options):
    with pytest.raises((TypeError, ValueError)):
        Windlass().stream("orders").read(**options)


def test_subscribed_queue_gets_old_messages_as_jobs(jobs, orders):
    seen = []

    @jobs.job(kind="orders.eu", queue="billing")
    def book(n: int) -> None:
        seen.append(n)

    publish(jobs, [9], "orders.us")
    publish(jobs, range(3))
    orders.subscribe("billing", topics="*.eu", filter="args.n>0", start="first")
    with running_worker(jobs, concurrency=1):
        until(lambda: len(seen) == 2)
    assert seen == [1, 2]
    jobs.subscribe("orders.*", queue="billing")(lambda order: None)
    jobs.apply()
    assert [reader.name for reader in orders.get().consumers] == ["billing"]


def test_publish_many_is_all_or_none(jobs, orders):
    messages = [("orders.eu", 1), ("other", 2)]
    with pytest.raises(WindlassError):
        jobs.publish_many(messages, must_route=True)
    for wrong, text in [
        (itertools.repeat(("orders.eu", 1)), "at most 10,000"),
        ([("orders.eu", "x" * 3_500_000)] * 5, "16 MiB"),
        ([("orders.eu", 1), ("orders.eu", 1, {"tx": object()})], "transaction"),
        ([("orders.eu", 1), "orders.eu"], "must be"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            jobs.publish_many(wrong)
    with pytest.raises(TypeError, match="its own idempotency_key"):
        jobs.publish_many(messages, idempotency_key="a")
    assert (jobs.publish_many([]).ids, orders.get().end) == ([], 0)
    result = jobs.publish_many(messages)
    assert (result.routed, result.unrouted) == (1, 1)
    assert jobs.publish_many(messages, exchange="amq.fanout").unrouted == 2
    assert publish(jobs, range(10_000)).routed == 10_000


def test_repeated_publish_many_stores_nothing_twice_and_runs_the_hooks_once(orders, proxy):
    outcomes = []
    jobs = Windlass(proxy.url, timeout=DEADLINE, before_enqueue=lambda job: job.headers.update(tenant="acme"))
    jobs.after_enqueue.append(lambda _, outcome: outcomes.append(outcome))
    proxy.fail_once("/publish", CUT)
    ids = publish(jobs, range(2)).ids
    assert (len(proxy.bodies("/publish")), outcomes) == (2, [Published(id, None) for id in ids])
    for _ in range(2):
        jobs.publish_many([("orders.eu", {"n": n}, {"idempotency_key": str(n)}) for n in (2, 3)], priority=1)
    messages = list(orders.read(start="first", follow=False))
    assert (numbers(messages), messages[0].headers) == ([0, 1, 2, 3], {"tenant": "acme"})


def test_spread_client_refuses_streams_and_publish_many(server):
    jobs = Windlass(server.url, spread=["a", "b"])
    for call in (jobs.streams, jobs.stream("orders").get, jobs.stream("orders").aread, lambda: publish(jobs, [1])):
        with pytest.raises(TypeError, match="spread over several"):
            call()


def test_fake_records_publish_many_and_refuses_streams(windlass_fake):
    jobs = Windlass()
    assert publish(jobs, range(2)).routed == 2
    assert windlass_fake.published("orders.*") == [{"n": 0}, {"n": 1}]
    with pytest.raises(TypeError, match="windlass_server"):
        jobs.stream("orders").read()


def test_publish_many_reaches_subscribers_in_both_fixtures(runner):
    jobs, seen = Windlass(), []
    jobs.subscribe("many.*", queue="many")(lambda message: seen.append(message))
    asyncio.run(jobs.apublish_many([("many.a", 1), ("many.b", 2)]))
    runner.run_all(jobs)
    assert seen == [1, 2]


def test_payload_that_python_cannot_parse_is_delivered_in_base64(server, jobs, orders, read):
    publish(jobs, range(3))
    urllib.request.urlopen(f"{server.url}/api/v1/publish/orders.eu", b"9" * 5_000).close()
    publish(jobs, [4])
    *before, unparsable, after = read(orders, consumer="audit", start="first", follow=False)
    assert numbers([*before, after]) == [0, 1, 2, 4]
    assert base64.b64decode(unparsable.payload["base64"]) == b"9" * 5_000
    assert orders.get().consumers[0].offset == 5


def test_result_that_python_cannot_parse_fails_only_the_call_that_reads_it(server, jobs):
    handle = jobs.job(kind="count")(lambda: None).enqueue()
    [job] = server.request("POST", "/fetch", {"queues": ["default"]})["jobs"]
    server.request(
        "POST", f"/jobs/{handle.id}/ack", b'{"lease":"%b","result":%b}' % (job["lease"].encode(), b"9" * 5_000)
    )
    with pytest.raises(WindlassError, match="succeeded, but its result cannot be read.*digits"):
        handle.result(DEADLINE)
    assert handle.status().state == "succeeded"


def test_chosen_uuid7_is_recognised_in_another_batch(jobs, orders):
    for numbers in ([1, 2], [2, 3]):
        jobs.publish_many(("orders.eu", n, {"id": f"01890a5d-ac96-774b-bcce-{n:012}"}) for n in numbers)
    messages = list(orders.read(start="first", follow=False))
    assert [(message.payload, message.headers) for message in messages] == [(1, {}), (2, {}), (3, {})]


def test_one_id_on_different_messages_of_a_batch_is_refused(jobs):
    options = {"id": "01890a5d-ac96-474b-bcce-000000000001"}
    for other in (("b", 1, options), ("a", 2, options)):
        with pytest.raises(ValueError, match="two different messages have the same id"):
            jobs.publish_many([("a", 1, options), other])
    jobs.publish_many([("a", 1, options)] * 2)
