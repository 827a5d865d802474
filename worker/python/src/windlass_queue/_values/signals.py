"""Defines signals with a type, and encodes the signals that are sent."""

from __future__ import annotations

import dataclasses
import uuid
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from .._core import OutgoingSignal, derived_id, encode_json
from .stored import check_name, check_series_name, codec_for, codec_of, encode

T = TypeVar("T")

#: The longest idempotency key of a signal that is sent as it is.
_KEY_BYTES_MAX = 255
#: Marks the idempotency key of a single call. After the job's end, the server compares such a signal by its value.
GENERATED_KEY_PREFIX = "windlass-call-"


@dataclasses.dataclass(frozen=True)
class Signal(Generic[T]):
    """Declares the name and type of a signal or series. Senders and waits take it in place of the name.

    ```python
    from windlass_queue import Signal, current_job

    Approved = Signal("approved", Receipt)

    @jobs.job
    def refund(order: int) -> Receipt:
        return current_job().wait_for(Approved)

    def approve(id: str, receipt: Receipt) -> None:
        refund.handle(id).signal(Approved, receipt)
    ```

    The sender checks the value like an argument of a job, and raises `TypeError` without sending a wrong one.

    `Job.wait_for_first` returns a `Signal` too, which has the received value in place of the type.
    """

    name: str
    """The signal's name."""
    value: T
    """The value that was received, or in a declaration its type."""

    if TYPE_CHECKING:

        @overload
        def __init__(self, name: str, value: type[T]) -> None: ...
        @overload
        def __init__(self: Signal[Any], name: str, value: object) -> None: ...
        def __init__(self, name: str, value: Any) -> None: ...


def signal_name(signal: str | Signal[Any]) -> str:
    return signal.name if isinstance(signal, Signal) else signal


def encode_signal(
    signal: str | Signal[Any], value: object, strict: bool, key: str | None, turn: str | None = None
) -> OutgoingSignal:
    check_name(name := signal_name(signal))
    key = GENERATED_KEY_PREFIX + uuid.uuid4().hex if key is None else key
    if not (isinstance(key, str) and key):
        raise ValueError("idempotency_key must be a string that is not empty")
    if not (key.isascii() and key.isprintable() and key == key.strip(' "') and len(key) <= _KEY_BYTES_MAX):
        key = derived_id(key)  # A header cannot carry it unchanged. The server and TypeScript derive the same.
    if isinstance(signal, Signal):
        codec = codec_of(signal.value, strict, f"value of the signal {name!r}")
    else:
        codec = codec_for(value, strict)
    return OutgoingSignal(name, encode_json(encode(codec, value)), key, turn)


def encode_for_series(series: str | Signal[Any], value: object, strict: bool, key: str | None) -> OutgoingSignal:
    check_series_name(signal_name(series))
    return encode_signal(series, value, strict, key)
