"""The payment and shipping services of the shop. They take idempotency keys, and often fail."""

import collections
import json
import random
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

#: The shares of the requests that fail before their effect, and after it.
FAILS_BEFORE, FAILS_AFTER = 0.2, 0.2


class Services(ThreadingHTTPServer):
    """`POST /EFFECT/ORDER` charges, ships or refunds once for each key. `GET /EFFECT/ORDER` says whether it has."""

    request_queue_size = 128

    def __init__(self, seed: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url, self.seed = f"http://127.0.0.1:{self.server_port}", seed
        #: The idempotency keys with which each effect has happened to each order.
        self.keys: dict[tuple[str, str], set[str]] = collections.defaultdict(set)
        #: The effects that fail in every request, with their orders.
        self.broken: set[tuple[str, str]] = set()
        #: Called with the effect and the order, after the effect and before the response.
        self.on_effect: Callable[[str, str], None] = lambda effect, order: None
        self.requests: collections.Counter[tuple[str, str]] = collections.Counter()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_: object) -> None:
        """Workers that are killed break their connections."""


class _Handler(BaseHTTPRequestHandler):
    server: Services

    def do_GET(self) -> None:
        _, effect, order = self.path.split("/")
        self._respond(200, bool(self.server.keys[effect, order]))

    def do_POST(self) -> None:
        _, effect, order = self.path.split("/")
        self.server.requests[effect, order] += 1
        # The outcome does not depend on the order in which the requests of different orders arrive.
        chance = random.Random(f"{self.server.seed} {self.path} {self.server.requests[effect, order]}")
        if (effect, order) in self.server.broken or chance.random() < FAILS_BEFORE:
            return self._respond(503, False)
        self.server.keys[effect, order].add(self.headers["Idempotency-Key"])
        self.server.on_effect(effect, order)
        # A worker that is killed now has had the effect without saving its step.
        time.sleep(chance.uniform(0.1, 0.8))
        self._respond(503 if chance.random() < FAILS_AFTER else 200, True)

    def _respond(self, status: int, value: bool) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def log_message(self, *_: object) -> None:
        pass
