"""Tests `windlass bulk return`."""

import json
import os
import subprocess
import time

import pika

channel = pika.BlockingConnection(pika.URLParameters(os.environ["BROKER"])).channel()


def windlass(*arguments, token=""):
    command = [os.environ["WINDLASS"], "--json", *arguments]
    return json.loads(subprocess.check_output(command, env={**os.environ, "WINDLASS_ACCESS_TOKEN": token}))


def until_ready(queue, count):
    deadline = time.monotonic() + 60
    while (found := channel.queue_declare(queue, passive=True).method.message_count) != count:
        assert time.monotonic() < deadline, f"{queue} has {found} messages instead of {count}"
        time.sleep(0.01)


def reject(queue, count, **arguments):
    arguments |= {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}
    channel.queue_declare(queue, durable=True, arguments=arguments)
    channel.queue_bind(queue, "amq.topic", f"{queue}.*")
    for number in range(count):
        properties = pika.BasicProperties(type=queue, headers={"number": number})
        channel.basic_publish("amq.topic", f"{queue}.eu", json.dumps({"n": number}), properties)
        channel.basic_reject(channel.basic_get(queue)[0].delivery_tag, requeue=False)


def take_all(queue):
    messages = iter(lambda: channel.basic_get(queue, auto_ack=True), (None, None, None))
    return [(got.exchange, got.routing_key, properties.headers["number"], json.loads(body)["n"]) for got, properties, body in messages]


def originals(queue, numbers):
    return [("amq.topic", f"{queue}.eu", number, number) for number in numbers]


channel.queue_declare("failed", durable=True)
reject("mail", 1_100)
reject("short", 5, **{"x-max-length": 2})
reject("gone", 1)
channel.basic_publish("", "failed", "not a dead letter")
until_ready("failed", 1_107)
channel.queue_delete("gone")
# This queue has had the messages already.
channel.queue_declare("audit", durable=True)
channel.queue_bind("audit", "amq.topic", "#")

assert windlass("bulk", "return", "failed", "args.n:3", "--dry-run")["queues"] == {"mail": 1, "short": 1}
counted = windlass("bulk", "return", "failed", "--dry-run")
assert (counted["queues"], sum(counted["skipped"].values())) == ({"mail": 1_100, "short": 5}, 2), counted
assert windlass("bulk", "return", "failed", "--yes", "kind:mail", "--limit", "3")["queues"] == {"mail": 3}
rest = windlass("bulk", "return", "failed", "--yes")
assert (rest["queues"], rest["skipped"]["queue short is full"]) == ({"mail": 1_097, "short": 2}, 3), rest
assert take_all("mail") == originals("mail", range(1_100))
assert take_all("short") == originals("short", range(2))
assert take_all("audit") == []
until_ready("failed", 5)
skipped = subprocess.run([os.environ["WINDLASS"], "bulk", "return", "failed", "--yes", "kind:gone"], capture_output=True, check=False)
assert (skipped.returncode, b"skipped 1 job" in skipped.stdout) == (1, True), skipped

admin = windlass("token", "create", "root", "--role", "admin")["secret"]
limited = windlass("token", "create", "one", "--role", "operator", "--queue", "failed", token=admin)["secret"]
assert windlass("bulk", "return", "failed", "--yes", token=limited)["count"] == 0
assert windlass("bulk", "return", "failed", "--yes", token=admin)["queues"] == {"short": 2}
