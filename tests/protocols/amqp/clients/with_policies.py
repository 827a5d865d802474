"""Declares queues in the virtual host `shop`, whose policies migration.rs has imported. The argument is the port."""

import sys

import pika
from pika.exceptions import ChannelClosedByBroker

QUORUM = {"x-queue-type": "quorum"}
channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(sys.argv[1]), "shop")).channel()
channel.confirm_delivery()

# Clients may name the default type or leave it out, in either order.
for queue, declarations in ("orders.new", [{}, QUORUM, {}]), ("named", [QUORUM, {}]), ("orders.native", [{}, {}]):
    for arguments in declarations:
        channel.queue_declare(queue, durable=True, arguments=arguments)

# The policy has the minimum that this argument needs.
for _ in range(2):
    channel.queue_declare("orders.retried", durable=True, arguments={"x-delayed-retry-type": "failed"})

channel.queue_bind("named", "amq.fanout")
channel.basic_publish("amq.direct", "unbound", b"kept", mandatory=True)
assert channel.basic_get("named", auto_ack=True)[2] == b"kept"

channel.queue_unbind("log", "amq.topic", "o.#")

refusal = ""
try:
    channel.queue_declare("absent", passive=True)
except ChannelClosedByBroker as error:
    refusal = error.reply_text
assert "in vhost 'shop'" in refusal, refusal
