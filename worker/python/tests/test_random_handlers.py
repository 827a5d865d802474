"""Generates handlers from steps, waits, joins and races, and ends their runs at random requests as a kill does."""

import asyncio
import contextlib
import itertools
import os
import random
import time

import pytest
from support import until

from windlass_queue import TIMED_OUT, Windlass, WindlassError, current_job

#: Set `SEEDS` for a longer search.
SEEDS = int(os.environ.get("SEEDS", "20"))
KILLS_MAX, RUNS_MAX = 4, 100


def generate(rng, names, depth=3):
    """Returns a tree of instructions. Each is a kind, a name and a list of instructions."""
    if depth == 0 or (depth < 3 and rng.random() < 0.3):
        return rng.choice(["step", "step", "step", "try_step", "loop", "wait", "timed wait"]), next(names), []
    parts = [generate(rng, names, depth - 1) for _ in range(rng.randint(2, 3))]
    return rng.choice(["sequence", "join", "race"]), next(names), parts


def waits_in(instruction):
    kind, name, parts = instruction
    return [name] if kind.endswith("wait") else [wait for part in parts for wait in waits_in(part)]


class Killed(Exception):
    pass


class Network:
    """Delays the requests of one run. At a given request it kills the run, before or after the server has got it."""

    def __init__(self, flows, rng, requests):
        self._flows, self._rng, self._events_left = flows, rng, 2 * requests + rng.randint(0, 1)
        self.is_dead, self.in_flight = False, []

    def __getattr__(self, name):
        method = getattr(self._flows, name)

        def request(*arguments):
            self.in_flight.append(name)
            try:
                self._travel()
                response = method(*arguments)
                self._travel()
                return response
            finally:
                self.in_flight.pop()

        return request if name in ("save", "wait", "check_waits") else method

    def _travel(self):
        time.sleep(self._rng.choice([0, 0, 0, 0.003]))
        self._events_left -= 1
        self.is_dead |= self._events_left < 0
        if self.is_dead:
            raise Killed


class Trial:
    """One job. The seed fixes its handler, while the timing differs between runs."""

    def __init__(self, seed):
        self.rng, self.app = random.Random(seed), Windlass()
        self.tree = generate(self.rng, map(str, itertools.count()))
        self.unsent = waits_in(self.tree)
        #: For each run, the outcomes in the order in which the handler has got them.
        self.traces = []

        @self.app.job(kind="random", queue=f"seed-{seed}", max_attempts=1)
        async def handler():
            run, requests = current_job()._run, self.rng.randint(1, 8) if len(self.traces) < KILLS_MAX else 10**6
            run.flows = network = Network(run.flows, self.rng, requests)
            self.traces.append(trace := [])
            try:
                await self.evaluate(self.tree, lambda outcome: network.is_dead or trace.append(outcome))
                await current_job().asleep("replay", "1h")
            finally:
                # The fake has no leases, so it would accept a late request during the next run.
                network.is_dead = True
                await asyncio.to_thread(until, lambda: not network.in_flight)

        self.handle = handler.enqueue()

    def signal(self):
        if self.unsent:
            with contextlib.suppress(WindlassError):  # The wait may have timed out.
                self.handle.signal(self.unsent.pop(self.rng.randrange(len(self.unsent))))

    async def work(self):
        await asyncio.sleep(self.rng.choice([0, 0, 0.001, 0.005]))
        if self.rng.random() < 0.3:
            self.signal()
        return self.rng.randrange(1000)

    async def evaluate(self, instruction, note):
        job, (kind, name, parts), value = current_job(), instruction, None

        async def turn(number):
            await job.astep(f"in {name}", self.work)
            return None if number else 1

        match kind:
            case "step" | "try_step":
                value = await getattr(job, f"a{kind}")(name, self.work)
            case "loop":
                await job.aloop(name, turn, 0)
            case "wait" | "timed wait":
                value = await job.await_for(name, timeout=None if kind == "wait" else "10ms") is TIMED_OUT
            case "sequence":
                for part in parts:
                    await self.evaluate(part, note)
            case "join" | "race":
                tasks = [asyncio.create_task(self.evaluate(part, note)) for part in parts]
                try:
                    if kind == "join":
                        await asyncio.gather(*tasks)
                    else:
                        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                        value = sorted(task.result() for task in done)
                finally:
                    for task in tasks:
                        task.cancel()
                        # Otherwise asyncio would log the errors of a killed run during a later test.
                        task.add_done_callback(lambda it: it.cancelled() or it.exception())
        note((kind, name, value))
        return name

    def finish(self, runner):
        for _ in range(RUNS_MAX):
            runner.run_all(self.app, raise_errors=False)
            if (status := self.handle.status()).state == "succeeded":
                return
            if status.state == "dead":
                assert "Killed" in status.reason
                self.handle.retry()
            elif self.unsent and self.rng.random() < 0.7:
                self.signal()
            else:
                runner.advance("1h")
        pytest.fail(f"the job has not ended: {self.tree}")

    def deviations(self):
        """Returns the runs whose outcomes are not the beginning of those of the last run."""
        return [trace for trace in self.traces if trace != self.traces[-1][: len(trace)]]


def test_every_run_takes_the_branches_of_the_earlier_ones(runner):
    # A run takes much longer with a server, so that gets fewer seeds, and other ones.
    for seed in range(SEEDS, SEEDS + SEEDS // 4) if hasattr(runner, "url") else range(SEEDS):
        (trial := Trial(seed)).finish(runner)
        assert not trial.deviations(), f"seed {seed} has ended with {trial.traces[-1]}"


def test_runs_take_other_branches_without_the_order(windlass_fake, monkeypatch):
    """Shows that the generated handlers can detect a wrong order. Most seeds do, so the search ends early."""
    monkeypatch.setattr("windlass_queue._steps.waits.Waits._keeps_order", lambda _: False)
    for seed in range(100):
        (trial := Trial(seed)).finish(windlass_fake)
        if trial.deviations():
            return
    pytest.fail("all runs have taken the same branches")
