"""Tests routing, transactions and consumers when a quota, a full queue or a hung client is in the way.

The arguments are the AMQP and HTTP ports of a server with a test clock, and the groups or names of the cases to run.
"""

import contextlib
import faulthandler
import json
import sys
import time
import urllib.request

import pika
import pika.frame
import pika.spec
from pika import BasicProperties as Properties
from pika.exceptions import ChannelClosedByBroker

AMQP, HTTP, *CHOSEN = sys.argv[1:]
MIB = 1 << 20
CASES = []
connections = []
#: The server may block a connection as soon as its own messages have filled the quota, and says so only once.
blocked_connections = set()


def case(group):
    return lambda function: CASES.append((group, function))


def connect(name="", heartbeat=0):
    parameters = pika.ConnectionParameters(
        "127.0.0.1", int(AMQP), heartbeat=heartbeat, client_properties={"connection_name": name}, blocked_connection_timeout=30
    )
    connections.append(pika.BlockingConnection(parameters))
    connections[-1].add_on_connection_blocked_callback(lambda it, _: blocked_connections.add(it))
    connections[-1].add_on_connection_unblocked_callback(lambda it, _: blocked_connections.discard(it))
    return connections[-1].channel()


def api(path, body=None, method=None, base="/api/v1"):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{HTTP}{base}{path}", data, method=method)
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


def until(probe, expected=True):
    deadline = time.monotonic() + 30
    while (found := probe()) != expected:
        assert time.monotonic() < deadline, f"{found!r} instead of {expected!r}"
        for connection in connections:
            connection.process_data_events(0.005)


def count(queue, state="ready"):
    return api(f"/queues/{queue}")["queue"]["counts"].get(state, 0)


def length(stream):
    return channel.queue_declare(stream, passive=True).method.message_count


def declare(queue, **arguments):
    channel.queue_declare(queue, durable=True, arguments={f"x-{name.replace('_', '-')}": it for name, it in arguments.items()})


def publish(queue, *bodies):
    for body in bodies:
        channel.basic_publish("", queue, body)


def consume(queue, own, prefetch=0, **arguments):
    """Starts a consumer that does not acknowledge, and returns the list of its deliveries."""
    got = []
    own.basic_qos(prefetch_count=prefetch)
    own.basic_consume(queue, lambda _, *delivery: got.append(delivery), arguments=arguments)
    return got


def returns(got):
    return [(properties.headers or {}).get("x-delivery-count", 0) for _, properties, _ in got]


def set_quota(max_bytes):
    api("/namespaces/default", {"max_bytes": max_bytes}, "PUT")


def reach_quota():
    declare("ballast")
    publish("ballast", bytes(2 * MIB))
    set_quota(MIB)


def blocked(own, *queues):
    """Publishes to each queue, and waits until the server reports that the connection is blocked."""
    for queue in queues:
        own.basic_publish("", queue, b"blocked")
    until(lambda: own.connection in blocked_connections)
    return own


def socket_of(own):
    """Takes the socket of a channel away from pika, which then sends nothing more."""
    connections.remove(own.connection)
    socket = own.connection._impl._transport._sock
    socket.setblocking(True)
    return socket


def send_commit(own):
    socket = socket_of(own)
    socket.sendall(pika.frame.Method(own.channel_number, pika.spec.Tx.Commit()).marshal())
    return socket


def is_connected(name):
    return name in str(api("/connections", base="/api"))


@case("routing")
def blocked_publisher_stops_no_forwarding_and_no_dead_letters():
    declare("log", queue_type="stream")
    declare("parsed")
    declare("raw", dead_letter_exchange="", dead_letter_routing_key="log")
    publish("raw", b"forwarded", b"dead")
    reach_quota()
    blocked(connect(), "log", "parsed")
    own = connect()
    own.confirm_delivery()
    method, _, body = own.basic_get("raw")
    for destination in ("log", "parsed"):
        own.basic_publish("", destination, body)
    own.basic_ack(method.delivery_tag)
    own.basic_reject(own.basic_get("raw")[0].delivery_tag, requeue=False)
    until(lambda: (length("log"), count("parsed")), (2, 1))
    set_quota(None)
    got = consume("log", own, 10, **{"x-stream-offset": "first"})
    until(lambda: [(it.headers["x-stream-offset"], body) for _, it, body in got], list(enumerate([b"forwarded", b"dead", b"blocked"])))


@case("routing")
def messages_of_one_publisher_stay_in_order_in_a_stream():
    declare("journal", queue_type="stream")
    declare("input")
    publish("input", b"x")
    reach_quota()
    own = blocked(connect(), "journal")
    own.basic_get("input")
    own.basic_publish("", "journal", b"later")
    own.queue_declare("input", passive=True)
    set_quota(None)
    got = consume("journal", connect(), 10, **{"x-stream-offset": "first"})
    until(lambda: [body for *_, body in got], [b"blocked", b"later"])


@case("routing")
def held_message_survives_missed_heartbeats():
    declare("timed", message_ttl=60_000)
    declare("plain")
    reach_quota()
    own = blocked(connect("silent", heartbeat=1), "plain")
    own.basic_publish("", "timed", b"held")
    with socket_of(own):
        until(lambda: is_connected("silent"), False)
    set_quota(None)
    until(lambda: count("timed"), 1)


@case("routing")
def large_dead_letter_reaches_many_streams_and_a_subscribed_queue_once():
    streams = [f"copy.{number}" for number in range(7)]
    channel.exchange_declare("copies", "fanout")
    declare("audit")
    channel.queue_bind("audit", "copies")
    for stream in streams:
        declare(stream, queue_type="stream")
        channel.queue_bind(stream, "copies")
    api("/subscriptions/audit", {"stream": streams[-1]}, "PUT")
    declare("rejected", dead_letter_exchange="copies")
    declare("closed", dead_letter_exchange="copies", max_length=0, overflow="reject-publish-dlx")
    publish("rejected", bytes(4_000_000))
    channel.basic_reject(channel.basic_get("rejected")[0].delivery_tag, requeue=False)
    with contextlib.suppress(pika.exceptions.NackError):
        publish("closed", bytes(4_000_000))
    until(lambda: [length(stream) for stream in streams], [2] * 7)
    until(lambda: (length("audit"), count("audit"), count("rejected", "dead")), (2, 2, 0))


@case("routing")
def header_bindings_with_the_same_rule_are_removed_separately():
    declare("zoned")
    spellings = [{"zone": "a"}, {"x-match": "all", "zone": "a"}]
    for arguments in spellings:
        channel.queue_bind("zoned", "amq.headers", arguments=arguments)
    for arguments in spellings:
        channel.queue_unbind("zoned", "amq.headers", arguments=dict(reversed(arguments.items())))
        channel.basic_publish("amq.headers", "", b"x", Properties(headers={"zone": "a"}))
        assert length("zoned") == 1


@case("transactions")
def refused_commit_stores_nothing_and_counts_no_return():
    declare("orders", queue_type="quorum", delivery_limit=1)
    declare("open")
    declare("full", max_length=1, overflow="reject-publish")
    # Some of these are prefetched, but still wait for the socket.
    publish("orders", *[bytes(MIB)] * 24)
    publish("full", b"x")
    for _ in range(4):
        own = connect()
        own.tx_select()
        got = consume("orders", own)
        until(lambda got=got: bool(got))
        for queue in ("open", "full"):
            own.basic_publish("", queue, b"x")
        own.basic_ack(1)
        try:
            own.tx_commit()
            raise AssertionError("a full queue took the message")
        except ChannelClosedByBroker as error:
            assert error.reply_code == 406
        socket_of(own).close()
    got = consume("orders", connect())
    until(lambda: returns(got), [0] * 24)
    assert count("open") == 0


@case("transactions")
def limits_and_times_count_at_the_commit():
    declare("brief", message_ttl=5_000)
    declare("own")
    declare("delayed")
    declare("emptied", max_length=1, overflow="reject-publish")
    channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.queue_bind("delayed", "later")
    publish("emptied", b"x")
    own = connect()
    own.tx_select()
    own.basic_publish("", "brief", b"x")
    own.basic_publish("", "own", b"x", Properties(expiration="5000"))
    own.basic_publish("later", "", b"x", Properties(headers={"x-delay": 5_000}))
    own.basic_publish("", "emptied", b"x")
    own.queue_purge("emptied")
    api("/test/advance", {"ms": 10_000})
    own.tx_commit()
    queues = ("brief", "own", "delayed", "emptied")
    assert [count(queue) for queue in queues] == [1, 1, 0, 1]
    api("/test/advance", {"ms": 5_001})
    until(lambda: [count(queue) for queue in queues], [0, 0, 1, 1])


@case("transactions")
def commit_of_a_client_that_dies_settles_its_deliveries():
    for queue in ("source", "sink"):
        declare(queue)
    for done in range(1, 11):
        publish("source", b"x")
        own = connect()
        own.tx_select()
        own.basic_ack(own.basic_get("source")[0].delivery_tag)
        own.basic_publish("", "sink", bytes(MIB))
        send_commit(own).close()
        until(lambda: (count("sink"), count("source", "running"), count("source")), (done, 0, 0))


@case("transactions")
def quota_does_not_split_a_transaction():
    declare("bulk")
    own = connect("importer")
    own.tx_select()
    set_quota(api("/usage")["bytes"] + 2 * MIB)
    for _ in range(10):
        own.basic_publish("", "bulk", bytes(MIB))
    own.tx_commit()
    assert count("bulk") == 10
    send_commit(blocked(own, "bulk")).close()
    until(lambda: is_connected("importer"), False)
    patient = connect()
    patient.tx_select()
    with send_commit(blocked(patient, "bulk", "bulk")):
        assert count("bulk") == 10
        set_quota(None)
        until(lambda: count("bulk"), 12)


@case("transactions")
def commit_reaches_a_queue_that_was_declared_again():
    declare("again")
    own = connect()
    own.tx_select()
    own.basic_publish("", "again", b"x")
    own.queue_delete("again")
    declare("again")
    own.tx_commit()
    assert count("again") == 1


def hung_and_standby(queue, **arguments):
    """Returns the socket of a single active consumer that holds two messages, and the deliveries of the next."""
    declare(queue, queue_type="quorum", single_active_consumer=True, **arguments)
    publish(queue, b"1", b"2")
    hung = connect()
    held = consume(queue, hung, prefetch=3)
    until(lambda: len(held), 2)
    return socket_of(hung), consume(queue, connect())


def assert_closed(socket, text):
    socket.settimeout(30)
    with socket:
        close = pika.frame.decode_frame(socket.recv(4_096))[1].method
    assert close.reply_code == 406 and text in close.reply_text, close


@case("consumers")
def timeout_closes_the_channel_and_counts_one_return():
    # Like a lease, the timeout ignores the test clock.
    began = time.monotonic()
    hung, got = hung_and_standby("timeout", consumer_timeout=3_000)
    assert_closed(hung, "timed out")
    assert time.monotonic() - began >= 3
    until(lambda: returns(got), [1, 0])
    declare("timeout.log", queue_type="stream", consumer_timeout=1)
    declare("timeout.text", consumer_timeout="soon")


@case("consumers")
def retry_and_cancel_replace_a_hung_consumer():
    for action, expected in [("retry", [0, 1]), ("cancel", [0])]:
        hung, got = hung_and_standby(action)
        api("/test/advance", {"ms": 60_000})
        held = api(f"/jobs?queue={action}&state=running")["jobs"][0]
        api(f"/jobs/{held['id']}/{action}", {})
        assert_closed(hung, "an operator")
        until(lambda got=got: sorted(returns(got)), expected)


@case("consumers")
def limit_of_an_operator_holds_deliveries_back():
    declare("limited")
    own = connect("limited")
    got = consume("limited", own)
    api("/workers/limited/limit", {"concurrency": 2}, "PUT")
    publish("limited", *[b"x"] * 6)
    until(lambda: (len(got), count("limited")), (2, 4))
    own.basic_ack(1)
    until(lambda: (len(got), count("limited")), (3, 3))
    api("/workers/limited/limit", {}, "PUT")
    until(lambda: len(got), 6)


@case("consumers")
def early_cancel_leaves_the_consumer_alone_and_the_alert_names_the_repair():
    declare("ledger", single_active_consumer=True)
    publish("ledger", b"1", b"2")
    own = connect()
    got = consume("ledger", own, prefetch=1)
    until(lambda: len(got), 1)
    (held,) = api("/jobs?queue=ledger&state=running")["jobs"]
    api(f"/jobs/{held['id']}/cancel", {})
    api("/test/advance", {"ms": 6 * 60_000})
    until(lambda: f"replace it with `windlass job retry {held['id']}`" in str(api("/alerts")))
    own.basic_ack(1)
    until(lambda: len(got), 2)


@case("consumers")
def priority_displaces_the_single_active_consumer_of_a_quorum_queue():
    for kind, winner in [("quorum", "high"), ("classic", "low")]:
        declare(kind, queue_type=kind, single_active_consumer=True)
        low, high = connect("low"), connect("high")
        got = {"low": consume(kind, low)}
        publish(kind, b"1")
        until(lambda got=got: len(got["low"]), 1)
        got["high"] = consume(kind, high, **{"x-priority": 5})
        publish(kind, b"2")
        high.connection.sleep(0.2)
        assert not got["high"]
        low.basic_ack(1)
        until(lambda messages=got[winner]: [body for *_, body in messages[-1:]], [b"2"])
        listed = [it for it in api("/consumers", base="/api") if it["queue"]["name"] == kind]
        assert {it["consumer_tag"]: it["active"] for it in listed} == {name: name == winner for name in got}
        high.close()
        until(lambda got=got: [body for *_, body in got["low"]], [b"1", b"2"])


for group, function in CASES:
    if group in CHOSEN or function.__name__ in CHOSEN:
        print(function.__name__, flush=True)
        # A publish that waits for its confirm has no timeout.
        faulthandler.dump_traceback_later(180, exit=True)
        channel = connect()
        channel.confirm_delivery()
        function()
        set_quota(None)
        for connection in connections:
            connection._impl._transport._sock.close()
        connections.clear()
        until(lambda: api("/connections", base="/api"), [])
