"""Runs `loop`, which replaces the steps, waits and signals of each turn with one saved state."""

import collections
import contextlib
import itertools
import math
from collections.abc import Callable, Iterator
from typing import Any

from .._core import running
from .._errors import Dead
from .._values import check_function, result_codec
from .calls import call_in
from .engine import Steps
from .scopes import Scope
from .step_types import StepType, decode_saved, encode_saved
from .table import Key
from .unfinished import refuse_unfinished


async def loop(steps: Steps, name: str, function: Callable[[Any], Any], start: Any) -> Any:
    check_function(function, f"loop({name!r}, turn, 0)")
    is_strict = steps.app.strict_values
    key, codec = Key("steps", name := steps.own_name(name)), StepType(function, is_strict).codec
    try:
        encode_saved(codec, start, is_strict)
    except TypeError:
        # The type that was inferred for a `lambda` need not include the start.
        codec = result_codec(function, is_strict)
    # The member `series` stores how far the finished turns have read each series of signals.
    record: Any = {"turn": 0, "state": encode_saved(codec, start, is_strict), "done": False, "series": {}}
    with steps.claim(key), steps.order.calling(key), _running(steps, name):
        await steps.reach(key)
        if not steps.has(key):
            # The time of this record marks the start of the first turn, so that earlier steps do not count as
            # part of that turn.
            await steps.begin(key)
            await steps.commit(key, record | ({"own_names": True} if _has_neighbour(steps, name) else {}))
        await steps.waits.deliver(key)
        if not isinstance(stored := steps.table.get(key)["value"], dict) or not stored.keys() >= record.keys():
            raise TypeError(f"the job has saved {name!r} as a step and not as a loop; give the loop another name")
        record, known = stored, stored["state"]
        with contextlib.suppress(TypeError):
            known = codec.encode(codec.decode(known))
        for series, position in record["series"].items():
            steps.advance_series(series, *position)
        prefix = f"{name}/" if record.get("own_names") else ""
        while not record["done"]:
            scope = steps.scope().for_turn(name, record["turn"], steps.table.get(key).get("at", math.inf), prefix)
            following = await _run_turn(
                steps, name, scope, function, state := decode_saved(name, codec, record["state"])
            )
            try:
                plain = encode_saved(codec, state if following is None else following, is_strict)
            except TypeError:
                refuse_unfinished(following, f"the result of a turn of {name!r}")
                raise
            record = record | {
                "turn": record["turn"] + 1,
                "state": _with_unknown_fields(plain, record["state"], known),
                "done": following is None,
                "series": record["series"] | {it: list(steps.series[it]) for it in scope.series},
            }
            known = plain
            await _save_turn(steps, key, scope, record)
            await steps.waits.deliver(key)
    return decode_saved(name, codec, record["state"])


@contextlib.contextmanager
def _running(steps: Steps, name: str) -> Iterator[None]:
    steps.loops[name] = None
    try:
        yield
    finally:
        del steps.loops[name]


def _has_neighbour(steps: Steps, name: str) -> bool:
    """Whether a new loop needs its own names, because the turns of another one may use the same."""
    # Of the loops that begin together, the first keeps the plain names.
    earlier = itertools.takewhile(lambda it: it != name, steps.loops.copy())
    others = {*earlier, *steps.table.unfinished_loops()} - {name, *(it.loop for it in steps.scope().chain())}
    return bool(others or steps.scope().prefix)


async def _run_turn(steps: Steps, name: str, scope: Scope, function: Callable[[Any], Any], state: Any) -> Any:
    with await steps.run.working(name):
        # Only a turn that an earlier run began must wait here. If this run has saved the loop's record, the
        # loaded outcomes have already returned before it.
        if scope.began_at < math.inf:
            await steps.waits.wait_for_replay(Key("steps", name), is_turn=True)
        steps.check_not_cancelled(name)
    # Do not count a loop in a thread that lacks the handler's context. `Steps.claim` would otherwise refuse
    # the loop's own steps, and those of loops in other such threads.
    counted = steps.run.counting(steps.turns if running.get() else {})
    with counted, scope.entered(), steps.checks.around_work(f"a turn of {name!r}") as check:
        following = await call_in(scope, "aloop", function, state)
    steps.waits.end_turn(scope)
    check()
    # A step that is saved after the end of its turn would be mistaken for a step of the next turn.
    await steps.run.until(lambda: steps.run.is_active() and not scope.active)
    if following is not None and scope.kept_signal is not None:
        problem = f"every turn of {name!r} would get the signal {scope.kept_signal!r} again"
        advice = "use a series with send and receive, or give the signal another name"
        raise Dead(f"{problem}, because a wait outside the loop has that name; {advice}")
    return following


async def _save_turn(steps: Steps, key: Key, scope: Scope, record: Any) -> None:
    """Saves the loop's new record, and deletes the turn's steps and waits in the same commit.

    If a wait has lost a race, its signal is kept for the next turn.
    """
    table, abandoned = steps.table, {it for it, is_signal in scope.losers.items() if is_signal}
    for loser in scope.losers.keys() - abandoned:
        table.unread.restore(table.get(loser).get("value"))
    forget = (scope.used - abandoned) | table.backoffs(scope.used)
    steps.caught.forget(scope.used)
    await steps.commit(key, record, forget, abandon=[it.name for it in abandoned])
    table.remove(abandoned)
    steps.free(scope.used)
    for outer in steps.scope().chain():
        outer.used -= scope.used


def _with_unknown_fields(new: Any, stored: Any, known: Any) -> Any:
    """Copies the fields that the state's type does not have from `stored` to `new`.

    `known` is `stored` after it was decoded to that type and encoded again, so it lacks exactly these fields.
    """
    match new, stored, known:
        case _ if stored == known:
            pass
        case dict(), dict(), dict():
            kept = {name: it for name, it in stored.items() if name not in known}
            return kept | {
                name: _with_unknown_fields(it, stored.get(name), known.get(name)) for name, it in new.items()
            }
        case list(), list(), list() if len(stored) == len(known):
            # Items may have moved, so only an unchanged one can be recognised.
            originals = collections.defaultdict(list)
            for item, original in zip(known, stored, strict=True):
                originals[repr(item)].append(_with_unknown_fields(item, original, item))
            return [(originals[repr(item)] or [item]).pop(0) for item in new]
    return new
