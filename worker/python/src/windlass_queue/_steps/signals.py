"""Runs the waits for one signal, for the first of several, and for the next one of a series."""

import secrets
import shlex
from collections.abc import Iterable
from datetime import datetime
from typing import Any

from .._core import number_in, pause
from .._quantities import Duration, milliseconds
from .._values import TIMED_OUT, Codec, Signal, check_name, check_series_name, codec_of, decode, signal_name
from .engine import Steps
from .table import Key

#: The server's limit for the signals of one wait.
_SIGNALS_MAX = 16
#: The step in which a compensation saves how far each series had come when the job was cancelled.
_SERIES_STEP = Key("steps", "windlass:series")
#: The step that a turn saves in order to delete a wait that an earlier turn has left.
_CLEANUP_STEP = Key("steps", "windlass:cleanup")


async def sleep(steps: Steps, name: str, duration: Duration) -> None:
    await _wait(
        steps, steps.own_name(name), False, timeout_ms=milliseconds(duration, "duration", clamp=True), type="sleep"
    )


async def sleep_until(steps: Steps, name: str, time: datetime) -> None:
    if not isinstance(time, datetime) or time.utcoffset() is None:
        raise ValueError(f"expected a datetime with a time zone, not {time!r}")
    await _wait(steps, steps.own_name(name), False, until_ms=max(round(time.timestamp() * 1000), 1), type="sleep")


async def wait_for(steps: Steps, name: str, codec: Codec, timeout_ms: int | None) -> Any:
    value = await _wait(steps, name, True, timeout_ms=timeout_ms)
    return value if value is TIMED_OUT else _decode(steps, name, codec, value)


async def wait_for_first(
    steps: Steps, name: str, given: Iterable[str | Signal[Any]], codec: Codec, timeout_ms: int | None
) -> Any:
    if isinstance(given, str) or not isinstance(given, Iterable):
        example = 'wait_for_first("decision", ["approved", "rejected"])'
        raise TypeError(f"expected the name of the wait and a list of signals, as in {example}, not {given!r}")
    codecs = {signal_name(it): codec_of(it.value) if isinstance(it, Signal) else codec for it in given}
    for signal in (signals := list(codecs)):
        check_name(signal)
    if not 1 <= len(signals) <= _SIGNALS_MAX:
        raise ValueError(f"wait_for_first takes 1 to {_SIGNALS_MAX} signals, not {len(signals)}")
    if name in signals:
        raise ValueError(f"the wait {name!r} has the name of one of its signals; give the wait another name")
    check_name(name)
    name = steps.name_in_loop(name)
    if (first := await _wait(steps, name, False, timeout_ms=timeout_ms, signals=signals)) is TIMED_OUT:
        return first
    signal = _take(steps, name, first)
    for scope in steps.scope().chain():
        if Key("waits", signal) not in scope.used:
            scope.kept_signal = signal
    return Signal(signal, _decode(steps, signal, codecs.get(signal, codec), first["value"]))


async def receive(steps: Steps, name: str, codec: Codec, timeout_ms: int | None) -> Any:
    """Receives the next signal of a series.

    The k-th call uses the wait `NAME@k`, which waits for the oldest unread signal `NAME#m`.
    """
    check_series_name(name)
    await pause(0)  # A call that the handler has just cancelled frees its name first.
    await steps.load()
    calls, received = steps.series.get(name, (0, 0))
    if steps.is_compensating():
        # A compensation does not replay the handler's calls, so it takes their last position from the stored
        # records. It saves that position, because its own calls change these records.
        if not steps.table.get(_SERIES_STEP):
            await steps.commit(_SERIES_STEP, steps.table.series_positions())
        calls, received = map(max, (calls, received), steps.table.get(_SERIES_STEP)["value"].get(name, (0, 0)))
    # Skip the waits that another loop has left behind, because they have that loop's signals and deadlines.
    while steps.is_stale(key := Key("waits", f"{name}@{calls + 1}")):
        calls += 1
    if key in steps.claimed:
        raise RuntimeError(f"another call is receiving from {name!r}; read a series in one place at a time")
    signal = f"{name}#{steps.table.unread.next_after(name, received)}"
    first = await _wait(steps, key.name, False, timeout_ms=timeout_ms, signals=[signal])
    steps.advance_series(name, calls + 1, received)
    if first is TIMED_OUT:
        return first
    # The position moves before the value is checked, so that a handler can skip a value of the wrong type.
    steps.advance_series(name, 0, number_in(name, signal := _take(steps, key.name, first)))
    return _decode(steps, signal, codec, first["value"])


async def _wait(steps: Steps, name: str, is_signal: bool, **members: Any) -> Any:
    """Waits, and returns the signal's value without decoding it, or `TIMED_OUT`.

    `is_signal` says whether applications send signals to `name` itself.
    """
    key, scope = Key("waits", name), steps.scope()
    with steps.claim(key):
        scope.losers[key] = is_signal
        await steps.load()
        state = steps.is_stale(key) and steps.table.get(key)["state"]
        # Delete a wait that an earlier turn has left, unless that could also delete a signal that arrives at
        # the same moment.
        if state == "timed_out" or (state == "suspended" and not is_signal):
            scope.use(_CLEANUP_STEP)
            # The server deletes records only as part of a save, so this saves a random value.
            await steps.commit(_CLEANUP_STEP, secrets.token_hex(8), {key})
        answer = await steps.wait(key, **members)
        del scope.losers[key]
    return TIMED_OUT if answer["state"] == "timed_out" else answer["value"]


def _take(steps: Steps, wait: str, first: Any) -> str:
    """Returns the name of the signal that has ended a `wait_for_first` or `receive`, and marks it as used."""
    if not isinstance(first, dict) or first.keys() != {"signal", "value"} or not isinstance(first["signal"], str):
        problem = f"a signal was sent to the wait {wait!r} itself, and not to a name that it waits for"
        raise ValueError(f"{problem}; delete it with {steps.reset_command(Key('waits', wait))}")
    # The end of the turn deletes the signal, unless a wait outside the turn needs it in later runs.
    if (key := Key("waits", first["signal"])) not in steps.claimed:
        steps.scope().use(key)
        steps.scope().losers.pop(key, None)
    return key.name


def _decode(steps: Steps, signal: str, codec: Codec, value: Any) -> Any:
    try:
        return decode(signal, codec, value)
    except TypeError as error:
        replace = f"windlass job signal {steps.job.id} {shlex.quote(signal)} --replace --payload JSON"
        raise TypeError(f"{error}; to correct the signal, run `{replace}`") from None
