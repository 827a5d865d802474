"""Checks that a client program behaves alike on RabbitMQ, and on Windlass after an import of RabbitMQ's definitions.

  migration.py record RABBITMQ_SERVER    sets up RabbitMQ, and writes its export and what the program has observed
  migration.py check AMQP_PORT HTTP_PORT PASSWORD    runs the program, and compares what it observes with that file
"""

import base64
import json
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from urllib.parse import quote

import brokers
import pika
from pika.exceptions import ChannelClosedByBroker, NackError

HERE = Path(__file__).parent
TIMEOUT_S = 60
EXCHANGES = [
    ("/", "orders", "topic", {}),
    ("/", "jobs", "direct", {"alternate-exchange": "lost"}),
    ("/", "all", "fanout", {}),
    ("/", "by-header", "headers", {}),
    ("/", "lost", "fanout", {}),
    ("/", "dlx", "fanout", {}),
    ("shop", "orders", "direct", {}),
]
QUEUES = [
    ("/", "eu", {}),
    ("/", "paid", {"x-max-priority": 5}),
    ("/", "größe 1", {}),
    ("/", "unrouted", {}),
    ("/", "dead", {}),
    ("/", "short.policy", {}),
    ("/", "short.own", {"x-max-length": 1, "x-dead-letter-exchange": "lost"}),
    ("/", "short.strict", {}),
    ("/", "short.capped", {}),
    ("/", "expiring", {}),
    ("/", "pdf", {}),
    ("/", "any", {}),
    ("shop", "eu", {}),
    ("shop", "classic", {"x-queue-type": "classic"}),
]
BINDINGS = [
    ("/", "orders", "q", "eu", "orders.eu.#", {}),
    ("/", "orders", "q", "paid", "orders.*.paid", {}),
    ("/", "orders", "e", "all", "orders.us.*", {}),
    ("/", "all", "q", "größe 1", "", {}),
    ("/", "jobs", "q", "eu", "eu", {"note": 1}),
    ("/", "amq.direct", "q", "eu", "eu", {}),
    ("/", "lost", "q", "unrouted", "", {}),
    ("/", "dlx", "q", "dead", "", {}),
    ("/", "by-header", "q", "pdf", "", {"x-match": "all", "format": "pdf", "pages": 2}),
    ("/", "by-header", "q", "any", "", {"x-match": "any", "format": "pdf", "urgent": True}),
    ("shop", "orders", "q", "eu", "eu", {}),
]
POLICIES = [
    ("policies", "/", "everything", r"^(?!amq\.)", "queues", 0, {"max-length": 100, "queue-mode": "lazy"}),
    ("policies", "/", "short", r"^short\.", "queues", 1, {"max-length": 2, "dead-letter-exchange": "dlx"}),
    ("policies", "/", "strict", "strict$", "all", 2, {"max-length": 1, "overflow": "reject-publish"}),
    ("policies", "/", "expiring", "^expiring$", "queues", 1, {"message-ttl": 1, "dead-letter-exchange": "dlx"}),
    ("policies", "/", "alternate", "^(orders|jobs)$", "exchanges", 0, {"alternate-exchange": "dlx"}),
    ("operator-policies", "/", "cap", "capped", "queues", 0, {"max-length": 1}),
    ("policies", "shop", "poison", ".*", "quorum_queues", 0, {"delivery-limit": 1}),
]
#: The exchange, routing key and headers of each message.
MESSAGES = {
    "/": [
        *[("orders", key, None) for key in ("orders.eu.paid", "orders.eu.de.sent", "orders.us.paid", "other")],
        *[(exchange, key, None) for exchange, key in [("jobs", "eu"), ("jobs", "us"), ("amq.direct", "eu")]],
        *[("by-header", "", it) for it in ({"format": "pdf", "pages": 2}, {"format": "pdf"}, {"urgent": True}, {})],
        *[("", f"short.{name}", None) for name in ("policy", "own", "strict", "capped") for _ in range(3)],
        ("", "expiring", None),
    ],
    "shop": [("orders", "eu", None), ("orders", "orders.eu.paid", None), ("", "classic", None)],
}


class Broker:
    def __init__(self, amqp, http, password):
        self.amqp, self.http, self.password = amqp, http, password

    def api(self, method, segments, body=None, query=""):
        path = "/".join(quote(segment, safe="") for segment in segments)
        login = base64.b64encode(f"guest:{self.password}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        url = f"http://{brokers.HOST}:{self.http}/api/{path}{query}"
        try:
            with urllib.request.urlopen(urllib.request.Request(url, data, headers, method=method)) as response:
                return json.loads(response.read() or "null")
        except urllib.error.HTTPError as error:
            assert method == "GET", error.read()
            return error.code

    def connect(self, vhost):
        credentials = pika.PlainCredentials("guest", self.password)
        return pika.BlockingConnection(pika.ConnectionParameters(brokers.HOST, self.amqp, vhost, credentials))


def until(read, holds):
    end = time.monotonic() + TIMEOUT_S
    while not holds(value := read()):
        assert time.monotonic() < end, value
        time.sleep(0.1)
    return value


def set_up(broker):
    broker.api("PUT", ["vhosts", "shop"], {"default_queue_type": "quorum"})
    broker.api("PUT", ["users", "web"], {"password_hash": "", "tags": ""})
    for user, vhost, pattern in [("guest", "shop", ".*"), ("web", "shop", "^orders.*")]:
        read = pattern if user == "guest" else ""
        broker.api("PUT", ["permissions", vhost, user], {"configure": pattern, "write": pattern, "read": read})
    for route, vhost, name, pattern, to, priority, definition in POLICIES:
        body = {"pattern": pattern, "apply-to": to, "priority": priority, "definition": definition}
        broker.api("PUT", [route, vhost, name], body)
    for vhost in MESSAGES:
        with broker.connect(vhost) as connection:
            declare(connection.channel(), vhost)


def declare(channel, vhost):
    for _, name, kind, arguments in (it for it in EXCHANGES if it[0] == vhost):
        channel.exchange_declare(name, kind, durable=True, arguments=arguments)
    for _, name, arguments in (it for it in QUEUES if it[0] == vhost):
        channel.queue_declare(name, durable=True, arguments=arguments)
    for _, source, kind, destination, key, arguments in (it for it in BINDINGS if it[0] == vhost):
        bind = channel.queue_bind if kind == "q" else channel.exchange_bind
        bind(destination, source, key, arguments=arguments)


def publish(connection, vhost):
    """Returns the numbers of the refused messages."""
    channel, refused = connection.channel(), []
    channel.confirm_delivery()
    for number, (exchange, key, headers) in enumerate(MESSAGES[vhost]):
        try:
            channel.basic_publish(exchange, key, str(number), pika.BasicProperties(headers=headers))
        except NackError:
            refused.append(number)
    return refused


def drain(channel, queue):
    bodies = iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None)
    return sorted(map(int, bodies))


def monitor(broker):
    """Asks what Flower, KEDA and health checks ask."""
    fields = ["name", "vhost", "messages", "messages_ready", "messages_unacknowledged", "consumers"]

    def pick(queue):
        return {field: queue.get(field) for field in fields}

    # RabbitMQ counts only every few seconds.
    def one():
        return pick(broker.api("GET", ["queues", "/", "dead"]))

    def some():
        return broker.api("GET", ["queues", "/"], query="?page=1&use_regex=true&name=%5Eshort.%5Bop%5D&page_size=100")

    def shop():
        return list(map(pick, broker.api("GET", ["queues", "shop"])))

    page = until(some, lambda page: [it.get("messages") for it in page["items"]] == [1, 2])
    return {
        "one": until(one, lambda queue: queue["messages"] == 5),
        "page": {key: page[key] for key in ("page", "page_count", "filtered_count", "item_count")},
        "items": list(map(pick, page["items"])),
        "shop": until(shop, lambda queues: all(it["messages"] == 1 for it in queues)),
        "missing": [broker.api("GET", ["queues", *path]) for path in (["/", "absent"], ["absent", "eu"])],
        "alarms": broker.api("GET", ["health", "checks", "alarms"]),
    }


def observe(broker):
    """The program sends its messages before it declares anything, so they depend on the import alone."""
    connections = {vhost: broker.connect(vhost) for vhost in MESSAGES}
    seen = {"refused": {vhost: publish(connection, vhost) for vhost, connection in connections.items()}}
    seen["monitoring"] = monitor(broker)
    for vhost, connection in connections.items():
        channel = connection.channel()
        declare(channel, vhost)
        seen[vhost] = {name: drain(channel, name) for host, name, _ in QUEUES if host == vhost}
    channel = connections["shop"].channel()
    channel.queue_declare("eu", durable=True, arguments={"x-queue-type": "quorum"})
    channel.confirm_delivery()
    channel.basic_publish("", "eu", "poison")
    seen["deliveries"] = 0
    for method, _, _ in channel.consume("eu", inactivity_timeout=2):
        if method is None:
            break
        seen["deliveries"] += 1
        channel.basic_reject(method.delivery_tag)
    try:
        connections["/"].channel().queue_declare("short.policy", durable=True, arguments={"x-max-length": 2})
    except ChannelClosedByBroker as error:
        seen["policy as an argument"] = error.reply_code
    for connection in connections.values():
        connection.close()
    return seen


def record(program):
    [http] = brokers.free_ports(1)
    with brokers.rabbitmq(program, http) as amqp:
        broker = Broker(amqp, http, "guest")
        set_up(broker)
        definitions = broker.api("GET", ["definitions"])
        for user in definitions["users"]:
            user["password_hash"] = ""
        for name, value in [("definitions", definitions), ("observed", observe(broker))]:
            (HERE / f"{name}.json").write_text(json.dumps(value, indent=1, ensure_ascii=False) + "\n", "utf-8")


def check(amqp, http, password):
    seen, expected = observe(Broker(int(amqp), int(http), password)), json.loads((HERE / "observed.json").read_bytes())
    assert seen == expected, {key: (seen.get(key), value) for key, value in expected.items() if seen.get(key) != value}


if __name__ == "__main__":
    {"record": record, "check": check}[sys.argv[1]](*sys.argv[2:])
