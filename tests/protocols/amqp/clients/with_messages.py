"""Tests headers, dead letters, job events and counters through both AMQP and HTTP.

The arguments are the AMQP address, the HTTP address, and optionally the names of the cases to run.
"""

import base64
import json
import sys
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
import warnings

import pika
from pika import BasicProperties as Properties
from pika.exceptions import ChannelClosedByBroker, NackError

warnings.simplefilter("ignore", DeprecationWarning)

AMQP, HTTP, *CHOSEN = sys.argv[1:]
SERVER = pika.URLParameters(f"amqp://{AMQP}/%2F")
connection = pika.BlockingConnection(SERVER)
CASES = []


def case(function):
    CASES.append(function)
    return function


def api(method, path, body=None, headers=None):
    data = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json", **(headers or {})}
    request = urllib.request.Request(f"http://{HTTP}/api/v1{path}", data, headers, method=method)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return json.load(answer)


def status_of(*request):
    try:
        api(*request)
    except urllib.error.HTTPError as error:
        return error.code
    return 200


def jobs(query):
    return api("GET", "/jobs?" + urllib.parse.urlencode({"filter": query}))["jobs"]


def count(queue, state="ready"):
    found = [view for view in api("GET", "/queues") if view["name"] == queue]
    return found[0]["counts"].get(state, 0) if found else 0


def dropped(reason):
    with urllib.request.urlopen(f"http://{HTTP}/metrics", timeout=60) as answer:
        prefix = f'windlass_messages_dropped_total{{reason="{reason}"}} '
        return next(int(line[len(prefix) :]) for line in answer.read().decode().splitlines() if line.startswith(prefix))


def until(probe, expected=True):
    deadline = time.monotonic() + 60
    while (found := probe()) != expected:
        assert time.monotonic() < deadline, f"{found} instead of {expected}"
        connection.sleep(0.02)


def declare(channel, name, dead_letters=None, **arguments):
    arguments = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
    if dead_letters:
        arguments |= {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead_letters}
    channel.queue_declare(name, durable=True, arguments=arguments)


def take(channel, queue):
    until(lambda: count(queue) > 0)
    return channel.basic_get(queue, auto_ack=True)[1:]


def refusal(*message, server=SERVER):
    # Use a separate connection, because pika re-raises a channel's error in later calls on the same connection.
    with pika.BlockingConnection(server) as own:
        channel = own.channel()
        channel.confirm_delivery()
        try:
            channel.basic_publish(*message)
        except ChannelClosedByBroker as error:
            return error.reply_code
    return None


@case
def headers_are_filtered_searched_and_delivered_to_other_protocols(channel):
    api("PUT", "/subscriptions/acme", {"topics": ["inv.#"], "filter": "header.tenant:acme"})
    for tenant in ("acme", "other"):
        headers = {"tenant": tenant, "n": 7, "path": ["a", {"b": True}]}
        channel.basic_publish("amq.topic", "inv.x", b"1", Properties(headers=headers, correlation_id="c1"))
    assert len(jobs("header.tenant:acme header.n:7")) == count("acme") == len(jobs("c1 queue:acme")) == 1
    [view] = jobs("queue:acme")
    assert ["tenant", "acme"] in view["message_headers"] and "tenant" not in dict(view["headers"]), view
    [job] = api("POST", "/fetch", {"queues": ["acme"]})["jobs"]
    assert (job["headers"]["path"], job["headers"]["amqp-correlation-id"]) == ('["a",{"b":true}]', "c1"), job


def page(path):
    with urllib.request.urlopen(f"http://{HTTP}{path}", timeout=60) as answer:
        return answer.read().decode()


@case
def page_of_a_message_lists_its_copies_for_amqp_and_http(channel):
    queues = ["copy.a", "copy.b", "copy.c"]
    for queue in queues:
        declare(channel, queue)
        channel.queue_bind(queue, "amq.topic", "copied.*")
    trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
    channel.basic_publish("amq.topic", "copied.amqp", b"1", Properties(headers={"traceparent": trace}))
    api("POST", "/publish/copied.http", 1)
    for key in ("copied.amqp", "copied.http"):
        copies = jobs(f"exchange:amq.topic routing_key:{key}")
        [shared] = {job["id"] for job in copies}
        html = page(f"/jobs/{shared}?queue=copy.a")
        assert len(copies) == 3 and all(f"/jobs/{shared}?queue={queue}" in html for queue in queues[1:]), html
    [job] = api("POST", "/fetch", {"queues": ["copy.a"]})["jobs"]
    assert job["headers"]["traceparent"] == trace, job


@case
def replayed_dead_letter_is_dead_lettered_again(channel):
    declare(channel, "replay.dead")
    declare(channel, "replay", "replay.dead")
    channel.basic_publish("", "replay", b"1")
    for _ in range(2):
        until(lambda: count("replay") > 0)
        channel.basic_reject(channel.basic_get("replay")[0].delivery_tag, requeue=False)
        until(lambda: count("replay.dead"), 1)
        [letter] = jobs("queue:replay.dead state:ready")
        api("POST", f"/jobs/{letter['id']}/copy?queue=replay.dead", {"changes": {"queue": "replay"}, "delete": True})
    channel.queue_delete("replay")


@case
def publisher_is_listed_as_a_connection_and_its_exclusive_queue_as_temporary(_):
    named = pika.URLParameters(f"amqp://{AMQP}/%2F")
    named.client_properties = {"connection_name": "checkout"}
    with pika.BlockingConnection(named) as own:
        name = own.channel().queue_declare("", exclusive=True).method.queue
        [listed] = [one for one in api("GET", "/connections") if one["client"].startswith("checkout")]
        assert (listed["protocol"], listed["worker"]) == ("amqp", False), listed
        assert "checkout" in page("/workers")
        assert "temporary queue" in page("/queues") and name not in page("/queues")
        assert name in page("/queues?temporary=yes")
    until(lambda: any(one["client"].startswith("checkout") for one in api("GET", "/connections")), False)


@case
def large_and_binary_properties_arrive_unchanged_also_as_dead_letters(channel):
    declare(channel, "large", "large.dead")
    declare(channel, "large.dead")
    headers = {"argsrepr": "漢" * 40_000} | {f"h{n}": n for n in range(200)}
    sent = Properties(headers=headers, correlation_id=b"\xff\xfe\x01\x80", content_type="t" * 255)
    channel.basic_publish("", "large", b"m", sent)
    method, got, _ = channel.basic_get("large")
    assert vars(got) == vars(sent)
    channel.basic_reject(method.delivery_tag, requeue=False)
    got, _ = take(channel, "large.dead")
    assert got.headers["x-death"][0]["count"] == 1 and headers.items() <= got.headers.items()


@case
def headers_set_unique_keys_and_groups(channel):
    declare(channel, "once")
    for _ in range(3):
        channel.basic_publish("", "once", b"m", Properties(headers={"windlass-unique": "{}", "windlass-group": 7}))
    assert len(jobs("queue:once header.windlass-group:7")) == count("once") == 1
    # A refused message does not affect other messages in the same batch.
    plain = connection.channel()
    for body, headers in [(b"a", None), (b"m", {"windlass-unique": {"on_conflict": "refuse"}}), (b"b", None)]:
        plain.basic_publish("", "once", body, Properties(headers=headers))
    until(lambda: count("once"), 3)
    assert refusal("", "once", b"m", Properties(headers={"windlass-unique": "yes"})) == 406


@case
def cc_and_bcc_add_routing_keys(channel):
    for queue in ("to", "cc", "bcc"):
        declare(channel, queue)
    channel.basic_publish("", "to", b"m", Properties(headers={"CC": ["cc", "to"], "BCC": ["bcc"]}, expiration="600000"))
    for queue in ("to", "cc", "bcc"):
        got, _ = take(channel, queue)
        assert (got.headers, got.expiration) == ({"CC": ["cc", "to"]}, "600000")
        assert channel.basic_get(queue)[0] is None
    assert refusal("", "to", b"m", Properties(headers={"CC": "cc"})) == 406


@case
def copies_of_one_message_become_separate_dead_letters(channel):
    declare(channel, "both.dead")
    for queue in ("both.a", "both.b"):
        declare(channel, queue, "both.dead", max_length=0)
        channel.queue_bind(queue, "amq.topic", "both")
    for number in range(50):
        api("POST", "/publish/both", number)
    until(lambda: count("both.dead"), 100)


@case
def dead_letter_cycle_is_counted_but_a_republish_is_not_a_cycle(channel):
    declare(channel, "work")
    declare(channel, "delay.0", "work", message_ttl=1)
    declare(channel, "delay.1", "delay.0", message_ttl=1)
    properties = None
    for turn in (1, 2):
        channel.basic_publish("", "delay.1", b"m", properties)
        properties, _ = take(channel, "work")
        assert [death["count"] for death in properties.headers["x-death"]] == [turn, turn]
    declare(channel, "ring.a", "ring.b", message_ttl=1)
    declare(channel, "ring.b", "ring.a", message_ttl=1)
    channel.basic_publish("", "ring.a", b"m")
    until(lambda: dropped("dead_letter_cycle"), 1)


@case
def dead_jobs_keep_error_tags_and_group_and_stay_while_they_block(channel):
    declare(channel, "steps", "steps.dead")
    declare(channel, "steps.dead")
    api("PUT", "/queues/steps/groups", {"groups": "ordered", "in_order": True, "dead_blocks": True})
    for group in ("ordered", "free"):
        api("POST", "/jobs", {"queue": "steps", "kind": "k", "group": group, "tags": ["t"], "max_attempts": 1})
        [job] = api("POST", "/fetch", {"queues": ["steps"]})["jobs"]
        api("POST", f"/jobs/{job['id']}/fail", {"lease": job["lease"], "error": "no paper"})
    until(lambda: (count("steps.dead"), count("steps", "dead")), (1, 1))
    assert len(jobs('queue:steps.dead tag:t header.windlass-group:free header.x-windlass-error:"no paper"')) == 1


@case
def burst_of_events_reaches_many_queues(channel):
    for number in range(30):
        declare(channel, f"watch.{number}")
        channel.queue_bind(f"watch.{number}", "windlass.events", "job.expired.burst")
    declare(channel, "burst")
    api("PUT", "/queues/burst/events", {"states": ["expired"]})
    api("POST", "/jobs/batch", [{"queue": "burst", "kind": "k", "expires_in_ms": 200}] * 5_000)
    until(lambda: [count("watch.0"), count("watch.29")], [5_000, 5_000])


@case
def forwarded_events_cause_no_further_events(channel):
    declare(channel, "old", max_length=10)
    declare(channel, "log", "old", max_length=10)
    channel.queue_bind("log", "windlass.events", "job.*.old")
    api("PUT", "/queues/old/events", {"states": ["cancelled"]})
    # Publish in one transaction, so that no forwarded event is enqueued between the messages.
    together = connection.channel()
    together.tx_select()
    for _ in range(40):
        together.basic_publish("", "old", b"m")
    together.tx_commit()
    # Each of the 40 messages causes one event, and 30 of the events are forwarded.
    until(lambda: [view["enqueued_total"] for view in api("GET", "/queues") if view["name"] == "old"], [70])
    connection.sleep(0.5)
    assert [view["enqueued_total"] for view in api("GET", "/queues") if view["name"] == "log"] == [40]


@case
def refused_and_dropped_messages_are_counted(channel):
    reasons = ("unroutable", "invalid", "queue_full")
    before = [dropped(reason) for reason in reasons]
    channel.basic_publish("", "nowhere", b"m")
    api("POST", "/publish/nowhere", 1)
    assert refusal("", "nowhere", b"m", Properties(expiration="soon")) == 406
    declare(channel, "full.dead")
    declare(channel, "full", "full.dead", max_length=0, overflow="reject-publish-dlx")
    try:
        channel.basic_publish("", "full", b"m")
        raise AssertionError("a full queue took a message")
    except NackError:
        assert take(channel, "full.dead")[0].headers["x-first-death-reason"] == "maxlen"
    assert [dropped(reason) - was for reason, was in zip(reasons, before, strict=True)] == [2, 1, 1]


@case
def length_limit_of_an_operator_refuses_messages_but_not_dead_letters(channel):
    declare(channel, "capped")
    api("PUT", "/queues/capped/length", {"max_length": 2})
    declare(channel, "capped")
    for _ in range(2):
        channel.basic_publish("", "capped", b"m")
    try:
        channel.basic_publish("", "capped", b"m")
        raise AssertionError("a full queue took a message")
    except NackError:
        assert api("GET", "/queues/capped/length")["refused"] == 1
    declare(channel, "capped.source", "capped", max_length=0)
    channel.basic_publish("", "capped.source", b"m")
    deadline = time.monotonic() + 60
    while api("GET", "/queues/capped/length")["length"] != 3:
        assert time.monotonic() < deadline, "the dead letter was refused"
        time.sleep(0.02)


@case
def http_publish_sets_headers_tags_and_priority(channel):
    api("PUT", "/subscriptions/tagged", {"topics": ["set.#"], "filter": "tag:b priority:5 header.tenant:a=b"})
    path = "/publish/set.x?tag=a&tag=b&priority=5&header=tenant%3Da%3Db&header=n=1&kind=k"
    assert api("POST", path, 1)["queues"] == 1
    got, _ = take(channel, "tagged")
    assert (got.headers, got.priority, got.type) == ({"tenant": "a=b", "n": "1"}, 5, "k")
    for wrong in ("header=tenant", "priority=200", "tags=a"):
        assert status_of("POST", f"/publish/set.x?{wrong}", 1) == 400, wrong


@case
def longest_topic_is_the_kind(channel):
    topic = "long." + "t" * 250
    api("PUT", "/subscriptions/long", {"topics": ["long.*"]})
    api("POST", f"/publish/{topic}", 1)
    channel.basic_publish("amq.topic", topic, b"m")
    assert [job["kind"] for job in jobs("queue:long")] == [topic, topic]


@case
def user_id_must_be_the_publisher(_):
    assert [refusal("", "nowhere", b"m", Properties(user_id=user)) for user in ("guest", "admin")] == [None, 406]


@case
def get_and_delete_do_not_overtake_a_message_for_several_queues(_):
    with pika.BlockingConnection(SERVER) as own:
        channel = own.channel()
        for queue in ("fan.a", "fan.b"):
            declare(channel, queue)
            channel.queue_bind(queue, "amq.topic", "fan")
        for number in range(50):
            channel.basic_publish("amq.topic", "fan", b"%d" % number)
            assert channel.basic_get("fan.a", auto_ack=True)[2] == b"%d" % number
        channel.basic_publish("amq.topic", "fan", b"last")
        assert channel.queue_delete("fan.a").method.message_count == 1


@case
def enqueued_jobs_that_a_length_limit_removes_become_dead_letters(channel):
    declare(channel, "mixed", "mixed.dead", max_length=5)
    declare(channel, "mixed.dead")
    api("POST", "/jobs/batch", [{"queue": "mixed", "kind": "k"}] * 100)
    channel.basic_publish("", "mixed", b"m")
    until(lambda: (count("mixed"), count("mixed.dead"), count("mixed", "cancelled")), (5, 96, 0))


@case
def messages_that_queues_drop_or_that_are_too_large_are_counted(channel):
    reasons = ("over_length", "expired", "too_large")
    before = [dropped(reason) for reason in reasons]
    declare(channel, "short", max_length=1)
    declare(channel, "brief", message_ttl=1)
    for queue in ["short"] * 4 + ["brief"] * 2:
        channel.basic_publish("", queue, b"m")
    assert refusal("", "short", b"m" * 5_000_000) == 406
    until(lambda: [dropped(reason) - was for reason, was in zip(reasons, before, strict=True)], [3, 2, 1])


@case
def idempotency_key_with_another_body_is_refused(_):
    api("PUT", "/subscriptions/keyed", {"topics": ["keyed"]})
    statuses = [status_of("POST", "/publish/keyed", body, {"Idempotency-Key": "k"}) for body in (1, 1, 2)]
    assert (statuses, count("keyed")) == ([200, 200, 422], 1)


def exists(queue):
    return any(view["name"] == queue for view in api("GET", "/queues"))


@case
def commit_does_not_create_a_deleted_queue_again(channel):
    for name in ("tx.gone", "tx.kept", "tx.again"):
        declare(channel, name)
        channel.queue_bind(name, "amq.direct", "tx")
    sender = connection.channel()
    sender.tx_select()
    sender.basic_publish("", "tx.gone", b"alone")
    sender.basic_publish("amq.direct", "tx", b"shared")
    sender.basic_publish("", "tx.again", b"old")
    channel.queue_delete("tx.gone")
    channel.queue_delete("tx.again")
    declare(channel, "tx.again")
    sender.basic_publish("", "tx.again", b"new")
    sender.tx_commit()
    assert take(channel, "tx.kept")[1] == b"shared"
    assert [take(channel, "tx.again")[1] for _ in range(3)] == [b"shared", b"old", b"new"]
    assert not exists("tx.gone")


@case
def queues_that_are_deleted_during_a_large_fan_out_stay_deleted(channel):
    names = [f"fan.{number}" for number in range(40)]
    for name in names:
        declare(channel, name)
        channel.queue_bind(name, "amq.direct", "fan")
    sender = threading.Thread(target=lambda: [refusal("amq.direct", "fan", b"x" * 2_000_000) for _ in range(3)])
    sender.start()
    until(lambda: any(count(name) for name in names))
    for name in names[:20]:
        channel.queue_delete(name)
    sender.join()
    until(lambda: {count(name) for name in names[20:]}, {3})
    assert [name for name in names[:20] if exists(name)] == []


@case
def malformed_properties_of_a_job_are_ignored(channel):
    declare(channel, "malformed")
    cut_table, cut_nested = b"\x20\0\0\0\0\3\1aS", b"\x20\0\0\0\0\x08\1aA\0\0\0\1?"
    for properties in (b"", b"\0", b"\0\1", b"\x80\0", b"\x80\0\5a", cut_table, cut_nested):
        headers = {"windlass-amqp-properties": base64.b64encode(properties).decode()}
        api("POST", "/jobs", {"queue": "malformed", "kind": "k", "headers": headers})
        assert take(channel, "malformed")[0].type == "k", properties


@case
def transaction_cannot_exceed_a_length_limit(channel):
    declare(channel, "tx.capped")
    api("PUT", "/queues/tx.capped/length", {"max_length": 10})
    with pika.BlockingConnection(SERVER) as own:
        sender = own.channel()
        sender.tx_select()
        for _ in range(50):
            sender.basic_publish("", "tx.capped", b"m")
        try:
            sender.tx_commit()
            raise AssertionError("a full queue took the messages")
        except ChannelClosedByBroker as error:
            assert "partial tx completion" in error.reply_text
    assert count("tx.capped") == 0


@case
def transaction_limit_counts_the_published_bytes(channel):
    declare(channel, "tx.headers")
    sender = connection.channel()
    sender.tx_select()
    for _ in range(3_000):
        sender.basic_publish("", "tx.headers", b"m", Properties(headers={"h": "x" * 5_000}))
    sender.tx_commit()
    assert count("tx.headers") == 3_000


def begin_message(sender, queue, size):
    """Sends a publish and its content header, without the body."""
    number, wire = sender.channel_number, sender.connection._impl
    wire._output_marshaled_frames(
        [
            pika.frame.Method(number, pika.spec.Basic.Publish(routing_key=queue)).marshal(),
            pika.frame.Header(number, size, Properties()).marshal(),
        ]
    )
    sender.connection._flush_output()


def send_body(sender, size):
    frame = pika.frame.Body(sender.channel_number, b"x" * 100_000).marshal()
    sender.connection._impl._output_marshaled_frames([frame] * (size // 100_000))
    sender.connection._flush_output()


@case
def interleaved_bodies_do_not_block_their_connection(channel):
    declare(channel, "bodies")
    with pika.BlockingConnection(SERVER) as own:
        # The announced body sizes together exceed the memory that all connections may reserve.
        senders = [own.channel() for _ in range(10)]
        for sender in senders:
            begin_message(sender, "bodies", 4_000_000)
        for sender in senders:
            send_body(sender, 4_000_000)
        until(lambda: count("bodies"), 10)


@case
def large_body_waits_while_others_have_reserved_the_memory(channel):
    declare(channel, "reserved")
    with pika.BlockingConnection(SERVER) as own:
        started = time.monotonic()
        for sender in [own.channel() for _ in range(9)]:
            begin_message(sender, "reserved", 4_000_000)
        # The reply proves that the server has read all content headers.
        own.channel()
        channel.basic_publish("", "reserved", b"x" * 1_000_000)
        # Memory is freed only when a reservation expires. The check is a lower bound, so a slow machine cannot fail it.
        assert time.monotonic() - started >= 2


for function in CASES:
    if not CHOSEN or function.__name__ in CHOSEN:
        print(function.__name__, flush=True)
        confirming = connection.channel()
        confirming.confirm_delivery()
        function(confirming)
connection.close()

# This comes last, because creating the first token disables anonymous access.
secret = api("POST", "/tokens", {"name": "shop", "role": "admin"})["secret"]
with_token = pika.URLParameters(f"amqp://admin:{secret}@{AMQP}/%2F")
codes = [refusal("", "nowhere", b"m", Properties(user_id=user), server=with_token) for user in ("shop", "admin")]
assert codes == [None, 406], codes
