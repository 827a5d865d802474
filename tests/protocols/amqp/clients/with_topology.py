"""Tests declaring, binding and deleting over AMQP and HTTP, also with limited tokens.

The arguments are the server's AMQP and HTTP addresses. A third argument means that the server has been killed and restarted.
"""

import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
from urllib.parse import quote

import pika
from celery import Celery
from pika.exceptions import ChannelClosedByBroker

ADMIN = os.environ["WINDLASS_ADMIN_TOKEN"]
NAMES = ["Shop.OrderPlaced, Shop_billing", "größe #1+2=3?", '"a\\b"\n', " mail", "ö" * 127]


def http(method, path, body=None):
    data = None if body is None else json.dumps(body).encode()
    headers = {"Authorization": f"Bearer {ADMIN}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{sys.argv[2]}/api/v1{path}", data, headers, method=method)
    try:
        with urllib.request.urlopen(request) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        return error.code


def queues():
    return {queue["name"] for queue in http("GET", "/queues")}


def url(name, role, patterns=()):
    secret = http("POST", "/tokens", {"name": name, "role": role, "queues": list(patterns)})["secret"]
    return f"amqp://any:{secret}@{sys.argv[1]}/"


def connect(address):
    return pika.BlockingConnection(pika.URLParameters(address))


def refusal(connection, method, *arguments, **options):
    """Returns the reply code with which the server closes the channel."""
    try:
        getattr(connection.channel(), method)(*arguments, **options)
    except ChannelClosedByBroker as error:
        return error.reply_code
    return None


def any_name_survives_a_restart_and_is_deleted_with_its_bindings():
    assert set(NAMES) <= queues()
    assert http("POST", "/publish/names", 1)["queues"] == len(NAMES)
    for name in NAMES:
        assert channel.basic_get(name, auto_ack=True)[2] == name.encode()
        assert http("DELETE", f"/queues/{quote(name, safe='')}") == {"count": 1}, name
    assert http("POST", "/publish/names", 1)["queues"] == 0
    assert not set(NAMES) & queues() and "mail" in queues()
    channel.queue_declare(NAMES[0], durable=True, arguments={"x-message-ttl": 5})


def declares_are_validated():
    for arguments in [{"x-queue-type": "qorum"}, {"x-max-age": "7D"}]:
        assert refusal(admin, "queue_declare", "log", durable=True, arguments=arguments) == 406
    channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "7D"})
    assert http("GET", "/streams/log")["max_age_ms"] == 7 * 86_400_000 and "log" not in queues()
    channel.queue_declare("typed", durable=True, arguments={"x-queue-type": "quorum", "x-queue-mode": "lazy"})
    assert refusal(admin, "queue_declare", "typed", durable=True) == 406
    assert refusal(admin, "queue_declare", "windlass.deleted.x", durable=True) == 406
    assert refusal(admin, "queue_declare", "amq.mine") == 403
    assert refusal(admin, "queue_declare", "two words", passive=True) == 404
    assert refusal(admin, "exchange_declare", "later", "x-delayed-message") == 406
    assert http("POST", "/jobs", {"kind": "k", "queue": "a,b"}) in (400, 422)
    for name in NAMES:
        assert channel.queue_declare(name, durable=True).method.queue == name
        channel.queue_bind(name, "amq.topic", "names")
        channel.basic_publish("", name, name.encode())


def bindings_follow_the_protocol():
    channel.queue_declare("bound")
    # pika would send the name of the queue for a routing key of None.
    channel.queue_bind("", "amq.direct", "")
    channel.basic_publish("amq.direct", "bound", b"by name", mandatory=True)
    for arguments in [{"a": 1, "b": 2}, {"a": 2}]:
        channel.queue_bind("bound", "amq.direct", "twice", arguments)
    channel.queue_unbind("bound", "amq.direct", "twice", {"a": 2})
    channel.basic_publish("amq.direct", "twice", b"by the other binding", mandatory=True)
    channel.queue_unbind("bound", "amq.direct", "twice", {"b": 2, "a": 1})
    assert http("GET", "/route?exchange=amq.direct&key=twice") == []


def limited_tokens_cannot_exceed_their_permissions():
    http("POST", "/jobs", {"kind": "k", "queue": "mail"})
    producer = connect(url("producer", "producer"))
    assert refusal(producer, "queue_declare", "mail", exclusive=True) == 405
    assert refusal(producer, "queue_declare", "mail", arguments={"x-max-length": 0}) == 403
    assert refusal(producer, "basic_get", "mail") == 403
    http("POST", "/schedules", {"name": "nightly", "kind": "k", "queue": "reports", "every_ms": 86_400_000})
    assert refusal(producer, "queue_declare", "reports", exclusive=True) == 405
    assert refusal(producer, "queue_declare", "reports", auto_delete=True) == 403
    channel.queue_declare("mail", durable=True, arguments={"x-max-length": 100})
    channel.exchange_declare("payroll.ex")
    shop = connect(url("operator", "operator", ["shop*"]))
    assert refusal(shop, "exchange_delete", "payroll.ex") == 403
    assert refusal(shop, "queue_declare", "mail", passive=True) == 403
    assert refusal(shop, "queue_declare", "payroll", exclusive=True) == 403
    own = shop.channel()
    own.confirm_delivery()
    own.exchange_declare("shop.ex")
    channel.queue_bind("mail", "shop.ex", "k")
    own.basic_publish("shop.ex", "k", b"", mandatory=True)
    own.exchange_delete("shop.ex")
    replies = own.queue_declare("", exclusive=True).method.queue
    own.basic_publish("", replies, b"reply")
    assert own.basic_get(replies)[2] == b"reply"
    audited = [(entry["operation"], entry["target"]) for entry in http("GET", "/audit")["entries"]]
    assert {("queue.restrict", "queue mail"), ("exchange.delete", "exchange shop.ex")} <= set(audited), audited


def celery_works_with_limited_tokens():
    patterns = ["shop*", "reply.shop.pidbox"]
    settings = {"task_default_queue": "shop", "control_exchange": "shop", "event_exchange": "shop.events"}
    program = f"""
from celery import Celery
app = Celery(broker={url("worker", "worker", patterns)!r}, backend="rpc://")
app.conf.update({settings!r})
@app.task(name="add")
def add(a, b):
    return a + b
app.worker_main(["worker", "--pool=solo", "--hostname=shop@test", "--loglevel=ERROR"])
"""
    worker = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.DEVNULL)
    try:
        app = Celery(broker=url("web", "producer", patterns), backend="rpc://")
        app.conf.update(settings)
        assert app.send_task("add", [1, 2]).get(timeout=60) == 3
        assert app.control.ping(["shop@test"], timeout=60) == [{"shop@test": {"ok": "pong"}}]
    finally:
        worker.kill()
        worker.wait()


admin = connect(f"amqp://any:{ADMIN}@{sys.argv[1]}/")
channel = admin.channel()
channel.confirm_delivery()
if len(sys.argv) > 3:
    any_name_survives_a_restart_and_is_deleted_with_its_bindings()
else:
    declares_are_validated()
    bindings_follow_the_protocol()
    limited_tokens_cannot_exceed_their_permissions()
    celery_works_with_limited_tokens()
