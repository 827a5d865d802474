"""Generates a random AMQP program from a seed. `session.py` describes the steps.

Times to live are 0 or an hour, except in `expiry_after_requeue`, which waits for its own.
"""

import itertools
import random

from session import CHANNELS, PREFIX_BYTES

HOUR_MS = 3_600_000
BRIEF_MS = 200
ODD_NAMES = ["$a b", "$Shop.Order, Shop_billing", "$größe/订单", "$a+b#c=d*", "$%2F?&\\\"'", "$" + "n" * (255 - PREFIX_BYTES)]
KEYS = ["a", "a", "b", "a.b", "a.b.c", "", "a..b", ".", "ä.b", "*", "k" * 255]
PATTERNS = ["a", "a", "b", "a.b", "a.*", "a.#", "#", "*", "#.b", "*.*", "#.#", "a.#.c", "", "a.*.b", "a*"]
EXCHANGE_TYPES = ["direct", "fanout", "topic", "headers"]
INVALID_QUEUE_ARGUMENTS = [
    {"x-max-length": -1},
    {"x-max-length": "3"},
    {"x-max-length-bytes": -1},
    {"x-message-ttl": -1},
    {"x-message-ttl": "soon"},
    {"x-expires": 0},
    {"x-max-priority": 256},
    {"x-overflow": "explode"},
    {"x-queue-type": "qourum"},
    {"x-dead-letter-routing-key": "a"},
    {"x-dead-letter-exchange": 1},
    {"x-single-active-consumer": "yes"},
    {"x-delivery-limit": 2},
    {"x-queue-type": "quorum", "x-max-priority": 5},
    {"x-queue-type": "quorum", "x-overflow": "reject-publish-dlx"},
    {"x-unknown": 1},
]
#: Each is valid, and is added to a declaration to make it differ in one property.
OTHER_QUEUE_ARGUMENTS = [
    {"x-max-length": 50},
    {"x-max-length-bytes": 5_000_000},
    {"x-message-ttl": 2 * HOUR_MS},
    {"x-expires": 2 * HOUR_MS},
    {"x-max-priority": 2},
    {"x-overflow": "drop-head"},
    {"x-overflow": "reject-publish"},
    {"x-queue-type": "classic"},
    {"x-dead-letter-exchange": "$missing"},
    {"x-single-active-consumer": False},
    {"x-unknown": 2},
]
PROPERTIES = {
    "content_type": ["application/json", "text/plain", ""],
    "content_encoding": ["gzip"],
    "delivery_mode": [1, 2],
    "correlation_id": ["c-1", b"\xff\xfe"],
    "reply_to": ["$q0", "nobody"],
    "message_id": ["m-1"],
    "timestamp": [0, 1_700_000_000],
    "type": ["order.created", "", "t" * 200],
    "app_id": ["shop"],
}
HEADER_VALUES = [1, 2, "1", "x", True, None, 2**40, ["x", 1], {"deep": {"er": 1}}, b"\x00\xff", "文" * 3_000]


def generate(seed, length):
    return Generator(seed).program(length)


class Generator:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.numbers = itertools.count()
        self.bindings = {}
        self.queues = [self.pick(ODD_NAMES) if self.chance(0.2) else "$q0", "$q1", "$q2"]
        self.exchanges = {f"$x{n}": self.pick(EXCHANGE_TYPES) for n in range(2)}
        # Dead letters of several queues would reach their target in no defined order.
        self.dead_lettering = self.pick(self.queues)
        self.declarations = {queue: self.queue_settings(queue) for queue in self.queues}
        # Each program omits some kinds of steps, so that the remaining kinds interact more often.
        self.weights = {step: weight for step, weight in self.steps().items() if weight >= 10 or self.chance(0.6)}
        self.mistakes = self.pick([0, 0.02, 0.1])

    def steps(self):
        return {
            self.publish: 30, self.get: 12, self.settle: 16, self.consume: 8, self.cancel: 3, self.qos: 3,
            self.recover: 2, self.declare_queue: 4, self.declare_exchange: 2, self.bind: 5, self.bind_exchange: 2,
            self.purge: 1, self.delete_queue: 2, self.delete_exchange: 1, self.confirm: 2, self.transaction: 3,
            self.close: 2,
        }  # fmt: skip

    def program(self, length):
        steps = [(0, "Queue.Declare", {"queue": name, **settings}) for name, settings in self.declarations.items()]
        steps += [(0, *self.declare_exchange(name)) for name in self.exchanges]
        steps += [(0, *self.bind("Queue.Bind")) for _ in range(4)]
        steps += [(self.channel(), *self.weighted(self.weights)()) for _ in range(length)]
        if self.chance(0.15):
            at = self.random.randrange(len(steps) - length, len(steps))
            steps[at:at] = self.expiry_after_requeue()
        # Finally get the remaining messages, to compare their order and headers.
        return steps + [(3, "Basic.Get", {"queue": queue, "no_ack": True}) for queue in self.queues for _ in range(2)]

    def expiry_after_requeue(self):
        """Returns steps that requeue a message after its time to live has passed, or with most of it left."""
        ttl_ms, kind = self.pick([BRIEF_MS, BRIEF_MS, HOUR_MS]), {"x-queue-type": self.pick(["classic", "quorum"])}
        of_queue, of_message = self.pick([({"x-message-ttl": ttl_ms}, {}), ({}, {"expiration": str(ttl_ms)})])
        letters = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "$expired"}
        steps = [
            ("Channel.Close", {}),
            ("Queue.Declare", {"queue": "$expired", "durable": True}),
            ("Queue.Declare", {"queue": "$brief", "durable": True, "arguments": kind | of_queue | letters}),
            ("Basic.Consume", {"queue": "$brief", "consumer_tag": "e"}),
            ("Basic.Publish", {"exchange": "", "routing_key": "$brief", "bodies": ["brief"], "properties": of_message}),
            ("Basic.Cancel", {"consumer_tag": "e"}),
            ("Wait", {"ms": BRIEF_MS}),
            self.pick([("Basic.Reject", {"nth": 0, "requeue": True}), ("Basic.Recover", {"requeue": True}), ("Channel.Close", {})]),
            ("Basic.Get", {"queue": "$brief", "no_ack": True}),
            ("Basic.Get", {"queue": "$expired", "no_ack": True}),
        ]
        return [(3, *step) for step in steps]

    def pick(self, values):
        return self.random.choice(values)

    def weighted(self, weights):
        return self.random.choices(list(weights), list(weights.values()))[0]

    def chance(self, probability):
        return self.random.random() < probability

    def flags(self, **probabilities):
        return {name: True for name, probability in probabilities.items() if self.chance(probability)}

    def channel(self):
        return self.random.choices(range(CHANNELS), [6, 2, 2, 1])[0]

    def queue(self):
        if self.chance(self.mistakes):
            return self.pick(["$missing", "$missing, odd", "$named"])
        return self.pick(self.queues)

    def exchange(self):
        if self.chance(self.mistakes):
            return self.pick(["$missing", "", "amq.missing"])
        return self.pick([*self.exchanges] * 4 + ["amq.direct", "amq.topic", "amq.fanout", "amq.headers"])

    def queue_settings(self, queue):
        arguments = {}
        is_quorum = self.chance(0.2)
        if is_quorum:
            arguments["x-queue-type"] = "quorum"
            if self.chance(0.5):
                arguments["x-delivery-limit"] = self.pick([-1, 0, 1, 2])
        elif self.chance(0.25):
            arguments["x-max-priority"] = self.pick([1, 3, 10, 127, 128, 255])
        if self.chance(0.3):
            arguments |= self.pick([{"x-max-length": n} for n in (0, 1, 2, 3)] + [{"x-max-length-bytes": 7}])
            if self.chance(0.5):
                arguments["x-overflow"] = self.pick(["drop-head", "reject-publish", "reject-publish-dlx"][: 3 - is_quorum])
        if queue == self.dead_lettering and self.chance(0.7):
            arguments["x-dead-letter-exchange"] = self.pick(["", "", *self.exchanges, "$missing"])
            if self.chance(0.7):
                arguments["x-dead-letter-routing-key"] = self.pick(KEYS if arguments["x-dead-letter-exchange"] else self.queues)
        if self.chance(0.1):
            arguments["x-message-ttl"] = self.pick([0, HOUR_MS])
        if self.chance(0.05):
            arguments["x-expires"] = HOUR_MS
        if self.chance(0.2):
            arguments["x-single-active-consumer"] = True
        flags = {} if is_quorum else self.flags(exclusive=0.08, auto_delete=0.1)
        return {"durable": is_quorum or self.chance(0.8), **flags, "arguments": arguments}

    def declare_queue(self):
        queue = self.queue()
        if self.chance(0.25):
            return "Queue.Declare", {"queue": queue, "passive": True}
        if self.chance(0.15):
            return "Queue.Declare", {"queue": self.pick(["", "", "amq.$mine"]), **self.flags(exclusive=0.7, durable=0.5)}
        if self.chance(0.2):
            arguments = self.pick(INVALID_QUEUE_ARGUMENTS)
            return "Queue.Declare", {"queue": self.pick([queue, "$other"]), "durable": True, "arguments": arguments}
        settings = self.declarations.get(queue) if self.chance(0.8) else None
        if settings and self.chance(0.5):
            flag = self.pick(["durable", "exclusive", "auto_delete"])
            arguments = settings["arguments"] | self.pick(OTHER_QUEUE_ARGUMENTS)
            settings = settings | ({flag: not settings.get(flag)} if self.chance(0.3) else {"arguments": arguments})
        return "Queue.Declare", {"queue": queue, **(settings or self.queue_settings(queue))}

    def declare_exchange(self, name=None):
        is_first = name is not None
        name = name or self.exchange()
        kind = self.exchanges.get(name) if is_first or self.chance(0.7) else None
        flags = self.flags(durable=0.7, auto_delete=0.1, internal=0.04, passive=0 if is_first else 0.2)
        if self.chance(0.2):
            flags["arguments"] = {"alternate-exchange": self.pick([*self.exchanges, "amq.fanout", "$missing"])}
        return "Exchange.Declare", {"exchange": name, "type": kind or self.pick([*EXCHANGE_TYPES, "x-unknown"]), **flags}

    def binding(self, exchange):
        binding = {"routing_key": self.pick(PATTERNS)}
        if self.exchanges.get(exchange) == "headers" or exchange == "amq.headers" or self.chance(0.05):
            binding["arguments"] = self.headers(HEADER_VALUES[:6])
            if self.chance(0.7):
                invalid = ["some"] if self.chance(self.mistakes) else []
                binding["arguments"]["x-match"] = self.pick(["all", "any", "all-with-x", "any-with-x", *invalid])
        return binding

    def bind(self, method=None):
        exchange = self.exchange()
        binding = {"queue": self.queue(), "exchange": exchange, **self.binding(exchange)}
        return self.bind_or_unbind("Queue", binding, method)

    def bind_exchange(self):
        source = self.exchange()
        # A binding between two predefined exchanges would outlast the program.
        binding = {"source": source, "destination": self.pick([*self.exchanges]), **self.binding(source)}
        return self.bind_or_unbind("Exchange", binding, None)

    def bind_or_unbind(self, kind, binding, method):
        earlier = self.bindings.setdefault(kind, [])
        earlier.append(binding)
        if method is None and self.chance(0.4):
            return f"{kind}.Unbind", self.pick(earlier)
        return f"{kind}.Bind", binding

    def headers(self, values):
        return {name: self.pick(values) for name in ("h", "g", "x-h") if self.chance(0.5)}

    def properties(self, keys):
        properties = {name: self.pick(values) for name, values in PROPERTIES.items() if self.chance(0.06)}
        if self.chance(0.4):
            properties["priority"] = self.pick([0, 1, 2, 4, 5, 9, 127, 128, 200, 255])
        if self.chance(0.08):
            # In RabbitMQ expired messages count towards a length limit, which would mix two known differences.
            can_expire = "x-max-length" not in str(self.declarations)
            properties["expiration"] = "0" if can_expire and self.chance(0.3) else str(HOUR_MS)
        if self.chance(0.3):
            properties["headers"] = self.headers(HEADER_VALUES if self.chance(0.4) else HEADER_VALUES[:4])
        for header in ("CC", "BCC"):
            if self.chance(0.06):
                properties.setdefault("headers", {})[header] = self.random.sample(keys, self.pick([0, 1, 2]))
        if self.chance(self.mistakes / 2):
            properties |= self.pick([{"expiration": "soon"}, {"expiration": "-1"}, {"user_id": "admin"}, {"headers": {"CC": "a"}}])
        return properties

    def publish(self):
        exchange = "" if self.chance(0.55) else self.exchange()
        keys = KEYS if exchange else [*self.queues * 5, "$missing"]
        bodies = [f"m{next(self.numbers)}" for _ in range(self.pick([1, 1, 1, 2, 5]))]
        if self.chance(0.03):
            bodies = [self.pick([0, 200_000])]
        step = {"exchange": exchange, "routing_key": self.pick(keys), "bodies": bodies}
        step |= self.flags(mandatory=0.3, immediate=self.mistakes / 10)
        if self.chance(0.1):
            # Send the get immediately, to check that it does not overtake the published messages.
            step["then"] = self.get()
        return "Basic.Publish", {**step, "properties": self.properties(keys)}

    def get(self):
        return "Basic.Get", {"queue": self.queue(), **self.flags(no_ack=0.25)}

    def settle(self):
        which = {"delivery_tag": self.pick([0, 1, 999])} if self.chance(self.mistakes) else {"nth": self.random.randrange(4)}
        method = self.pick(["Basic.Ack", "Basic.Nack", "Basic.Reject"])
        requeue = {} if method == "Basic.Ack" else {"requeue": self.chance(0.5)}
        return method, {**which, **requeue, **self.flags(multiple=0 if method == "Basic.Reject" else 0.3)}

    def consume(self):
        tag = self.pick(["c", "d"])
        return "Basic.Consume", {"queue": self.queue(), "consumer_tag": tag, **self.flags(no_ack=0.2, exclusive=0.1)}

    def cancel(self):
        return "Basic.Cancel", {"consumer_tag": self.pick(["c", "d"])}

    def qos(self):
        size = {"prefetch_size": 1_000} if self.chance(self.mistakes) else {}
        return "Basic.Qos", {"prefetch_count": self.pick([0, 1, 1, 2, 3]), **size, **self.flags(global_qos=0.15)}

    def recover(self):
        return "Basic.Recover", {"requeue": not self.chance(self.mistakes)}

    def purge(self):
        return "Queue.Purge", {"queue": self.queue()}

    def delete_queue(self):
        return "Queue.Delete", {"queue": self.queue(), **self.flags(if_unused=0.3, if_empty=0.3)}

    def delete_exchange(self):
        return "Exchange.Delete", {"exchange": self.exchange(), **self.flags(if_unused=0.5)}

    def confirm(self):
        return "Confirm.Select", {}

    def transaction(self):
        return self.pick(["Tx.Select", "Tx.Select", "Tx.Commit", "Tx.Commit", "Tx.Commit", "Tx.Rollback"]), {}

    def close(self):
        return self.pick(["Channel.Close", "Channel.Close", "Connection.Close"]), {}
