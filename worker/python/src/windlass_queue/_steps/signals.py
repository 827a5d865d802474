"""Runs the waits for one signal, for the first of several, and for the next one of a series."""

import contextlib
import dataclasses
import secrets
import shlex
from collections.abc import Iterable, Iterator
from typing import Any, Generic, TypeVar

from .._core import number_in, offload, warn_once
from .._values import TIMED_OUT, check_name, check_series_name, codec_of, decode
from .engine import Steps
from .table import Key

T_co = TypeVar("T_co", covariant=True)

#: The server's limit for the signals of one wait.
_SIGNALS_MAX = 16
#: The step in which a compensation saves how far each series had come when the job was cancelled.
_SERIES_STEP = Key("steps", "windlass:series")
#: The step that a turn saves in order to delete a wait that an earlier turn has left.
_CLEANUP_STEP = Key("steps", "windlass:cleanup")


@dataclasses.dataclass(frozen=True)
class Signal(Generic[T_co]):
    """The signal that has ended a `Job.wait_for_first`."""

    name: str
    """The signal's name."""
    value: T_co
    """The value that was sent with it."""


class Wait:
    """One call of `wait_for`."""

    #: Whether applications send signals to the wait's own name.
    _is_signal = True

    def __init__(self, steps: Steps, name: str, of: Any, timeout_ms: int | None) -> None:
        self._steps, self._name, self._codec, self._timeout_ms = steps, name, codec_of(of), timeout_ms

        self._signals: list[str] = []

    async def run(self) -> Any:
        with self._claim() as (name, signals):
            await self._steps.aload()
            if self._is_left_over(name):
                await offload(self._delete, name)
            answer = await self._steps.wait(name, self._timeout_ms, signals)
        return self._outcome(answer)

    @contextlib.contextmanager
    def _claim(self) -> Iterator[tuple[str, list[str]]]:
        """Yields the name of the wait, and the signals that it waits for in place of that name."""
        with self._steps.claim(Key("waits", self._name)):
            yield self._name, self._signals

    def _is_left_over(self, name: str) -> bool:
        """Whether an earlier turn has left the wait, and deleting it cannot lose a signal that is just arriving."""
        if not self._steps.is_stale(key := Key("waits", name)):
            return False
        state = (self._steps.table.get(key) or {}).get("state")
        return state == "timed_out" or (state == "suspended" and not self._is_signal)

    def _delete(self, name: str) -> None:
        """The server deletes only together with the save of a new value."""
        steps, value = self._steps, secrets.token_hex(8)
        with steps.turn():
            steps.scope().use(_CLEANUP_STEP)
            steps.store(_CLEANUP_STEP.name, value, {Key("waits", name)})

    def _outcome(self, answer: dict[str, Any]) -> Any:
        return TIMED_OUT if answer["state"] == "timed_out" else self._signalled(answer["value"])

    def _signalled(self, value: Any) -> Any:
        return self._decode(self._name, value)

    def _decode(self, signal: str, value: Any) -> Any:
        try:
            return decode(signal, self._codec, value)
        except TypeError as error:
            replace = f"windlass job signal {self._steps.job.id} {shlex.quote(signal)} --replace --payload JSON"
            raise TypeError(f"{error}; to correct the signal, run `{replace}`") from None

    def _winner(self, value: Any) -> Signal[Any]:
        """Reads the outcome of a wait for other signals."""
        if not isinstance(value, dict) or value.keys() != {"signal", "value"} or not isinstance(value["signal"], str):
            reset = f"windlass job reset {self._steps.job.id} --wait NAME"
            problem = f"a signal was sent to the wait {self._name!r} itself, and not to a name that it waits for"
            raise ValueError(f"{problem}; delete it with `{reset}`")
        self._steps.consume(Key("waits", value["signal"]))
        return Signal(value["signal"], value["value"])


class Sleep(Wait):
    """One call of `sleep`."""

    _is_signal = False

    def _outcome(self, answer: dict[str, Any]) -> None:
        pass


class WaitForFirst(Wait):
    """One call of `wait_for_first`."""

    _is_signal = False

    def __init__(self, steps: Steps, name: str, signals: Iterable[str], of: Any, timeout_ms: int | None) -> None:
        super().__init__(steps, name, of, timeout_ms)
        if isinstance(signals, str) or not isinstance(signals, Iterable):
            example = 'wait_for_first("decision", ["approved", "rejected"])'
            raise TypeError(f"expected the name of the wait and a list of signals, as in {example}, not {signals!r}")
        self._signals = list(dict.fromkeys(signals))
        for signal in self._signals:
            check_name(signal)
        if not 1 <= len(self._signals) <= _SIGNALS_MAX:
            raise ValueError(f"wait_for_first takes 1 to {_SIGNALS_MAX} signals, not {len(self._signals)}")
        if name in self._signals:
            raise ValueError(f"the wait {name!r} has the name of one of its signals; give the wait another name")

    def _signalled(self, value: Any) -> Any:
        signal = self._winner(value)
        steps, key = self._steps, Key("waits", signal.name)
        steps.note_if_kept(key)
        earlier = steps.taken_by.setdefault(key, signal.name if steps.is_claimed(key) else self._name)
        if earlier != self._name:
            message = "%s: the signal %r has ended the wait %r and now also ends %r; give each wait signals of its own"
            warn_once(steps.job.kind, message, signal.name, earlier, self._name)
        return Signal(signal.name, self._decode(signal.name, signal.value))


class Receive(Wait):
    """One call of `receive`. Call number k is the wait `NAME@k` for the oldest signal `NAME#m` that is unread."""

    #: The position that the job had reached when it was cancelled.
    _skipped = (0, 0)

    async def run(self) -> Any:
        check_series_name(self._name)
        self._steps.check_alive()
        if self._steps.is_compensating():
            await offload(self._skip_received)
        await self._steps.aload()
        return await super().run()

    def _skip_received(self) -> None:
        """A compensation does not replay the earlier calls. It saves their end, because its own calls move that."""
        steps = self._steps
        with steps.turn():
            steps.load()
            if (saved := steps.table.get(_SERIES_STEP)) is None:
                saved = {"value": steps.table.series_positions()}
                steps.store(_SERIES_STEP.name, saved["value"])
        calls, received = saved["value"].get(self._name, (0, 0))
        self._skipped = calls, received

    @contextlib.contextmanager
    def _claim(self) -> Iterator[tuple[str, list[str]]]:
        calls, received = map(max, self._steps.series.get(self._name, (0, 0)), self._skipped)
        # Another loop has left these waits behind, with its own signals and deadlines.
        while self._steps.is_stale(key := Key("waits", f"{self._name}@{calls + 1}")):
            calls += 1
        if self._steps.is_claimed(key):
            raise RuntimeError(f"another call is receiving from {self._name!r}; read a series in one place at a time")
        with self._steps.claim(key):
            yield key.name, [f"{self._name}#{self._steps.table.unread.next_after(self._name, received)}"]
        self._steps.advance_series(self._name, calls + 1, received)

    def _signalled(self, value: Any) -> Any:
        signal = self._winner(value)
        # The position moves before the value is checked, so that a handler can skip a value of the wrong type.
        self._steps.advance_series(self._name, 0, number_in(self._name, signal.name))
        return self._decode(signal.name, signal.value)
