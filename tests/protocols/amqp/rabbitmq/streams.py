"""Checks that a client program that uses streams behaves alike on RabbitMQ and on Windlass.

  streams.py record RABBITMQ_SERVER    runs the program on RabbitMQ, and writes what it has observed
  streams.py check AMQP_PORT    runs the program, and compares what it observes with that file

The program avoids the differences that docs/reference/streams.md lists.
For example, it waits for the confirm of each message,
so that each is a chunk of its own in RabbitMQ.
"""

import contextlib
import json
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import brokers
import pika
from pika.exceptions import (
    ChannelClosedByBroker,
    ConnectionClosedByBroker,
    UnroutableError,
)

OBSERVED = Path(__file__).with_name("observed_streams.json")
TIMEOUT_S = 60
#: How long a consumer waits for deliveries that must not come. A slow broker cannot fail because of it.
QUIET_S = 0.2
STREAM = {"x-queue-type": "stream"}
OFFSET = "x-stream-offset"
CASES = []


def case(function):
    CASES.append(function)
    return function


class Client:
    """A connection whose methods use the stream `name`, unless they are given another one."""

    def __init__(self, port, name):
        self.port, self.name = port, name
        self.connection = pika.BlockingConnection(pika.ConnectionParameters(brokers.HOST, port))
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()

    def close(self):
        if self.connection.is_open:
            self.connection.close()

    def declare(self, arguments=STREAM, name=None, durable=True, **flags):
        reply = self.channel.queue_declare(name or self.name, durable=durable, arguments=arguments, **flags).method
        return reply.queue

    def publish(self, *bodies, exchange="", key=None, **properties):
        for body in bodies:
            key = self.name if key is None else key
            self.channel.basic_publish(exchange, key, body, pika.BasicProperties(**properties), mandatory=True)

    def fill(self, bodies):
        self.declare()
        self.publish(*bodies)

    def consume(self, start="first", prefetch=100, name=None, channel=None, **options):
        channel = channel or self.connection.channel()
        if prefetch:
            channel.basic_qos(prefetch_count=prefetch)
        arguments = {} if start is None else {OFFSET: start}
        return Consumer(channel, name or self.name, {"arguments": arguments, **options})

    def outcome(self, action, *arguments, **options):
        """Runs an action on another connection, and returns "ok" or the error."""
        with contextlib.closing(Client(self.port, self.name)) as other:
            try:
                action(other, *arguments, **options)
            except ChannelClosedByBroker as error:
                return f"channel {error.reply_code}"
            except ConnectionClosedByBroker as error:
                return f"connection {error.reply_code}"
            except UnroutableError:
                return "returned"
        return "ok"

    def send(self, method, *arguments, **options):
        """Returns the outcome of a method of the channel whose first argument is the stream."""
        return self.outcome(lambda other: getattr(other.channel, method)(self.name, *arguments, **options))


class Consumer:
    def __init__(self, channel, queue, options):
        self.channel, self.deliveries, self.cancels = channel, [], []
        channel.add_on_cancel_callback(self.cancels.append)
        self.tag = channel.basic_consume(queue, lambda _, *delivery: self.deliveries.append(delivery), **options)

    def wait(self, holds):
        end = time.monotonic() + TIMEOUT_S
        while not holds() and self.channel.is_open and time.monotonic() < end:
            self.channel.connection.process_data_events(0.05)

    def receive(self, count):
        """Waits for `count` new deliveries, and returns them with any that follow."""
        self.wait(lambda: len(self.deliveries) >= count)
        self.channel.connection.sleep(QUIET_S)
        deliveries, self.deliveries = self.deliveries, []
        return deliveries

    def take(self, count):
        """Returns the new deliveries as text, each as `offset:body`."""
        deliveries = self.receive(count)
        return " ".join(f"{(it.headers or {}).get(OFFSET, '-')}:{body.decode()}" for _, it, body in deliveries)


def describe(delivery):
    method, properties, body = delivery
    fields = {name: value for name, value in vars(properties).items() if value is not None}
    # RabbitMQ converts the messages of a stream to AMQP 1.0 and back, which adds this default.
    fields.setdefault("delivery_mode", 1)
    for death in fields["headers"].get("x-death", []):
        del death["time"]
    route = {name: getattr(method, name) for name in ("exchange", "routing_key", "delivery_tag", "redelivered")}
    return {**route, **fields, "body": body.hex() if len(body) < 100 else len(body)}


@case
def declare(client):
    for number, flags in enumerate([{}, {"durable": False}, {"exclusive": True}, {"auto_delete": True}]):
        yield f"flags {flags}", client.outcome(Client.declare, name=f"flags.{number}", **flags)
    yield "reserved name", client.outcome(Client.declare, name="amq.stream")
    arguments = [
        *[("x-max-age", age) for age in ("1Y", "2M", "7D", "1h", "90m", "30s", "7d", "7", "0s", "1.5h", "1h30m", 7)],
        *[("x-max-length-bytes", size) for size in (20_000_000_000, 1, 0, -1, "1000")],
        ("x-stream-max-segment-size-bytes", 500_000),
        ("x-stream-filter-size-bytes", 32),
        ("x-initial-cluster-size", 1),
        ("x-queue-leader-locator", "balanced"),
        ("x-message-ttl", 1000),
        ("x-expires", 100_000),
        ("x-max-length", 10),
        ("x-max-priority", 5),
        ("x-overflow", "reject-publish"),
        ("x-dead-letter-exchange", "amq.fanout"),
        ("x-delivery-limit", 3),
        ("x-single-active-consumer", True),
        ("x-unknown", 1),
    ]
    for number, (name, value) in enumerate(arguments):
        yield f"{name} {value!r}", client.outcome(Client.declare, {**STREAM, name: value}, f"arguments.{number}")
    yield "x-max-age on a classic queue", client.outcome(Client.declare, {"x-max-age": "7D"})


@case
def declare_again(client):
    limits = {**STREAM, "x-max-age": "7D", "x-max-length-bytes": 1_000_000}
    yield "passive before", client.send("queue_declare", passive=True)
    yield "name", client.declare(limits)
    for name, arguments in {
        "the same": limits,
        "another age": {**limits, "x-max-age": "8D"},
        "another size": {**limits, "x-max-length-bytes": 2_000_000},
        "no limits": STREAM,
        "no arguments": {},
        "no type": {"x-max-age": "7D", "x-max-length-bytes": 1_000_000},
        "classic": {"x-queue-type": "classic"},
        "quorum": {"x-queue-type": "quorum"},
    }.items():
        yield name, client.outcome(Client.declare, arguments)
    for flags in [{"durable": False}, {"auto_delete": True}]:
        yield f"flags {flags}", client.outcome(Client.declare, limits, **flags)
    yield "passive", client.send("queue_declare", passive=True)
    yield "passive as classic", client.send("queue_declare", passive=True, arguments={"x-queue-type": "classic"})
    client.declare({}, "classic")
    yield "a classic queue as a stream", client.outcome(Client.declare, name="classic")
    client.declare(name="unlimited")
    yield "a limit for an unlimited stream", client.outcome(Client.declare, limits, "unlimited")


@case
def count(client):
    client.fill("abc")
    consumer = client.consume()
    consumer.take(3)

    def declared():
        return client.channel.queue_declare(client.name, passive=True).method

    # RabbitMQ counts the messages of a stream only every few seconds.
    consumer.wait(lambda: declared().message_count == 3)
    yield "messages", declared().message_count


@case
def bindings(client):
    client.declare()
    client.channel.exchange_declare("outer", "fanout", durable=True)
    client.channel.exchange_bind("amq.topic", "outer")
    for exchange, key in [("amq.topic", "eu.#"), ("amq.topic", "*.paid"), ("amq.direct", "k")]:
        client.channel.queue_bind(client.name, exchange, key)
    client.channel.queue_bind(client.name, "amq.headers", "", {"format": "pdf"})
    yield "missing exchange", client.send("queue_bind", "absent", "k")
    yield "default exchange", client.send("queue_bind", "", "k")
    yield "unbind a missing binding", client.send("queue_unbind", "amq.direct", "other")
    client.publish("default")
    client.publish("two bindings", exchange="amq.topic", key="eu.paid")
    client.publish("two exchanges", exchange="outer", key="eu.sent")
    client.publish("direct", exchange="amq.direct", key="k")
    client.publish("headers", exchange="amq.headers", key="", headers={"format": "pdf"})
    yield "no match", client.outcome(Client.publish, "x", exchange="amq.topic", key="us.sent")
    client.channel.queue_unbind(client.name, "amq.topic", "eu.#")
    yield "unbound", client.outcome(Client.publish, "x", exchange="amq.topic", key="eu.sent")
    client.publish("still bound", exchange="amq.topic", key="eu.paid")
    yield "deliveries", [f"{it.exchange}/{it.routing_key}: {body.decode()}" for it, _, body in client.consume().receive(6)]


@case
def transactions(client):
    client.declare()
    consumer, channel = client.consume(prefetch=3), client.connection.channel()
    channel.tx_select()
    channel.basic_publish("", client.name, "rolled back")
    channel.tx_rollback()
    for body in "abcd":
        channel.basic_publish("", client.name, body)
    yield "before the commit", consumer.take(0)
    channel.tx_commit()
    yield "after the commit", consumer.take(3)
    consumer = client.consume(prefetch=2, channel=channel)
    yield "consumer in a transaction", consumer.take(2)
    channel.basic_ack(2, multiple=True)
    yield "ack before the commit", consumer.take(0)
    channel.tx_rollback()
    yield "ack rolled back", consumer.take(0)
    channel.basic_ack(2, multiple=True)
    channel.tx_commit()
    yield "ack committed", consumer.take(2)


@case
def beside_a_queue(client):
    client.channel.exchange_declare("both", "fanout", durable=True)
    full = {"x-max-length": 1}
    for name in [client.declare(), client.declare(name="second"), client.declare({}, "beside"), client.declare(full, "short")]:
        client.channel.queue_bind(name, "both")
    client.publish("a", "b", exchange="both")
    yield "queue", client.consume(None, name="beside", auto_ack=True).take(2)
    yield "short queue", client.consume(None, name="short", auto_ack=True).take(1)
    yield "stream", client.consume().take(2)
    yield "second stream", client.consume(name="second").take(2)


@case
def dead_letters(client):
    client.declare()
    forward = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": client.name}
    source = client.declare(forward, "source")
    consumer = client.consume()
    client.publish("rejected", key=source, headers={"own": 1})
    client.channel.basic_reject(client.channel.basic_get(source)[0].delivery_tag, requeue=False)
    yield "rejected", list(map(describe, consumer.receive(1)))
    client.declare({"x-message-ttl": 1, **forward}, "expiring")
    client.publish("expired", key="expiring")
    yield "expired", list(map(describe, consumer.receive(1)))


@case
def offsets(client):
    client.declare()
    early = {start: client.consume(start) for start in ("first", "last", "next", 0, 2, "1h")}
    client.publish(*"ab")
    # Timestamps are whole seconds, and the age of 1 s must not include the first two messages.
    time.sleep(3)
    between = datetime.fromtimestamp(int(time.time()) - 1, UTC)
    late = {"1s": client.consume("1s")}
    client.publish(*"cd")
    for start in (None, "first", "last", "next", 0, 1, 3, 4, 5, "1h", "1Y"):
        late[start] = client.consume(start)
    late["between"] = client.consume(between)
    for year in (2001, 2100):
        late[f"year {year}"] = client.consume(datetime(year, 1, 1, tzinfo=UTC))
    far = client.consume(1000)
    client.publish(*"ef")
    for title, consumers in [("empty stream", early), ("later", late)]:
        for start, consumer in consumers.items():
            consumer.wait(lambda consumer=consumer: any(body == b"f" for *_, body in consumer.deliveries))
            yield f"{title}, {start}", consumer.take(0)
    yield "later, 1000", far.take(0)
    negative = []
    yield "negative", [client.outcome(lambda other: negative.append(other.consume(-1).take(6))), *negative]


@case
def consume(client):
    client.fill("a")
    for start in ("5", "7d", "1.5h"):
        yield f"offset {start!r}", client.outcome(Client.consume, start)
    # RabbitMQ closes the connection with an internal error for these, and Windlass closes the channel.
    for start in ("oldest", "FIRST", "", True, ["first"]):
        yield f"offset {start!r} is accepted", client.outcome(Client.consume, start) == "ok"
    yield "no prefetch", client.outcome(Client.consume, prefetch=0)
    yield "no_ack", client.outcome(Client.consume, auto_ack=True)
    yield "no_ack and no prefetch", client.outcome(Client.consume, prefetch=0, auto_ack=True)
    yield "exclusive", client.outcome(Client.consume, exclusive=True)
    yield "second exclusive", client.outcome(lambda other: [other.consume(exclusive=True) for _ in range(2)])
    for arguments in [{"x-unknown": 1}, {"x-cancel-on-ha-failover": True}]:
        yield f"arguments {arguments}", client.outcome(Client.consume, arguments=arguments)

    def with_channel_prefetch(other):
        other.channel.basic_qos(prefetch_count=10, global_qos=True)
        other.consume(prefetch=0, channel=other.channel)

    yield "prefetch only for the channel", client.outcome(with_channel_prefetch)
    yield "offset on a classic queue", client.outcome(Client.consume, name=client.declare({}, "plain"))
    yield "basic.get", client.send("basic_get")
    yield "basic.get with no_ack", client.send("basic_get", auto_ack=True)
    yield "purge", client.send("queue_purge")
    yield "still stored", client.consume().take(1)


@case
def credit(client):
    client.fill("abcdefghijklmnopqrstuvwxyz")
    consumer = client.consume(prefetch=4)
    channel = consumer.channel
    yield "prefetch", consumer.take(4)
    channel.basic_ack(2)
    yield "ack", consumer.take(1)
    channel.basic_ack(4, multiple=True)
    yield "ack multiple", consumer.take(3)
    for name, settle in {
        "nack with requeue": lambda: channel.basic_nack(5),
        "nack": lambda: channel.basic_nack(6, requeue=False),
        "reject with requeue": lambda: channel.basic_reject(7),
        "reject": lambda: channel.basic_reject(8, requeue=False),
    }.items():
        settle()
        yield name, consumer.take(1)
    channel.basic_nack(12, multiple=True)
    yield "nack multiple", consumer.take(4)
    channel.basic_ack(0, multiple=True)
    yield "ack all", consumer.take(4)
    channel.basic_recover(requeue=True)
    yield "recover", consumer.take(4)

    def ack_twice(other):
        second = other.consume(prefetch=1, channel=other.channel)
        second.take(1)
        other.channel.basic_ack(1)
        other.channel.basic_ack(1)
        other.declare()

    yield "ack twice", client.outcome(ack_twice)


@case
def two_consumers(client):
    client.fill("abc")
    slow = client.consume(prefetch=1)
    yield "slow", slow.take(1)
    fast = client.consume(channel=slow.channel)
    yield "fast, on the same channel", fast.take(3)
    slow.channel.basic_ack(4, multiple=True)
    yield "one ack for both", [slow.take(1), fast.take(0)]
    slow.channel.basic_cancel(slow.tag)
    slow.channel.basic_ack(5)
    client.publish("d")
    yield "after a cancel and a late ack", [fast.take(1), slow.take(0)]
    yield "the same tag again", client.consume(2, channel=slow.channel, consumer_tag=slow.tag).take(2)
    other = client.consume("next")
    slow.channel.close()
    yield "closing requeues nothing", [other.take(0), client.consume().take(4)]


@case
def delete(client):
    client.fill("ab")
    client.channel.queue_bind(client.name, "amq.direct", "deleted")
    consumer = client.consume()
    yield "before", consumer.take(2)
    yield "delete", client.send("queue_delete")
    consumer.wait(lambda: consumer.cancels)
    yield "cancelled", [it.method.consumer_tag == consumer.tag for it in consumer.cancels]
    consumer.channel.basic_ack(2, multiple=True)
    yield "passive", client.send("queue_declare", passive=True)
    yield "consume", client.outcome(Client.consume)
    yield "consume without an offset", client.outcome(Client.consume, None)
    yield "publish", client.outcome(Client.publish, "x")
    yield "delete again", client.send("queue_delete")
    client.fill("c")
    yield "old binding", client.outcome(Client.publish, "x", exchange="amq.direct", key="deleted")
    yield "declared again", client.consume(channel=consumer.channel).take(1)
    client.send("queue_delete")
    yield "the name for a classic queue", client.outcome(Client.declare, {})


@case
def properties(client):
    client.declare()
    texts = ("content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type", "app_id")
    others = {"delivery_mode": 2, "priority": 7, "timestamp": 1_700_000_000, "user_id": "guest"}
    messages = {
        "none": ("", {}),
        "all": (b"\0\xff", {name: name for name in texts} | others),
        "transient": ("a", {"delivery_mode": 1}),
        "expired": ("a", {"expiration": "0"}),
        "headers": ("a", {"headers": {"text": "ö", "number": -5, "large": 1 << 40, "flag": True, "void": None, "x-own": "x"}}),
        "nested headers": ("a", {"headers": {"x-list": [1, "a"], "x-table": {"a": 1}}}),
        "an offset from the publisher": ("a", {"headers": {OFFSET: 99}}),
        "a filter value": ("a", {"headers": {"x-stream-filter-value": "eu"}}),
        "CC and BCC": ("a", {"headers": {"CC": ["nobody"], "BCC": ["secret"]}}),
        "several frames": (bytes(300_000), {}),
    }
    for body, fields in messages.values():
        client.publish(body, **fields)
    deliveries = client.consume().receive(len(messages))
    yield from zip(messages, map(describe, deliveries), strict=True)
    # Clients in Go and Java cast the offset to a 64-bit integer, for which pika has a class of its own.
    yield "type of the offset", type(deliveries[0][1].headers[OFFSET]).__name__


def observe(port):
    seen = {}
    for run in CASES:
        with contextlib.closing(Client(port, run.__name__)) as client:
            seen |= {f"{run.__name__}: {name}": value for name, value in run(client)}
    return seen


def record(program):
    with brokers.rabbitmq(program) as port:
        lines = [f" {json.dumps(key)}: {json.dumps(value, sort_keys=True)}" for key, value in observe(port).items()]
    OBSERVED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def check(port):
    seen, expected = observe(int(port)), json.loads(OBSERVED.read_bytes())
    keys = [key for key in expected | seen if seen.get(key) != expected.get(key)]
    assert not keys, "".join(f"\n{key}\n  RabbitMQ: {expected.get(key)}\n  Windlass: {seen.get(key)}" for key in keys)


if __name__ == "__main__":
    {"record": record, "check": check}[sys.argv[1]](*sys.argv[2:])
