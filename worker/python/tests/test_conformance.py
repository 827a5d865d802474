"""Runs the scenarios that all libraries share, with a real worker and with the fake."""

import asyncio
import contextlib
import re
import uuid

import pytest
from conformance.handler import Program
from conformance.scenarios import milliseconds, parse, read_scenarios
from proxy import Proxy
from support import DEADLINE, ServerProcess, running_worker, until

from windlass_queue import Unique, Windlass, WindlassError


class Mismatch(AssertionError):
    """The library has not done what the scenario expects. No other error counts as a known difference."""


def expect(incident, actual, expected):
    if actual != expected:
        raise Mismatch(f"{incident} got {actual!r}")


def expect_text(incident, text, pattern):
    if not re.search(".*".join(map(re.escape, pattern.split("*"))), text, re.DOTALL):
        raise Mismatch(f"{incident} got {text!r}")


class Script:
    """Applies the incidents of a scenario. Subclasses run the jobs and move the clock."""

    def __init__(self, scenario, form, caplog, url=None):
        self.scenario, self.caplog, self.queue = scenario, caplog, uuid.uuid4().hex
        self.url, self.second_queue = url, f"{self.queue}-second"
        self.app = self.producer()
        data, self.options = scenario.data, dict(scenario.data.get("job", {}))
        self.program = Program(self.app, self.queue, data["handler"], data.get("on_failure"), form == "async")
        unique = {"unique": Unique(key=self.options["unique"])} if "unique" in self.options else {}
        self.handle = self.program.main.using(**self.options | unique).enqueue()

    def producer(self):
        return Windlass(self.url, timeout=DEADLINE)

    def verify(self, target):
        difference = self.scenario.difference(target)
        with pytest.raises(Mismatch) if difference else contextlib.nullcontext():
            for incident in self.scenario.data["script"]:
                self.apply(incident)

    def apply(self, incident):
        operation, arguments, options, _ = parse(incident)
        handle = self.program.child.handle(self.program.child_id) if options.get("child") else self.handle
        match operation:
            case "run":
                self.caplog.clear()
                self.run()
                self.check(incident, handle, options, *arguments)
            case "deploy":
                self.program.version += 1
            case "enqueue":
                expect(incident, self.enqueue(*arguments, options["key"]), options["answer"])
            case "limit":
                expect(incident, self.limit(*arguments), options["stored"])
            case "budget":
                used = self.budget(*arguments)
                expect(incident, used, options.get("used", used))
            case "advance" | "stop" | "kill" | "outage":
                getattr(self, operation)(*arguments)
            case _:
                key = {"idempotency_key": options["key"]} if "key" in options else {}
                key |= {"turn": options["turn"]} if "turn" in options else {}
                handle = self.program.main.by_key(self.options["unique"]) if options.get("by_key") else handle
                try:
                    is_new = asyncio.run(self.program.call(handle, operation, *arguments, **key))
                    answer = "duplicate" if is_new is False else "accepted"
                except WindlassError as error:
                    answer = error.reason if "reason" in options else f"{error.code}: {error}"
                expect_text(incident, answer, options.get("reason", options.get("answer", "accepted")))

    def enqueue(self, kind, payload, key):
        job = self.producer().job(kind=kind, queue=self.second_queue)(lambda value: value)
        try:
            return "duplicate" if job.using(idempotency_key=key).enqueue(payload).duplicate else "accepted"
        except WindlassError as error:
            return "reused" if error.code == "idempotency_key_reused" else error.code

    def check(self, incident, handle, options, state, *effects):
        status, ledger, self.program.ledger = handle.status(), self.program.ledger, []
        order = sorted if options.get("any_order") else list
        expect((incident, status.reason), (status.state, order(ledger)), (state, order(effects)))
        error = options.get("error_python", options.get("error", ""))
        expect_text(incident, status.reason, error.replace("{id}", handle.id))
        expect(incident, status.attempt, options.get("attempt", status.attempt))
        if "result" in options:
            expect(incident, handle.result(DEADLINE), options["result"])
        if "output" in options:
            expect(incident, handle.output(), options["output"])
        if "progress" in options:
            expect(incident, status.last_progress and status.last_progress.percent, options["progress"])
        if "waiting_for" in options:
            expect(incident, sorted(f"{it.type} {it.name}" for it in status.waiting_for), options["waiting_for"])
        if "dead_jobs" in options:
            expect(incident, len([*self.app.list_jobs(queue=self.queue, state="dead")]), options["dead_jobs"])
        if options.get("quiet"):
            expect(incident, self.caplog.messages, [])


class FakeScript(Script):
    def __init__(self, fake, *arguments):
        super().__init__(*arguments)
        self.fake, self.advance = fake, fake.advance

    def run(self):
        self.fake.run_all(self.app, raise_errors=False)

    def check(self, incident, handle, options, state, *effects):
        # The fake has no automatic retries, so each failed attempt leaves the job dead.
        super().check(incident, handle, options, "dead" if state == "retrying" else state, *effects)


class ServerScript(Script):
    """The queue is paused between two runs, so that no incident races with the worker."""

    def __init__(self, server, transports, scenario, *arguments):
        self.server, self.transports, self.worker = server, transports, contextlib.ExitStack()
        self.proxy = Proxy(server) if scenario.uses("kill", "outage") else None
        super().__init__(scenario, *arguments, (self.proxy or server).url)
        self.app.pause(self.queue)
        self.start_worker()

    def producer(self):
        app = super().producer()
        return app if self.transports.has_only_http else self.transports.upgrade(app)

    def start_worker(self):
        # A worker without a free slot has no fetch in the proxy, which could outlive it and take the job.
        slots = 1 if self.proxy else 4
        self.worker.enter_context(running_worker(self.app, concurrency=slots, stop_timeout=0, lease="1m"))

    def close(self):
        self.worker.close()
        self.server.request("DELETE", f"/queues/{self.queue}?running=true")
        if self.proxy:
            self.proxy.close()

    def limit(self, sender, at_once):
        app = Windlass(self.url, timeout=DEADLINE)
        (app.put_limit if sender == "operator" else app.limit)(self.second_queue, at_once=at_once)
        if sender == "apply":
            app.apply()
        elif sender == "worker":
            app.job(kind="idle", queue=self.second_queue)(lambda: None)
            with running_worker(app):
                pass
        return self.server.request("GET", f"/queues/{self.second_queue}/limits")["at_once"]

    def budget(self, amount):
        rates = [{"unit": "tokens", "amount": amount, "per_ms": 60_000}]
        return self.server.request("PUT", f"/budgets/{self.queue}", {"rates": rates})["rates"][0]["used"]

    def advance(self, duration):
        self.server.request("POST", "/test/advance", {"ms": milliseconds(duration)})

    def run(self):
        self.app.resume(self.queue)
        until(lambda: self.program.is_holding or self.is_settled())
        self.app.pause(self.queue)

    def is_idle(self):
        has_others = self.scenario.uses("run_all") or "on_failure" in self.scenario.data
        jobs = self.server.jobs(self.queue) if has_others else [self.server.job(self.handle)]
        return all(job["state"] not in ("ready", "running") for job in jobs)

    def is_settled(self):
        runs = self.program.runs
        if not self.is_idle():
            return False
        # The response comes when the jobs that have ended have woken their parents or cancelled their children.
        self.advance("0s")
        return self.is_idle() and runs == self.program.runs

    def check(self, incident, handle, options, *arguments):
        super().check(incident, handle, options, *arguments)
        if "steps" in options:
            steps = self.server.request("GET", f"/jobs/{handle.id}/steps")["steps"]
            names = [step["name"] for step in steps if not step["name"].startswith("windlass:")]
            expect(incident, sorted(names), options["steps"])

    def stop(self):
        self.worker.close()
        until(lambda: self.handle.status().state != "running")
        self.program.is_holding = False
        self.start_worker()

    def kill(self):
        """Reports a crash as a supervisor does. The server then refuses the reports of the stopping worker."""
        worker = self.proxy.bodies("/fetch")[-1]["worker"]
        self.server.request("POST", f"/workers/{worker}/lost", {"reason": "killed"})
        until(lambda: self.handle.status().state != "running")
        self.stop()

    def outage(self):
        refusals = [(502, b"Bad Gateway")] * 2
        self.proxy.fault = lambda path, _: refusals.pop() if refusals and path.startswith("/jobs/") else None
        self.program.is_holding = False
        until(lambda: not refusals)


def cases(has_worker):
    """The fake runs both forms of the calls. A worker is slower, so it runs only the first that is possible."""
    for scenario in read_scenarios():
        forms = ["async"] if scenario.uses("all", "race", "hold") else ["blocking", "async"]
        if has_worker or not scenario.uses("hold", "limit", "budget"):
            for form in forms[:1] if has_worker else forms:
                yield pytest.param(scenario, form, id=f"{scenario.name} ({form})")


@pytest.fixture(scope="module")
def shared_server():
    server = ServerProcess("--test")
    yield server
    server.kill()


def worker_cases():
    """Enqueues use an upgraded connection, except through the proxy that injects faults. Those of producers use both."""
    for case in cases(has_worker=True):
        if not case.values[0].uses("kill", "outage"):
            yield pytest.param(*case.values, False, id=case.id)
        if case.values[0].uses("kill", "outage", "enqueue"):
            yield pytest.param(*case.values, True, id=f"{case.id} over HTTP")


@pytest.mark.parametrize(("scenario", "form", "needs_http"), [*worker_cases()])
def test_worker(shared_server, transports, scenario, form, needs_http, caplog, pytestconfig):
    if needs_http or pytestconfig.getoption("--conformance-over-http"):
        transports.use_only_http()
    with contextlib.closing(ServerScript(shared_server, transports, scenario, form, caplog)) as script:
        script.verify("python")
    assert set(transports.used) == {"http" if transports.has_only_http else "upgraded"}


@pytest.mark.parametrize(("scenario", "form"), [*cases(has_worker=False)])
def test_fake(windlass_fake, scenario, form, caplog):
    FakeScript(windlass_fake, scenario, form, caplog).verify("python fake")
