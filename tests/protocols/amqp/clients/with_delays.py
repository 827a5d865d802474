"""Tests the exchange type `x-delayed-message` on a server with a test clock. The arguments are its AMQP and HTTP ports."""

import json
import sys
import urllib.request

import pika
from pika.exceptions import ChannelClosedByBroker

HOUR_MS = 3_600_000
connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(sys.argv[1])))
channel = connection.channel()
channel.confirm_delivery()


def advance(ms):
    url = f"http://127.0.0.1:{sys.argv[2]}/api/v1/test/advance"
    urllib.request.urlopen(url, json.dumps({"ms": ms}).encode()).close()


def publish(exchange, body, delay, **properties):
    channel.basic_publish(exchange, "a.b", body, pika.BasicProperties(headers={"x-delay": delay}, **properties))


def drain(queue):
    return [body.decode() for body in iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None)]


def refusal(method, *arguments, **options):
    other = connection.channel()
    other.confirm_delivery()
    try:
        getattr(other, method)(*arguments, **options)
    except ChannelClosedByBroker as error:
        return error.reply_code
    return None


for _ in range(2):
    channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "topic"})
for queue, arguments in [("one", {}), ("two", {"x-message-ttl": 1_000})]:
    channel.queue_declare(queue, arguments=arguments)
    channel.queue_bind(queue, "later", "a.*")
    channel.queue_bind(queue, "amq.topic", "a.*")

publish("later", "second", str(2 * HOUR_MS), expiration="1000")
publish("later", "first", HOUR_MS)
for number, delay in enumerate([0, -5, None]):
    publish("later", f"now {number}", delay)
publish("amq.topic", "other exchange", HOUR_MS)
for ms, expected in [
    (0, ["now 0", "now 1", "now 2", "other exchange"]),
    (HOUR_MS - 1, []),
    (1, ["first"]),
    # A time to live starts when the message is due.
    (HOUR_MS + 999, ["second"]),
]:
    advance(ms)
    assert [drain("one"), drain("two")] == [expected] * 2, ms

publish("later", "expires", HOUR_MS, expiration="1000")
advance(HOUR_MS + 1_000)
assert drain("one") == []
# A consumer must still get the message if the server's timer is a little late.
publish("later", "at once", HOUR_MS, expiration="0")
advance(HOUR_MS + 100)
assert drain("one") == ["at once"]

assert refusal("exchange_declare", "later", "topic") == 406
assert refusal("exchange_declare", "untyped", "x-delayed-message") == 406
for delay in ["soon", "NaN", 10**15, True]:
    assert refusal("basic_publish", "later", "a.b", "", pika.BasicProperties(headers={"x-delay": delay})) == 406, delay
