"""Declares and uses the topology of NServiceBus's transport for RabbitMQ, which itself needs .NET.

A delayed message has the bits of its delay as its routing key. Each bit has an exchange and a queue, in which the message
waits if that bit is set.
"""

import os

import pika

BITS = 28
DELIVERY = "nsb.v2.delay-delivery"

channel = pika.BlockingConnection(pika.URLParameters(os.environ["BROKER"])).channel()
channel.confirm_delivery()


def level(bit):
    return f"nsb.v2.delay-level-{bit:02}" if bit >= 0 else DELIVERY


channel.exchange_declare(DELIVERY, "topic", durable=True)
for bit in range(BITS):
    name, higher_bits = level(bit), "*." * (BITS - 1 - bit)
    arguments = {"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    arguments |= {"x-message-ttl": 1000 * 2**bit, "x-dead-letter-exchange": level(bit - 1)}
    channel.exchange_declare(name, "topic", durable=True)
    channel.queue_declare(name, durable=True, arguments=arguments)
    channel.queue_bind(name, name, f"{higher_bits}1.#")
    channel.exchange_bind(level(bit - 1), name, f"{higher_bits}0.#")

channel.exchange_declare("Shop.Sales", "fanout", durable=True)
channel.queue_declare("Shop.Sales", durable=True, arguments={"x-queue-type": "quorum"})
channel.queue_bind("Shop.Sales", "Shop.Sales", "")
channel.exchange_bind("Shop.Sales", DELIVERY, "#.Shop.Sales")

for seconds in 2 ** (BITS - 1), 0, 3:
    key = ".".join([*f"{seconds:0{BITS}b}", "Shop.Sales"])
    channel.basic_publish(level(BITS - 1), key, str(seconds), pika.BasicProperties(delivery_mode=2), mandatory=True)

deliveries = channel.consume("Shop.Sales", auto_ack=True, inactivity_timeout=60)
assert next(deliveries)[2] == b"0"
_, properties, body = next(deliveries)
assert (body, [death["queue"] for death in properties.headers["x-death"]]) == (b"3", [level(0), level(1)])
assert channel.queue_declare(level(BITS - 1), passive=True).method.message_count == 1
