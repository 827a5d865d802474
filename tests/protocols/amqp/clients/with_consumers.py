"""Tests delivery to consumers: sharing, limits, requeueing, memory use and the list of workers.

The arguments are the AMQP address, the HTTP address, and optionally the names of the cases to run. The server has `--memory 32MiB`.
"""

import json
import sys
import time
import urllib.parse
import urllib.request
import warnings
from concurrent.futures import ThreadPoolExecutor

import pika
from pika import BasicProperties as Properties
from pika.exceptions import ChannelClosedByBroker

warnings.simplefilter("ignore", DeprecationWarning)

AMQP, HTTP, *CHOSEN = sys.argv[1:]
MIB = 1024 * 1024
CASES = []
connections = []


def case(function):
    CASES.append(function)
    return function


def connect(**properties):
    host, port = AMQP.split(":")
    parameters = pika.ConnectionParameters(host, int(port), heartbeat=0, client_properties=properties or None)
    connections.append(pika.BlockingConnection(parameters))
    return connections[-1]


def api(path):
    with urllib.request.urlopen(f"http://{HTTP}/api/v1{path}", timeout=60) as answer:
        return json.load(answer)


def view(queue):
    return next((view for view in api("/queues") if view["name"] == queue), {"counts": {}})


def count(queue, state="ready"):
    return view(queue)["counts"].get(state, 0)


def until(probe, expected=True):
    """Processes events on the open connections until the probe returns the expected value."""
    deadline = time.monotonic() + 60
    while (found := probe()) != expected:
        assert time.monotonic() < deadline, f"{found!r} instead of {expected!r}"
        for connection in connections:
            if connection.is_open:
                connection.process_data_events(0.002)


def declare(channel, queue, **arguments):
    arguments = {"x-" + name.replace("_", "-"): value for name, value in arguments.items()}
    channel.queue_declare(queue, durable=True, arguments=arguments)


def burst(queue, messages, body=b"m", properties=None):
    """Publishes messages that reach the queue together."""
    channel = connections[0].channel()
    channel.tx_select()
    for _ in range(messages):
        channel.basic_publish("", queue, body, properties)
    channel.tx_commit()
    channel.close()


def consume(queue, channel=None, prefetch=0, acks=False, **options):
    """Starts a consumer and returns the list of its deliveries."""
    channel, got = channel or connect().channel(), []

    def receive(channel, method, properties, _body):
        got.append((method, properties))
        if acks:
            channel.basic_ack(method.delivery_tag)

    if prefetch:
        channel.basic_qos(prefetch_count=prefetch)
    channel.basic_consume(queue, receive, **options)
    return got


def sizes(*consumers):
    return lambda: [len(got) for got in consumers]


def refusal(action):
    try:
        action(connections[0].channel())
    except ChannelClosedByBroker as error:
        return error.reply_code
    return None


@case
def idle_consumers_share_a_burst(channel):
    declare(channel, "shared")
    other = connect()
    same_channel = other.channel()
    consumers = [consume("shared", on) for on in (None, other.channel(), same_channel, same_channel)]
    burst("shared", 20)
    until(sizes(*consumers), [5, 5, 5, 5])


@case
def queues_of_a_channel_take_turns_within_its_prefetch(channel):
    shared, order = connect().channel(), []
    shared.basic_qos(prefetch_count=1, global_qos=True)

    def receive(channel, method, _properties, _body):
        order.append(method.routing_key)
        assert count("left", "running") + count("right", "running") == 1
        channel.basic_ack(method.delivery_tag)

    for queue in ("left", "right"):
        declare(channel, queue)
        burst(queue, 5)
    for queue in ("left", "right"):
        shared.basic_consume(queue, receive)
    until(lambda: order, ["left", "right"] * 5)


@case
def consumers_get_messages_before_a_limit_removes_them(channel):
    declare(channel, "short", max_length=10)
    declare(channel, "now", message_ttl=0)
    declare(channel, "own")
    consumers = [consume(queue, prefetch=70) for queue in ("short", "now", "own")]
    burst("short", 100)
    burst("now", 100)
    burst("own", 100, properties=Properties(expiration="0"))
    until(sizes(*consumers), [70, 70, 70])
    until(lambda: [count(queue) for queue in ("short", "now", "own")], [10, 0, 0])


@case
def reject_publish_refuses_only_what_no_consumer_can_take(channel):
    declare(channel, "strict", max_length=0, overflow="reject-publish")
    got = consume("strict", prefetch=3)
    channel.confirm_delivery()
    taken = 0
    for _ in range(5):
        try:
            channel.basic_publish("", "strict", b"m")
            taken += 1
        except pika.exceptions.NackError:
            pass
    assert taken == 3, taken
    until(sizes(got), [3])


@case
def one_consumer_is_active_and_the_next_takes_over(channel):
    declare(channel, "ledger", single_active_consumer=True)
    first = connect().channel()
    consumers = [consume("ledger", first, prefetch=15), consume("ledger"), consume("ledger")]
    burst("ledger", 20)
    until(sizes(*consumers), [15, 0, 0])
    assert count("ledger") == 5
    first.close()
    until(sizes(*consumers), [15, 20, 0])
    assert refusal(lambda channel: consume("ledger", channel, exclusive=True)) == 403


@case
def arguments_of_consumers_work_or_are_refused(channel):
    declare(channel, "ranked")
    consumers = [consume("ranked"), consume("ranked", prefetch=7, arguments={"x-priority": 5, "x-other": 1})]
    burst("ranked", 10)
    until(sizes(*consumers), [3, 7])
    # Only a stream has offsets; ../rabbitmq/streams.py tests its consumers.
    for arguments in ({"x-stream-offset": "first"}, {"x-priority": "high"}):
        assert refusal(lambda channel, arguments=arguments: consume("ranked", channel, arguments=arguments)) == 406


@case
def quorum_queue_enforces_its_delivery_limit(channel):
    declare(channel, "poisoned")
    declare(channel, "quorum", queue_type="quorum", dead_letter_exchange="", dead_letter_routing_key="poisoned")
    for ends_by_close in (False, True):
        burst("quorum", 1, properties=Properties(expiration="600000"))
        for returns in range(21):
            taking = connections[0].channel()
            if returns % 2:
                method, properties, _ = taking.basic_get("quorum")
            else:
                got = consume("quorum", taking, consumer_tag="once")
                until(sizes(got), [1])
                taking.basic_cancel("once")
                method, properties = got[0]
            assert (properties.headers or {}).get("x-delivery-count") == (returns or None), properties
            assert properties.expiration == "600000"
            if not ends_by_close:
                taking.basic_nack(method.delivery_tag, requeue=True)
            taking.close()
        until(lambda: count("poisoned"), 1)
        headers = channel.basic_get("poisoned", auto_ack=True)[1].headers
        assert headers["x-death"][0]["reason"] == "delivery_limit", headers
    for priority in (0, 4, 9):
        burst("quorum", 1, b"%d" % priority, Properties(priority=priority))
    assert [channel.basic_get("quorum", auto_ack=True)[2] for _ in range(3)] == [b"9", b"0", b"4"]


@case
def a_message_that_is_dropped_at_its_delivery_limit_is_counted(channel):
    declare(channel, "once", queue_type="quorum", delivery_limit=0)
    burst("once", 1)
    channel.basic_nack(channel.basic_get("once")[0].delivery_tag, requeue=True)
    assert channel.basic_get("once")[0] is None
    with urllib.request.urlopen(f"http://{HTTP}/metrics", timeout=60) as answer:
        assert 'windlass_messages_dropped_total{reason="delivery_limit"} 1' in answer.read().decode().splitlines()


@case
def thousands_of_channels_return_their_messages_without_an_attempt(channel):
    declare(channel, "many")
    burst("many", 1500)
    holder = connect()
    for _ in range(1500):
        consume("many", holder.channel(), prefetch=1)
    until(lambda: count("many", "running"), 1500)
    failed = api("/overview")["totals"][2]
    drop(holder)
    until(lambda: count("many"), 1500)
    assert api("/overview")["totals"][2] == failed


def drop(connection):
    """Closes the socket abruptly, like a crash. pika's own close would close each channel first."""
    connections.remove(connection)
    connection._impl._transport._sock.close()


@case
def stalled_consumers_buffer_few_messages_and_lose_none(channel):
    declare(channel, "large")
    for _ in range(12):
        burst("large", 10, b"x" * MIB)
    for auto_ack in (False, True):
        idle = connect()
        consume("large", idle.channel(), auto_ack=auto_ack)
        connections.remove(idle)
        until(lambda: count("large", "running") >= 8)
        # Once a consumer of another queue is served, the server has sent all it can to the first consumer.
        declare(channel, "small")
        got = consume("small", channel, auto_ack=True, consumer_tag="probe")
        burst("small", 1)
        until(sizes(got), [1])
        channel.basic_cancel("probe")
        # A few messages fit into the socket buffers.
        assert count("large") >= 90, count("large")
        connections.append(idle)
        drop(idle)
        until(lambda: count("large", "running"), 0)
        assert count("large") >= (100 if auto_ack else 120), count("large")


@case
def unacknowledged_messages_are_limited_in_bytes(channel):
    declare(channel, "heavy")
    for _ in range(10):
        burst("heavy", 10, b"x" * MIB)
    channels, consumers = [], []
    # A connection may hold 40 MiB. Once the server holds 60 MiB in total, each connection gets only one large message.
    for expected in (40, 20, 1):
        channels.append(connect().channel())
        consumers.append(consume("heavy", channels[-1]))
        until(sizes(consumers[-1]), [expected])
    assert count("heavy") == 39
    getter = connect()
    getting = getter.channel()
    assert getting.basic_get("heavy")[0]
    assert refusal(lambda _: getting.basic_get("heavy")) == 406
    drop(getter)
    channels[0].basic_cancel(consumers[0][0][0].consumer_tag)
    channels[0].basic_ack(0, multiple=True)
    until(lambda: sum(sizes(*consumers[1:])()) >= 60)


@case
def consumers_are_workers_with_a_name(channel):
    declare(channel, "served")
    worker = connect(connection_name="billing")
    consumers = [consume("served", worker.channel(), prefetch=1) for _ in range(2)]
    burst("served", 3)
    until(sizes(*consumers), [1, 1])
    [listed] = api("/workers")
    assert (listed["name"], listed["host"], listed["running_count"]) == ("billing", "127.0.0.1", 2), listed
    overview = api("/overview")
    assert (view("served")["workers"], overview["workers"]) == (1, 1)
    assert not [problem for problem in overview["problems"] if "served" in problem], overview["problems"]
    worker.close()
    until(lambda: (api("/workers"), count("served")), ([], 3))
    found = api("/jobs?" + urllib.parse.urlencode({"filter": "queue:served"}))["jobs"]
    attempts = [attempt for job in found for attempt in api(f"/jobs/{job['id']}")["attempts"]]
    assert {attempt["worker_name"] for attempt in attempts} == {"billing"}, attempts


# This case is last because its HTTP worker stays in the list of workers.
@case
def non_blocking_request_gets_messages_that_are_on_disk(channel):
    declare(channel, "stored")
    for _ in range(10):
        burst("stored", 4, b"x" * 4_000_000)
    # On a busy machine, the default lease could expire before the last check.
    body = json.dumps({"queues": ["stored"], "wait_ms": 0, "lease_ms": 3_600_000}).encode()
    headers = {"Content-Type": "application/json"}
    for number in range(34):
        assert channel.basic_get("stored", auto_ack=True)[0], number
    for number in range(6):
        request = urllib.request.Request(f"http://{HTTP}/api/v1/fetch", body, headers)
        with urllib.request.urlopen(request, timeout=60) as answer:
            assert json.load(answer)["jobs"], number
    assert channel.basic_get("stored")[0] is None


@case
def py_amqp_shares_its_prefetch_only_for_celery_tasks(channel):
    for name, headers, total in [("plain", {}, 6), ("tasks", {"task": "add", "id": "1"}, 3)]:
        shared = connect(product="py-amqp").channel()
        shared.basic_qos(prefetch_count=3)
        queues = [f"{name}.a", f"{name}.b"]
        for queue in queues:
            declare(channel, queue)
            burst(queue, 5, properties=Properties(headers=headers))
        got = [consume(queue, shared) for queue in queues]
        until(lambda got=got: sum(map(len, got)), total)
        assert sum(count(queue, "running") for queue in queues) == total


@case
def consumer_timeout_can_be_an_argument_of_the_consumer(channel):
    declare(channel, "impatient")
    burst("impatient", 1)
    hung = connect().channel()
    reason = ""
    try:
        consume("impatient", hung, arguments={"x-consumer-timeout": 50})
        until(lambda: hung.is_closed)
    except pika.exceptions.ChannelClosedByBroker as error:
        reason = error.reply_text
    assert "not acknowledged within 50 ms" in reason, reason


@case
def concurrent_transactions_do_not_exceed_a_length_limit(channel):
    declare(channel, "bounded", max_length=100, overflow="reject-publish")
    declare(channel, "unbounded")
    for queue in ("bounded", "unbounded"):
        channel.queue_bind(queue, "amq.direct", "both")
    publishers = [connect().channel() for _ in range(16)]
    for publisher in publishers:
        publisher.tx_select()
        for _ in range(50):
            publisher.basic_publish("amq.direct", "both", b"m")
    with ThreadPoolExecutor(16) as pool:
        commits = [pool.submit(publisher.tx_commit) for publisher in publishers]
    assert sum(commit.exception() is None for commit in commits) == 2
    assert (count("bounded"), count("unbounded")) == (100, 100)


for function in CASES:
    if not CHOSEN or function.__name__ in CHOSEN:
        print(function.__name__, flush=True)
        function(connect().channel())
        for connection in connections.copy():
            if connection.is_open:
                drop(connection)
        connections.clear()
        deadline = time.monotonic() + 60
        while any("Pika" in worker["client"] for worker in api("/workers")):
            assert time.monotonic() < deadline, "consumers outlive their connections"
            time.sleep(0.01)
