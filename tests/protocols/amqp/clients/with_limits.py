"""Tests retries, policies, and the limits of streams and unfinished messages.

The arguments are the AMQP and HTTP ports and the process id of a server with a test clock, `--memory 32MiB`, and a
stored policy that limits the queues `short.*` to two messages.
"""

import contextlib
import json
import re
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import pika
import pika.frame
import pika.spec
from pika.exceptions import ChannelClosedByBroker

MIB = 1 << 20
ALLOWED_BYTES = 320 * MIB


def connect():
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(sys.argv[1])))


def api(path, body=None, method=None):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{sys.argv[2]}/api/v1{path}", data, method=method)
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def until(condition):
    for _ in range(2_400):
        if result := condition():
            return result
        connection.sleep(0.05)
    raise AssertionError("the condition was not met")


def take(queue):
    return until(lambda: (found := channel.basic_get(queue))[0] and found)


def count(queue, state):
    return api(f"/queues/{queue}")["queue"]["counts"].get(state, 0)


def declare(queue, **arguments):
    named = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    return channel.queue_declare(queue, durable=True, arguments=named).method


def refusal(method, *arguments, **options):
    # On the shared connection, pika would raise the error again in the next `sleep`.
    with connect() as other:
        try:
            getattr(other.channel(), method)(*arguments, **options)
        except ChannelClosedByBroker as error:
            return error.reply_code
    return None


def delayed_retries():
    declare("retry", queue_type="quorum", delivery_limit=2, delayed_retry_type="all", delayed_retry_min=60_000)
    channel.basic_publish("", "retry", b"x")
    for give_back, minutes in [(channel.basic_nack, 1), (channel.basic_reject, 1), (channel.basic_reject, 2)]:
        give_back(take("retry")[0].delivery_tag, requeue=True)
        until(lambda: count("retry", "scheduled"))
        assert refusal("queue_delete", "retry", if_empty=True) == 406
        api("/test/advance", {"ms": minutes * 60_000 - 1_000})
        assert channel.basic_get("retry")[0] is None
        api("/test/advance", {"ms": 1_000})
    channel.basic_reject(take("retry")[0].delivery_tag, requeue=True)
    until(lambda: count("retry", "running") == 0)
    assert count("retry", "scheduled") == 0


def high_delivery_limit():
    declare("patient", queue_type="quorum", delivery_limit=60)
    channel.basic_publish("", "patient", b"x")
    for returns in range(61):
        method, properties, _ = take("patient")
        assert (properties.headers or {}).get("x-delivery-count", 0) == returns
        channel.basic_reject(method.delivery_tag, requeue=True)
    until(lambda: count("patient", "running") + count("patient", "ready") == 0)


def crashing_consumer_spares_prefetched_messages():
    declare("poisoned", queue_type="quorum", delivery_limit=1)
    for body in (b"poison", b"a", b"b"):
        channel.basic_publish("", "poisoned", body)
    for _ in range(2):
        with connect() as crashing:
            crashing.channel().basic_consume("poisoned", lambda *_: None)
            until(lambda: count("poisoned", "running") == 3)
            crashing.sleep(0.1)
            crashing._impl._transport._sock.shutdown(2)
            with contextlib.suppress(pika.exceptions.AMQPError):
                crashing.sleep(5)
        until(lambda: count("poisoned", "running") == 0)
    assert [take("poisoned")[2] for _ in range(2)] == [b"a", b"b"]


def high_priorities():
    declare("ranked", max_priority=255)
    for priority in [100, 128, 0, 200, 255]:
        channel.basic_publish("", "ranked", b"x", pika.BasicProperties(priority=priority))
    assert [take("ranked")[1].priority for _ in range(5)] == [255, 200, 128, 100, 0]


def work_queues_are_told_from_delay_queues():
    declare("resumed")
    declare("resumed.delay", dead_letter_exchange="", dead_letter_routing_key="resumed")
    declare("daily.dead")
    declare("daily", message_ttl=86_400_000, dead_letter_exchange="", dead_letter_routing_key="daily.dead")
    channel.basic_publish("", "resumed.delay", b"x", pika.BasicProperties(expiration="1"))
    until(lambda: count("resumed.delay", "ready") == 1)
    api("/test/advance", {"ms": 1_000})
    for queue in ["daily", "daily", "daily.dead"]:
        channel.basic_publish("", queue, b"x")
    for queue in ["resumed", "daily"]:
        channel.basic_ack(take(queue)[0].delivery_tag)
    channel.basic_publish("", "resumed", b"x")
    expected = ["takes jobs from queue resumed;", "takes jobs from queue daily;", "daily.dead holds dead letters"]
    until(lambda: all(text in str(api("/alerts/status")) for text in expected))


def dead_letters():
    declare("mail.XQ")
    declare("mail", dead_letter_exchange="", dead_letter_routing_key="mail.XQ")
    channel.basic_publish("", "mail", b"x")
    channel.basic_reject(take("mail")[0].delivery_tag, requeue=False)
    until(lambda: "queue mail.XQ holds dead letters" in str(api("/alerts")))
    assert "mail.XQ" not in str(api("/overview")["problems"])
    declare("letters")
    declare("brief", message_ttl=5_000, dead_letter_exchange="", dead_letter_routing_key="letters")
    channel.basic_publish("", "brief", b"x")
    assert "queue brief" not in str(api("/alerts"))
    with urllib.request.urlopen(f"http://127.0.0.1:{sys.argv[2]}/metrics") as metrics:
        lines = metrics.read().decode().splitlines()
    assert all(f'windlass_jobs_unserved{{queue="{queue}"}} 0' in lines for queue in ["brief", "mail.XQ"])
    tag = take("brief")[0].delivery_tag
    api("/test/advance", {"ms": 5_500})
    channel.basic_nack(tag, requeue=True)
    assert take("letters")[1].headers["x-death"][0]["reason"] == "expired"
    channel.basic_publish("", "letters", b"parked")
    parked = until(lambda: api("/jobs?queue=letters&state=ready")["jobs"])[0]["id"]
    api(f"/jobs/{parked}/copy", {"changes": {"queue": "brief"}, "delete": True})
    api("/test/advance", {"ms": 5_500})
    assert take("letters")[1].headers["x-death"][0]["queue"] == "brief"
    for queue, strategy in [("careful", "at-least-once"), ("careless", "at-most-once")]:
        declare(queue, queue_type="quorum", dead_letter_exchange="absent", dead_letter_strategy=strategy)
        channel.basic_publish("", queue, b"x")
        channel.basic_reject(take(queue)[0].delivery_tag, requeue=False)
    for queue in ("careful", "careless"):
        until(lambda queue=queue: f"the dead letters of queue {queue} reach no queue" in str(api("/alerts")))
        api(f"/queues/{queue}/retention", {"dead_ms": 1_000}, "PUT")
    api("/test/advance", {"ms": 30_000})
    until(lambda: count("careless", "dead") == 0)
    assert count("careful", "dead") == 1
    until(lambda: "exchange 'absent' dropped a message" in str(api("/alerts")))
    channel.exchange_declare("absent", "fanout")
    channel.queue_bind("letters", "absent")
    api("/test/advance", {"ms": 30_000})
    assert take("letters")[1].headers["x-death"][0]["queue"] == "careful"
    api("/queues/backlog/retention", {"dead_ms": 3_600_000}, "PUT")
    channel.basic_publish("", "backlog", b"older than the exchange")
    tag = take("backlog")[0].delivery_tag
    declare("backlog", dead_letter_exchange="absent")
    channel.basic_reject(tag, requeue=False)
    assert take("letters")[2] == b"older than the exchange"


def stream_consumer_of_kombu():
    declare("log", queue_type="stream")
    parameters = pika.ConnectionParameters("127.0.0.1", int(sys.argv[1]), client_properties={"product": "py-amqp"})
    with pika.BlockingConnection(parameters) as kombu:
        reader = kombu.channel()
        reader.basic_qos(prefetch_count=5)
        channel.basic_publish("", "log", b"x")
        assert next(reader.consume("log", arguments={"x-stream-offset": "first"}))[2] == b"x"


def delayed_tasks_of_celery():
    declare("tasks")
    delayed = pika.BasicProperties(headers={"task": "add", "eta": time.strftime("%FT%T", time.gmtime(time.time() + 9e4))})
    for _ in range(60):
        channel.basic_publish("", "tasks", bytes(MIB), delayed)
    channel.basic_publish("", "tasks", b"due")
    parameters = pika.ConnectionParameters("127.0.0.1", int(sys.argv[1]), client_properties={"product": "py-amqp"})
    with pika.BlockingConnection(parameters) as celery:
        bodies = (body for _, _, body in celery.channel().consume("tasks", inactivity_timeout=60))
        assert next(body for body in bodies if body is None or len(body) < MIB) == b"due"
    assert count("tasks", "scheduled") > 0
    channel.queue_delete("tasks")


def replies_at_a_quota():
    declare("requests")
    replies = channel.queue_declare("", exclusive=True).method.queue
    channel.exchange_declare("celeryev", "topic")
    channel.queue_bind(replies, "celeryev", "#")
    channel.basic_publish("", "requests", bytes(2 * MIB))
    until(lambda: count("requests", "ready"))
    api("/namespaces/default", {"max_bytes": api("/usage")["bytes"] - 1_000}, "PUT")
    with connect() as server:
        for exchange in ["celeryev", ""]:
            server.channel().basic_publish(exchange, replies, b"ok")
            assert take(replies)[2] == b"ok"
    channel.queue_delete(replies)
    api("/namespaces/default", {"max_bytes": None}, "PUT")
    try:
        api("/jobs", {"queue": replies, "kind": "late"})
        raise AssertionError("a late reply has created a queue")
    except urllib.error.HTTPError as error:
        assert error.code == 404
    channel.queue_delete("requests")


def forwarding_at_a_quota():
    for queue in ("raw", "parsed"):
        declare(queue)
    for _ in range(4):
        channel.basic_publish("", "raw", bytes(MIB))
    api("/namespaces/default", {"max_bytes": api("/usage")["bytes"] - 2 * MIB}, "PUT")
    parameters = pika.ConnectionParameters("127.0.0.1", int(sys.argv[1]), blocked_connection_timeout=1)
    with pika.BlockingConnection(parameters) as forwarder:
        own = forwarder.channel()
        own.confirm_delivery()
        for publisher in (own, channel) * 2:
            method, _, body = own.basic_get("raw")
            publisher.basic_publish("", "parsed", body)
            own.basic_ack(method.delivery_tag)
    assert count("parsed", "ready") == 4
    with urllib.request.urlopen(f"http://127.0.0.1:{sys.argv[2]}/api/connections") as connections:
        assert "running" not in [it["state"] for it in json.load(connections)]
    with connect() as careless:
        own = careless.channel()
        tag = own.basic_get("parsed")[0].delivery_tag
        other = careless.channel()
        for _ in range(20):
            other.basic_publish("", "raw", bytes(MIB))
            connection.sleep(0.05)
        own.basic_ack(tag)
        connection.sleep(0.5)
        assert count("parsed", "running") == 1 or count("raw", "ready") == 20
        api("/namespaces/default", {"max_bytes": None}, "PUT")
        until(lambda: count("parsed", "running") == 0 and count("raw", "ready") == 20)
    for queue in ("raw", "parsed"):
        channel.queue_delete(queue)


def replies_beside_blocked_publishers():
    declare("flooded")
    replies = channel.queue_declare("", exclusive=True).method.queue
    channel.basic_publish("", "flooded", bytes(2 * MIB))
    until(lambda: count("flooded", "ready"))
    api("/namespaces/default", {"max_bytes": MIB}, "PUT")
    for _ in range(40):
        vehicle = connect()
        vehicle.channel()
        frames = [
            pika.frame.Method(1, pika.spec.Basic.Publish(routing_key="flooded")),
            pika.frame.Header(1, 1_040_000, pika.BasicProperties()),
            *[pika.frame.Body(1, bytes(130_000))] * 8,
        ]
        with vehicle._impl._transport._sock as socket, contextlib.suppress(TimeoutError):
            socket.settimeout(0.1)
            socket.sendall(b"".join(frame.marshal() for frame in frames))
            time.sleep(0.05)
    with connect() as server:
        server.channel().basic_publish("", replies, b"ok")
        assert take(replies)[2] == b"ok"
    api("/namespaces/default", {"max_bytes": None}, "PUT")


def time_to_live_begins_after_a_block():
    declare("commands", message_ttl=5_000)
    api("/namespaces/default", {"max_bytes": MIB}, "PUT")
    with connect() as publisher:
        notices = []
        publisher.add_on_connection_blocked_callback(lambda *_: notices.append(1))
        own = publisher.channel()
        # The first messages use the credit for the deliveries that other connections of this host hold.
        until(lambda: own.basic_publish("", "flooded", bytes(MIB)) or publisher.sleep(0.1) or notices)
        own.basic_publish("", "commands", b"stop")
        publisher.sleep(0.3)
        api("/test/advance", {"ms": 10_000})
        api("/namespaces/default", {"max_bytes": None}, "PUT")
        assert take("commands")[2] == b"stop"


def message_of_a_hung_consumer():
    declare("hung")
    channel.basic_publish("", "hung", b"x")
    with connect() as hung:
        hung.channel().basic_get("hung")
        api("/test/advance", {"ms": 30 * 60_000})
        (held,) = api("/jobs?queue=hung&state=running")["jobs"]
        (alert,) = (it for it in api("/alerts") if it["job"] == held["id"])
        assert "an AMQP consumer has held message" in str(alert)
        api(f"/jobs/{held['id']}/retry", {})
        assert take("hung")[0].redelivered


def direct_replies_to_a_stalled_caller():
    declare("calls")
    caller = connect()
    own = caller.channel()
    own.basic_consume("amq.rabbitmq.reply-to", lambda *_: None, auto_ack=True)
    own.basic_publish("", "calls", b"x", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    address = take("calls")[1].reply_to
    try:
        for _ in range(100):
            channel.basic_publish("", address, bytes(MIB))
        raise AssertionError("replies beyond the limit were confirmed")
    except pika.exceptions.NackError:
        caller.close()
    channel.queue_delete("calls")


def json_with_parameters():
    api("/subscriptions/costly", {"topics": ["order"], "filter": "args.total>100"}, "PUT")
    for media in ["application/json; charset=utf-8", "application/cloudevents+json"]:
        channel.basic_publish("amq.topic", "order", b'{"total":500}', pika.BasicProperties(content_type=media))
        assert take("costly")[1].content_type == media


def declarations():
    for number in range(3):
        declare("short.later")
        channel.basic_publish("", "short.later", str(number))
    assert [take("short.later")[2] for _ in range(2)] == [b"1", b"2"]
    channel.exchange_declare("inner", internal=True)
    assert refusal("exchange_declare", "inner") == 406
    assert api("/overview")["node"]["connections"] == 1


def expiry_with_http_fetches():
    declare("used", expires=10_000)
    channel.basic_publish("", "used", b"x")
    for _ in range(5):
        api("/fetch", {"queues": ["used"], "wait_ms": 0})
        api("/test/advance", {"ms": 4_000})
        connection.sleep(0.3)
    channel.queue_declare("used", passive=True)


def consumer_that_misses_messages():
    declare("events", queue_type="stream", max_age="1h")
    for _ in range(3):
        channel.basic_publish("", "events", b"x")
    slow, received = connection.channel(), []
    slow.basic_qos(prefetch_count=1)
    arguments = {"x-stream-offset": "first"}
    slow.basic_consume("events", lambda *delivery: received.append(delivery), consumer_tag="slow", arguments=arguments)
    until(lambda: received)
    assert [(it["name"], it["lag"]) for it in api("/streams/events")["consumers"]] == [("amqp: slow", 2)]
    api("/test/advance", {"ms": 2 * 3_600_000})
    until(lambda: "'amqp: slow' had read them; missed: 2" in str(api("/alerts")))
    ahead = connection.channel()
    ahead.basic_qos(prefetch_count=1)
    ahead.basic_consume("events", lambda *_: None, arguments={"x-stream-offset": 100})
    until(lambda: "waits for offset 100, but the stream ends at 3" in str(api("/alerts")))
    ahead.close()
    slow.close()
    until(lambda: "disconnected readers)' had read them; missed: 2" in str(api("/alerts")))


def refused_message_beside_a_subscription():
    declare("small", max_length=1, overflow="reject-publish")
    declare("copies", queue_type="stream")
    for name in ("small", "copies"):
        channel.queue_bind(name, "amq.direct", "both")
    api("/subscriptions/small", {"stream": "copies"}, "PUT")
    channel.basic_publish("amq.direct", "both", b"accepted")
    with contextlib.suppress(pika.exceptions.NackError):
        channel.basic_publish("amq.direct", "both", b"refused")
    until(lambda: "queue small is full" in str(api("/alerts")))
    channel.basic_publish("", "copies", b"last")
    for expected in (b"accepted", b"last"):
        method, _, body = take("small")
        channel.basic_ack(method.delivery_tag)
        assert body == expected, body


def full_queue_gets_all_messages_from_its_subscription():
    unconfirmed = connection.channel()
    for queue in ("reject-publish", "drop-head"):
        stream = f"{queue}.log"
        declare(queue, max_length=1, overflow=queue)
        declare(stream, queue_type="stream")
        for name in (queue, stream):
            channel.queue_bind(name, "amq.direct", queue)
        api(f"/subscriptions/{queue}", {"stream": stream}, "PUT")
        for body in (b"1", b"2", b"3"):
            unconfirmed.basic_publish("amq.direct", queue, body)
        channel.basic_publish("", stream, b"4")
        bodies = []
        for _ in range(4):
            method, _, body = take(queue)
            channel.basic_ack(method.delivery_tag)
            bodies.append(body)
        assert sorted(bodies) == [b"1", b"2", b"3", b"4"], (queue, bodies)


def many_readers_of_large_messages():
    # No subscriptions here: `--test` would store their copies in memory. `failures/streams/memory.rs` has them.
    declare("large", queue_type="stream")
    channel.basic_publish("", "large", b"x" * (3 * MIB))
    readers, received = connect(), []
    for _ in range(120):
        reader = readers.channel()
        reader.basic_qos(prefetch_count=1)
        reader.basic_consume("large", lambda *_: received.append(1), arguments={"x-stream-offset": "first"})
        readers.process_data_events()
    until(lambda: readers.process_data_events() or len(received) == 120)
    until(lambda: all(reader["lag"] == 0 for reader in api("/streams/large")["consumers"]))
    readers.close()


def stalled_readers_neither_block_others_nor_lose_messages():
    declare("videos", queue_type="stream")
    texts = [str(number) * (3 * MIB) for number in range(3)]
    for text in texts:
        channel.basic_publish("", "videos", json.dumps(text), pika.BasicProperties(content_type="application/json"))

    def over_amqp():
        own, received = connect(), []
        reader = own.channel()
        reader.basic_qos(prefetch_count=3)
        reader.basic_consume("videos", lambda *it: received.append(it[3]), arguments={"x-stream-offset": "first"})
        yield
        until(lambda: own.process_data_events(1) or len(received) == 3)
        own.close()
        yield [json.loads(body) for body in received]

    def over_http():
        url = f"http://127.0.0.1:{sys.argv[2]}/api/v1/streams/videos/messages?from=first"
        with urllib.request.urlopen(urllib.request.Request(url, headers={"Accept": "text/event-stream"})) as events:
            yield
            payloads = (json.loads(line[5:])["payload"] for line in events if line.startswith(b"data:"))
            yield [next(payloads) for _ in texts]

    # The memory has room for six messages, so the readers of either port could hold all of it.
    readers = [start() for start in (over_amqp, over_http) for _ in range(9)]
    for reader in readers:
        next(reader)
    assert api("/streams/videos/messages?from=2")["messages"][0]["payload"] == texts[2]
    assert all(list(reader) == [texts] for reader in readers)


def alternate_exchange_with_several_routing_keys():
    channel.exchange_declare("main", arguments={"alternate-exchange": "amq.fanout"})
    for queue, exchange in [("matched", "main"), ("unrouted", "amq.fanout")]:
        declare(queue)
        channel.queue_bind(queue, exchange)
    for key in ("matched", "other"):
        channel.basic_publish("main", "unknown", key, pika.BasicProperties(headers={"CC": [key]}))
    assert (take("matched")[2], take("unrouted")[2]) == (b"matched", b"other")


def stalled_consumers_leave_memory_for_another_queue():
    for queue, messages in [("hoarded", 30), ("spared", 1)]:
        declare(queue)
        for _ in range(messages):
            channel.basic_publish("", queue, bytes(3 * MIB))
    with contextlib.ExitStack() as connections:
        for queue in ["hoarded"] * 30 + ["spared"]:
            consumer = connections.enter_context(connect()).channel()
            consumer.basic_qos(prefetch_count=1)
            if queue == "spared":
                until(lambda: "memory limit" in str(api("/queues/hoarded")["waits_because"]))
            consumer.basic_consume(queue, lambda *_: None)
        until(lambda: count("spared", "running"))
        for queue in ("hoarded", "spared"):
            channel.queue_delete(queue)


def unfinished_messages():
    sender = connect()
    numbers = [sender.channel().channel_number for _ in range(120)]
    socket = sender._impl._transport._sock
    socket.setblocking(True)
    for number in numbers:
        frames = [
            pika.frame.Method(number, pika.spec.Basic.Publish(routing_key="nowhere")),
            pika.frame.Header(number, 4_000_000, pika.BasicProperties()),
            *[pika.frame.Body(number, b"x" * 130_000)] * 30,
        ]
        socket.sendall(b"".join(frame.marshal() for frame in frames))
    time.sleep(0.2)
    socket.close()


connection = connect()
channel = connection.channel()
channel.confirm_delivery()
delayed_retries()
high_delivery_limit()
crashing_consumer_spares_prefetched_messages()
high_priorities()
dead_letters()
work_queues_are_told_from_delay_queues()
delayed_tasks_of_celery()
replies_at_a_quota()
json_with_parameters()
declarations()
stream_consumer_of_kombu()
expiry_with_http_fetches()
consumer_that_misses_messages()
refused_message_beside_a_subscription()
full_queue_gets_all_messages_from_its_subscription()
alternate_exchange_with_several_routing_keys()
many_readers_of_large_messages()
stalled_readers_neither_block_others_nor_lose_messages()
unfinished_messages()
if (status := Path(f"/proc/{sys.argv[3]}/status")).exists():
    sizes = {name: int(kib) << 10 for name, kib in re.findall(r"(\w+):\s+(\d+) kB", status.read_text())}
    assert sizes["VmHWM"] - sizes["RssFile"] < ALLOWED_BYTES, sizes
# This comes after the check, because `--test` keeps the stored messages in memory too.
stalled_consumers_leave_memory_for_another_queue()
direct_replies_to_a_stalled_caller()
forwarding_at_a_quota()
replies_beside_blocked_publishers()
time_to_live_begins_after_a_block()
message_of_a_hung_consumer()
