"""Runs the handler of a scenario."""

import asyncio
import collections
import dataclasses
import json
import threading
from datetime import timedelta

from windlass_queue import (
    TIMED_OUT,
    Budget,
    ChildFailed,
    Dead,
    Retry,
    Signal,
    Snooze,
    Throttle,
    ValueNotSaved,
    current_job,
    with_cost,
    with_timeout,
)

from .scenarios import milliseconds, parse

POLL = 0.005


class Error(Exception):
    """Has the same name in the errors of all libraries."""


class Program:
    """The job types of a scenario, and the state that outlasts their runs."""

    def __init__(self, app, queue, handler, hook, is_async):
        self.is_async, self.version, self.runs, self.is_holding, self.child_id = is_async, 1, 0, False, None
        self.ledger, self.counts = [], collections.Counter()

        async def main():
            self.runs += 1
            # A request inside a branch would decide its race.
            self.now = await self.call(current_job(), "now") if "sleep_until" in json.dumps(handler) else None
            return await Scope(self).sequence(handler)

        async def child(code):
            self.runs += 1
            self.child_id = current_job().id
            return await Scope(self).evaluate(json.loads(code))

        self.main = app.job(kind="main", queue=queue)(main if is_async else lambda: finish(main()))
        self.child = app.job(kind="child", queue=queue)(child if is_async else lambda code: finish(child(code)))

        async def on_failure():
            self.runs += 1
            return await Scope(self).sequence(hook)

        if hook is not None:
            self.main.on_failure(on_failure if is_async else lambda: finish(on_failure()))

    async def call(self, target, method, *arguments, **options):
        """Calls the async or the blocking form of a method, so that one interpreter tests both."""
        if self.is_async:
            return await getattr(target, f"a{method}")(*arguments, **options)
        return getattr(target, method)(*(blocking(it) if callable(it) else it for it in arguments), **options)


def finish(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise RuntimeError("this instruction needs an async handler")


def blocking(function):
    return lambda *arguments: finish(function(*arguments))


def text_of(value):
    return value if isinstance(value, str) else json.dumps(value, separators=(",", ":"))


@dataclasses.dataclass
class Scope:
    program: Program
    turns: tuple[int, ...] = ()
    error: Exception | None = None

    def call(self, method, *arguments, **options):
        return self.program.call(current_job(), method, *arguments, **options)

    async def values(self, body):
        return [await self.evaluate(instruction) for instruction in body]

    async def sequence(self, body):
        return [None, *await self.values(body)][-1]

    def line(self, parts):
        return " ".join([*map(text_of, parts), *(f"@{turn}" for turn in self.turns)])

    def effect(self, parts):
        self.program.ledger.append(self.line(parts))
        return parts[-1]

    def is_skipped(self, instruction, options):
        if options.get("version", self.program.version) != self.program.version:
            return True
        if "turn" in options and options["turn"] != self.turns[0]:
            return True
        self.program.counts[key := json.dumps(instruction)] += 1
        return "times" in options and self.program.counts[key] > options["times"]

    async def evaluate(self, instruction):
        operation, arguments, options, body = parse(instruction)
        if self.is_skipped(instruction, options):
            return None
        match operation:
            case "value":
                return arguments[0]
            case "effect":
                return self.effect(arguments + await self.values(body))
            case "used":
                current_job().used(tokens=arguments[0])
            case "emit":
                current_job().emit(self.line(arguments))
            case "progress":
                current_job().progress(*arguments)
            case "do":
                return await self.sequence(body)
            case "list":
                return await self.values(body)
            case "if":
                return await self.sequence(body[1:]) if await self.evaluate(body[0]) else None
            case "all":
                return await asyncio.gather(*map(self.evaluate, body))
            case "race":
                return await self.race(body)
            case "catch":
                try:
                    return await self.evaluate(body[0])
                except Exception as error:  # noqa: BLE001  A suspension must pass through such a handler.
                    return await Scope(self.program, self.turns, error).sequence(body[1:])
            case "error" if isinstance(self.error, ChildFailed):
                return self.error.cause + (" child" if self.error.job_id else "")
            case "error":
                text = "unsaved" if isinstance(self.error, ValueNotSaved) else self.error.error
                return f"{self.error.name}: {text}"
            case "rethrow":
                raise self.error
            case "throw" | "dead" | "snooze" | "throttle":
                raise {"throw": Error, "dead": Dead, "snooze": Snooze, "throttle": Throttle}[operation](*arguments)
            case "retry_after":
                raise Retry(after=arguments[0])
            case "ended":
                return current_job().ended.state
            case "attempt" | "throttles" | "turn" | "group":
                return getattr(current_job(), operation)
            case "step_key":
                return current_job().step_key.replace(current_job().id, "ID")
            case "too_large":
                return "x" * (4 << 20)
            case "hang":
                current_job()._run.stuck_timeout = 0
                await asyncio.Event().wait() if self.program.is_async else threading.Event().wait()
            case "is_last_attempt":
                return current_job().is_last_attempt()
            case "cancel":
                await self.program.call(self.program.main.handle(current_job().id), "cancel")
            case "signal":
                await self.program.call(self.program.main.handle(current_job().id), "signal", *arguments)
            case "hold":
                self.program.is_holding = True
                while self.program.is_holding:
                    await asyncio.sleep(POLL)
            case "linger":
                for number in range(10):
                    await self.call("save", "progress", number)
            case "until_saved":
                while await self.call("saved", *arguments) is None:
                    await asyncio.sleep(POLL)
            case _:
                return await self.durable(operation, options, body, *arguments)

    async def race(self, body):
        tasks = [asyncio.create_task(self.evaluate(branch)) for branch in body]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return next(task for task in tasks if task.done()).result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def durable(self, operation, options, body, name=None, argument=None):
        async def work():
            return await self.sequence(body) if body or name is None else self.effect([name])

        async def turn(number):
            value = await Scope(self.program, (*self.turns, number), self.error).sequence(body)
            is_last = value == options["until"] if "until" in options else number + 1 >= options.get("turns", 1)
            return None if is_last else number + 1

        match operation:
            case "step" | "try_step" if "cost" in options:
                job, retries = current_job(), {key: options[key] for key in options.keys() & {"attempts", "backoff"}}
                paid = with_cost(
                    work if self.program.is_async else blocking(work), Budget(job.queue), tokens=options["cost"]
                )
                if self.program.is_async:
                    return await getattr(job, f"a{operation}")(name, paid, **retries)
                return getattr(job, operation)(name, paid, **retries)
            case "step" if "timeout" in options:
                limited = with_timeout(work if self.program.is_async else blocking(work), options["timeout"])
                job = current_job()
                return await job.astep(name, limited) if self.program.is_async else job.step(name, limited)
            case "step" | "try_step":
                retries = {key: options[key] for key in options.keys() & {"attempts", "backoff", "timeout"}}
                return await self.call(operation, name, work, **retries)
            case "on_cancel":
                return await self.call(operation, work, own_names=options.get("own_names", False))
            case "loop":
                return await self.call(operation, name, turn, options.get("start", 0))
            case "save" | "sleep":
                return await self.call(operation, name, argument)
            case "sleep_until":
                time = self.program.now + timedelta(milliseconds=milliseconds(argument))
                return await self.call(operation, name, time)
            case "saved" | "patched" | "close_series":
                return await self.call(operation, name)
            case "wait_for" | "receive":
                value = await self.call(operation, name, timeout=argument)
                return "timeout" if value is TIMED_OUT else value
            case "wait_for_first":
                first = await self.call(operation, name, options["of"], timeout=argument)
                assert first is TIMED_OUT or isinstance(first, Signal)
                return "timeout" if first is TIMED_OUT else f"{first.name}={text_of(first.value)}"
            case "run_all":
                own = {key: options[key] or None for key in options.keys() & {"idempotency_key", "group"}}
                children = [self.program.child.using(**own).job(json.dumps(code)) for code in body]
                waiting = {key: options[key] for key in options.keys() & {"on", "timeout"}}
                return await self.call(operation, name, children, **waiting)
        raise ValueError(f"unknown instruction {operation}")
