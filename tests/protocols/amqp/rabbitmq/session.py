"""Runs the steps of a program against one broker and records what a client sees.

Only pika's codec is used. Its connections would refuse invalid steps and answer some frames by themselves.

A step is `(channel, method, arguments)`. Channels 0 and 1 belong to one connection, 2 and 3 to another; a closed
one is opened again when it is used. In a name, `$` stands for a prefix that is unique to the run, and `$named` for
the queue that the server has named last.
"""

import contextlib
import functools
import socket
import time
from collections import defaultdict

from brokers import HOST
from pika import frame, spec

CHANNELS = 4
#: The channel on which queues are counted. It shares the first connection, to see its exclusive queues.
OBSERVER = "observer"
FRAME_BYTES_MAX = 131_072
REPLY_SECONDS_MAX = 30
PREFIX_BYTES = 6


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection((HOST, port), REPLY_SECONDS_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.socket.sendall(frame.ProtocolHeader().marshal())
        self.server = self.read().method.server_properties
        capabilities = {"consumer_cancel_notify": True, "basic.nack": True, "publisher_confirms": True}
        self.send(0, spec.Connection.StartOk({"capabilities": capabilities}, "PLAIN", "\0guest\0guest"))
        self.read()
        self.send(0, spec.Connection.TuneOk(16, FRAME_BYTES_MAX, 0))
        self.send(0, spec.Connection.Open("/"))
        self.read()

    def send(self, number, method, properties=None, body=b""):
        frames = [frame.Method(number, method)]
        if properties is not None:
            frames.append(frame.Header(number, len(body), properties))
            size = FRAME_BYTES_MAX - 8
            frames += [frame.Body(number, body[at : at + size]) for at in range(0, len(body), size)]
        # If the server has closed the connection, the next read finds the reason.
        with contextlib.suppress(ConnectionError):
            self.socket.sendall(b"".join(part.marshal() for part in frames))

    def read(self):
        while True:
            used, found = frame.decode_frame(self.buffer)
            if found is not None:
                self.buffer = self.buffer[used:]
                return found
            more = self.socket.recv(1 << 20)
            if not more:
                raise ConnectionError("closed without connection.close")
            self.buffer += more

    def read_content(self):
        header, body = self.read(), b""
        while len(body) < header.body_size:
            body += self.read().fragment
        return {name: value for name, value in vars(header.properties).items() if value is not None}, body


class Channel:
    def __init__(self):
        #: The `basic.consume` that is in effect.
        self.consumer = None
        self.unacked = []
        self.confirmed = set()


class Session:
    """The connections of one run of a program."""

    def __init__(self, port, prefix):
        self.port, self.prefix = port, prefix
        self.connections, self.channels = {}, {}
        #: The arguments of the queues that were declared, and the names that the server has chosen.
        self.queues, self.generated, self.exchanges = {}, [], set()
        #: What was seen since the step began, by channel and kind of event, since these have no order between them.
        self.events = defaultdict(list)
        #: The texts of errors, which are shown and not compared.
        self.texts = []

    def run(self, step):
        name, method, arguments = step
        self.events, self.texts = defaultdict(list), []
        channel, arguments = self.open(name), self.expand(arguments)
        if method == "Wait":
            time.sleep(arguments["ms"] / 1_000)
        elif method == "Basic.Publish":
            self.publish(name, **arguments)
        elif method in ("Basic.Ack", "Basic.Nack", "Basic.Reject"):
            self.settle_delivery(name, method, arguments)
        elif method != "Basic.Consume" or self.is_predictable(channel, arguments):
            self.request(name, method, arguments)

    def is_predictable(self, channel, consume):
        """Returns whether delivery is deterministic. AMQP does not specify the choice among several consumers or queues."""
        others = [it.consumer for it in self.channels.values() if it.consumer and it.consumer["queue"] == consume["queue"]]
        settings = self.queues.get(consume["queue"], {})
        is_exclusive = any(it.get("exclusive") for it in [consume, *others]) and settings.get("x-queue-type") != "quorum"
        if channel.consumer:
            return channel.consumer["consumer_tag"] == consume["consumer_tag"]
        return not others or is_exclusive or settings.get("x-single-active-consumer") is True

    def publish(self, name, bodies, properties=None, then=None, **arguments):
        connection, number = self.route(name)
        for body in bodies:
            data = b"x" * body if isinstance(body, int) else body.encode()
            connection.send(number, spec.Basic.Publish(**arguments), spec.BasicProperties(**properties or {}), data)
        # A get has no defined order with deliveries on its channel, nor with unconfirmed messages of a quorum queue.
        if then and not self.channels[name].consumer and self.queues.get(then[1]["queue"], {}).get("x-queue-type") != "quorum":
            self.request(name, *then)

    def settle_delivery(self, name, method, arguments):
        """`nth` selects one of the channel's unacknowledged messages, if there is any."""
        unacked = self.channels[name].unacked
        if "nth" in arguments:
            if not unacked:
                return
            at = arguments.pop("nth") % len(unacked)
            arguments["delivery_tag"] = unacked[at]
            del unacked[0 if arguments.get("multiple") else at : at + 1]
        connection, number = self.route(name)
        connection.send(number, build(method, arguments))

    def request(self, name, method, arguments):
        channel = self.channels[name]
        if method == "Basic.Recover":
            channel.unacked.clear()
        if method == "Basic.Consume" and not channel.consumer:
            channel.consumer = arguments
        reply = self.call(name, build(method, arguments))
        if reply is None:
            return
        if method == "Queue.Declare":
            if not arguments["queue"] and not arguments.get("passive"):
                self.generated.append(reply["queue"])
            if not arguments.get("passive"):
                self.queues[reply["queue"]] = arguments.get("arguments", {})
        elif method == "Exchange.Declare":
            self.exchanges.add(arguments["exchange"])
        elif method == "Basic.Cancel" and channel.consumer and channel.consumer["consumer_tag"] == arguments["consumer_tag"]:
            channel.consumer = None
        elif "delivery_tag" in reply and not arguments.get("no_ack"):
            channel.unacked.append(reply["delivery_tag"])
        self.events[name, "reply"].append(reply)
        if method == "Channel.Close":
            del self.channels[name]
        elif method == "Connection.Close":
            self.drop(name)

    def observe(self):
        """Returns the events of the step so far, and the numbers of messages and consumers of each queue."""
        for name in list(self.channels):
            if name in self.channels and name != OBSERVER:
                # The broker answers this only after it has handled all earlier frames of the channel.
                self.call(name, spec.Exchange.Declare(exchange="amq.direct", passive=True))
        seen = {f"{kind} on channel {name}": events for (name, kind), events in self.events.items()}
        for queue in self.queues:
            self.open(OBSERVER)
            reply = self.call(OBSERVER, spec.Queue.Declare(queue=queue, passive=True))
            counts = reply and {"messages": reply["message_count"], "consumers": reply["consumer_count"]}
            seen[f"queue {queue}"] = counts or self.events.pop((OBSERVER, "error"), None)
        return self.contract(seen)

    def close(self):
        for name in (0, 2):
            self.open(name)
            self.request(name, "Connection.Close", {})
        deletions = [spec.Queue.Delete(queue=queue) for queue in self.queues]
        deletions += [spec.Exchange.Delete(exchange=name) for name in self.exchanges if name.startswith(self.prefix)]
        for deletion in deletions:
            self.open(0)
            self.call(0, deletion)
        self.open(0)
        self.request(0, "Connection.Close", {})

    def open(self, name):
        if name not in self.channels:
            if connection_of(name) not in self.connections:
                self.connections[connection_of(name)] = Connection(self.port)
            self.channels[name] = Channel()
            self.call(name, spec.Channel.Open())
        return self.channels[name]

    def route(self, name):
        return self.connections[connection_of(name)], CHANNELS + 1 if name == OBSERVER else name + 1

    def drop(self, name):
        self.connections.pop(connection_of(name)).socket.close()
        self.channels = {it: channel for it, channel in self.channels.items() if connection_of(it) != connection_of(name)}

    def call(self, name, method):
        """Sends a method and returns its reply, or None if the channel was closed instead."""
        connection, number = self.route(name)
        connection.send(0 if isinstance(method, spec.Connection.Close) else number, method)
        while name in self.channels:
            try:
                reply = self.receive(name, connection)
            except OSError as error:
                self.events[name, "error"].append({"closes": "socket", "code": type(error).__name__})
                self.drop(name)
                return None
            if reply is not None:
                return reply
        return None

    def receive(self, caller, connection):
        """Reads one method. Returns it if it is a reply, and records it otherwise."""
        received = connection.read()
        number, method = received.channel_number, received.method
        name = caller if number == 0 else OBSERVER if number > CHANNELS else number - 1
        fields = {"method": method.NAME, **vars(method)}
        if spec.has_content(method.INDEX):
            fields["properties"], body = connection.read_content()
            fields["body"] = body.decode() if len(body) < 100 else len(body)
        if text := fields.pop("reply_text", None):
            self.texts += [text] if name != OBSERVER else []
        channel = self.channels.get(name, Channel())
        if method.NAME == "Connection.Close":
            connection.send(0, spec.Connection.CloseOk())
            self.events["any", "error"].append({"closes": "connection", "code": method.reply_code})
            self.drop(caller)
        elif method.NAME == "Channel.Close":
            connection.send(number, spec.Channel.CloseOk())
            self.events[name, "error"].append({"closes": "channel", "code": method.reply_code})
            self.channels.pop(name, None)
        elif method.NAME in ("Basic.Ack", "Basic.Nack"):
            # A broker may confirm several messages at once, and in any order.
            tags = set(range(1 if method.multiple else method.delivery_tag, method.delivery_tag + 1))
            new = tags - channel.confirmed if method.multiple else tags
            self.events[name, "confirms"] = sorted(self.events[name, "confirms"] + [(tag, method.NAME) for tag in new])
            channel.confirmed |= tags
        elif method.NAME == "Basic.Deliver":
            if not (channel.consumer or {}).get("no_ack"):
                channel.unacked.append(method.delivery_tag)
            self.events[name, "deliveries"].append(fields)
        elif method.NAME == "Basic.Cancel":
            channel.consumer = None
            self.events[name, "cancellation"].append(method.consumer_tag)
        elif method.NAME == "Basic.Return":
            self.events[name, "returns"].append(fields)
        else:
            return fields
        return None

    def expand(self, value):
        named = self.generated[-1] if self.generated else "$named"
        return replace(value, [("$named", named), ("$", self.prefix)])

    def contract(self, value):
        return replace(value, [*((name, f"$named{n}") for n, name in enumerate(self.generated)), (self.prefix, "$")])


def connection_of(channel):
    return 0 if channel == OBSERVER else channel // 2


def build(method, arguments):
    if method.endswith(".Close"):
        arguments = {"reply_code": 200, "reply_text": "", "class_id": 0, "method_id": 0}
    return functools.reduce(getattr, method.split("."), spec)(**arguments)


def replace(value, pairs):
    """Returns a deep copy of `value` in which the first text of each pair is replaced by the second."""
    if isinstance(value, str):
        return functools.reduce(lambda text, pair: text.replace(*pair), pairs, value)
    if isinstance(value, dict):
        return {replace(key, pairs): replace(item, pairs) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [replace(item, pairs) for item in value]
    return value
