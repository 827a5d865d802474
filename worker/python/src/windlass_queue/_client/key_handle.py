"""Defines the object that `Enqueueable.by_key` returns."""

import dataclasses
from typing import Any, TypeVar

from .._core import OutgoingSignal, in_thread, must_be_awaited
from .._errors import WindlassError
from .._transactions import framework, note_change
from .._values import Signal, encode_for_series, encode_signal
from .client import Client

T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class KeyHandle:
    """Sends signals to the job that holds a unique key at that moment. `Enqueueable.by_key` returns one.

    | outcome | meaning |
    |---|---|
    | `True` | the signal is stored |
    | `False` | it is a duplicate. An `idempotency_key` counts for a day, also if a newer job holds the unique key |
    | `WindlassError` with the code `conflict` | the job will never read it; `Handle.signal` lists each `reason` |
    | `WindlassError` with the code `not_found` | no job holds the unique key, yet or any more |

    With Django's option `outbox`, it waits for committed rows as `Enqueueable.find` does.
    """

    _app: Client = dataclasses.field(repr=False)
    #: The body of `POST /jobs/find`.
    _lookup: dict[str, Any] = dataclasses.field(repr=False)

    def signal(
        self,
        name: str | Signal[T],
        value: T | None = None,
        *,
        idempotency_key: str | None = None,
        turn: str | None = None,
    ) -> bool:
        """Like `Handle.signal`."""
        return self._send(encode_signal(name, value, self._app.strict_values, idempotency_key, turn), False)

    @must_be_awaited
    async def asignal(
        self,
        name: str | Signal[T],
        value: T | None = None,
        *,
        idempotency_key: str | None = None,
        turn: str | None = None,
    ) -> bool:
        """Like `signal`, without blocking the event loop."""
        return await self._asend(encode_signal(name, value, self._app.strict_values, idempotency_key, turn), False)

    def send(self, name: str | Signal[T], value: T | None = None, *, idempotency_key: str | None = None) -> bool:
        """Like `Handle.send`."""
        signal = encode_for_series(name, value, self._app.strict_values, idempotency_key)
        # The server can know a random key only from an earlier try of this same request.
        return self._send(signal, True) or idempotency_key is None

    @must_be_awaited
    async def asend(self, name: str | Signal[T], value: T | None = None, *, idempotency_key: str | None = None) -> bool:
        """Like `send`, without blocking the event loop."""
        signal = encode_for_series(name, value, self._app.strict_values, idempotency_key)
        return await self._asend(signal, True) or idempotency_key is None

    def _send(self, signal: OutgoingSignal, append: bool) -> bool:
        return self._request(signal, append, framework.current.wait_for_outbox(self._lookup["queue"]))

    async def _asend(self, signal: OutgoingSignal, append: bool) -> bool:
        has_row = await framework.current.await_outbox(self._lookup["queue"])
        return await in_thread(self._request, signal, append, has_row)

    def _request(self, signal: OutgoingSignal, append: bool, has_row: bool | None) -> bool:
        try:
            is_new = self._app._backend.signal_holder(self._lookup, signal, append)
        except WindlassError as error:
            if error.code == "not_found" and has_row:
                raise still_in_outbox(self._lookup["queue"]) from None
            raise
        note_change(f"the signal {signal.name!r} to a job of {self._lookup['kind']}")
        return is_new


def still_in_outbox(queue: str) -> WindlassError:
    problem = f"the job may be among the rows for the queue {queue} that are still in the outbox"
    return WindlassError(f"{problem}; try again later, and see `windlass outbox list`", "timeout")
